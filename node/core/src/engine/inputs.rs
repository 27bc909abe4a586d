//! The engine's input handling.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dunlin_gossip::membership::{self, MemberEvent};
use dunlin_gossip::{overlay, replication};
use dunlin_state::Now;
use dunlin_state::desired::Rules;
use dunlin_state::model::{ClosedPort, Load, NodeId, Phrase, ServiceKey, StandbyCopy};

use super::{Engine, FORGET_GONE_MS, FORGET_LEFT_MS, OWN_PERSIST, STALL_MS, note};
use crate::cluster::liveness::NodeHealth;
use crate::io::{Effect, Input, ReportPart, VolumeEvent};
use crate::secrets::Answer;
use crate::wire::{PeerMessage, decode};
use crate::{handover, schedulers};

/// Minimum milliseconds between warnings about other nodes' messages.
const COMPLAINT_INTERVAL_MS: u64 = 10_000;

/// Milliseconds before a failed write of the claims is tried again.
const CLAIMS_RETRY_MS: u64 = 5_000;

impl Engine {
    /// Takes one input; early timeouts are harmless.
    pub fn handle(&mut self, input: Input, now: Now) -> Vec<Effect> {
        let mut out = Vec::new();
        let stood_still = now.mono > self.now.mono.saturating_add(STALL_MS);
        let missed = |due: u64| now.mono > due.saturating_add(STALL_MS);
        let stalled = stood_still && self.poll_timeout().is_some_and(missed);
        self.now = now;
        if stalled {
            let requests = self.controller.stalled(now);
            self.carry_out(requests, &mut out);
        }
        match self.removed_sender(&input) {
            Some(node) => out.push(Effect::Disconnect(node)),
            None => self.dispatch(input, &mut out),
        }
        self.finish(&mut out);
        out
    }

    /// The peer that this input comes from over a connection, if that peer was removed from the cluster.
    fn removed_sender(&self, input: &Input) -> Option<NodeId> {
        match input {
            Input::Connected(node)
            | Input::Message { from: node, .. }
            | Input::Decoded { from: node, .. } => Some(*node).filter(|n| self.removed.contains(n)),
            Input::Datagram { .. }
            | Input::Disconnected(_)
            | Input::Refused(..)
            | Input::ProbeDone { .. }
            | Input::Propose { .. }
            | Input::Import { .. }
            | Input::Persisted(_)
            | Input::PersistFailed { .. }
            | Input::Runtime(_)
            | Input::Join(_)
            | Input::Admitted(_)
            | Input::Seen(_)
            | Input::Moved(_)
            | Input::Remote(_)
            | Input::Rules(_)
            | Input::VariableKeys(_)
            | Input::Volume(_)
            | Input::Handover(_)
            | Input::Copies(_)
            | Input::Secret(_)
            | Input::Removed
            | Input::Leave
            | Input::Pause
            | Input::Halt
            | Input::Exit
            | Input::Host { .. }
            | Input::Devices(_)
            | Input::Packets(_)
            | Input::Measured(_)
            | Input::Report(_)
            | Input::InUse(_)
            | Input::ClosedPorts(_)
            | Input::Problems(_)
            | Input::Notified { .. }
            | Input::Scheduled(_)
            | Input::Timeout => None,
        }
    }

