//! Validates, counts and completes incoming messages before foca sees them.

use std::cmp::Ordering;

use dunlin_state::model::NodeId;
use foca::{Header, Incarnation, Member, Message, State};

use super::MemberState;
use super::codec::{Envelope, Packet, STALL_UNIT_MS};
use super::identity::WireId;
use super::machine::{Membership, Turn, note};
use super::path::Arrival;
use super::peers::{QUESTIONS, state_of};
use super::profile::MAX_MEMBERS;

impl Membership {
    /// Handles a message from a datagram or, if the turn says so, from the reliable path. Drops anything irregular: the
    /// sender is a member, but may be broken or hostile.
    pub(super) fn receive(&mut self, bytes: &[u8], turn: &mut Turn) {
        let Ok((envelope, body)) = Envelope::unwrap(bytes, turn.reliable.is_some()) else {
            return;
        };
        let Ok(mut packet) = Packet::decode(body) else {
            return;
        };
        let src = packet.header.src;
        turn.speaker = Some(src);
        let claimed = src.member.node;
        if self.expelled.contains(&claimed) {
            return;
        }
        let expelled = &self.expelled;
        packet
            .updates
            .retain(|update| !expelled.contains(&update.id().member.node));
        if src.is_anyone() || turn.reliable.is_some_and(|from| from != claimed) {
            return;
        }
        if claimed == self.me.node {
            self.meet_myself(&src, turn);
            return;
        }
        let mine = *self.foca.identity();
        if packet.header.dst.is_anyone() && packet.header.message == Message::Announce {
            packet.header.dst = mine;
        }
        let dst = packet.header.dst;
        if dst.member.node != self.me.node || !self.room_for(&mut packet, turn) {
            return;
        }
        self.meet(&src, turn);
        if let Some(peer) = self.peers.get(&claimed)
            && src.member.boot < peer.id.member.boot
        {
            // The sender has an outdated identity. That is no sign of life of the current one, but the sender should
            // learn of it.
            let present = Member::new(peer.id, peer.incarnation, State::Alive);
            self.inform(&src, present, turn);
            return;
        }
        if self.arrive(&src, &envelope, turn) == Arrival::Duplicate {
            return;
        }
        if dst != mine && packet.header.message != Message::Announce {
            // The sender does not know this node's current identity yet, and foca would not answer.
            self.see_myself(&dst, turn);
            if !self.left {
                self.call(src, turn);
            }
            return;
        }
        self.take_own_updates(&mut packet, turn);
        if !self.left && !self.admit(&packet, turn) {
            return;
        }
        let corrections = self.correct(&mut packet);
        self.doubt(&mut packet, turn);
        self.take_returns(&packet, turn);
        if self.left {
            return;
        }
        let is_list = turn.reliable.is_some() && packet.header.message == Message::Feed;
        self.pass_on(packet, corrections, turn);
        self.settle(turn);
        self.note_first_hand(&src, turn);
        self.compare(&src, envelope.view, is_list, turn);
    }

    /// Answers routine messages directly and passes the others to foca.
    fn pass_on(&mut self, mut packet: Packet, corrections: Vec<Member<WireId>>, turn: &mut Turn) {
        self.sift(&mut packet, turn);
        let Header { src, message, .. } = &packet.header;
        self.note_answer(&packet.header, turn);
        if *message == Message::Feed {
            self.note_feed(&packet, turn.now);
        }
        if *message == Message::Feed && turn.reliable.is_some() {
            self.take_list(&packet, turn);
        } else if self.is_routine(&packet, turn) {
            match message {
                Message::Ping(number) => {
                    self.send_updates(src, Message::Ack(*number), corrections, turn);
                }
                Message::Announce => self.feed(src, turn),
                _ => {}
            }
        } else if let Ok(body) = packet.encode() {
            note(self.foca.handle_data(&body, &mut turn.rt));
        }
        if let Some(from) = turn.reliable {
            self.vouched_for(from, turn.now);
        }
    }

