//! Second-hand updates: reports by one member about another.
//!
//! Every message is signed by its sender, but its reports about other nodes are not signed by them. A lying member
//! could give an honest node a false boot epoch, the liar's own address, or a departure, and SWIM would accept it,
//! since the greater identity wins. Therefore a new identity of a known node counts only when that node itself sends
//! it. From any other member it is a hint: this node pings the reported address, and only the signed answer counts. A
//! node that has left no longer answers, so a missed departure counts once two members report it. Each honest member
//! heard it first-hand or from two others, so a single liar convinces no node. A report that a member is down only
//! makes it a suspect, which is pinged at once and given time to answer.
//!
//! An unknown node is accepted as reported, so that a cluster of a thousand need not introduce every pair. The node's
//! first own message corrects any errors.
//!
//! The same holds for reports about this node: a later boot epoch is accepted only from that process itself, which
//! answers when pinged.

use dunlin_state::model::NodeId;
use foca::{Incarnation, Member, Message, State};
use rand::RngExt as _;

use super::Effect;
use super::codec::Packet;
use super::identity::WireId;
use super::machine::{Membership, Turn, note};
use super::queue::Task;

/// Minimum interval between verification pings to one node, in ms. It is shorter than the time to notice a lost ping,
/// and long enough that an attacker cannot make this node flood an address.
pub(super) const ASK_GAP: u64 = 100;

/// About this many nodes verify a member's new identity immediately.
const AT_ONCE: usize = 64;
/// Average interval between the verification pings of the remaining nodes, in ms. A shorter interval spreads a restart
/// sooner in a large cluster; a longer one puts less load on the restarted node.
const TURN_MS: u64 = 1;

/// About this many nodes ping a member that is reported down.
const WITNESSES: usize = 16;

/// Longest delay of a datagram, in ms. Messages that a node sent before its departure must not bring it back.
const LATE: u64 = 2_000;

impl Membership {
    /// Removes unverified second-hand updates from a message and starts verifying them.
    pub(super) fn doubt(&mut self, packet: &mut Packet, turn: &mut Turn) {
        let (speaker, me) = (packet.header.src.member.node, self.me.node);
        let mut doubted = Vec::new();
        let mut updates = std::mem::take(&mut packet.updates);
        updates.retain(|update| {
            let id = *update.id();
            let node = id.member.node;
            let known = self.peers.get(&node).filter(|peer| peer.id != id);
            let is_second_hand = node != speaker
                && node != me
                && known.is_some_and(|peer| !peer.first_hand || id.supersedes(&peer.id));
            if is_second_hand && !id.left {
                doubted.push(id);
            }
            !is_second_hand || (id.left && self.is_reported_again(speaker, &id))
        });
        packet.updates = updates;
        self.soften(packet, turn.now);
        for id in doubted {
            self.go_after(id, turn);
        }
    }

    /// Downgrades a second-hand "down" to a suspicion. Each node confirms a failure for itself, and the member gets
    /// time to refute it.
    fn soften(&mut self, packet: &mut Packet, now: u64) {
        let speaker = packet.header.src.member.node;
        for update in &mut packet.updates {
            let (id, incarnation) = (*update.id(), update.incarnation());
            if id.member.node == speaker || update.state() != State::Down {
                continue;
            }
            let Some(peer) = self.peers.get_mut(&id.member.node) else {
                continue;
            };
            if peer.id != id || !peer.is_active() {
                continue;
            }
            *update = Member::new(id, incarnation, State::Suspect);
            let is_refuted = incarnation < peer.incarnation;
            if !is_refuted && peer.asked.is_none_or(|at| now >= at + ASK_GAP) {
                peer.asked = Some(now);
                self.try_again(id, incarnation, now);
            }
        }
    }

    /// Gives a member that is reported down one more chance. A few nodes ping it and wait for a round trip. The others
    /// rely on gossip and wait out the full suspicion timeout, as the reporter did, because pings from the whole
    /// cluster would keep the member from answering any.
    fn try_again(&mut self, member: WireId, incarnation: Incarnation, now: u64) {
        let timer = foca::Timer::ChangeSuspectToDown {
            member_id: member,
            incarnation,
            token: self.token,
        };
        let convict = Task::Convict {
            member,
            since: now,
            timer,
        };
        let mut due = now + self.health.stretch(self.timing.probe_rtt) + 2 * self.lag(&member);
        if self.is_chosen(WITNESSES) {
            self.queue.push(now, Task::NotifySuspect(member));
        } else {
            let since = self.peers.suspect_since(&member).unwrap_or(now);
            due = due.max(since + self.suspicion_of(&member));
        }
        self.queue.push(due, convict);
    }

