//! Judges every service, and groups what is wrong by its cause.
//!
//! The verdict is a function of desired state, the nodes' registers and the time, so all nodes and all commands agree.
//! Requests, certificates, disks and the protection of data are measured by single nodes, which publish what is wrong
//! as problems in their registers.

mod causes;
mod concurrent;
mod data;
mod disks;
mod drift;
mod endings;
mod expected;
mod exposure;
mod failover;
mod gaps;
mod git;
mod groups;
mod held_back;
mod hosts;
mod leftovers;
mod members;
mod misplaced;
mod operations;
mod ports;
mod replicas;
pub mod requests;
mod reverted;
mod risks;
mod settings;
mod sites;
mod unfiltered;
mod updates;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::desired::Service;
use dunlin_state::model::names_namespace;
use dunlin_state::model::{Advice, ClusterStatus, Finding, Level, ServiceKey, ServiceVerdict};

use self::replicas::Replicas;
pub(crate) use self::risks::some;
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::names;
use crate::comparison::Comparer;

/// The rules that name findings and alerts.
pub mod rule {
    pub const NODE_LOST: &str = "node-lost";
    pub const NODE_CLONED: &str = "node-cloned";
    pub const NODE_REFUSED: &str = "node-refused";
    pub const NODES_DISAGREE: &str = "nodes-disagree";
    pub const STATE_LARGE: &str = "state-large";
    pub const SITES_LOST: &str = "sites-lost";
    pub const SITE_SPLIT: &str = "site-split";
    pub const ENGINE_LOST: &str = "engine-lost";
    pub const DIRECT_PATH_OFF: &str = "direct-path-off";
    pub const ADDRESS_LOST: &str = "address-lost";
    pub const UPGRADE_FAILED: &str = "upgrade-failed";
    pub const UNREADY: &str = "service-unready";
    pub const DOWN: &str = "service-down";
    pub const CRASH_LOOP: &str = "crash-loop";
    pub const REQUESTS: &str = "requests-failing";
    pub const REDIRECT_LOOP: &str = "redirect-loop";
    pub const UNHEALTHY: &str = "check-failing";
    pub const PORT_CLOSED: &str = "port-closed";
    pub const INPUT_MISSING: &str = "input-missing";
    pub const NEEDS_STOPPED: &str = "needs-stopped";
    pub const UPDATING: &str = "updating";
    pub const WAITING: &str = "waiting";
    pub const UPDATE_FAILED: &str = "update-failed";
    pub const REGISTRY: &str = "registry-failing";
    pub const PULLS: &str = "pulls-failing";
    pub const JOB_FAILED: &str = "job-failed";
    pub const HELD_BACK: &str = "held-back";
    pub const GIT_FAILED: &str = "git-failed";
    pub const DISK_FILLING: &str = "disk-filling";
    pub const DISK_FAILING: &str = "disk-failing";
    pub const DISK_FULL: &str = "disk-full";
    pub const VOLUME_FILLING: &str = "volume-filling";
    pub const VOLUME_FULL: &str = "volume-full";
    pub const DATA_MISSING: &str = "data-missing";
    pub const DATA_REVERTED: &str = "data-reverted";
    pub const EDIT_UNUSED: &str = "edit-unused";
    pub const PARTLY_SAVED: &str = "partly-saved";
    pub const PATH_BLOCKED: &str = "path-blocked";
    pub const LONG_PAUSE: &str = "long-pause";
    pub const BACKUP_AT_RISK: &str = "backup-at-risk";
    pub const MISSED_WRITE: &str = "missed-write";
    pub const DRAIN_BLOCKED: &str = "drain-blocked";
    pub const UNPROTECTED: &str = "volume-unprotected";
    pub const CERTIFICATE_ENDING: &str = "certificate-ending";
    pub const CERTIFICATE_INVALID: &str = "certificate-invalid";
    pub const IDENTITY_ENDING: &str = "identity-ending";
    pub const IDENTITY_EXPIRED: &str = "identity-expired";
    pub const IDENTITY_MISSING: &str = "identity-missing";
    pub const UNCHECKED: &str = "unchecked";
    pub const ONE_ADMIN: &str = "one-admin";
    pub const ACCESS_ENDING: &str = "access-ending";
    pub const LOOSE: &str = "loose-cluster";
    pub const OLD_RECOVERY_FILE: &str = "old-recovery-file";
    pub const LEAF_KEY: &str = "leaf-has-backups";
    pub const RENAMED: &str = "node-renamed";
    pub const OWN_NAMESPACE: &str = "own-namespace";
    pub const REMOVED_NODE: &str = "removed-node";
    pub const REMOVED_USER: &str = "removed-user";
    pub const ONE_COPY: &str = "one-copy";
    pub const NO_RECEIVER: &str = "no-receiver";
    pub const NO_BACKUP: &str = "no-backup";
    pub const UNSAVED: &str = "unsaved-data";
    pub const NO_FAILOVER: &str = "no-failover";
    pub const UNFILTERED: &str = "port-unfiltered";
    pub const MISPLACED: &str = "misplaced";
    pub const STARTED_EMPTY: &str = "started-empty";
    pub const OLDER_COPY: &str = "older-copy";
    pub const FAILED_OVER: &str = "failed-over";
    pub const SPLIT_DATA: &str = "split-data";
    pub const RECOVERY: &str = "recovery-unfinished";
    pub const ROLLBACK: &str = "rollback-unfinished";
    pub const OPERATION: &str = "operation-unfinished";
    pub const CONCURRENT: &str = "concurrent-change";