    /// Whether foca would learn nothing from this packet, and this crate can answer it alone. foca scans all members
    /// for every sender, which is the largest cost in an idle cluster of thousands.
    fn is_routine(&self, packet: &Packet, turn: &Turn) -> bool {
        let Header {
            src,
            src_incarnation,
            ..
        } = packet.header;
        let is_plain = match packet.header.message {
            // foca piggybacks its pending updates on the answer.
            Message::Ping(_) => self.foca.updates_backlog() == 0,
            Message::Ack(_) | Message::Announce | Message::Feed | Message::Gossip => true,
            Message::PingReq { .. }
            | Message::IndirectPing { .. }
            | Message::IndirectAck { .. }
            | Message::ForwardedAck { .. }
            | Message::Broadcast
            | Message::TurnUndead => false,
        };
        is_plain
            && turn.reliable.is_none()
            && packet.updates.is_empty()
            && !self.is_new(&src, src_incarnation, MemberState::Alive)
    }

    /// Removes known updates from the packet and marks the nodes that the rest may change. Most gossip is already
    /// known, and foca scans all members for each update.
    fn sift(&self, packet: &mut Packet, turn: &mut Turn) {
        let Header {
            src,
            src_incarnation,
            ..
        } = packet.header;
        if self.is_new(&src, src_incarnation, MemberState::Alive) {
            turn.touched.insert(src.member.node);
        }
        packet
            .updates
            .retain(|update| self.is_new(update.id(), update.incarnation(), state_of(update)));
        let reported = packet.updates.iter().map(|update| update.id().member.node);
        turn.touched.extend(reported);
    }

    /// Removes the queries from a ping, which name members that the sender has long suspected. Returns this node's
    /// newer state of them for the answer. This repairs a missed refutation without contacting the suspect.
    fn correct(&self, packet: &mut Packet) -> Vec<Member<WireId>> {
        if !matches!(packet.header.message, Message::Ping(_)) {
            return Vec::new();
        }
        let me = self.me.node;
        let is_question = |update: &mut Member<WireId>| update.id().member.node != me;
        let questions = packet.updates.extract_if(.., is_question);
        let known = questions.filter_map(|update| {
            let peer = self.peers.get(&update.id().member.node)?;
            let is_later = peer.incarnation > update.incarnation();
            let is_over = peer.incarnation == update.incarnation() && !peer.is_active();
            (peer.id == *update.id() && (is_later || is_over)).then(|| peer.as_update())
        });
        known.take(QUESTIONS).collect()
    }

    fn is_new(&self, id: &WireId, incarnation: Incarnation, state: MemberState) -> bool {
        self.peers.get(&id.member.node).is_none_or(|peer| {
            let is_later = peer.incarnation < incarnation;
            let is_worse = peer.incarnation == incarnation || state == MemberState::Down;
            peer.id != *id || is_later || (is_worse && peer.state < state)
        })
    }

    /// Counts the arrival and applies the envelope's fields.
    fn arrive(&mut self, src: &WireId, envelope: &Envelope, turn: &Turn) -> Arrival {
        let Some(peer) = self.peers.get_mut(&src.member.node) else {
            return Arrival::Fresh;
        };
        peer.last_heard = turn.now;
        if let Some(source) = turn.source {
            let elsewhere = source != src.member.address && peer.id == *src;
            peer.seen_at = elsewhere.then_some((source, turn.now));
        }
        peer.stall = u64::from(envelope.stall) * STALL_UNIT_MS;
        if src.member.boot != peer.id.member.boot {
            peer.path.restart();
        }
        peer.path.reported(envelope.loss, &mut self.overall);
        match (turn.reliable, envelope.number) {
            (None, Some(number)) => {
                let Envelope { copy, copies, .. } = *envelope;
                peer.path.arrived(number, copy, copies, &mut self.overall)
            }
            (None, None) | (Some(_), _) => Arrival::Fresh,
        }
    }

    /// An answer to the last ping confirms a round trip.
    fn note_answer(&mut self, header: &Header<WireId>, turn: &mut Turn) {
        let now = turn.now;
        let (who, number) = match header.message {
            Message::Ack(number) => (header.src, number),
            Message::ForwardedAck {
                origin,
                probe_number,
            } => (origin, probe_number),
            _ => return,
        };
        let was_slow = self.health.pace.is_slow();
        let path = self.path_time(&who);
        let took = self.health.pace.answered(number, path, now);
        if let Some(took) = took.filter(|_| who == header.src) {
            self.measured(&who, took, turn);
        }
        if was_slow && !self.health.pace.is_slow() {
            self.forgive_gaps();
        }
        let open = self.end_probes(|probe| probe.member == who && probe.number == number);
        if let Some(peer) = self.peers.get_mut(&who.member.node)
            && peer.id == who
            && (open || peer.ping == number)
        {
            peer.last_heard = now;
            peer.round_trip = Some(now);
        }
    }

