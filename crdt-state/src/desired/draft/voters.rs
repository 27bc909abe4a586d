//! The voters of a strict singleton cannot change while it runs: a majority of the old voters and a majority of the new
//! ones need not overlap, so each could let a replica run.

use std::collections::BTreeSet;

use crate::desired::rejection::Rejection;
use crate::desired::snapshot::Service;
use crate::desired::validate::SpecFault;
use crate::model::{NodeId, ServiceKey, ServiceSpec};

fn voters(spec: &ServiceSpec) -> BTreeSet<NodeId> {
    spec.policy.voters.iter().copied().collect()
}

/// Refuses a change of voters for a running service. Becoming or ceasing to be a singleton is not such a change: no
/// guarantee applies during that transition.
pub(super) fn check(key: &ServiceKey, now: &Service, then: &ServiceSpec) -> Result<(), Rejection> {
    let both = now.spec.policy.is_strict() && then.policy.is_strict();
    // The engine replaces one chosen voter at a time, once the others have stopped counting on it.
    let differ = voters(&now.spec)
        .symmetric_difference(&voters(then))
        .count();
    let is_replacement =
        now.spec.policy.chooses_voters && then.policy.chooses_voters && differ == 2;
    match now.running && both && !is_replacement && voters(&now.spec) != voters(then) {
        true => Err(Rejection::VotersInUse(key.clone())),
        false => Ok(()),
    }
}

/// A rollback keeps the voters of the current specification, and the protection that it has got since.
pub(super) fn keep(mut spec: ServiceSpec, now: &Service) -> ServiceSpec {
    spec.inherit(&now.spec);
    if now.running && now.spec.policy.is_strict() && spec.policy.is_strict() {
        spec.policy.voters.clone_from(&now.spec.policy.voters);
    }
    spec
}

/// The engine leaves the voters empty if too few nodes answer.
pub(super) fn check_chosen(spec: &ServiceSpec) -> Result<(), SpecFault> {
    match spec.policy.chooses_voters && spec.policy.voters.is_empty() {
        true => Err(SpecFault::FewVoters),
        false => Ok(()),
    }
}
