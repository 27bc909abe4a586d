//! Turns foca's and this crate's messages into effects, with copies or over the reliable path.

use std::net::SocketAddr;

use bytes::Bytes;
use foca::{Codec, Header, Member, Message, State};
use rand::{Rng, RngExt as _};

use super::codec::{Envelope, Packet, WireCodec};
use super::identity::WireId;
use super::machine::{Membership, Turn};
use super::peers::Peer;
use super::queue::Task;
use super::{Effect, MemberState};

/// Minimum copies of a notification to a suspect, since a lost one can get it declared down.
const NOTIFY_COPIES: u8 = 2;
/// About this many of the members that learn of a suspicion contact the suspect over every path. If all did, the
/// suspect could not answer.
const INSISTENT: usize = 4;
/// As many members as fit in a datagram.
const MAX_FED: usize = 21;
/// A departure is announced to at most this many members. Gossip reaches the rest, more slowly, because they need two
/// reports.
const GOODBYES: usize = 256;
/// How long the NAT mapping opened by a member's last datagram is used, in ms. Routers drop it after 30 s at the
/// earliest (RFC 4787 asks for two minutes).
const SEEN_FOR: u64 = 25_000;
/// More than one, since no other node repeats a goodbye.
const GOODBYE_COPIES: u8 = 3;
/// Members that also get the goodbye over the reliable path.
const RELIABLE_GOODBYES: usize = 3;

impl Membership {
    /// Sends one of foca's messages.
    pub(super) fn send_out(&mut self, to: &WireId, body: &[u8], turn: &mut Turn) {
        let Ok(header) = WireCodec.decode_header(body) else {
            return;
        };
        self.note_incarnation(header.src_incarnation);
        let node = to.member.node;
        let is_answer = matches!(
            header.message,
            Message::Ack(_) | Message::IndirectAck { .. } | Message::Feed | Message::TurnUndead
        );
        if is_answer && turn.reliable == Some(node) {
            self.send_reliably(to, body, turn);
        } else {
            self.send(to, body, 1, turn);
        }
    }

    /// Notifies a suspect of the suspicion over every path.
    pub(super) fn send_suspicion(&mut self, member: &WireId, turn: &mut Turn) {
        let suspect = self.peers.get(&member.member.node);
        if !suspect.is_some_and(|peer| peer.id == *member && peer.state == MemberState::Suspect) {
            return;
        }
        let is_own = suspect.is_some_and(|peer| peer.trial.is_some());
        let insists = is_own || self.is_chosen(INSISTENT);
        if let Some(body) = self.ping(member, Vec::new()) {
            let copies = if insists { NOTIFY_COPIES } else { 1 };
            self.send(member, &body, copies, turn);
            if insists {
                self.send_reliably(member, &body, turn);
            }
        }
    }

    /// Pings `to` outside of the periodic probes.
    pub(super) fn ask(&mut self, to: &WireId, number: u8, turn: &mut Turn) {
        self.send_message(to, Message::Ping(number), turn);
    }

    pub(super) fn send_packet_reliably(&mut self, to: &WireId, packet: &Packet, turn: &mut Turn) {
        if let Ok(body) = packet.encode_reliable() {
            self.send_reliably(to, &body, turn);
        }
    }

    /// Sends a message without membership updates.
    pub(super) fn send_message(&mut self, to: &WireId, message: Message<WireId>, turn: &mut Turn) {
        self.send_updates(to, message, Vec::new(), turn);
    }

    pub(super) fn send_updates(
        &mut self,
        to: &WireId,
        message: Message<WireId>,
        updates: Vec<Member<WireId>>,
        turn: &mut Turn,
    ) {
        let header = self.header(*to, message);
        if let Ok(body) = (Packet { header, updates }).encode() {
            self.send(to, &body, 1, turn);
        }
    }

    /// Builds a ping with the last probe number. It notifies the receiver if that member is suspect or down.
    pub(super) fn ping(&self, to: &WireId, mut updates: Vec<Member<WireId>>) -> Option<Vec<u8>> {
        let peer = self.peers.get(&to.member.node)?;
        if peer.id == *to && matches!(peer.state, MemberState::Suspect | MemberState::Down) {
            updates.retain(|update| update.id() != to);
            updates.push(Member::new(*to, peer.incarnation, State::Suspect));
        }
        let header = self.header(*to, Message::Ping(peer.ping));
        Packet { header, updates }.encode().ok()
    }

    /// Sends `to` as many members as fit in a datagram.
    pub(super) fn feed(&mut self, to: &WireId, turn: &mut Turn) {
        let from = self.rng.next_u32();
        let others = self.peers.active_from(from).filter(|peer| peer.id != *to);
        let mut packet = Packet {
            updates: others.take(MAX_FED).map(Peer::as_update).collect(),
            header: self.header(*to, Message::Feed),
        };
        let mut body = packet.encode();
        // With long addresses fewer fit.
        while body.is_err() && packet.updates.pop().is_some() {
            body = packet.encode();
        }
        if let Ok(body) = body {
            self.send(to, &body, 1, turn);
        }
    }

