//! Indexes the claims to the slots of one watched service. The claims themselves stay in the registers: a service may
//! have ten thousand slots, and each of its holders watches all of them.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Claim, NodeId, Phase, Slot, Trial};

use crate::cluster::liveness::NodeHealth;

/// Maximum remembered epochs of slots that are neither wanted nor held. A service that shrinks and regrows by less than
/// this keeps its epochs.
const MAX_SPARE_EPOCHS: usize = 1_024;

/// Claims by slot, and the wanted slots that no node holds.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// Whether each claim is leaving.
    claims: BTreeMap<(Slot, NodeId), bool>,
    /// The highest epoch seen of each slot, also after its claims have gone.
    epochs: BTreeMap<Slot, u64>,
    /// Claims that have not proven their revision, or have failed to change to the next.
    unproven: BTreeSet<(Slot, NodeId)>,
    /// Claims of replicas that have completed. Few services have any.
    completed: BTreeSet<(Slot, NodeId)>,
    wanted: u32,
    /// Wanted slots that must not be filled: the parts of a run that are done or not due yet.
    closed: BTreeSet<u32>,
    vacant: BTreeSet<u32>,
}

impl Watch {
    /// Wanted slots without a valid claim.
    pub(crate) fn vacant(&self) -> &BTreeSet<u32> {
        &self.vacant
    }

    /// All nodes that claim a slot, also those that are gone, and whether they want to leave it.
    pub(crate) fn holders(&self, slot: Slot) -> impl Iterator<Item = (NodeId, bool)> + '_ {
        let first = (slot, NodeId::from_bytes([0; 32]));
        let last = (slot, NodeId::from_bytes([0xff; 32]));
        let range = self.claims.range(first..=last);
        range.map(|((_, node), leaving)| (*node, *leaving))
    }

    /// Slots with a claim that has not proven its revision, or has failed to change to the next, ordered; a slot
    /// may come twice.
    pub(crate) fn unproven(&self) -> impl Iterator<Item = Slot> + '_ {
        self.unproven.iter().map(|(slot, _)| *slot)
    }

    pub(crate) fn has_completed(&self) -> bool {
        !self.completed.is_empty()
    }

    /// All slots that have claims, with their holders, ordered.
    pub(crate) fn slots(&self) -> impl Iterator<Item = (Slot, NodeId)> + '_ {
        self.claims.keys().copied()
    }

    /// Wanted slots with their holders that are not leaving, including gone nodes.
    pub(crate) fn settled(&self) -> impl Iterator<Item = (Slot, NodeId)> + '_ {
        let wanted = Slot::Replica(self.wanted);
        let claims = self.claims.iter().filter(|(_, leaving)| !**leaving);
        claims
            .map(|(key, _)| *key)
            .filter(move |(slot, _)| *slot < wanted)
    }

    pub(super) fn is_held_by(&self, node: NodeId) -> bool {
        self.claims.keys().any(|(_, holder)| *holder == node)
    }

    /// The highest epoch that any claim of the slot had, zero if it never had one.
    pub(crate) fn highest_epoch(&self, slot: Slot) -> u64 {
        self.epochs.get(&slot).copied().unwrap_or(0)
    }

    pub(super) fn note_epoch(&mut self, slot: Slot, epoch: u64) {
        let known = self.epochs.entry(slot).or_default();
        *known = epoch.max(*known);
    }

    pub(super) fn set_wanted(
        &mut self,
        wanted: u32,
        closed: BTreeSet<u32>,
        health: &dyn Fn(NodeId) -> NodeHealth,
    ) {
        self.wanted = wanted;
        self.closed = closed;
        self.vacant = (0..wanted)
            .filter(|index| !self.closed.contains(index))
            .filter(|index| !self.is_filled(Slot::Replica(*index), health))
            .collect();
    }

    pub(super) fn insert(
        &mut self,
        slot: Slot,
        node: NodeId,
        claim: &Claim,
        health: &dyn Fn(NodeId) -> NodeHealth,
    ) {
        let epoch = self.epochs.entry(slot).or_default();
        *epoch = claim.epoch.max(*epoch);
        self.claims.insert((slot, node), claim.leaving);
        if claim.trial == Trial::Proven && claim.failed_update.is_none() {
            self.unproven.remove(&(slot, node));
        } else {
            self.unproven.insert((slot, node));
        }
        if claim.phase == Phase::Completed {
            self.completed.insert((slot, node));
        } else {
            self.completed.remove(&(slot, node));
        }
        self.refresh(slot, health);
        if self.epochs.len() > self.wanted as usize + self.claims.len() + MAX_SPARE_EPOCHS {
            self.drop_spare_epochs();
        }
    }

    fn drop_spare_epochs(&mut self) {
        let held: BTreeSet<Slot> = self.claims.keys().map(|(slot, _)| *slot).collect();
        let wanted = self.wanted;
        self.epochs.retain(|slot, _| {
            held.contains(slot) || matches!(slot, Slot::Replica(index) if *index < wanted)
        });
    }

    pub(super) fn remove(
        &mut self,
        slot: Slot,
        node: NodeId,
        health: &dyn Fn(NodeId) -> NodeHealth,
    ) {
        self.claims.remove(&(slot, node));
        self.unproven.remove(&(slot, node));
        self.completed.remove(&(slot, node));
        self.refresh(slot, health);
    }

    /// Updates the vacancies after a node's health has changed. Returns whether the node holds any slot of this
    /// service.
    pub(super) fn refresh_node(
        &mut self,
        node: NodeId,
        health: &dyn Fn(NodeId) -> NodeHealth,
    ) -> bool {
        let claims = self.claims.keys();
        let claims = claims.filter(|(_, holder)| *holder == node);
        let slots: Vec<Slot> = claims.map(|(slot, _)| *slot).collect();
        for slot in &slots {
            self.refresh(*slot, health);
        }
        !slots.is_empty()
    }

    fn refresh(&mut self, slot: Slot, health: &dyn Fn(NodeId) -> NodeHealth) {
        let Slot::Replica(index) = slot else { return };
        let open = index < self.wanted && !self.closed.contains(&index);
        if open && !self.is_filled(slot, health) {
            self.vacant.insert(index);
        } else {
            self.vacant.remove(&index);
        }
    }

    fn is_filled(&self, slot: Slot, health: &dyn Fn(NodeId) -> NodeHealth) -> bool {
        self.holders(slot)
            .any(|(node, leaving)| !leaving && health(node).holds_claims())
    }
}
