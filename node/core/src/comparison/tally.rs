//! Counts the replicas of a service by how far they have come.

use std::collections::BTreeSet;

use dunlin_state::desired::Service;
use dunlin_state::model::{Mode, Phase, Slot, SlotId, Trial};

use super::{Held, Lack, count};

pub(super) struct Tally {
    pub(super) ready: u32,
    pub(super) updated: u32,
    pub(super) proven: u32,
    surplus: bool,
}

impl Tally {
    pub(super) fn of(service: &Service, living: &[Held<'_>]) -> Self {
        let is_wanted = |slot: &SlotId| match (service.spec.mode, slot.slot) {
            (Mode::Replicated, Slot::Replica(index)) => index < service.wanted_replicas(),
            (Mode::Global, Slot::Node(_)) => service.running,
            (Mode::Replicated, Slot::Node(_)) | (Mode::Global, Slot::Replica(_)) => false,
        };
        let (mut surplus, mut spare) = (false, 0);
        // A slot that has completed its work no longer needs a node.
        let slots = (0..service.wanted_replicas()).map(Slot::Replica);
        let ended = slots.filter(|slot| service.has_ended(*slot));
        let ended: BTreeSet<Slot> = ended.collect();
        let [mut ready, mut updated, mut proven] = [ended.clone(), ended.clone(), ended];
        for (_, claim) in living {
            let ended = claim.phase == Phase::Completed;
            if !is_wanted(&claim.slot) {
                surplus = true;
                spare += u32::from(claim.ready);
            } else if (claim.ready || ended)
                && ready.insert(claim.slot.slot)
                && (claim.revision == service.target(claim.slot.slot).0
                    || claim.slot.service.is_instance()
                        && service.allows(claim.slot.slot, &claim.revision))
            {
                updated.insert(claim.slot.slot);
                if ended || claim.trial == Trial::Proven {
                    proven.insert(claim.slot.slot);
                }
            }
        }
        // In a start-first update, an extra replica serves in place of the one that is being replaced.
        let ready = count(ready.len());
        let spare = spare.min(service.wanted_replicas().saturating_sub(ready));
        Self {
            ready: ready + spare,
            updated: count(updated.len()),
            proven: count(proven.len()),
            surplus,
        }
    }

    pub(super) fn lack(&self, wanted: u32) -> Option<Lack> {
        match self {
            _ if self.ready < wanted => Some(Lack::Unready),
            _ if self.updated < wanted => Some(Lack::Outdated),
            _ => self.surplus.then_some(Lack::Surplus),
        }
    }
}
