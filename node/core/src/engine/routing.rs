//! Routes each state machine's effects to the others and to the shell.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dunlin_gossip::membership::MemberEvent;
use dunlin_gossip::replication::ProposalId;
use dunlin_gossip::{membership, overlay, replication};
use dunlin_state::desired::{Command, Rejection};
use dunlin_state::model::{NodeId, NodeRegister, Phrase};

use super::OWN_PROPOSAL;
use super::{Engine, note, warning};
use crate::cluster::liveness::NodeHealth;
use crate::io::{Effect, Outbox, Request, Write};
use crate::wire::PeerMessage;

/// Rate limit for connections opened only for membership messages: the interval in milliseconds, and the burst size. On
/// overloaded processors every probe would otherwise open a connection, which is the most expensive step.
const MEMBERSHIP_DIAL_MS: u64 = 1_000;
const MEMBERSHIP_DIALS: u64 = 4;

/// Placeholder for an unknown address: the peer can be reached only over a connection that it has opened itself.
const UNKNOWN_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

impl Engine {
    pub(super) fn membership_input(&mut self, input: membership::Input, out: &mut Vec<Effect>) {
        let effects = self.membership.handle(input, self.now);
        self.on_membership(effects, out);
    }

    pub(super) fn overlay_input(&mut self, input: overlay::Input, out: &mut Vec<Effect>) {
        let effects = self.overlay.handle(input, self.now);
        self.on_overlay(effects, out);
    }

    pub(super) fn replication_input(&mut self, input: replication::Input, out: &mut Vec<Effect>) {
        let effects = self.replication.handle(input, self.now);
        self.on_replication(effects, out);
    }

    pub(super) fn on_membership(
        &mut self,
        effects: Vec<membership::Effect>,
        out: &mut Vec<Effect>,
    ) {
        for effect in effects {
            match effect {
                membership::Effect::Send { to, .. } if self.is_turned_away_at(to) => {}
                membership::Effect::Send { to, bytes } => {
                    out.push(Effect::SendDatagram { to, bytes });
                }
                membership::Effect::SendReliable { to, bytes } => {
                    if self.overlay.is_connected(to) || self.may_dial_for_membership() {
                        self.send(to, PeerMessage::Swim(bytes), out);
                    }
                }
                membership::Effect::Event(event) => self.on_member_event(event, out),
                membership::Effect::Measured { node, is_near } => {
                    self.sites.measured(node, is_near);
                    self.review_sites(out);
                }
                membership::Effect::Heard(node) => {
                    self.replication_input(replication::Input::Heard(node), out);
                }
            }
        }
    }

    fn may_dial_for_membership(&mut self) -> bool {
        let now = self.now.mono;
        if self.membership_dials > now + MEMBERSHIP_DIALS * MEMBERSHIP_DIAL_MS {
            return false;
        }
        self.membership_dials = self.membership_dials.max(now) + MEMBERSHIP_DIAL_MS;
        true
    }

    pub(super) fn on_member_event(&mut self, event: MemberEvent, out: &mut Vec<Effect>) {
        let event = match event {
            MemberEvent::Alive(id) | MemberEvent::Suspect(id) if self.is_outdated(id.node) => {
                MemberEvent::Down(id)
            }
            event => event,
        };
        let (id, input) = match event {
            MemberEvent::Alive(id) => (id, overlay::Input::Alive(id.node)),
            // Keep the connection, which may yet show that the node is alive.
            MemberEvent::Suspect(id) => (id, overlay::Input::Alive(id.node)),
            MemberEvent::Down(id) | MemberEvent::Left(id) => (id, overlay::Input::Gone(id.node)),
        };
        if !self.hears_membership(id, matches!(event, MemberEvent::Alive(_)), out) {
            return;
        }
        if matches!(event, MemberEvent::Alive(_)) && !self.is_leaf() {
            self.remember_peer(id.address);
        }
        if self.addresses.insert(id.node, id.address).is_none() {
            self.save_peers_soon();
        }
        self.changed.members = true;
        self.overlay_input(input, out);
        let heard = |n| self.membership.last_heard(n);
        let requests = self.controller.member(event, &heard, self.now);
        self.carry_out(requests, out);
    }

