//! One auction round: its candidates, their answers and the winners.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use dunlin_state::model::{NodeId, ServiceKey, Slot};
use serde::{Deserialize, Serialize};

use super::evenly::deal;
use crate::placement::{Domains, Reason};

/// Milliseconds after which a round closes without the missing answers: the bidders' own window
/// ([`super::BID_WINDOW_MS`]) plus a round trip on a bad path.
pub(super) const ROUND_WINDOW_MS: u64 = 500;

/// The longer window while an important node has not answered: a new node, which is asked for the first time and has the
/// most capacity, a node with data of the service's project, or any node if the service has preferences. Longer than a
/// new node waits for desired state ([`super::FIRST_STATE_MS`]), and shorter than offers are valid.
pub(super) const AWAITED_WINDOW_MS: u64 = 2_000;

/// Milliseconds after which a round closes if its bids fill all slots and most candidates have answered. One hung node
/// should not delay the round by the whole window.
pub(super) const ENOUGH_MS: u64 = 150;

/// Maximum refusals kept per round. `explain` judges all nodes itself; refusals add the reasons that only the nodes
/// know.
const MAX_KEPT_REFUSALS: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LastRound {
    /// When it closed, in milliseconds since the Unix epoch.
    pub at: u64,
    pub revision: String,
    /// Slots that were vacant.
    pub slots: u32,
    pub asked: u32,
    pub awards: Vec<(Slot, NodeId)>,
    pub refusals: Vec<(NodeId, Vec<Reason>)>,
    /// Nodes that did not answer in time.
    pub silent: Vec<NodeId>,
}

#[derive(Debug)]
pub(super) struct Round {
    pub(super) service: ServiceKey,
    pub(super) revision: String,
    pub(super) slots: Vec<u32>,
    /// Whether bidders may evict replicas of lower priority.
    pub(super) by_force: bool,
    /// Whether another node has opened a round at the same time, and goes first.
    pub(super) has_rival: bool,
    pub(super) opened: u64,
    window: u64,
    pub(super) asked: u32,
    outstanding: BTreeSet<NodeId>,
    /// Candidates that get more time.
    awaited: BTreeSet<NodeId>,
    pub(super) bids: BTreeMap<NodeId, Vec<i64>>,
    refusals: Vec<(NodeId, Vec<Reason>)>,
}

impl Round {
    pub(super) fn new(
        service: ServiceKey,
        revision: String,
        slots: Vec<u32>,
        by_force: bool,
        candidates: BTreeSet<NodeId>,
        now: u64,
    ) -> Self {
        Self {
            service,
            revision,
            slots,
            by_force,
            has_rival: false,
            opened: now,
            window: ROUND_WINDOW_MS,
            asked: u32::try_from(candidates.len()).unwrap_or(u32::MAX),
            outstanding: candidates,
            awaited: BTreeSet::new(),
            bids: BTreeMap::new(),
            refusals: Vec::new(),
        }
    }

    /// Gives the awaited candidates more time, and all others the window.
    pub(super) fn wait_for(&mut self, awaited: BTreeSet<NodeId>, window: u64) {
        (self.awaited, self.window) = (awaited, window);
    }

    /// Candidates that have not answered.
    pub(super) fn silent(&self) -> impl Iterator<Item = &NodeId> {
        self.outstanding.iter()
    }

    /// Records a bid; returns whether the round was waiting for it.
    pub(super) fn bid(&mut self, from: NodeId, scores: Vec<i64>) -> bool {
        let expected = self.outstanding.remove(&from);
        if expected {
            self.bids.insert(from, scores);
        }
        expected
    }

    /// Adds the auctioneer's bonus for each node to that node's scores.
    pub(super) fn favour(&mut self, bonus: impl Fn(NodeId) -> i64) {
        for (node, scores) in &mut self.bids {
            let bonus = bonus(*node);
            for score in scores {
                *score = score.saturating_add(bonus);
            }
        }
    }

    pub(super) fn refuse(&mut self, from: NodeId, reasons: Vec<Reason>) {
        if self.outstanding.remove(&from) {
            self.refusals.push((from, reasons));
        }
    }

    /// Whether the node has refused for a reason that is not transient.
    pub(super) fn is_refused(&self, by: NodeId) -> bool {
        let mut refusals = self.refusals.iter();
        refusals.any(|(node, reasons)| *node == by && !reasons.iter().all(Reason::is_transient))
    }