    /// Sends a single membership update.
    pub(super) fn inform(&mut self, to: &WireId, update: Member<WireId>, turn: &mut Turn) {
        let packet = Packet {
            header: self.header(*to, Message::Gossip),
            updates: vec![update],
        };
        if let Ok(body) = packet.encode() {
            self.send(to, &body, 1, turn);
        }
    }

    pub(super) fn header(&self, dst: WireId, message: Message<WireId>) -> Header<WireId> {
        Header {
            src: *self.foca.identity(),
            src_incarnation: self.incarnation(),
            dst,
            message,
        }
    }

    /// Announces departure with an identity that supersedes the current one. foca's own way of leaving looks like a
    /// crash to other members and reaches only three of them.
    pub(super) fn leave(&mut self, turn: &mut Turn) {
        let leaving = self.foca.identity().leaving();
        let active = self.peers.by_node.values().filter(|peer| peer.is_active());
        let mut all: Vec<WireId> = active.map(|peer| peer.id).collect();
        self.go_silent();
        for sent in 0..GOODBYES.min(all.len()) {
            let to = all.swap_remove(self.rng.random_range(0..all.len()));
            let mut header = self.header(to, Message::Gossip);
            header.src = leaving;
            header.src_incarnation = 0;
            let packet = Packet {
                header,
                updates: vec![Member::down(leaving)],
            };
            let Ok(body) = packet.encode() else {
                continue;
            };
            self.send(&to, &body, GOODBYE_COPIES, turn);
            if sent < RELIABLE_GOODBYES {
                self.send_reliably(&to, &body, turn);
            }
        }
    }

    /// Cancels all probes and tasks; this process is no longer a member.
    pub(super) fn go_silent(&mut self) {
        self.left = true;
        self.probes.clear();
        self.queue.retain(|_| false);
    }

    /// Sends a datagram, in as many copies as the path needs.
    pub(super) fn send(&mut self, to: &WireId, body: &[u8], at_least: u8, turn: &mut Turn) {
        let mut envelope = self.envelope(to, turn.now);
        // When answers are already late, copies delay them further.
        let copies = |needed: u8| match self.health.pace.is_slow() {
            true => 1,
            false => needed.max(at_least),
        };
        let known = match self.peers.get_mut(&to.member.node) {
            Some(peer) => {
                envelope.copies = copies(peer.path.copies());
                Some(peer.path.take_numbers(envelope.copies))
            }
            None => {
                envelope.copies = copies(self.overall.copies());
                None
            }
        };
        let at = self.way_to(to, turn);
        for copy in 0..envelope.copies {
            envelope.copy = copy;
            envelope.number = known.map(|first| first.wrapping_add(u16::from(copy)));
            let bytes = Bytes::from(envelope.wrap(body));
            if copy == 0 {
                turn.out.push(Effect::Send { to: at, bytes });
            } else {
                let due = turn.now + self.timing.copy_gap * u64::from(copy);
                self.queue.push(due, Task::Copy { to: at, bytes });
            }
        }
    }

    /// The destination for a member's datagrams: its address, or its observed source address if that differs, since its
    /// NAT router accepts answers only there.
    fn way_to(&self, to: &WireId, turn: &Turn) -> SocketAddr {
        let speaks = turn.speaker.filter(|speaker| speaker == to);
        if let Some(source) = turn.source.filter(|_| speaks.is_some()) {
            return source;
        }
        let peer = self.peers.get(&to.member.node);
        let seen = peer
            .filter(|peer| peer.id == *to)
            .and_then(|peer| peer.seen_at);
        match seen {
            Some((source, at)) if turn.now < at + SEEN_FOR => source,
            Some(_) | None => to.member.address,
        }
    }

    pub(super) fn send_reliably(&mut self, to: &WireId, body: &[u8], turn: &mut Turn) {
        let bytes = self.envelope(to, turn.now).wrap(body).into();
        let to = to.member.node;
        turn.out.push(Effect::SendReliable { to, bytes });
    }

    /// An envelope for a single copy without a number.
    fn envelope(&mut self, to: &WireId, now: u64) -> Envelope {
        let stall = self.health.stall_report(now, self.timing.stall_memory);
        let peer = self.peers.get(&to.member.node);
        Envelope {
            copy: 0,
            copies: 1,
            number: None,
            loss: peer.map_or(0, |peer| peer.path.report(&self.overall)),
            stall,
            view: self.view(),
        }
    }
}