    pub(super) fn on_overlay(&mut self, effects: Vec<overlay::Effect>, out: &mut Vec<Effect>) {
        for effect in effects {
            match effect {
                overlay::Effect::Connect(node) => {
                    // A member with an unknown address has to dial this node.
                    if let Some(address) = self.address_of(node) {
                        out.push(Effect::Connect { node, address });
                    }
                }
                overlay::Effect::Disconnect(node) => out.push(Effect::Disconnect(node)),
            }
        }
    }

    pub(super) fn on_replication(
        &mut self,
        effects: Vec<replication::Effect>,
        out: &mut Vec<Effect>,
    ) {
        for effect in effects {
            match effect {
                replication::Effect::Send { to, message } => {
                    self.send(to, PeerMessage::Replication(message), out);
                }
                replication::Effect::Persist { id, writes } => {
                    let writes = writes.into_iter().map(Write::from).collect();
                    out.push(Effect::Persist { id, writes });
                }
                replication::Effect::Proposed { id, result } if self.is_import(id) => {
                    self.imported(id, result, out)
                }
                replication::Effect::Proposed { id, result } if id.0 >= OWN_PROPOSAL => {
                    // A node without the right to write leaves the change to another node, and a busy node proposes it
                    // again. A user may have removed the service meanwhile, as at the end of a one-off run.
                    if let Err(rejection) = result
                        && !matches!(
                            rejection,
                            Rejection::NotAllowed { .. }
                                | Rejection::Escapes { .. }
                                | Rejection::Busy { .. }
                                | Rejection::NoSuchService { .. }
                        )
                    {
                        let text = format!("a rollout could not be advanced: {rejection}");
                        out.push(warning(text));
                    }
                }
                replication::Effect::Proposed { id, result } => {
                    out.push(Effect::Proposed { id, result });
                }
                replication::Effect::DesiredChanged => {
                    self.changed.desired = true;
                    self.holders.services_changed();
                    self.expel_removed(out);
                    let desired = self.replication.desired();
                    let requests = self.controller.desired_changed(desired, self.now);
                    self.carry_out(requests, out);
                }
                replication::Effect::ObservedChanged(nodes) => self.on_observed(&nodes, out),
                replication::Effect::PreviousRegister(register) => {
                    self.on_previous_register(register)
                }
                replication::Effect::Evicted(nodes) => self.on_evicted(&nodes, out),
                replication::Effect::Warning(text) => out.push(warning(text)),
            }
        }
    }

    fn on_observed(&mut self, nodes: &[NodeId], out: &mut Vec<Effect>) {
        self.changed.observed = true;
        self.note_holders(nodes, out);
        let table = self.replication.observed();
        let registers: Vec<Arc<NodeRegister>> = nodes
            .iter()
            .filter_map(|node| table.get(*node).cloned())
            .collect();
        for register in &registers {
            if register.node != self.config.member.node && !self.removed.contains(&register.node) {
                let was_outdated = self.is_outdated(register.node);
                self.controller.enrol(register, self.now);
                self.review_connection(register.node, out);
                if was_outdated != self.is_outdated(register.node) {
                    self.on_release_changed(register.node, out);
                }
                if !self.is_leaf()
                    && (register.report.is_leaf() || !register.report.leaves.is_empty())
                {
                    self.tend_leaves_soon();
                }
            }
        }
        let requests = self.controller.registers_changed(&registers, self.now);
        self.carry_out(requests, out);
    }

    /// Forgets these nodes' reports, but keeps their membership state.
    fn on_evicted(&mut self, nodes: &[NodeId], out: &mut Vec<Effect>) {
        self.changed.observed = true;
        for node in nodes {
            let mut requests = self.controller.forget(*node, self.now);
            if let Some(member) = self.membership.members().find(|m| m.id.node == *node) {
                let heard = |n| self.membership.last_heard(n);
                let event = MemberEvent::of(member.state, member.id);
                requests.append(self.controller.member(event, &heard, self.now));
            }
            self.carry_out(requests, out);
            self.forget_volumes(*node, out);
        }
    }

