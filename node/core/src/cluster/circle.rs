//! Tells peers from outsiders.
//!
//! The full nodes are peers of each other, and so are the leaves of one site. Only peers share membership, a document,
//! auctions and ranks. An outsider's claims and data count, but its health is what an uplink says.

use dunlin_state::desired::Service;
use dunlin_state::model::Mode;
use dunlin_state::model::{NodeId, ServiceKey};

use super::liveness::NodeHealth;
use super::{Cluster, ClusterView, Node};

impl Cluster {
    pub(crate) fn is_outsider(&self, node: &Node) -> bool {
        node.register
            .as_ref()
            .is_some_and(|of| of.report.is_leaf() != self.is_leaf)
    }

    /// This node and its peers.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.nodes().filter(|(_, node)| !self.is_outsider(node))
    }

    /// The live nodes, outsiders too.
    pub(crate) fn answering(&self) -> impl Iterator<Item = NodeId> {
        self.nodes()
            .filter(|(_, node)| node.health == NodeHealth::Alive)
            .map(|(id, _)| id)
    }
}

impl ClusterView {
    pub(crate) fn is_leaf(&self) -> bool {
        self.cluster.is_leaf
    }

    pub(crate) fn site(&self) -> Option<String> {
        self.desired.site_of(self.me(), &self.host)
    }

    /// A full node takes an unknown member for a peer, and a leaf does not.
    pub(crate) fn is_peer(&self, node: NodeId) -> bool {
        let leaf = self
            .roster
            .entries()
            .get(&node)
            .map(|entry| &entry.host)
            .filter(|host| host.is_leaf());
        match self.is_leaf() {
            false => leaf.is_none(),
            true => {
                node == self.me()
                    || leaf.is_some_and(|host| self.desired.site_of(node, host) == self.site())
            }
        }
    }

    /// Whether this node and its peers fill the slots of the service.
    pub(crate) fn places(&self, service: &Service) -> bool {
        let tied = self.desired.fleet.tied(&service.spec);
        tied.iter().any(|host| self.is_peer(host.id)) || tied.is_empty() && !self.is_leaf()
    }

    /// Whether the service is an instance at this node's place.
    pub(crate) fn is_own_instance(&self, key: &ServiceKey, service: &Service) -> bool {
        key.is_instance() && self.desired.fleet.is_tied_to(&service.spec, self.me())
    }

    /// Whether only a site can run the service, and no node of that site answers. It may well be running.
    pub(crate) fn is_out_of_sight(&self, key: &ServiceKey, service: &Service) -> bool {
        let tied = self.desired.fleet.tied(&service.spec);
        let is_here = |node| self.cluster.has(node) && self.cluster.health(node).holds_claims();
        !tied.is_empty()
            && tied
                .iter()
                .all(|host| (host.is_leaf || key.is_instance()) && !is_here(host.id))
    }

    /// A leaf also knows templates, and the services that its site calls, but not how they are.
    pub(crate) fn is_concerned(&self, service: &Service) -> bool {
        !self.is_leaf()
            || !service.is_template() && (service.spec.mode == Mode::Global || self.places(service))
    }

    /// Leaves and full nodes hold separate auctions. At a site that has both, the full nodes place only what has its data on them.
    pub(crate) fn yields_to_leaves(&self, key: &ServiceKey, service: &Service) -> bool {
        let tied = self.desired.fleet.tied(&service.spec);
        let full = tied
            .iter()
            .filter(|host| !host.is_leaf)
            .filter_map(|host| self.cluster.register(host.id));
        let mut data = full.flat_map(|register| &register.report.volumes);
        !self.is_leaf()
            && tied
                .iter()
                .any(|host| host.is_leaf && host.is_meant_for(&service.spec))
            && !data.any(|held| held.volume.is_used_by(key, &service.spec.volumes))
    }
}