    /// A service has at most one finding of these rules, and passes from one to another within one incident.
    pub const OUTAGES: [&str; 3] = [UNREADY, CRASH_LOOP, REQUESTS];
}

/// Milliseconds until a certain fault raises an alert. Its cause, such as a full disk, is found in that time.
const SOON_MS: u64 = 15_000;

/// Milliseconds until a fault that often passes by itself raises an alert.
const LATER_MS: u64 = 30_000;

/// A finding, with what the alerts need to know of it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Fault {
    pub(crate) finding: Finding,
    /// `None` for a fault of a node.
    pub(crate) namespace: Option<String>,
    /// Milliseconds for which it must last to raise an alert. With `None` it only keeps an alert open.
    pub(crate) after: Option<u64>,
    /// For an outage: the service, the services that it needs, and their nodes as `ID`, `NAME` and `NAME/NAMESPACE`.
    pub(crate) upstream: BTreeSet<String>,
    pub(crate) is_risk: bool,
    /// Whether its next step brings back data that a lost node has.
    pub(crate) recovers_data: bool,
    /// Whether a new title is a new event, which the receivers of its open alert get too.
    pub(crate) renews_alert: bool,
}

impl Fault {
    fn new(name: String, level: Level, title: String) -> Self {
        let finding = Finding {
            name,
            level,
            title,
            ..Finding::default()
        };
        Self {
            finding,
            ..Self::default()
        }
    }

    fn of_service(rule: &str, key: &ServiceKey, level: Level, reason: String) -> Self {
        let title = match level {
            Level::Warning => format!("{key} needs attention"),
            Level::Unknown => format!("the state of {key} is unknown"),
            level => format!("{key} is {}", level.word()),
        };
        let mut fault = Self::new(format!("{rule}/{key}"), level, title);
        fault.finding.reason = reason;
        fault.finding.services = vec![key.clone()];
        fault.namespace = Some(key.namespace().to_owned());
        fault
    }

    fn after(mut self, millis: u64) -> Self {
        self.after = Some(millis);
        self
    }

    fn next(mut self, step: impl Into<Advice>) -> Self {
        self.finding.set_next_step(Some(step.into()));
        self
    }
}

/// By name.
pub(crate) type Faults = BTreeMap<String, Fault>;

/// Splits the name of a finding or alert into its rule and its subject.
pub(crate) fn split(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or((name, ""))
}

/// Adds a fault, unless another node has reported it as worse.
fn add(faults: &mut Faults, fault: Fault) {
    let known = faults.get(&fault.finding.name);
    if known.is_none_or(|known| fault.finding.level < known.finding.level) {
        faults.insert(fault.finding.name.clone(), fault);
    }
}

/// The namespaces to judge; all of them and the nodes if `None`.
pub type Scope<'a> = Option<&'a BTreeSet<String>>;

fn services<'a>(
    view: &'a ClusterView,
    scope: Scope<'a>,
) -> impl Iterator<Item = (&'a ServiceKey, &'a Service)> {
    let all = view.desired.services.iter();
    all.filter(move |(key, service)| is_judged(view, scope, key, service))
}

fn is_judged(view: &ClusterView, scope: Scope<'_>, key: &ServiceKey, service: &Service) -> bool {
    service.jobs.run.is_none()
        && view.is_concerned(service)
        && scope.is_none_or(|scope| names_namespace(scope, key.namespace()))
}

