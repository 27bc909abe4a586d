//! Detects the problems of the sites that this node's HTTP proxy serves: failing requests, redirect loops and bad
//! certificates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_core::verdict::requests::{Counts, Meter, Probe};
use dunlin_core::verdict::rule;
use dunlin_ingress::http_proxy::{CertificateFault, HttpProxyView};
use dunlin_lb::http::{RouteTally, Router};
use dunlin_state::model::{Level, Problem, ServiceKey, Split};
use dunlin_state::route::RouteTable;
use futures::future::join_all;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::problems::{as_before, problem};
use crate::Monitor;
use crate::operations::logs::last_lines;

/// A slower answer counts as a failure, because few clients wait longer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Failures that begin this soon after an update may come from it.
const RECENT: Duration = Duration::from_secs(3_600);

#[derive(Default)]
struct Site {
    /// The revisions that got the counted requests, with that of a split's other side; `None` while no replica was ready.
    revision: Option<String>,
    split: Option<Split>,
    /// The last revision that was seen, also without ready replicas.
    known_revision: Option<String>,
    /// When an update that can be rolled back was seen.
    updated: Option<Instant>,
    /// The command that undoes that update.
    way_back: String,
    meter: Meter,
    /// At most one.
    probe: JoinSet<Probe>,
    problem: Option<Problem>,
}

#[derive(Default)]
pub(super) struct Sites {
    all: BTreeMap<ServiceKey, Site>,
    certificates: Vec<Problem>,
    loops: Vec<Problem>,
}

impl Sites {
    /// Whether there is a site to look at, or to forget.
    pub(super) fn exist(&self, table: &RouteTable) -> bool {
        !self.all.is_empty()
            || table
                .services
                .values()
                .any(|route| !route.traffic.http.is_empty())
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.all
            .values()
            .flat_map(|site| &site.problem)
            .chain(&self.certificates)
            .chain(&self.loops)
    }

    pub(super) async fn look(&mut self, context: &Monitor) {
        let Some(view) = &context.traffic.http_proxy else {
            return;
        };
        let table = context.traffic.routes.borrow().clone();
        self.certificates = certificates(view, &table);
        let mut totals: BTreeMap<ServiceKey, Counts> = BTreeMap::new();
        let tallies = view.tallies();
        self.loops = as_before(loops(&tallies, &context.name), &self.loops);
        for tally in tallies {
            let counts = totals.entry(tally.service).or_default();
            counts.begun += tally.begun;
            counts.answered += tally.statuses.iter().sum::<u64>();
            counts.failed += tally.statuses[4];
        }
        let desired = context.engine.ask(|engine| Arc::clone(engine.desired()));
        let Ok(desired) = desired.await else {
            return;
        };
        self.all.retain(|key, _| totals.contains_key(key));
        let now = u64::try_from(context.info.started.elapsed().as_millis()).unwrap_or_default();
        for (key, totals) in totals {
            let serves = table
                .services
                .get(&key)
                .is_some_and(|route| !route.backends.is_empty());
            let service = desired.services.get(&key);
            let split = service.and_then(|service| service.spec.traffic.split.clone());
            let split = split.filter(|split| split.percent > 0);
            let other = split
                .as_ref()
                .and_then(|split| desired.services.get(&split.service));
            let other = other.map_or("", |other| &other.revision);
            let revision = service
                .filter(|_| serves)
                .map(|service| service.revision.clone() + other);
            let site = self.all.entry(key.clone()).or_default();
            if let Some(service) = desired.services.get(&key)
                && site
                    .known_revision
                    .replace(service.revision.clone())
                    .is_some_and(|known| known != service.revision)
            {
                site.updated = (!service.rollout.is_rollback).then(Instant::now);
                site.way_back = desired.way_back(&key).to_string();
            }
            if revision.is_none() || revision != site.revision || split != site.split {
                (site.revision, site.split, site.probe) = (revision, split, JoinSet::new());
                site.meter.restart(totals);
            }
            site.meter.count(totals, now);
            site.probe(key, view, now);
        }
        join_all(
            self.all
                .iter_mut()
                .map(|(key, site)| site.report(key, context)),
        )
        .await;
    }
}

impl Site {
    fn probe(&mut self, key: ServiceKey, view: &HttpProxyView, now: u64) {
        if let Some(Ok(probe)) = self.probe.try_join_next() {
            self.meter.probed(probe, now);
        }
        if self.revision.is_some() && self.probe.is_empty() && self.meter.wants_probe(now) {
            let proxy = Arc::clone(&view.proxy);
            self.probe.spawn(async move {
                match timeout(PROBE_TIMEOUT, proxy.probe(&key, None)).await {
                    // With 501, a service says that it takes only other methods.
                    Ok(Some(..=499 | 501)) => Probe::Answered,
                    Ok(_) => Probe::Failed,
                    Err(_elapsed) => Probe::TimedOut,
                }
            });
        }
    }