    fn dispatch(&mut self, input: Input, out: &mut Vec<Effect>) {
        let now = self.now;
        match input {
            Input::Datagram { from, bytes } => self.on_datagram(from, bytes, out),
            Input::Connected(node) => self.set_connected(node, true, out),
            Input::Refused(node, reason) => self.on_refused(node, &reason),
            Input::Import { id, registers } => {
                self.replication_input(replication::Input::Import { id, registers }, out)
            }
            Input::Disconnected(node) => self.set_connected(node, false, out),
            Input::Message { from, bytes } => {
                self.heard(from, out);
                self.on_message(from, &bytes, out);
            }
            Input::Decoded { from, message } => {
                self.heard(from, out);
                self.on_peer(from, message, out);
            }
            Input::ProbeDone { node, reachable } => self.on_probed(node, reachable, out),
            Input::Propose {
                id,
                commands,
                author,
            } => self.propose(id, commands, author, out),
            Input::Persisted(id) => self.on_persisted(id, out),
            Input::PersistFailed { id, reason } => self.on_persist_failed(id, reason, out),
            Input::Runtime(event) => {
                let requests = self.controller.runtime(event, now);
                self.carry_out(requests, out);
            }
            Input::Join(address) => self.on_join(address, out),
            Input::Admitted(address) => self.on_admitted(address, out),
            Input::Seen(address) => self.membership_input(membership::Input::Call { address }, out),
            Input::Moved(address) => self.on_moved(address, out),
            Input::Remote(nodes) => self.on_remote(nodes, out),
            Input::Rules(rules) => self.on_rules(rules, out),
            Input::VariableKeys(keys) => {
                self.replication_input(replication::Input::VariableKeys(keys), out)
            }
            Input::Volume(of_volume) => self.on_volume(of_volume, out),
            Input::Copies(copies) => self.on_copies(copies, out),
            Input::Handover(change) => self.on_handover(change, out),
            Input::Secret(answer) => self.on_secret(answer, out),
            Input::Pause => self.on_pause(out),
            Input::Halt => self.on_halt(out),
            Input::Exit => self.save_peers(out),
            Input::Leave | Input::Removed => self.on_leave(out),
            Input::Host {
                runtimes,
                disk_ok,
                engine,
            } => {
                let requests = self.controller.host_changed(runtimes, disk_ok, engine, now);
                self.carry_out(requests, out);
            }
            Input::Report(part) => self.on_report(part, out),
            Input::Devices(devices) => self.on_devices(devices, out),
            Input::Packets(facts) => {
                let requests = self.controller.packets_changed(facts, now);
                self.carry_out(requests, out);
            }
            Input::Measured(samples) => self.on_measured(samples, out),
            Input::InUse(slots) => self.controller.set_in_use(slots),
            Input::ClosedPorts(ports) => self.on_ports_closed(ports, out),
            Input::Problems(problems) => self.on_problems(problems, out),
            Input::Scheduled(answer) => self.on_scheduled(&answer, out),
            Input::Notified { id, delivered } => self.on_notified(id, delivered, out),
            Input::Timeout => self.on_timeout(out),
        }
    }

    fn on_report(&mut self, part: ReportPart, out: &mut Vec<Effect>) {
        let requests = self.controller.report_part(part, self.now);
        self.carry_out(requests, out);
    }

    pub(super) fn on_connected(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        self.heard(node, out);
        self.overlay_input(overlay::Input::Connected(node), out);
        self.recall_from(node);
        self.inquire_soon();
        self.replication_input(replication::Input::Connected(node), out);
        self.holders.connected(node);
        self.send_holders(out);
    }

    pub(super) fn on_disconnected(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        self.overlay_input(overlay::Input::Disconnected(node), out);
        self.replication_input(replication::Input::Disconnected(node), out);
        self.holders.disconnected(node);
        self.recall_without(node);
    }

    /// Membership announces the new address at once; the next register carries it too.
    fn on_moved(&mut self, address: SocketAddr, out: &mut Vec<Effect>) {
        let before = std::mem::replace(&mut self.config.member.address, address);
        self.membership_input(membership::Input::Moved { address }, out);
        out.extend(
            self.uplink()
                .and_then(|node| Some(Effect::Hail(node, self.address_of(node)?))),
        );
        self.test_uplink();
        if before == address {
            return;
        }
        let text = format!("the address of this node is {address} now; it was {before}");
        out.push(note(self.config.member.node, false, text));
        let requests = self.controller.moved(address, self.now);
        self.carry_out(requests, out);
        self.changed.members = true;
    }

    fn on_notified(&mut self, id: u64, delivered: bool, out: &mut Vec<Effect>) {
        let requests = self.controller.notified(id, delivered, self.now);
        self.carry_out(requests, out);
    }