/// The outage of a running service, and its other faults. `requests` is what the proxies report.
fn of_running(
    view: &ClusterView,
    replicas: &Replicas<'_>,
    (key, service): (&ServiceKey, &Service),
    requests: Option<Fault>,
    wall: u64,
) -> (Option<Fault>, Vec<Fault>) {
    let mut outage = replicas.outage(key, service, requests);
    // The template reports the halt of an update, once for all sites.
    let update = updates::undone_at_site(key, service, replicas.of(key)).or_else(|| {
        (!key.is_instance())
            .then(|| updates::rollout(key, service, &view.desired, replicas.of(key)))?
    });
    if let Some(outage) = &mut outage {
        if let Some(update) = &update {
            updates::blame(service, outage, update);
        }
        updates::offer_rollback(key, service, &view.desired, outage);
        updates::suspect(key, service, &view.desired, outage, replicas.of(key), wall);
    }
    let effects = [
        update,
        updates::missing(key, service, view),
        replicas.unhealthy(key),
    ];
    let effects = effects.into_iter().flatten().map(|mut fault| {
        fault.finding.cause = outage.as_ref().map(|outage| outage.finding.name.clone());
        fault
    });
    let others = [
        updates::registry(key, service, view).map(|mut fault| {
            // The lost node may be the only one that could ask the registry.
            let lost = outage.as_ref().and_then(|one| one.finding.cause.clone());
            fault.finding.cause = lost.filter(|_| fault.finding.level == Level::Unknown);
            fault
        }),
        updates::job(key, service, wall),
        ports::fault(&view.cluster, key, service),
        causes::needs_stopped(&view.desired, key, service)
            .filter(|_| outage.is_none() && replicas.serves(key)),
    ];
    let faults = effects.chain(others.into_iter().flatten()).collect();
    (outage, faults)
}

pub(crate) fn faults(view: &ClusterView, scope: Scope<'_>, now: Now) -> Faults {
    let mut faults = hosts::faults(view, now);
    let absences = sites::gather_absences(view, &mut faults);
    let others = settings::faults(view).chain(git::faults(view));
    for fault in others
        .chain(sites::splits(view))
        .chain(reverted::faults(view))
        .chain(held_back::faults(view))
    {
        add(&mut faults, fault);
    }
    let replicas = Replicas::new(view, now.wall);
    let answering = view
        .cluster
        .registers()
        .filter(|known| view.is_alive(known.node));
    let comparer = Comparer::new(view, &replicas, answering.map(AsRef::as_ref), |_| true);
    let mut outages = BTreeMap::new();
    for (key, service) in services(view, scope).filter(|(key, one)| !view.is_out_of_sight(key, one))
    {
        let requests = faults.remove(&format!("{}/{key}", rule::REQUESTS));
        let (outage, own) = match service.running {
            true => of_running(view, &replicas, (key, service), requests, now.wall),
            false if comparer.living(key).is_empty() => continue,
            false => (None, Vec::new()),
        };
        let known = outage.iter().chain(&own).map(|one| one.finding.level).min();
        let gap = gaps::worst(key, service, &comparer.compare(key, service));
        let gap = gap.filter(|gap| known.is_none_or(|known| gap.finding.level < known));
        for fault in own.into_iter().chain(gap) {
            add(&mut faults, fault);
        }
        outages.extend(outage.map(|outage| (key, outage)));
    }
    // The cause of a run's wait says more than its job's own line.
    for fault in gaps::of_runs(view, scope, &comparer, now.wall) {
        let known = faults.get(&fault.finding.name);
        if known.is_none_or(|known| fault.finding.level <= known.finding.level) {
            faults.insert(fault.finding.name.clone(), fault);
        }
    }
    // The remaining reports are about services that no longer run.
    faults.retain(|name, _| split(name).0 != rule::REQUESTS);
    causes::link(view, &replicas, &outages, &mut faults);
    expected::mark(view, now, &mut faults);
    groups::gather(&view.desired, &mut faults);
    sites::gather_instances(&mut faults);
    for (cause, absent) in absences {
        sites::add_to_projects(view, &cause, &absent, &mut faults);
    }
    risks::faults(view, now.wall)
        .chain(members::risks(view))
        .chain(endings::risks(view, now.wall))
        .chain(leftovers::risks(view, now.wall))
        .chain(concurrent::faults(&view.desired))
        .for_each(|risk| add(&mut faults, risk));
    causes::link_older_copies(&mut faults);
    for fault in faults.values_mut() {
        names::shorten(&view.desired, view.cluster.atlas(), &mut fault.finding);
    }
    faults
}

