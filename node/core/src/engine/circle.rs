//! Keeps membership, the overlay and replication among [peers](crate::cluster::ClusterView::is_peer).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_gossip::membership::{self, MemberEvent, MemberId, MemberState};
use dunlin_gossip::{overlay, replication};
use dunlin_state::desired::Command;
use dunlin_state::model::{NodeId, NodeRegister, Per, VolumeId, template_namespace};

use super::{Engine, Member};
use crate::cluster::liveness::NodeHealth;
use crate::io::Effect;

#[derive(Debug, Default)]
pub(super) struct Circle {
    pub(super) connected: BTreeSet<NodeId>,
    /// Those of them that are treated as peers.
    admitted: BTreeSet<NodeId>,
    /// The peers of a leaf that membership knows of.
    joined: BTreeSet<NodeId>,
}

impl Engine {
    /// Whether commands on this node may use a backup of the volume. `owner` names the node whose own data it has.
    pub fn sees_backup(&self, volume: &VolumeId, owner: Option<&str>) -> bool {
        let view = self.controller.view();
        let mut services = view
            .desired
            .services
            .iter()
            .filter(|(_, service)| view.is_concerned(service));
        !view.is_leaf()
            || services.any(|(key, service)| volume.is_used_by(key, &service.spec.volumes))
                && owner.is_none_or(|name| view.desired.fleet.at(Per::Node, name).next().is_some())
    }

    pub fn is_leaf(&self) -> bool {
        self.controller.view().is_leaf()
    }

    pub fn is_peer(&self, node: NodeId) -> bool {
        self.controller.view().is_peer(node) && !self.leaves.has(node)
    }

    /// The registers of this node and its live peers. Work that any node can do goes to one of these.
    pub fn live_peers(&self) -> impl Iterator<Item = &Arc<NodeRegister>> {
        self.reachable()
            .filter(|register| self.is_peer(register.node))
    }

    pub(super) fn on_datagram(&mut self, from: SocketAddr, bytes: Bytes, out: &mut Vec<Effect>) {
        let sender = membership::sender(&bytes);
        if self.is_leaf() && !sender.is_some_and(|sender| self.is_peer(sender)) {
            return;
        }
        match sender.filter(|sender| self.is_outdated(*sender)) {
            Some(sender) => self.on_outdated_datagram(sender, from, out),
            None => self.membership_input(membership::Input::Datagram { from, bytes }, out),
        }
    }

    pub(super) fn set_connected(
        &mut self,
        node: NodeId,
        is_connected: bool,
        out: &mut Vec<Effect>,
    ) {
        if is_connected {
            // The connection may have replaced another one, and the state is compared again.
            self.circle.admitted.remove(&node);
            self.circle.connected.insert(node);
            if self.is_outdated(node) && self.is_peer(node) {
                self.exchange_registers(node, out);
            }
            self.review_connection(node, out);
            self.uplink_connected(node, out);
            self.leaf_connected(node, out);
        } else {
            self.circle.connected.remove(&node);
            self.circle.admitted.remove(&node);
            self.on_disconnected(node, out);
            self.uplink_disconnected(node, out);
            self.dismiss_leaf(node, out);
        }
    }

    pub(super) fn review_connection(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        if self.circle.connected.contains(&node) && self.is_peer(node) && !self.is_outdated(node) {
            if self.circle.admitted.insert(node) {
                self.on_connected(node, out);
            }
        } else if self.circle.admitted.remove(&node) {
            self.on_disconnected(node, out);
        }
    }

