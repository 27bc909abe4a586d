//! The line in `status` for each reason why a service does not run as asked. It shows unless a finding with more
//! detail is as bad.

use std::collections::BTreeSet;

use dunlin_state::desired::Service;
use dunlin_state::model::{Level, RunId, ServiceKey, advice};

use super::replicas::{MAX_EXPLAINED, borrows};
use super::{Fault, Scope, rule};
use crate::cluster::ClusterView;
use crate::comparison::{Comparer, Comparison, Gap, Lack};
use crate::queues;

/// Seconds after its time at which a scheduled run that no node takes needs attention.
const LATE_S: u64 = 60;

/// The worst line. The instances of a template have their own, and a service that borrows room is well with its share.
pub(super) fn worst(key: &ServiceKey, service: &Service, found: &Comparison) -> Option<Fault> {
    let gaps = found.obstacle().into_iter().chain(&found.gaps);
    let own = gaps.filter(|gap| match gap {
        Gap::Replicas(Lack::Unready, _) => !borrows(service),
        gap => !matches!(gap, Gap::AtSite { .. }),
    });
    let lines = own.map(|gap| line(key, service, gap));
    lines.min_by_key(|fault| fault.finding.level)
}

/// None of them raises an alert: a fault that needs one has a finding of its own.
fn line(key: &ServiceKey, service: &Service, gap: &Gap) -> Fault {
    let whole = key.template();
    let line = |rule, level| Fault::of_service(rule, key, level, gap.to_string());
    let explain = || advice!("{} says more", Explain(key));
    match gap {
        Gap::Replicas(Lack::Outdated, _) | Gap::Hook(_) => line(rule::UPDATING, Level::Changing),
        Gap::Paused(_) => {
            let mut fault = line(rule::UPDATING, Level::Changing);
            if service.rollout.failure().is_none() {
                "a user has paused its rollout".clone_into(&mut fault.finding.reason);
            }
            fault.next(advice!("{}", ResumeRollout(whole)))
        }
        Gap::Canary => line(rule::UPDATING, Level::Changing)
            .next(format!("`dunlin rollout promote {whole}`, or `abort`")),
        Gap::Held(_) => line(rule::WAITING, Level::Ok).next(match key.is_instance() {
            true => advice!("{} releases it", ResumeRollout(key)),
            false => format!("`dunlin rollout status {key}` lists the sites").into(),
        }),
        Gap::Run(None) => line(rule::WAITING, Level::Ok),
        Gap::Replicas(Lack::Unready | Lack::Surplus, _)
        | Gap::Run(Some(_))
        | Gap::CanaryUnplaced
        | Gap::NodesAway
        | Gap::NoWitness
        | Gap::SiteAway
        | Gap::SiteTurn
        | Gap::SitesAway
        | Gap::AtSite { .. } => line(rule::WAITING, Level::Changing),
        Gap::Dependency(_)
        | Gap::Unstartable(_)
        | Gap::Port(_)
        | Gap::HookFailed(..)
        | Gap::RunFailed(_)
        | Gap::Gang(_)
        | Gap::SiteBlocked(_)
        | Gap::SiteWentBack(_) => line(rule::WAITING, Level::Warning).next(explain()),
    }
}

/// For each job, the first of its runs that is due and has no replica on any node.
pub(super) fn of_runs(
    view: &ClusterView,
    scope: Scope<'_>,
    comparer: &Comparer<'_>,
    wall: u64,
) -> Vec<Fault> {
    let mut seen = BTreeSet::new();
    let waiting = view.desired.services.iter().filter_map(|(key, service)| {
        let run = service.jobs.run.as_ref()?;
        let job = view.desired.services.get(&run.job)?;
        let is_due = service.wanted_replicas() as usize > service.closed_slots().len();
        let is_open = is_due && job.is_job() && super::is_judged(view, scope, &run.job, job);
        (is_open && comparer.living(key).is_empty() && seen.insert(&run.job)).then_some(())?;
        let found = comparer.compare(key, service);
        let gap = Gap::Run(Some(format!("its run waits: {}", found.obstacle()?)));
        let mut fault = line(&run.job, job, &gap);
        if matches!(run.id, RunId::Instant(due) if (wall / 1_000).saturating_sub(due) > LATE_S) {
            fault.finding.level = Level::Warning;
        }
        // Waiting for its turn is what a queue is for.
        if queues::explain(key, view).is_some() {
            fault.finding.level = Level::Ok;
        }
        Some(fault)
    });
    waiting.take(MAX_EXPLAINED).collect()
}
