//! What somebody says of somebody else.
//!
//! Every message is signed by the node in whose name it comes; what it reports of others is not. A
//! member that lies could give an honest one a life that never was, an address of its own, or a
//! goodbye, and SWIM would believe it, since the greater identity wins. Therefore an identity of a
//! node that is known counts only from that node itself. From anybody else it is a hint: whoever is
//! said to live at an address is asked there, and its answer, in its own name, is what counts. Who
//! has left answers no more, so a goodbye that was missed counts when two members report it; each
//! honest one has heard it itself or from two others, so a single liar convinces no node. That
//! somebody is gone makes a suspect of it, who is asked at once and has the time of an answer.
//!
//! A node that is not known at all is taken as it is reported, so that a cluster of a thousand need
//! not introduce every pair; the first message of its own corrects what was wrong.
//!
//! The same holds for what is said of this node: a later life of it is believed only when that one
//! speaks for itself, and it does when it is asked.

use dunlin_state::model::NodeId;
use foca::{Incarnation, Member, Message, State};
use rand::RngExt as _;

use super::Effect;
use super::codec::Packet;
use super::identity::WireId;
use super::machine::{Membership, Turn, note};
use super::queue::Task;

/// How often one node is asked whether hearsay about it is true, ms: more often than a lost question
/// takes to be noticed, and seldom enough that nobody can make us flood an address.
pub(super) const ASK_GAP: u64 = 100;

/// About so many nodes ask a member at once who it is.
const AT_ONCE: usize = 64;
/// Average time between the questions of the others, ms. Shorter learns sooner of a restart in a large cluster, longer
/// leaves the restarted node more time.
const TURN_MS: u64 = 1;

/// About so many nodes ask a member whether what others say of it is true.
const WITNESSES: usize = 16;

/// How late a datagram may be, ms: what a node sent before its goodbye does not bring it back.
const LATE: u64 = 2_000;

impl Membership {
    /// Takes out of a message what its sender cannot know for sure, and goes after it.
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

    /// That somebody is gone, each node finds out for itself, and the one concerned may object: what
    /// others say makes a suspect of it, who gets the time of an answer.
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

    /// Gives a member that is said to be gone one more chance. Some nodes ask it, and give it the time of an answer.
    /// The others rely on gossip, and keep up the suspicion for as long as it lasted where it ended: questions of a
    /// whole cluster would keep the member from answering any.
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
        let mut due = now + self.health.stretch(self.timing.probe_rtt);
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

    /// Asks a node whether it is who it is said to be. All nodes hear of it at once, so in a large cluster most of them
    /// wait a little.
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

    /// Asks, unless the node has spoken for itself meanwhile.
    pub(super) fn ask_reported(&mut self, reported: &WireId, turn: &mut Turn) {
        let peer = self.peers.get(&reported.member.node);
        let unknown = peer.filter(|peer| !peer.first_hand || reported.supersedes(&peer.id));
        if let Some(number) = unknown.map(|peer| peer.ping) {
            self.ask(reported, number, turn);
        }
    }

    /// A message of `src` in its own name has come. What others said of it before, and is not so, is
    /// forgotten.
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

    /// Notes that a node has spoken for itself, as whom it is known here.
    pub(super) fn note_first_hand(&mut self, src: &WireId, turn: &mut Turn) {
        let node = src.member.node;
        let known = self.peers.get_mut(&node).filter(|peer| peer.id == *src);
        if let Some(peer) = known.filter(|peer| !peer.first_hand) {
            peer.first_hand = true;
            peer.heard = true;
            turn.out.push(Effect::Heard(node));
        }
    }

    /// Somebody says that there is a later life of this node: if there is, it shall say so itself.
    pub(super) fn ask_myself(&mut self, other: &WireId, turn: &mut Turn) {
        let due = self.asked_myself.is_none_or(|at| turn.now >= at + ASK_GAP);
        // Nobody else can answer where this process listens.
        if due && !other.left && other.member.address != self.me.address {
            self.asked_myself = Some(turn.now);
            self.ask(other, 0, turn);
        }
    }

    /// An earlier life of this node has spoken: it gets the identity of this one.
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