    /// Stops waiting for a node. Returns whether its answer was outstanding.
    pub(super) fn lose(&mut self, node: NodeId) -> bool {
        self.outstanding.remove(&node)
    }

    pub(super) fn is_over(&self, now: u64) -> bool {
        let elapsed = now.saturating_sub(self.opened);
        if self.is_awaiting() {
            return elapsed >= AWAITED_WINDOW_MS.max(self.window);
        }
        self.outstanding.is_empty() || elapsed >= self.window || {
            let offered: usize = self.bids.values().map(Vec::len).sum();
            let answered = self.bids.len() + self.refusals.len();
            elapsed >= ENOUGH_MS && offered >= self.slots.len() && answered > self.outstanding.len()
        }
    }

    /// After the round's first check, the next time at which it may close without a further answer.
    pub(super) fn next_look(&self, now: u64) -> u64 {
        let window = match self.is_awaiting() && now >= self.opened + self.window {
            true => AWAITED_WINDOW_MS,
            false => self.window,
        };
        (self.opened + window).max(now + 1)
    }

    fn is_awaiting(&self) -> bool {
        !self.outstanding.is_disjoint(&self.awaited)
    }

    pub(super) fn bidders(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.bids.keys().copied()
    }

    /// Whether some node refused for transient reasons only.
    pub(super) fn is_transient(&self) -> bool {
        let mut refusals = self.refusals.iter();
        refusals.any(|(_, reasons)| reasons.iter().all(Reason::is_transient))
    }

    pub(super) fn is_making_room(&self) -> bool {
        let mut refusals = self.refusals.iter();
        refusals.any(|(_, reasons)| reasons.contains(&Reason::MakingRoom))
    }

    /// Gives each slot to the best marginal score that is left. `forbidden` pairs are skipped: a
    /// node does not get a slot that it is about to leave.
    pub(super) fn assign(
        &self,
        slots: &[u32],
        domains: Domains,
        forbidden: impl Fn(u32, NodeId) -> bool,
    ) -> BTreeMap<NodeId, Vec<u32>> {
        if !domains.is_empty() {
            return deal(&self.bids, slots, domains, forbidden);
        }
        let mut best: BinaryHeap<(i64, Reverse<NodeId>, usize)> = self
            .bids
            .iter()
            .filter_map(|(node, scores)| Some((*scores.first()?, Reverse(*node), 0)))
            .collect();
        let mut left: BTreeSet<u32> = slots.iter().copied().collect();
        let mut awards: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        while let Some((_, Reverse(node), index)) = best.pop() {
            let Some(slot) = left.iter().copied().find(|s| !forbidden(*s, node)) else {
                continue;
            };
            left.remove(&slot);
            awards.entry(node).or_default().push(slot);
            let further = self.bids.get(&node).and_then(|s| s.get(index + 1));
            if let Some(score) = further {
                best.push((*score, Reverse(node), index + 1));
            }
        }
        awards
    }

    /// Whether one of the `missing` bids would win a slot.
    pub(super) fn misses_winner(
        &mut self,
        missing: &BTreeMap<NodeId, Vec<i64>>,
        slots: &[u32],
        domains: &Domains,
        forbidden: impl Fn(u32, NodeId) -> bool,
    ) -> bool {
        if missing.is_empty() {
            return false;
        }
        self.bids.extend(missing.clone());
        let awards = self.assign(slots, domains.clone(), forbidden);
        self.bids.retain(|node, _| !missing.contains_key(node));
        awards.keys().any(|node| missing.contains_key(node))
    }

    pub(super) fn summary(mut self, awards: &BTreeMap<NodeId, Vec<u32>>, wall: u64) -> LastRound {
        self.refusals.truncate(MAX_KEPT_REFUSALS);
        let awards = awards
            .iter()
            .flat_map(|(node, slots)| slots.iter().map(|s| (Slot::Replica(*s), *node)));
        LastRound {
            at: wall,
            revision: self.revision,
            slots: u32::try_from(self.slots.len()).unwrap_or(u32::MAX),
            asked: self.asked,
            awards: awards.take(MAX_KEPT_REFUSALS).collect(),
            refusals: self.refusals,
            silent: self
                .outstanding
                .into_iter()
                .take(MAX_KEPT_REFUSALS)
                .collect(),
        }
    }
}