    /// Whether another member has already reported this departure.
    fn is_reported_again(&mut self, speaker: NodeId, goodbye: &WireId) -> bool {
        let Some(peer) = self.peers.get_mut(&goodbye.member.node) else {
            return false;
        };
        let again = peer
            .farewell
            .as_deref()
            .is_some_and(|(first, reported)| reported == goodbye && *first != speaker);
        if !again {
            peer.farewell = Some(Box::new((speaker, *goodbye)));
        }
        again
    }

    /// Schedules a ping to verify a reported identity. All nodes get the report at once, so in a large cluster most of
    /// them add a random delay.
    fn go_after(&mut self, reported: WireId, turn: &mut Turn) {
        let Some(peer) = self.peers.get_mut(&reported.member.node) else {
            return;
        };
        if peer.asked.is_some_and(|at| turn.now < at + ASK_GAP) {
            return;
        }
        let wait = match self.is_chosen(AT_ONCE) {
            true => 0,
            false => self
                .rng
                .random_range(0..TURN_MS * self.peers.active() as u64),
        };
        let due = turn.now + wait;
        if let Some(peer) = self.peers.get_mut(&reported.member.node) {
            peer.asked = Some(due);
        }
        self.queue.push(due, Task::Ask(reported));
    }

    /// Sends the verification ping, unless the node has confirmed the identity meanwhile.
    pub(super) fn ask_reported(&mut self, reported: &WireId, turn: &mut Turn) {
        let peer = self.peers.get(&reported.member.node);
        let unknown = peer.filter(|peer| !peer.first_hand || reported.supersedes(&peer.id));
        if let Some(number) = unknown.map(|peer| peer.ping) {
            self.ask(reported, number, turn);
        }
    }

    /// Handles a first-hand message from `src` by discarding second-hand state that contradicts it.
    pub(super) fn meet(&mut self, src: &WireId, turn: &mut Turn) {
        let Some(peer) = self.peers.get(&src.member.node) else {
            return;
        };
        if peer.first_hand || peer.id == *src || src.supersedes(&peer.id) {
            return;
        }
        let rumour = peer.id;
        let is_late = turn.now < peer.since.saturating_add(LATE);
        if rumour.left && rumour.member.boot == src.member.boot && is_late {
            return;
        }
        self.believe(Member::down(rumour), turn);
        let timer = foca::Timer::RemoveDown(rumour);
        note(self.foca.handle_timer(timer, &mut turn.rt));
        self.settle(turn);
        self.forget.remove(&rumour.member.node);
    }

    /// Records that a node has sent a message under its known identity.
    pub(super) fn note_first_hand(&mut self, src: &WireId, turn: &mut Turn) {
        let node = src.member.node;
        let known = self.peers.get_mut(&node).filter(|peer| peer.id == *src);
        if let Some(peer) = known.filter(|peer| !peer.first_hand) {
            peer.first_hand = true;
            peer.heard = true;
            turn.out.push(Effect::Heard(node));
        }
    }

    /// Pings an alleged later boot epoch of this node, which must confirm the report itself.
    pub(super) fn ask_myself(&mut self, other: &WireId, turn: &mut Turn) {
        let due = self.asked_myself.is_none_or(|at| turn.now >= at + ASK_GAP);
        // No other process can answer at this process's address.
        if due && !other.left && other.member.address != self.me.address {
            self.asked_myself = Some(turn.now);
            self.ask(other, 0, turn);
        }
    }

    /// Answers an earlier boot epoch of this node with the current identity.
    pub(super) fn answer_myself(&mut self, earlier: &WireId, turn: &mut Turn) {
        self.send_message(earlier, Message::Gossip, turn);
    }

    fn believe(&mut self, update: Member<WireId>, turn: &mut Turn) {
        let node: NodeId = update.id().member.node;
        turn.touched.insert(node);
        let update = std::iter::once(update);
        note(self.foca.apply_many(update, true, &mut turn.rt));
    }
}
