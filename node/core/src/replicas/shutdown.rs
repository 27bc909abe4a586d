//! Stops all replicas before their host goes down. Their claims stay, so they start again after the boot.

use std::collections::BTreeSet;

use dunlin_state::Now;
use dunlin_state::model::{ServiceKey, SlotId};

use super::Reconciler;
use super::replica::LocalReplica;
use crate::cluster::ClusterView;

use crate::io::Outbox;

impl Reconciler {
    /// The replicas that may still run, with their grace periods in milliseconds.
    pub(crate) fn unstopped(&self) -> Vec<(SlotId, u64)> {
        self.living()
            .map(|replica| (replica.claim.slot.clone(), replica.stop_grace_ms()))
            .collect()
    }

    fn living(&self) -> impl Iterator<Item = &LocalReplica> {
        self.commitments
            .claims
            .values()
            .filter(|replica| replica.may_run())
    }

    /// Stops the replicas that no other one here needs any more. Returns whether there were any.
    pub(crate) fn pursue_shutdown(
        &mut self,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> bool {
        if !view.halting {
            return false;
        }
        let needed = self.needed(view);
        let mut next = self.slots_with(|replica| {
            replica.can_be_stopped() && !needed.contains(&replica.claim.slot.service)
        });
        // Services that need each other end together.
        if next.is_empty() && !self.living().any(LocalReplica::is_stopping) {
            next = self.slots_with(LocalReplica::can_be_stopped);
        }
        for slot in &next {
            if let Some((replica, mut around)) = self.find(slot, view, now, out) {
                replica.shut_down(&mut around);
            }
        }
        !next.is_empty()
    }

    /// The services that local replicas depend on, also by way of services on other nodes.
    fn needed<'a>(&self, view: &'a ClusterView) -> BTreeSet<&'a ServiceKey> {
        let mut open = Vec::from_iter(self.living().map(|replica| &replica.claim.slot.service));
        let mut needed = BTreeSet::new();
        while let Some(key) = open.pop() {
            for on in view
                .desired
                .services
                .get(key)
                .into_iter()
                .flat_map(|service| &service.spec.depends_on)
            {
                if needed.insert(&on.service) {
                    open.push(&on.service);
                }
            }
        }
        needed
    }
}
