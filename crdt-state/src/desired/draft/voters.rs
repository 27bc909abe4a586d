//! The voters of a strict singleton cannot change while it runs: a majority of the old voters and a majority of the new
//! ones need not overlap, so each could let a replica run.

use std::collections::BTreeSet;

use crate::desired::rejection::Rejection;
use crate::desired::snapshot::Service;
use crate::model::{NodeId, ServiceKey, ServiceSpec};

fn voters(spec: &ServiceSpec) -> BTreeSet<NodeId> {
    spec.policy.voters.iter().copied().collect()
}

/// Refuses a change of voters for a running service. Becoming or ceasing to be a singleton is not such a change: no
/// guarantee applies during that transition.
pub(super) fn check(key: &ServiceKey, now: &Service, then: &ServiceSpec) -> Result<(), Rejection> {
    let both = now.spec.policy.is_strict() && then.policy.is_strict();
    match now.running && both && voters(&now.spec) != voters(then) {
        true => Err(Rejection::VotersInUse(key.clone())),
        false => Ok(()),
    }
}

/// A rollback keeps the voters of the current specification.
pub(super) fn keep(mut spec: ServiceSpec, now: &Service) -> ServiceSpec {
    if now.running && now.spec.policy.is_strict() && spec.policy.is_strict() {
        spec.policy.voters.clone_from(&now.spec.policy.voters);
    }
    spec
}