    fn on_measured(&mut self, samples: BTreeMap<ServiceKey, Load>, out: &mut Vec<Effect>) {
        let requests = self.controller.measured(samples, self.now);
        self.carry_out(requests, out);
    }

    fn on_ports_closed(&mut self, ports: Vec<ClosedPort>, out: &mut Vec<Effect>) {
        let requests = self.controller.ports_closed(ports, self.now);
        self.carry_out(requests, out);
    }

    fn on_persisted(&mut self, id: replication::PersistId, out: &mut Vec<Effect>) {
        if id.0 < OWN_PERSIST {
            self.replication_input(replication::Input::Persisted(id), out);
        } else if self.volumes_request == Some(id) {
            let requests = self.controller.volumes_written(true, self.now);
            self.carry_out(requests, out);
        } else if self.parts_request == Some(id) {
            let requests = self.controller.parts_written(true, self.now);
            self.carry_out(requests, out);
        } else {
            self.holders_written(id, true);
        }
    }

    fn on_volume(&mut self, of_volume: VolumeEvent, out: &mut Vec<Effect>) {
        let requests = match of_volume {
            VolumeEvent::Locked(volumes) => self.controller.lock_volumes(volumes, self.now),
            VolumeEvent::Switched(lines) => self.controller.switch_volumes(lines, self.now),
            VolumeEvent::Kept(kept) => self.controller.kept_changed(kept, self.now),
            VolumeEvent::Taken(volume, generation) => {
                self.controller.put_volume(volume, generation, self.now)
            }
            VolumeEvent::TakenOver(volume, generation) => {
                self.controller.take_over(volume, generation, self.now)
            }
            VolumeEvent::Dropped(volume) => self.controller.drop_volume(&volume, self.now),
            VolumeEvent::Written(volume) => self.controller.volume_written(&volume, self.now),
            VolumeEvent::Progressed(progress) => self.controller.progressed(progress),
            VolumeEvent::Measured(volumes, measured) => self
                .controller
                .costs_measured(&volumes, &measured, self.now),
            VolumeEvent::Saved(volume, mark) => self.controller.mark_saved(&volume, mark, self.now),
        };
        self.carry_out(requests, out);
    }

    fn on_secret(&mut self, answer: Answer, out: &mut Vec<Effect>) {
        let requests = self.controller.secret_answer(answer, self.now);
        self.carry_out(requests, out);
    }

    fn on_devices(&mut self, devices: BTreeMap<String, u32>, out: &mut Vec<Effect>) {
        let requests = self.controller.devices_changed(devices, self.now);
        self.carry_out(requests, out);
    }

    fn on_copies(&mut self, copies: Vec<StandbyCopy>, out: &mut Vec<Effect>) {
        let requests = self.controller.copies_changed(copies, self.now);
        self.carry_out(requests, out);
    }

    fn on_leave(&mut self, out: &mut Vec<Effect>) {
        let requests = self.controller.leave(self.now);
        self.carry_out(requests, out);
        self.membership_input(membership::Input::Leave, out);
    }

    fn on_pause(&mut self, out: &mut Vec<Effect>) {
        let requests = self.controller.pause(self.now);
        self.carry_out(requests, out);
    }

    fn on_halt(&mut self, out: &mut Vec<Effect>) {
        let requests = self.controller.halt(self.now);
        self.carry_out(requests, out);
    }

    fn on_handover(&mut self, change: handover::Change, out: &mut Vec<Effect>) {
        let requests = self.controller.handover(change, self.now);
        self.carry_out(requests, out);
    }

    fn on_probed(&mut self, node: NodeId, reachable: bool, out: &mut Vec<Effect>) {
        let reachable = reachable && !self.is_outdated(node);
        if reachable {
            self.heard(node, out);
        }
        let heard = |n| self.membership.last_heard(n);
        let requests = self.controller.probed(node, reachable, &heard, self.now);
        self.carry_out(requests, out);
    }

