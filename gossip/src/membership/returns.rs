//! Members that return from "down" without having stopped.
//!
//! In SWIM "down" is final: a member that was only slow must take a new identity, which every node then verifies with
//! it. In a cluster of a thousand, that is a thousand pings to an overloaded member, which is soon declared down again.
//! So here a higher incarnation refutes "down" just as it refutes a suspicion. A node that hears from a down member
//! sends it a ping with the suspicion, the answer brings the member back, and gossip spreads that.

use dunlin_state::model::NodeId;
use foca::{Header, Incarnation, Member, Message, State, Timer};

use super::MemberState;
use super::codec::Packet;
use super::identity::WireId;
use super::machine::{Membership, Turn, note};
use super::second_hand::ASK_GAP;

impl Membership {
    /// Whether the sender counts as a member. A down member must answer this node first.
    pub(super) fn admit(&mut self, packet: &Packet, turn: &mut Turn) -> bool {
        let Header {
            src,
            src_incarnation,
            ..
        } = packet.header;
        // foca answers this message with a new identity, whoever sends it.
        let asks_to_renew = packet.header.message == Message::TurnUndead;
        if asks_to_renew || !self.is_down(&src) || self.bring_back(&src, src_incarnation, turn) {
            return true;
        }
        // The sender may consider this node down too, and one of the two must go first.
        let mine = *self.foca.identity();
        let about_me = packet.updates.iter().filter(|update| *update.id() == mine);
        note(self.foca.apply_many(about_me.cloned(), true, &mut turn.rt));
        self.settle(turn);
        self.notify_suspect(&src, turn);
        false
    }

    /// Restores the members that have refuted their "down" according to the packet.
    pub(super) fn take_returns(&mut self, packet: &Packet, turn: &mut Turn) {
        for update in &packet.updates {
            if update.state() == State::Alive && self.is_down(update.id()) {
                self.bring_back(update.id(), update.incarnation(), turn);
            }
        }
    }

    fn is_down(&self, id: &WireId) -> bool {
        let peer = self.peers.get(&id.member.node);
        peer.is_some_and(|peer| peer.id == *id && peer.state == MemberState::Down)
    }

    /// Makes foca forget that a member is down, if the member has refuted it.
    fn bring_back(&mut self, id: &WireId, incarnation: Incarnation, turn: &mut Turn) -> bool {
        let node: NodeId = id.member.node;
        let peer = self.peers.get(&node);
        if peer.is_none_or(|peer| peer.incarnation >= incarnation) {
            return false;
        }
        self.forget.remove(&node);
        let timer = Timer::RemoveDown(*id);
        note(self.foca.handle_timer(timer, &mut turn.rt));
        let alive = std::iter::once(Member::new(*id, incarnation, State::Alive));
        note(self.foca.apply_many(alive, true, &mut turn.rt));
        turn.touched.insert(node);
        true
    }

    fn notify_suspect(&mut self, to: &WireId, turn: &mut Turn) {
        let Some(peer) = self.peers.get_mut(&to.member.node) else {
            return;
        };
        if peer.asked.is_some_and(|at| turn.now < at + ASK_GAP) {
            return;
        }
        peer.asked = Some(turn.now);
        let Some(body) = self.ping(to, Vec::new()) else {
            return;
        };
        match turn.reliable {
            Some(_) => self.send_reliably(to, &body, turn),
            None => self.send(to, &body, 1, turn),
        }
    }
}