    /// Carries out the controller's requests in order.
    pub(super) fn carry_out(&mut self, requests: Outbox, out: &mut Vec<Effect>) {
        for request in requests {
            match request {
                Request::Effect(effect) => out.push(effect),
                Request::Send { to, message } => {
                    if matches!(message, PeerMessage::Echo(_)) {
                        self.test_uplink();
                    }
                    self.send(to, message, out);
                }
                Request::FleetChanged => {
                    self.changed.observed = true;
                    self.changed.desired |= self.leaves.follow(&self.controller.desired().fleet);
                }
                Request::Save(write) => self.save(write, out),
                Request::Report(report) => {
                    self.changed.observed = true;
                    self.replication_input(replication::Input::Report(report), out);
                }
                Request::Propose(command) => self.propose_own(vec![command], out),
                Request::ProposeTogether(commands) => self.propose_own(commands, out),
                Request::RoutesChanged => self.changed.observed = true,
                Request::NodeHealth { node, health } => {
                    self.changed.members = true;
                    self.note_health(node, health);
                    out.push(self.health_event(node, health));
                }
            }
        }
    }

    /// Persists controller state, and remembers the id of the write.
    fn save(&mut self, write: Write, out: &mut Vec<Effect>) {
        let of_claims = matches!(write, Write::Claims(_));
        let of_volumes = matches!(write, Write::Volumes(_));
        let of_parts = matches!(write, Write::Parts(_));
        let id = Some(self.persist(vec![write], out));
        if of_claims {
            self.claims_request = id;
        } else if of_volumes {
            self.volumes_request = id;
        } else if of_parts {
            self.parts_request = id;
        }
    }

    /// Proposes a change on this node's own initiative, without waiting for the result.
    fn propose_own(&mut self, commands: Vec<Command>, out: &mut Vec<Effect>) {
        // Check the permission first, which is far cheaper than trying the write.
        let is_forbidden = |command: &Command| {
            !self.oversees(command)
                || command
                    .service()
                    .is_some_and(|service| !self.replication.may_change(service))
        };
        if commands.iter().any(is_forbidden) {
            if let Ok([Command::RecordRuns { service, record }]) = <[_; 1]>::try_from(commands) {
                self.controller.keep_unrecorded(&service, record, self.now);
            }
            return;
        }
        self.next_proposal = self.next_proposal.wrapping_add(1) | OWN_PROPOSAL;
        let input = replication::Input::Propose {
            id: ProposalId(self.next_proposal),
            commands,
            author: format!("dunlin on {}", self.config.name),
        };
        self.replication_input(input, out);
    }

    fn health_event(&self, node: NodeId, health: NodeHealth) -> Effect {
        let register = self.register(node);
        let name = register.map_or_else(|| node.short(), |r| r.report.name.clone());
        match health {
            NodeHealth::Alive => note(node, false, format!("{}{name} is alive", Phrase::NodeEvent)),
            NodeHealth::Suspect => note(
                node,
                true,
                format!("{}{name} misses its probes", Phrase::NodeEvent),
            ),
            NodeHealth::Gone => note(node, true, format!("{}{name} is gone", Phrase::NodeEvent)),
            NodeHealth::Left => note(node, false, format!("{}{name} has left", Phrase::NodeEvent)),
        }
    }

    pub(super) fn send(&mut self, to: NodeId, message: PeerMessage, out: &mut Vec<Effect>) {
        let address = self.address_of(to).unwrap_or(UNKNOWN_ADDRESS);
        out.push(Effect::SendMessage {
            to,
            address,
            message,
        });
    }

    pub(super) fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        self.addresses.get(&node).copied().or_else(|| {
            self.register(node)
                .map(|of| &of.report)
                .or(self.roster().get(&node).map(|entry| &entry.host))?
                .address
        })
    }
}

impl From<replication::Write> for Write {
    fn from(write: replication::Write) -> Self {
        match write {
            replication::Write::Document(saved) => Self::Document(saved),
            replication::Write::Change(change) => Self::Change(change),
        }
    }
}
