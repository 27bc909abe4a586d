//! The offers that the daemon takes to a scheduler plugin, and its answers.

use std::collections::BTreeMap;

use dunlin_state::model::{NodeId, ServiceKey};

/// The nodes that would take the vacant slots of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    pub service: ServiceKey,
    pub slots: Vec<u32>,
    /// The score of the first, second, … further replica on each node.
    pub bids: BTreeMap<NodeId, Vec<i64>>,
}

impl Offer {
    /// Whether the choice has only offered slots, and no more on a node than that has bid for.
    pub fn allows(&self, accepted: &BTreeMap<u32, NodeId>) -> bool {
        let mut taken = BTreeMap::<NodeId, usize>::new();
        accepted.iter().all(|(slot, node)| {
            let taken = taken.entry(*node).or_default();
            *taken += 1;
            self.slots.contains(slot)
                && self
                    .bids
                    .get(node)
                    .is_some_and(|scores| *taken <= scores.len())
        })
    }
}

/// A scheduler's answer to the offer with this id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    pub id: u64,
    pub service: ServiceKey,
    /// Slots that are left out are declined. `None` if the call has failed.
    pub accepted: Option<BTreeMap<u32, NodeId>>,
}
