//! Chooses the auctioneers of a service by rendezvous hashing (Thaler, Ravishankar: "A name-based mapping scheme for
//! rendezvous", 1996).
//!
//! A node needs only its own rank for each service, which is the number of live nodes with a higher weight. That number
//! is counted once per service and then updated with one multiplication for each node that joins or leaves. A node far
//! down the order does not need its exact rank, so counting stops at `FAR`. If most of the counted nodes leave, it
//! counts again.

use dunlin_state::model::ServiceKey;

use crate::hashing::{mix, service_hash, text_hash};

/// Number of nodes that stand by to auction a service. The second and third take over when the ones before them do
/// nothing. All three failing before membership notices is too unlikely to handle.
pub(crate) const TOP_RANKS: usize = 3;

/// Counting stops at this many higher-ranked nodes, since no node waits for that many turns. A full count would cost
/// eight times as much in a large cluster.
const FAR: usize = 24;

/// This node's place in the order of nodes for one service.
#[derive(Debug)]
pub(super) struct Rank {
    service: u64,
    /// This node's weight.
    mine: u64,
    /// Live nodes with a higher weight: all of them, or as many as were counted and at least `TOP_RANKS`.
    ahead: usize,
    /// Whether `ahead` counts every heavier node.
    exact: bool,
}

impl Rank {
    pub(super) fn count(service: &ServiceKey, me: u64, others: &[u64]) -> Self {
        let service = service_hash(service);
        let mut rank = Self {
            service,
            mine: mix(service, me),
            ahead: 0,
            exact: true,
        };
        rank.recount(others);
        rank
    }

    /// The place of a lone node in the one order that all queues have.
    pub(super) fn of_queues(me: u64) -> Self {
        let service = text_hash("queues");
        Self {
            service,
            mine: mix(service, me),
            ahead: 0,
            exact: true,
        }
    }

    fn recount(&mut self, others: &[u64]) {
        let heavier = others.iter().filter(|o| self.weight(**o) > self.mine);
        self.ahead = heavier.take(FAR).count();
        self.exact = self.ahead < FAR;
    }

    pub(super) fn weight(&self, node: u64) -> u64 {
        mix(self.service, node)
    }

    /// The number of live nodes that rank before this one. A lower bound if there are many.
    pub(super) fn ahead(&self) -> usize {
        self.ahead
    }

    /// This node's rank, if it is among the first.
    pub(super) fn top(&self) -> Option<usize> {
        (self.ahead < TOP_RANKS).then_some(self.ahead)
    }

    /// Counts a new live node; returns whether [`Self::top`] has changed.
    pub(super) fn join(&mut self, node: u64) -> bool {
        let before = self.top();
        if self.weight(node) > self.mine {
            self.ahead += 1;
        }
        before != self.top()
    }

    /// Removes a node that is no longer alive; `others` are the remaining ones. Returns whether [`Self::top`] has
    /// changed.
    pub(super) fn leave(&mut self, node: u64, others: &[u64]) -> bool {
        let before = self.top();
        if self.weight(node) > self.mine {
            self.ahead = self.ahead.saturating_sub(1);
        }
        if !self.exact && self.ahead < TOP_RANKS {
            self.recount(others);
        }
        before != self.top()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hashing::mix;

    #[test]
    fn counting_no_further_than_needed_finds_the_same_first_nodes() {
        let service: ServiceKey = "web".parse().unwrap();
        for me in 1..=40 {
            let mut others: Vec<u64> = (100..400).map(|n| mix(n, 7)).collect();
            let mut rank = Rank::count(&service, me, &others);
            while let Some(gone) = others.pop() {
                let before = rank.top();
                let matters = rank.leave(gone, &others);
                let heavier = others.iter().filter(|o| rank.weight(**o) > rank.mine);
                let ahead = heavier.count();
                assert_eq!(rank.top(), (ahead < TOP_RANKS).then_some(ahead));
                assert_eq!(matters, before != rank.top());
            }
        }
    }
}
