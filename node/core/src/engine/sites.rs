//! Passes what is known about sites on to membership, replication and this node's report.

use std::collections::BTreeSet;

use dunlin_gossip::membership::{self, Distance};
use dunlin_gossip::replication;
use dunlin_state::model::NodeId;

use super::Engine;
use crate::cluster::sites::is_metered;
use crate::io::Effect;

impl Engine {
    pub(super) fn on_remote(&mut self, nodes: BTreeSet<NodeId>, out: &mut Vec<Effect>) {
        self.sites.set_remote(nodes);
        self.review_sites(out);
    }

    pub(super) fn review_sites(&mut self, out: &mut Vec<Effect>) {
        let table = self.replication.observed();
        let me = table.get(self.config.member.node);
        let Some(me) = me.filter(|_| self.sites.matters()) else {
            return;
        };
        let before = (self.sites.distances.clone(), self.sites.zone.clone());
        self.sites.review(
            (me, &self.replication.desired()),
            |node| table.get(node).map(|register| &**register),
            |node| self.controller.health(node).holds_claims(),
        );
        if self.sites.distances != before.0 {
            let distances = self.sites.distances.clone();
            self.replication_input(replication::Input::Distances(distances.of.clone()), out);
            self.membership_input(membership::Input::Distances(distances), out);
        }
        if self.sites.zone != before.1 {
            let requests = self
                .controller
                .zone_detected(self.sites.zone.clone(), self.now);
            self.carry_out(requests, out);
        }
    }

    /// The link to a member at another site; `None` for a member at this one.
    pub fn distance(&self, node: NodeId) -> Option<Distance> {
        self.sites.distances.of.get(&node).copied()
    }

    /// Whether a router with NAT lies between this node and the member.
    pub fn is_remote(&self, node: NodeId) -> bool {
        self.sites.is_remote(node)
    }

    /// Whether this node pays for its traffic to other sites.
    pub fn is_metered(&self) -> bool {
        let own = self.replication.observed().get(self.config.member.node);
        own.is_some_and(|own| is_metered(&self.replication.desired(), own))
    }
}