    fn on_rules(&mut self, rules: Box<Rules>, out: &mut Vec<Effect>) {
        let requests = self.controller.set_authority(&rules, self.now);
        self.carry_out(requests, out);
        self.replication_input(replication::Input::Rules(rules), out);
    }

    fn on_scheduled(&mut self, answer: &schedulers::Answer, out: &mut Vec<Effect>) {
        let requests = self.controller.scheduled(answer, self.now);
        self.carry_out(requests, out);
    }

    fn on_timeout(&mut self, out: &mut Vec<Effect>) {
        let now = self.now;
        let effects = self.membership.handle_timeout(now);
        self.on_membership(effects, out);
        let effects = self.overlay.handle_timeout(now);
        self.on_overlay(effects, out);
        let effects = self.replication.handle_timeout(now);
        self.on_replication(effects, out);
        let heard = |n| self.membership.last_heard(n);
        let requests = self.controller.handle_timeout(&heard, now);
        self.carry_out(requests, out);
        if self.peers.due.is_some_and(|due| due <= now.mono) {
            self.save_peers(out);
        }
        self.end_recall(out);
        self.inquire(out);
        self.mind_uplink(out);
        self.tend_leaves(out);
        self.write_holders(out);
        self.send_holders(out);
        self.forget_departed(out);
    }

    fn on_peer(&mut self, from: NodeId, message: PeerMessage, out: &mut Vec<Effect>) {
        // A connection proves less: the dialer may refuse this node after it was let in itself.
        self.refusals.forget(from);
        match message {
            PeerMessage::Uplink(id, message) if self.is_leaf() => {
                self.on_uplink(from, id, message, out)
            }
            PeerMessage::Uplink(id, message) => self.on_leaf(from, id, message, out),
            message if self.is_outdated(from) => self.on_outdated_message(from, message, out),
            PeerMessage::Swim(_)
            | PeerMessage::Bidding(_)
            | PeerMessage::Roster(_)
            | PeerMessage::Holder(_)
                if !self.is_peer(from) => {}
            PeerMessage::Swim(bytes) => {
                self.membership_input(membership::Input::Reliable { from, bytes }, out);
            }
            PeerMessage::Replication(message) => {
                self.replication_input(replication::Input::Message { from, message }, out);
            }
            PeerMessage::Bidding(message) => {
                let requests = self.controller.message(from, message, self.now);
                self.carry_out(requests, out);
            }
            PeerMessage::Lease(message) => {
                let requests = self.controller.lease_message(from, message, self.now);
                self.carry_out(requests, out);
            }
            PeerMessage::Roster(message) => self.on_roster(from, message, out),
            PeerMessage::Echo(echo) => self.on_echo(from, echo, out),
            PeerMessage::Holder(bytes) => self.hear_of_holder(from, &bytes, out),
            PeerMessage::Secrets(message) => {
                let requests = self.controller.secret_message(from, message, self.now);
                self.carry_out(requests, out);
            }
        }
    }

    fn on_message(&mut self, from: NodeId, bytes: &[u8], out: &mut Vec<Effect>) {
        match decode(bytes) {
            Ok(message) => self.on_peer(from, message, out),
            Err(error) => {
                let text = format!("{} sent an unreadable message: {error}", from.short());
                self.complain(from, text, out);
            }
        }
    }

    /// Warns about another node's behaviour, with a rate limit.
    pub(super) fn complain(&mut self, of: NodeId, text: String, out: &mut Vec<Effect>) {
        let now = self.now.mono;
        if now >= self.next_complaint {
            self.next_complaint = now.saturating_add(COMPLAINT_INTERVAL_MS);
            out.push(note(of, true, text));
        }
    }

