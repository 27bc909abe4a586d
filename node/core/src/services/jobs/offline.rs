//! Finds the scheduled runs that a site has done while no node could record them. Only its claims show those.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{MAX_RUNS, Service};
use dunlin_state::model::{Claim, Phase, RunId, ServiceKey};

use super::{MAX_ACTIVE, MAX_ENDED};
use crate::cluster::ClusterView;

/// Failed runs that a node keeps beyond the newest ones, as the record does.
const MAX_FAILED: usize = 8;

/// Whether the job's site is away, or has just returned and its last reports may be old.
pub(super) fn is_unheard(key: &ServiceKey, job: &Service, view: &ClusterView) -> bool {
    let mut hosts = view.desired.fleet.tied(&job.spec).into_iter();
    let is_returning =
        |node| view.cluster.health(node).holds_claims() && !view.cluster.is_trusted(node);
    view.is_out_of_sight(key, job)
        || hosts.any(|host| host.is_leaf && !view.is_peer(host.id) && is_returning(host.id))
}

fn instant(job: &ServiceKey, claim: &Claim) -> Option<u64> {
    match RunId::of_service(&claim.slot.service)? {
        (of, RunId::Instant(seconds)) if of == *job => Some(seconds),
        _ => None,
    }
}

/// The ended claims of the site's runs after the last recorded one, by their instant in seconds.
pub(super) fn ended_claims<'a>(
    key: &ServiceKey,
    job: &Service,
    view: &'a ClusterView,
) -> BTreeMap<u64, Vec<&'a Claim>> {
    let hosts = view.desired.fleet.tied(&job.spec).into_iter();
    let claims = hosts
        .filter_map(|host| view.cluster.register(host.id))
        .flat_map(|of| &of.report.claims);
    let recorded = job.jobs.until.max(job.jobs.since);
    let mut runs = BTreeMap::<u64, Vec<_>>::new();
    for claim in claims.filter(|claim| claim.phase.has_ended()) {
        if let Some(seconds) =
            instant(key, claim).filter(|seconds| seconds.saturating_mul(1_000) > recorded)
        {
            runs.entry(seconds).or_default().push(claim);
        }
    }
    runs.into_iter().rev().take(MAX_RUNS).collect()
}

/// Whether this node keeps the claim of its run at `at` until that is recorded. The other side may hold the first runs of
/// an absence open, and would have them done again. Users want to see the newest, and those that have failed.
pub(crate) fn is_worth_keeping(
    key: &ServiceKey,
    job: &Service,
    at: u64,
    view: &ClusterView,
) -> bool {
    let own = view
        .cluster
        .register(view.me())
        .into_iter()
        .flat_map(|own| &own.report.claims);
    let runs = own.filter_map(|claim| Some((instant(key, claim)?, claim.phase == Phase::Failed)));
    let runs =
        Vec::from_iter(runs.filter(|(at, _)| !job.jobs.runs.contains_key(&RunId::Instant(*at))));
    let count = |counts: &dyn Fn(u64, bool) -> bool| {
        BTreeSet::from_iter(
            runs.iter()
                .filter(|(other, failed)| counts(*other, *failed))
                .map(|(other, _)| other),
        )
        .len()
    };
    count(&|other, _| other < at) < MAX_ACTIVE
        || count(&|other, _| other > at) < MAX_ENDED
        || runs.contains(&(at, true)) && count(&|other, failed| failed && other > at) < MAX_FAILED
}
