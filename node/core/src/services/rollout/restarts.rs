//! Restarts the instance at a site while the update of its template is paused. The restart gives both revisions new names,
//! and each replica keeps the version that it has.

use std::collections::BTreeSet;

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{Claim, ServiceKey, Slot, Trial};

use super::Rollout;
use crate::cluster::Cluster;

/// Whether a restart alone separates the claim from its slot's target.
pub fn is_restarting(service: &Service, claim: &Claim, desired: &Desired) -> bool {
    let renamed = || desired.after_restart(&claim.slot.service, &claim.revision);
    service.rollout.paused && renamed().is_some_and(|now| now == service.target(claim.slot.slot).0)
}

/// The restarted slots that the update had reached. The previous version could damage their migrated data.
pub(super) fn updated_slots(
    key: &ServiceKey,
    service: &Service,
    cluster: &Cluster,
    desired: &Desired,
) -> BTreeSet<Slot> {
    if !service.rollout.paused || !desired.instances.contains_key(key) {
        return BTreeSet::new();
    }
    let is_updated = |claim: &&Claim| {
        !matches!(claim.trial, Trial::Failed(_))
            && desired
                .after_restart(key, &claim.revision)
                .is_some_and(|now| now == service.revision)
    };
    let claims = cluster.all_claims(key).into_iter().map(|(_, claim)| claim);
    claims
        .filter(is_updated)
        .map(|claim| claim.slot.slot)
        .collect()
}

impl Rollout<'_> {
    /// Slots restart one at a time, the lowest first. One that does not serve has nothing to lose.
    pub(crate) fn may_restart(&self, own: &Claim, desired: &Desired) -> bool {
        let mut others = self.cluster.all_claims(self.key);
        others.retain(|(node, claim)| {
            claim.slot != own.slot && self.cluster.health(*node).holds_claims()
        });
        let goes_first = |claim: &Claim| match is_restarting(self.service, claim, desired) {
            true => claim.slot.slot < own.slot.slot,
            false => claim.trial == Trial::Pending,
        };
        !own.ready || !others.iter().any(|(_, claim)| goes_first(claim))
    }
}
