//! Tells roaming nodes from fixed ones, and proves that this node still reaches the fixed ones.
//!
//! Membership needs up to a minute to notice that a metered link is dead, and a received message shows only one
//! direction. So a node that must know sends an echo.

use dunlin_state::model::NodeId;
use dunlin_state::route::ZONE_LABEL;
use serde::{Deserialize, Serialize};

use super::ClusterView;
use super::liveness::NodeHealth;
use super::roster::{Entry, is_roaming};

/// Carries the asker's monotonic time there and back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Echo {
    Ask(u64),
    Answer(u64),
}

impl ClusterView {
    pub(crate) fn host_of(&self, node: NodeId) -> Option<&dunlin_state::model::NodeReport> {
        match node == self.me() {
            true => Some(&self.host),
            false => Some(&self.roster.entries().get(&node)?.host),
        }
    }

    pub(crate) fn is_roaming(&self, node: NodeId) -> bool {
        self.host_of(node)
            .is_some_and(|host| is_roaming(&self.desired, node, host))
    }

    pub(crate) fn zone_of(&self, node: NodeId) -> Option<&String> {
        let intent = self.desired.nodes.get(&node);
        let set = intent.and_then(|intent| intent.labels.get(ZONE_LABEL));
        set.or(self.host_of(node)?.labels.get(ZONE_LABEL))
    }

    pub(crate) fn shares_site(&self, node: NodeId) -> bool {
        let mine = self.zone_of(self.me());
        node == self.me()
            || mine == self.zone_of(node)
                && (mine.is_some() || !self.is_roaming(self.me()) && !self.is_roaming(node))
    }

    /// The other members that are not expected to go away.
    fn fixed(&self) -> impl Iterator<Item = (NodeId, &Entry)> {
        self.roster
            .members()
            .filter(|(node, entry)| !is_roaming(&self.desired, *node, &entry.host))
    }

    /// Members for which this node has no register, and which do not answer.
    pub(crate) fn remembered(&self) -> impl Iterator<Item = (NodeId, &Entry)> {
        self.roster
            .members()
            .filter(|(node, _)| self.cluster.register(*node).is_none() && !self.is_alive(*node))
    }

    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.cluster.health(node) == NodeHealth::Alive
    }

    /// The nodes of which a majority is counted: the fixed ones, or all if there are none. A fixed node stops counting
    /// another after a day of silence, so that survivors go on. A roaming one never does. A leaf counts its site.
    pub(crate) fn counted(&self) -> Vec<NodeId> {
        let roams = self.is_roaming(self.me());
        if roams && !self.is_leaf() && self.fixed().next().is_some() {
            return self.fixed().map(|(node, _)| node).collect();
        }
        let known = self
            .cluster
            .peers()
            .filter(|(_, node)| node.health != NodeHealth::Left)
            .map(|(node, _)| node);
        let absent = self
            .isolation
            .absent
            .keys()
            .copied()
            .filter(|node| !self.cluster.has(*node))
            // A leaf remembers neighbours that have moved to another site since.
            .filter(|node| !self.is_leaf() || self.is_peer(*node));
        known
            .chain(absent)
            .filter(|node| roams || !self.is_roaming(*node))
            .collect()
    }

    /// Whether no node that this one reaches may change services. Without recorded roles, all fixed nodes may.
    pub(crate) fn lacks_manager(&self) -> bool {
        let manages = |node| match self.desired.trust.roles.is_empty() {
            true => !self.is_roaming(node),
            false => self.desired.is_manager(node),
        };
        !self.cluster.alive().any(manages)
    }

    /// The nodes whose answer to an echo proves contact.
    pub(crate) fn witnesses(&self) -> impl Iterator<Item = NodeId> {
        self.fixed().map(|(node, _)| node)
    }

    /// Two witnesses to ask now. They take turns, since one that counts as alive may have just failed.
    pub(crate) fn next_witnesses(&self, now: u64) -> Vec<NodeId> {
        if self.is_leaf() {
            return Vec::from_iter(self.uplink);
        }
        let mut all = Vec::from_iter(self.witnesses());
        all.sort_by_cached_key(|node| {
            (
                !self.is_alive(*node),
                crate::hashing::mix(now, crate::hashing::node_hash(*node)),
            )
        });
        all.truncate(2);
        all
    }
}
