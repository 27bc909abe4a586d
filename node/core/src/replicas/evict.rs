//! Evicts replicas for a service of a higher priority.
//!
//! A node that wins a slot by preemption has no capacity for it yet. It reserves the replica's resources, so that no
//! other slot gets the freed capacity. It gives the victims a moment to find another node, since start-first avoids a
//! gap. Then it stops them like any other replica, and claims the slot when they are gone. So a node never commits more
//! than it has, and the claim, with its awarded epoch, appears in the register only when it can start.

use dunlin_state::Now;
use dunlin_state::model::{Slot, SlotId};

use super::Reconciler;
use crate::cluster::ClusterView;
use crate::commitments::{Commitments, Pending, preempt};
use crate::io::Outbox;
use crate::placement::{Reason, Verdict, judge};

impl Reconciler {
    /// Starts the evictions for a slot that was won by preemption. An error says why that is not possible.
    pub(crate) fn evict(
        &mut self,
        slot: SlotId,
        epoch: u64,
        revision: &str,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> Result<(), Reason> {
        let Commitments {
            claims, evictions, ..
        } = &self.commitments;
        if claims.contains_key(&slot) || evictions.contains(&slot) {
            return Err(Reason::HoldsSlot);
        }
        if evictions.is_cooling(&slot, now.mono) {
            return Err(Reason::Cooling);
        }
        let found = self.commitments.victims(&slot.service, revision, 1, view);
        let mut found = found.map_err(|mut reasons| reasons.pop().unwrap_or(Reason::Lapsed))?;
        let Some(preempt::Eviction { victims, .. }) = found.pop() else {
            return Err(Reason::Lapsed);
        };
        let known = view.desired.services.get(&slot.service);
        let spec = known
            .and_then(|k| k.spec_of(revision))
            .ok_or(Reason::StaleSpec)?;
        let evictions = &mut self.commitments.evictions;
        for victim in &victims {
            let priority = view
                .desired
                .services
                .get(&victim.service)
                .map(|own| own.spec.policy.priority);
            let why = match priority == Some(spec.policy.priority) {
                true => "whose queue takes back its share",
                false => "which has a higher priority",
            };
            let text = format!("{victim} is preempted by {slot}, {why}");
            out.event(victim, true, text);
            evictions.note_preempted(victim, &slot, now.wall);
            self.shared.changes.held.insert(victim.service.clone());
        }
        self.shared.changes.held.insert(slot.service.clone());
        self.shared.changes.report = true;
        let ports = spec.host_ports().collect();
        let pending = Pending::new(epoch, victims.clone(), spec.reservation, ports, now.mono);
        evictions.insert(slot, pending);
        for victim in victims {
            self.review_slot(&victim, view, now, out);
        }
        Ok(())
    }

    /// Claims slots that fit now, and cancels evictions that are no longer needed. Returns whether anything has
    /// changed.
    pub(crate) fn pursue_evictions(
        &mut self,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> bool {
        let mut changed = false;
        for slot in self.commitments.evictions.slots() {
            let Commitments {
                claims, evictions, ..
            } = &self.commitments;
            let Some(pending) = evictions.get(&slot) else {
                continue;
            };
            let mut victims = pending.victims.iter();
            let cleared = victims.all(|victim| !claims.contains_key(victim));
            let waits = !cleared || self.awaits_other_victims(view);
            if is_vacant(&slot, view) && waits && !pending.is_late(now.mono) {
                continue;
            }
            changed = true;
            self.end_eviction(&slot, cleared, view, now, out);
        }
        self.forget_preempted(view) || changed
    }

    /// Whether the room that was promised is still in use. A slot may count on what another slot's victims leave over.
    fn awaits_other_victims(&self, view: &ClusterView) -> bool {
        let Commitments {
            claims, evictions, ..
        } = &self.commitments;
        let node = self.commitments.node_view(view, None);
        let is_full = !node.committed.plus(node.offered).fits_in(node.capacity);
        is_full && evictions.going().any(|victim| claims.contains_key(victim))
    }

    fn end_eviction(
        &mut self,
        slot: &SlotId,
        cleared: bool,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let Some(pending) = self.commitments.evictions.remove(slot) else {
            return;
        };
        self.shared.changes.held.insert(slot.service.clone());
        let known = view.desired.services.get(&slot.service);
        if cleared
            && is_vacant(slot, view)
            && let Some(known) = known
        {
            let (_, spec) = known.target(slot.slot);
            match judge(spec, &slot.service, &self.commitments.node_view(view, None)) {
                Verdict::Fit { .. } => {
                    self.commitments.evictions.cool(slot, now.mono);
                    self.take(slot.clone(), pending.epoch, None, view, now, out);
                }
                Verdict::Refused(_) => {}
            }
        }
        // Victims that have not stopped yet may stay.
        for victim in pending.victims {
            self.review_slot(&victim, view, now, out);
        }
    }

    /// Stops reporting preempted replicas that run again or are no longer wanted.
    fn forget_preempted(&mut self, view: &ClusterView) -> bool {
        let Commitments {
            claims, evictions, ..
        } = &mut self.commitments;
        let waits = |slot: &SlotId| !claims.contains_key(slot) && is_vacant(slot, view);
        let forgotten = evictions.forget_preempted(waits);
        let changed = !forgotten.is_empty();
        self.shared.changes.held.extend(forgotten);
        self.shared.changes.report |= changed;
        changed
    }
}

fn is_vacant(slot: &SlotId, view: &ClusterView) -> bool {
    let watch = view.cluster.watch(&slot.service);
    watch.is_some_and(|watch| match slot.slot {
        Slot::Replica(index) => watch.vacant().contains(&index),
        Slot::Node(_) => false,
    })
}