pub(crate) fn status(view: &ClusterView, scope: Scope<'_>, now: Now) -> ClusterStatus {
    let mut faults = faults(view, scope, now);
    groups::gather_pulls(&view.desired, &mut faults);
    groups::gather_lapses(&mut faults);
    let sees = |namespace: &str| scope.is_none_or(|scope| names_namespace(scope, namespace));
    faults.retain(|_, fault| match &fault.namespace {
        Some(namespace) => sees(namespace),
        // Alerts that reach nobody concern each project.
        None => scope.is_none() || fault.finding.rule() == rule::NO_RECEIVER,
    });
    let (risks, best) = take_risks(&mut faults);
    let unchecked = hosts::unchecked(view, services(view, scope));
    let findings = faults
        .values()
        .map(|fault| &fault.finding)
        .chain(&unchecked);
    let mut findings: Vec<&Finding> = findings.collect();
    findings.sort_by_key(|finding| finding.level);
    let mut by_service: BTreeMap<&ServiceKey, Vec<Finding>> = BTreeMap::new();
    for finding in &findings {
        for key in &finding.services {
            let services = vec![key.clone()];
            by_service.entry(key).or_default().push(Finding {
                services,
                ..(*finding).clone()
            });
        }
    }
    let verdicts = services(view, scope)
        .map(|(key, service)| verdict(key, service, by_service.remove(key).unwrap_or_default()));
    let mut services: Vec<ServiceVerdict> = verdicts.collect();
    sites::sum_up(view, &mut services);
    services.sort_by_key(|verdict| verdict.level);
    let is_incident = |finding: &&&Finding| {
        let cause = finding.cause.as_ref().and_then(|cause| faults.get(cause));
        finding.level.is_wrong() && !cause.is_some_and(|cause| cause.finding.level.is_wrong())
    };
    let is_expected = |finding: &&&Finding| {
        finding.expected_until.is_some() && !finding.level.is_wrong() && finding.cause.is_none()
    };
    let members = view
        .cluster
        .nodes()
        .filter(|(_, node)| node.health != NodeHealth::Left);
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    ClusterStatus {
        level: findings.first().map_or(best, |worst| worst.level.min(best)),
        sites: sites::counts(view),
        operations: operations::list(view, scope),
        risks,
        nodes: count(
            members.count()
                + view
                    .remembered()
                    .filter(|(node, _)| !view.cluster.has(*node))
                    .count(),
        ),
        nodes_up: count(view.cluster.answering().count()),
        incidents: findings
            .iter()
            .filter(is_incident)
            .map(|finding| (*finding).clone())
            .collect(),
        services,
        expected: findings
            .iter()
            .filter(is_expected)
            .map(|finding| (*finding).clone())
            .collect(),
        only_site: view.is_leaf(),
        remarks: Vec::from_iter(scope.is_none().then(|| drift::remark(view)).flatten()),
    }
}

/// The risks, and the best level that the cluster can have with them.
fn take_risks(faults: &mut Faults) -> (Vec<Finding>, Level) {
    let risks = faults.extract_if(.., |_, fault| fault.is_risk);
    let mut risks = Vec::from_iter(risks.map(|(_, fault)| fault.finding));
    risks.sort_by_key(|risk| !risk.endangers_data());
    // Services that a recovery or rollback has left stopped look as if a person had stopped them.
    let is_unfinished = |risk: &Finding| {
        [
            rule::RECOVERY,
            rule::ROLLBACK,
            rule::OPERATION,
            rule::CONCURRENT,
        ]
        .contains(&risk.rule())
    };
    let best = if risks.iter().any(is_unfinished) {
        Level::Warning
    } else {
        Level::Ok
    };
    (risks, best)
}

fn verdict(key: &ServiceKey, service: &Service, findings: Vec<Finding>) -> ServiceVerdict {
    let (level, summary) = match findings.first() {
        Some(worst) if worst.rule() == rule::WAITING => (worst.level, worst.summary().to_owned()),
        _ if !service.running => (Level::Stopped, "the service is stopped".to_owned()),
        Some(worst) => (worst.level, worst.summary().to_owned()),
        None => replicas::when_well(service),
    };
    ServiceVerdict {
        service: key.clone(),
        level,
        summary,
        findings,
    }
}