    /// On a leaf, follows the nodes that have come to its site or have left it.
    pub(super) fn review_site(&mut self, out: &mut Vec<Effect>) {
        let members = self
            .controller
            .view()
            .roster
            .members()
            .filter(|(node, _)| self.is_peer(*node));
        for (node, address) in
            Vec::from_iter(members.filter_map(|(node, entry)| Some((node, entry.host.address?))))
        {
            if self.circle.joined.insert(node) {
                let known = self
                    .membership
                    .members()
                    .find(|member| member.id.node == node);
                known.into_iter().for_each(|known| {
                    self.on_member_event(MemberEvent::of(known.state, known.id), out)
                });
                self.membership_input(membership::Input::Join { address }, out);
            }
        }
        let known = self
            .replication
            .observed()
            .iter()
            .map(|register| register.node);
        for node in Vec::from_iter(known.filter(|node| !self.is_peer(*node))) {
            self.circle.joined.remove(&node);
            self.overlay_input(overlay::Input::Gone(node), out);
            self.drop_node(node, out);
        }
        for node in self.circle.connected.clone() {
            self.review_connection(node, out);
        }
    }

    /// The node may have another address now.
    pub(super) fn call_peer_again(&mut self, node: NodeId) {
        self.circle.joined.remove(&node);
    }

    pub(super) fn drop_node(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        self.replication_input(replication::Input::Forget(node), out);
        let requests = self.controller.forget(node, self.now);
        self.carry_out(requests, out);
        self.forget_volumes(node, out);
        self.changed.members = true;
        self.changed.observed = true;
    }

    /// Whether membership's word on this node counts. A former leaf may have joined again as a full node.
    pub(super) fn hears_membership(
        &mut self,
        id: MemberId,
        is_alive: bool,
        out: &mut Vec<Effect>,
    ) -> bool {
        if is_alive
            && !self.is_leaf()
            && !self.is_peer(id.node)
            && self
                .register(id.node)
                .is_none_or(|known| known.version.boot < id.boot)
        {
            self.dismiss_leaf(id.node, out);
            self.drop_node(id.node, out);
            self.controller.roster_mut().remove(id.node);
            self.review_connection(id.node, out);
        }
        self.is_peer(id.node)
    }

    pub(super) fn outside_members(&self) -> impl Iterator<Item = Member> {
        let cluster = self.cluster();
        cluster
            .nodes()
            .filter(|(_, node)| cluster.is_outsider(node))
            .filter_map(|(node, known)| {
                let register = known.register.as_ref()?;
                let state = match known.health {
                    NodeHealth::Alive => MemberState::Alive,
                    NodeHealth::Suspect => MemberState::Suspect,
                    NodeHealth::Gone => MemberState::Down,
                    NodeHealth::Left => MemberState::Left,
                };
                let silence = known
                    .silent_since
                    .map_or(0, |since| self.now.wall.saturating_sub(since));
                let id = MemberId {
                    node,
                    boot: register.version.boot,
                    address: register.report.address?,
                };
                Some(Member {
                    id,
                    state,
                    health: known.health,
                    last_heard: self.now.mono.saturating_sub(silence),
                })
            })
    }

    /// Whether this node may accept the command. A leaf has only a part of the state, so it changes only its own site.
    pub(super) fn oversees(&self, command: &Command) -> bool {
        let view = self.controller.view();
        let is_of_site = |namespace: &str| {
            template_namespace(namespace) != namespace
                && !view.desired.is_of_other_site(view.me(), namespace)
        };
        match command {
            _ if !view.is_leaf() => true,
            Command::Restores | Command::PartOf(_) => true,
            Command::SetAvailability { node, .. }
            | Command::SetWindows { node, .. }
            | Command::SetLabels { node, .. } => view.is_peer(*node),
            Command::PutItem { item, .. } | Command::RemoveItem { item, .. } => {
                is_of_site(item.namespace())
            }
            Command::Deploy { .. }
            | Command::Rollout { .. }
            | Command::Hold { .. }
            | Command::Release { .. }
            | Command::Remove { .. } => false,
            _ => command
                .service()
                .and_then(|key| view.desired.services.get(key))
                .is_some_and(|service| !service.is_template() && view.places(service)),
        }
    }
}
