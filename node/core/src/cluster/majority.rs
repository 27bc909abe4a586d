//! Keeps the two sides of a partition from both deploying a repository. The merge orders writes by their stamps, not by
//! their commits, so the older commit could win.

use std::collections::BTreeSet;

use dunlin_state::model::{GitRecord, NodeId};

use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;

/// Each deploy asks all voters.
const MAX_VOTERS: usize = 7;

pub struct Majority {
    me: NodeId,
    /// In the same order on every node. The first breaks a tie.
    pub voters: Vec<NodeId>,
    /// The nodes that may be able to fetch.
    fetchers: Vec<NodeId>,
    alive: BTreeSet<NodeId>,
}

impl Majority {
    pub const LACKING: &str =
        "this node reaches no majority of the nodes, and the others may deploy newer commits";

    pub(crate) fn of(view: &ClusterView) -> Self {
        let members = view
            .cluster
            .peers()
            .filter(|(_, node)| node.health != NodeHealth::Left);
        let all = BTreeSet::from_iter(
            members
                .map(|(id, _)| id)
                .chain(view.isolation.absent.keys().copied())
                .chain(view.counted()),
        );
        let mut fetchers = Vec::from_iter(
            all.into_iter()
                .filter(|node| view.desired.is_manager(*node)),
        );
        let mut voters = view.counted();
        voters.sort_by_key(|node| (!view.desired.is_manager(*node), *node));
        voters.truncate(MAX_VOTERS);
        fetchers.retain(|node| {
            view.cluster
                .register(*node)
                .is_none_or(|known| known.report.facts.devices.contains_key(GitRecord::FACT))
        });
        let alive = view
            .cluster
            .alive()
            .filter(|node| voters.contains(node))
            .collect();
        Self {
            me: view.me(),
            voters,
            fetchers,
            alive,
        }
    }

    /// Whether no other side can deploy while these nodes are with this one.
    pub fn is_among(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let has = |node: &NodeId| *node == self.me || nodes.contains(node);
        let votes = self.voters.iter().filter(|node| has(node)).count();
        2 * votes + usize::from(self.voters.first().is_some_and(has)) > self.voters.len()
            || !self.fetchers.is_empty() && self.fetchers.iter().all(has)
    }

    pub fn is_alive(&self) -> bool {
        self.is_among(&self.alive)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_sides_that_can_fetch_exactly_one_deploys() {
        for size in 1..=6 {
            let nodes = |bits: u8| {
                (0..size)
                    .filter(move |at| bits >> at & 1 == 1)
                    .map(|at| NodeId::from_bytes([at; 32]))
            };
            for fetchers in 1..1 << size {
                let deploys = |side: u8| {
                    nodes(side & fetchers).any(|me| {
                        Majority {
                            me,
                            voters: nodes(!0).collect(),
                            fetchers: nodes(fetchers).collect(),
                            alive: nodes(side).collect(),
                        }
                        .is_alive()
                    })
                };
                for side in 0..1 << size {
                    assert_ne!(
                        deploys(side),
                        deploys(!side),
                        "{size} nodes, {fetchers:b} fetch, {side:b} are cut off"
                    );
                }
            }
        }
    }
}