    fn on_persist_failed(
        &mut self,
        id: replication::PersistId,
        reason: String,
        out: &mut Vec<Effect>,
    ) {
        if id.0 < OWN_PERSIST {
            self.replication_input(replication::Input::PersistFailed { id, reason }, out);
        } else if self.claims_request == Some(id) {
            let retry = self.now.mono.saturating_add(CLAIMS_RETRY_MS);
            self.controller.claims_not_written(retry);
        } else if self.volumes_request == Some(id) {
            let requests = self.controller.volumes_written(false, self.now);
            self.carry_out(requests, out);
        } else if self.parts_request == Some(id) {
            let requests = self.controller.parts_written(false, self.now);
            self.carry_out(requests, out);
        } else if id.0 == OWN_PERSIST {
            let text = format!("the cluster state could not be written to disk: {reason}");
            out.push(note(self.config.member.node, true, text));
        } else {
            self.holders_written(id, false);
        }
    }

    /// The node sent an authenticated message outside membership's datagrams.
    fn heard(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        if self.removed.contains(&node) || !self.is_peer(node) || self.is_outdated(node) {
            return;
        }
        self.membership_input(membership::Input::Heard { node }, out);
        let requests = self.controller.heard(node, self.now);
        self.carry_out(requests, out);
    }

    /// Expels the nodes that desired state lists as removed and that have not been expelled yet.
    pub(super) fn expel_removed(&mut self, out: &mut Vec<Effect>) {
        let desired = self.replication.desired();
        let removed = desired.trust.revoked.keys();
        let removed: Vec<NodeId> = removed
            .map(|key| NodeId::from_bytes(key.0))
            .filter(|node| !self.removed.contains(node))
            .collect();
        for node in removed {
            self.removed.insert(node);
            if node == self.config.member.node {
                // This node acts on its own removal only after the daemon has notified the others.
                continue;
            }
            self.expel(node, out);
        }
    }

    fn expel(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        let name = self.controller.view().name(node);
        if self.is_leaf() && !self.roster().contains_key(&node) {
            return self.replication_input(replication::Input::Expel(node), out);
        }
        if self.uplink.outside.remove(&node).is_some() {
            self.drop_node(node, out);
        }
        self.controller.roster_mut().remove(node);
        let known = self.membership.members().find(|m| m.id.node == node);
        self.membership_input(membership::Input::Expel { node }, out);
        self.overlay_input(overlay::Input::Disconnected(node), out);
        self.replication_input(replication::Input::Expel(node), out);
        self.holders.disconnected(node);
        out.push(Effect::Disconnect(node));
        if let Some(known) = known {
            // Its replicas are placed elsewhere at once, since it will not come back.
            let requests = self
                .controller
                .member(MemberEvent::Left(known.id), &|_| None, self.now);
            self.carry_out(requests, out);
        } else if self.cluster().has(node) {
            // It was gone before this node joined, so only its register was known.
            self.drop_node(node, out);
        }
        self.forget_volumes(node, out);
        out.push(note(
            node,
            true,
            format!("{}{name} was removed from the cluster", Phrase::NodeEvent),
        ));
        self.changed.members = true;
        self.changed.observed = true;
    }

    /// Schedules forgetting a departed node, and cancels that when it returns.
    pub(super) fn note_health(&mut self, node: NodeId, health: NodeHealth) {
        if !health.holds_claims() || self.forget.contains_key(&node) {
            self.save_peers_soon();
        }
        let after = match health {
            NodeHealth::Alive | NodeHealth::Suspect => {
                self.forget.remove(&node);
                return;
            }
            NodeHealth::Gone => FORGET_GONE_MS,
            NodeHealth::Left => FORGET_LEFT_MS,
        };
        let at = self.now.mono.saturating_add(after);
        self.forget.insert(node, at);
    }

    fn forget_departed(&mut self, out: &mut Vec<Effect>) {
        let now = self.now.mono;
        let due: Vec<NodeId> = self
            .forget
            .iter()
            .filter(|(_, at)| **at <= now)
            .map(|(node, _)| *node)
            .collect();
        for node in due {
            self.forget.remove(&node);
            self.addresses.remove(&node);
            self.sites.forget(node);
            // Its volume report may fit now even if it did not before.
            self.note_holders(&[node], out);
            self.uplink.outside.remove(&node);
            self.drop_node(node, out);
        }
    }
}