    /// The problem changes only with its level, since every change is gossiped to all nodes.
    async fn report(&mut self, key: &ServiceKey, context: &Monitor) {
        let Some((level, text)) = self.meter.fault().filter(|_| self.revision.is_some()) else {
            self.problem = None;
            return;
        };
        if self
            .problem
            .as_ref()
            .is_some_and(|known| known.level() == level)
        {
            return;
        }
        let port = silent_port(context, key)
            .map(|port| format!("check that it serves HTTP on port {port}, and "));
        let undo = self.updated.filter(|at| at.elapsed() < RECENT);
        let undo =
            undo.map(|_| format!("; it was just updated, and {} undoes that", self.way_back));
        let other = self.split.as_ref().map(|Split { service, percent }| {
            format!("its split sends {percent} % to {service}: read `dunlin logs {service}`, and ")
        });
        let next = format!(
            "{}{}read `dunlin logs {key}`{}",
            other.unwrap_or_default(),
            port.unwrap_or_default(),
            undo.unwrap_or_default()
        );
        let found = problem(
            format!("{}/{key}", rule::REQUESTS),
            Some(key.namespace().to_owned()),
            &text,
        );
        let mut found = found.affecting(vec![key.clone()], level, &next);
        if let Some(impact) = found.impact.as_mut().filter(|_| level != Level::Unknown) {
            let lines = last_lines(context, key.clone()).await.unwrap_or_default();
            let trust = context.authority.directory.view().trust;
            let lines = lines
                .iter()
                .map(|line| line.for_all_nodes(&trust, key.namespace()));
            impact.last_lines = lines.filter(|line| !line.is_empty()).collect();
        }
        self.problem = Some(found);
    }
}

/// The port of a route whose latest failure was a missing answer, not one of the service.
fn silent_port(context: &Monitor, key: &ServiceKey) -> Option<u16> {
    let mut tallies = context.traffic.http_proxy.as_ref()?.tallies().into_iter();
    let tally =
        tallies.find(|tally| tally.service == *key && matches!(tally.last_failure, 502 | 504))?;
    let router = Router::new(&context.traffic.routes.borrow());
    let entry = router.entries().find(|entry| {
        entry.service == *key && entry.route.host == tally.host && entry.route.path == tally.path
    })?;
    entry.port.as_ref().map(|port| port.target)
}

/// Only a warning, since any client can send the header that shows such a loop.
fn loops(tallies: &[RouteTally], node: &str) -> Vec<Problem> {
    let looping = tallies
        .iter()
        .filter_map(|tally| Some((&tally.host, (&tally.service, tally.looping_proxy?))));
    let problems = BTreeMap::from_iter(looping).into_iter().map(|(host, (service, proxy))| {
        let text = format!("visitors of {host} are redirected in a loop: a proxy at {proxy} ends TLS, and calls {node} by plain HTTP");
        let next = format!(
            "if that proxy is yours, start the daemon on {node} with `--http-trusted-proxies` and the proxy's addresses, or let the proxy call by HTTPS"
        );
        problem(format!("{}/{host}", rule::REDIRECT_LOOP), Some(service.namespace().to_owned()), &text)
            .affecting(vec![service.clone()], Level::Warning, &next)
    });
    problems.collect()
}

fn certificates(view: &HttpProxyView, table: &RouteTable) -> Vec<Problem> {
    let mut hosts: BTreeMap<&str, (CertificateFault, Vec<ServiceKey>)> = BTreeMap::new();
    for (key, service) in &table.services {
        for (route, fault) in service
            .traffic
            .http
            .iter()
            .filter_map(|route| Some((route, view.fault(route)?)))
        {
            let level = fault.level;
            let (worst, services) = hosts.entry(&route.host).or_insert((fault, Vec::new()));
            worst.level = worst.level.min(level);
            services.push(key.clone());
            services.dedup();
        }
    }
    let problems = hosts.into_iter().map(|(host, (fault, services))| {
        let rule = if fault.is_valid {
            rule::CERTIFICATE_ENDING
        } else {
            rule::CERTIFICATE_INVALID
        };
        let namespace = services.first().map(|key| key.namespace().to_owned());
        problem(format!("{rule}/{host}"), namespace, &fault.text).affecting(
            services,
            fault.level,
            &fault.next,
        )
    });
    problems.collect()
}
