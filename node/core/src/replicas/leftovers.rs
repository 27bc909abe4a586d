//! The leftovers of dead replicas on this node: their containers, with the files written into them, and their logs.
//!
//! As with Docker, a service that is stopped and started again gets them back. So they outlive the claim, until the
//! slot is no longer wanted or runs elsewhere. There are never more of them than desired state has slots.

use dunlin_state::desired::Service;
use dunlin_state::model::{Phase, RunId, ServiceKey, SlotId};

use super::Reconciler;
use super::replica::{remove, unwanted};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::io::{Outbox, WorkloadId};

impl Reconciler {
    /// Keeps the leftovers of a slot's last attempt, and removes those kept before.
    pub(super) fn keep_residue(&mut self, id: WorkloadId, out: &mut Outbox) {
        let service = id.slot.service.clone();
        if self.is_leaving || RunId::of_service(&service).is_some() {
            return out.runtime(remove(id));
        }
        // Whether they are still useful is checked once everything else about the slot is known.
        self.shared.looks.set(&service, Some(0));
        let previous = self.commitments.kept.insert(id.slot.clone(), id.clone());
        if let Some(previous) = previous.filter(|previous| *previous != id) {
            out.runtime(remove(previous));
        }
    }

    /// Removes an older attempt of a slot for which a newer one is kept.
    pub(super) fn clear_kept(&self, id: WorkloadId, out: &mut Outbox) {
        if self.commitments.kept.get(&id.slot) != Some(&id) {
            out.runtime(remove(id));
        }
    }

    /// Removes the leftovers that no slot of the service will reuse.
    pub(super) fn sort_out(&mut self, key: &ServiceKey, view: &ClusterView, out: &mut Outbox) {
        let service = view.desired.services.get(key);
        let kept = self.commitments.kept_of(key);
        let useless = kept.filter(|slot| !is_of_use(slot, service, view));
        let useless: Vec<SlotId> = useless.cloned().collect();
        if !useless.is_empty() {
            self.shared.changes.held.insert(key.clone());
        }
        for slot in useless {
            if let Some(id) = self.commitments.kept.remove(&slot) {
                out.runtime(remove(id));
            }
        }
    }

    /// Removes all leftovers, because this node is about to leave.
    pub(crate) fn let_go(&mut self, out: &mut Outbox) {
        self.is_leaving = true;
        for id in std::mem::take(&mut self.commitments.kept).into_values() {
            out.runtime(remove(id));
        }
    }

    /// Keeps or removes the leftovers of an attempt without a claim.
    pub(super) fn clear_stray(&mut self, id: &WorkloadId, out: &mut Outbox) {
        match self.commitments.claims.get(&id.slot) {
            Some(held) if held.residue.as_ref() == Some(id) => {}
            // The slot may be started here later, and then gets its files back.
            None => self.keep_residue(id.clone(), out),
            Some(_) => out.runtime(remove(id.clone())),
        }
    }
}

fn is_of_use(slot: &SlotId, service: Option<&Service>, view: &ClusterView) -> bool {
    let Some(service) = service else {
        return !view.desired_known;
    };
    let me = view.me();
    if service.running && unwanted(slot.slot, service, me).is_some() {
        return false;
    }
    let mut others = view.cluster.claims_of(&slot.service, slot.slot);
    !others.any(|(node, claim)| {
        let counts =
            view.cluster.health(node) == NodeHealth::Alive && view.cluster.is_trusted(node);
        node != me && counts && claim.phase == Phase::Running
    })
}