    /// Resets the loss estimates once answers are timely again. Datagrams that an overloaded node dropped unread were
    /// not lost in the network, and do not call for copies.
    fn forgive_gaps(&mut self) {
        self.overall.forgive();
        for peer in self.peers.by_node.values_mut() {
            peer.path.forgive();
        }
    }

    /// Records external proof that `node` is alive: it answered over an authenticated connection. This also ends open
    /// probes of it.
    pub(super) fn vouched_for(&mut self, node: NodeId, now: u64) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        peer.heard = true;
        peer.last_heard = now;
        peer.round_trip = Some(now);
        let id = peer.id;
        self.end_probes(|probe| probe.member == id);
    }

    /// Drops updates about identities of this node other than the current one. foca would declare them down, which is
    /// wrong for a later boot epoch and needless for an earlier one.
    fn take_own_updates(&mut self, packet: &mut Packet, turn: &mut Turn) {
        let mine = *self.foca.identity();
        let node = self.me.node;
        let incarnation = self.incarnation();
        let mut others = Vec::new();
        packet.updates.retain(|update| {
            let id = *update.id();
            let is_other = id.member.node == node && id != mine;
            // Refuted already. foca would gossip about each of them.
            let is_stale = id == mine && update.incarnation() < incarnation;
            if is_other {
                others.push(id);
            }
            !is_other && !is_stale
        });
        for update in &mut packet.updates {
            if *update.id() == mine && update.state() == State::Down {
                *update = Member::new(mine, update.incarnation(), State::Suspect);
            }
        }
        for other in others {
            self.see_myself(&other, turn);
        }
        // foca may have changed its identity, and the message was addressed to the previous one.
        packet.header.dst = *self.foca.identity();
    }

    /// Handles gossip about an identity of this node other than the current one. Any member can fabricate it, and this
    /// node is the authority on its own boot epoch.
    fn see_myself(&mut self, other: &WireId, turn: &mut Turn) {
        match other.member.boot.cmp(&self.me.boot) {
            Ordering::Less | Ordering::Equal => {}
            Ordering::Greater => self.ask_myself(other, turn),
        }
    }

    /// Handles a message from another process with this node's key.
    fn meet_myself(&mut self, other: &WireId, turn: &mut Turn) {
        let mine = *self.foca.identity();
        match other.member.boot.cmp(&self.me.boot) {
            Ordering::Less => self.answer_myself(other, turn),
            Ordering::Equal => {
                if other.supersedes(&mine) {
                    let bump = other.bump.saturating_add(1);
                    let next = WireId { bump, ..mine };
                    note(self.foca.change_identity(next, &mut turn.rt));
                    self.probes.clear();
                }
            }
            Ordering::Greater => {
                self.superseded = self.superseded.max(Some(other.member.boot));
                self.go_silent();
            }
        }
    }

    /// Keeps the number of members bounded. Returns false if there is no room for the sender. A sender evicts a member
    /// that is known only second-hand, since such members can be fabricated without limit.
    fn room_for(&mut self, packet: &mut Packet, turn: &mut Turn) -> bool {
        let known = |id: &WireId| self.peers.get(&id.member.node).is_some();
        let new = packet
            .updates
            .iter()
            .filter(|update| !known(update.id()))
            .count();
        if self.peers.by_node.len() + new < MAX_MEMBERS {
            return true;
        }
        packet.updates.retain(|update| known(update.id()));
        known(&packet.header.src) || self.peers.by_node.len() < MAX_MEMBERS || self.evict(turn)
    }

    /// Evicts the oldest member that was never heard from, preferring inactive members. Other nodes are not notified
    /// and must find out for themselves.
    fn evict(&mut self, turn: &mut Turn) -> bool {
        let unheard = self.peers.by_node.values().filter(|peer| !peer.heard);
        let oldest = unheard.min_by_key(|peer| (peer.is_active(), peer.since));
        let Some(id) = oldest.map(|peer| peer.id) else {
            return false;
        };
        turn.touched.insert(id.member.node);
        let gone = std::iter::once(Member::down(id));
        note(self.foca.apply_many(gone, false, &mut turn.rt));
        self.settle(turn);
        self.drop_down(id, turn);
        self.settle(turn);
        true
    }
}
