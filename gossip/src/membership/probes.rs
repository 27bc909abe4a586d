//! Probing: a member that does not answer becomes a suspect.
//!
//! Each period a node probes two others. The first is the next in an order that is shuffled after each full round
//! (SWIM, section 4.3). That finds a crash soon on average, but by chance no node may probe the crashed member for
//! several periods: with period `P` the wait exceeds `4 P` once in a hundred times. So the second target is the
//! neighbour, the next healthy member in key order. Every member is some node's neighbour, so the wait never exceeds
//! `P`. The first kind still covers a neighbour that is unhealthy itself, and suspects that have lost their accuser.
//! Members at other sites get fewer probes of both kinds (see `distance`).
//!
//! foca could probe too, but it scans all members to find the sender of each answer.

use dunlin_state::model::NodeId;
use foca::{Incarnation, Member, Message, State, Timer};
use rand::Rng;

use super::MemberState;
use super::identity::WireId;
use super::machine::{Membership, Turn, note};
use super::peers::Peer;
use super::queue::Task;

/// About this many nodes probe a long-standing suspect out of turn in each period.
const IN_DOUBT_PROBES: usize = 8;
/// How often a node that gets no answers at all postpones a suspicion. A higher value spares live members when this
/// node is overloaded; a lower value detects sooner that most members are gone.
const PUT_OFF: u8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// The next live member of this site in key order, wrapping around.
    Neighbour,
    /// The next member in turn, suspects included.
    Anyone,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Probe {
    pub(super) member: WireId,
    pub(super) number: u8,
    incarnation: Incarnation,
    /// When it began, mono ms.
    since: u64,
    /// How often it was extended because no other member had answered either.
    put_off: u8,
}

/// The steps of an unanswered probe, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Probe over the reliable path.
    Fallback,
    /// Ask other members to probe.
    Indirect,
    /// Mark the member as suspect.
    Accuse,
}

impl Membership {
    /// Probes one member and schedules the next probe.
    pub(super) fn probe(&mut self, target: Target, turn: &mut Turn) {
        let period = self.health.spread(self.timing.probe_period);
        self.queue.push(turn.now + period, Task::Probe(target));
        let node = |peer: &Peer| peer.id.member.node;
        let (chosen, far_away) = match target {
            Target::Neighbour => (self.neighbour().map(node), self.silent_far_away(turn.now)),
            Target::Anyone => {
                let next = self.anyone(turn.now).map(node);
                (next.filter(|next| !self.spares(next)), Vec::new())
            }
        };
        for node in chosen.into_iter().chain(far_away) {
            self.begin_probe(node, turn);
        }
    }

    fn begin_probe(&mut self, node: NodeId, turn: &mut Turn) {
        let chosen = self.peers.get(&node);
        let Some((member, incarnation)) = chosen.map(|peer| (peer.id, peer.incarnation)) else {
            return;
        };
        self.probed = self.probed.wrapping_add(1);
        let number = self.probed;
        if let Some(peer) = self.peers.get_mut(&member.member.node) {
            peer.ping = number;
        }
        self.probes.push(Probe {
            member,
            number,
            incarnation,
            since: turn.now,
            put_off: 0,
        });
        self.health.pace.asked(number, turn.now);
        let then = self.long_ago(turn.now);
        let questions = self.peers.questions(then, &mut self.rng);
        if let Some(body) = self.ping(&member, questions) {
            self.send(&member, &body, 1, turn);
        }
        let after = (self.timing.fallback_after, self.lag(&member) * 5 / 4);
        self.go_on(number, Step::Fallback, after, turn);
    }

    /// Load stretches the timeout, but not the time that the path takes.
    fn go_on(&mut self, number: u8, step: Step, (after, lag): (u64, u64), turn: &Turn) {
        let due = turn.now + self.health.stretch(after) + lag;
        self.queue.push(due, Task::Probing { number, step });
    }

    /// Continues a probe, if it is still unanswered.
    pub(super) fn probing(&mut self, number: u8, step: Step, turn: &mut Turn) {
        let Some(at) = self.probes.iter().position(|open| open.number == number) else {
            return;
        };
        let probe = self.probes[at];
        let peer = self.peers.get(&probe.member.member.node);
        if !peer.is_some_and(|peer| peer.id == probe.member && peer.is_active()) {
            self.probes.remove(at);
            return;
        }
        let rtt = self.timing.probe_rtt;
        match step {
            Step::Fallback => {
                if let Some(body) = self.ping(&probe.member, Vec::new()) {
                    self.send_reliably(&probe.member, &body, turn);
                }
                let rest = rtt - self.timing.fallback_after;
                self.go_on(number, Step::Indirect, (rest, 0), turn);
            }
            Step::Indirect => {
                self.ask_others(&probe.member, number, turn);
                self.ask_control(&probe.member, turn);
                self.go_on(
                    number,
                    Step::Accuse,
                    (rtt, 2 * self.lag(&probe.member)),
                    turn,
                );
            }
            Step::Accuse if self.may_be_deaf(&probe) => {
                self.probes[at].put_off += 1;
                self.ask_control(&probe.member, turn);
                self.go_on(number, Step::Accuse, (rtt, 0), turn);
            }
            Step::Accuse => {
                self.probes.remove(at);
                self.accuse(&probe, turn);
            }
        }
    }

    /// Ends the answered probes. Returns false if none was open.
    pub(super) fn end_probes(&mut self, is_answered: impl Fn(&Probe) -> bool) -> bool {
        let ended: Vec<u8> = self
            .probes
            .extract_if(.., |probe| is_answered(probe))
            .map(|probe| probe.number)
            .collect();
        if ended.is_empty() {
            return false;
        }
        // Their next steps would wake the process for nothing.
        self.queue
            .retain(|task| !matches!(task, Task::Probing { number, .. } if ended.contains(number)));
        self.health.probe_answered();
        true
    }

    /// The next member in turn. A few nodes first probe members that have been suspects for longer than the suspicion
    /// timeout. If all nodes did, the probes would keep those members from answering.
    fn anyone(&mut self, now: u64) -> Option<&Peer> {
        let then = self.long_ago(now);
        let in_doubt = match self.is_chosen(IN_DOUBT_PROBES) {
            true => self.peers.in_doubt_since(then, now, &mut self.rng),
            false => None,
        };
        let in_doubt = in_doubt.map(|peer| peer.id);
        match in_doubt {
            Some(id) => self.peers.get(&id.member.node),
            None => self.peers.next_in_turn(&mut self.rng),
        }
    }

    /// A suspicion that began before this time should have ended, so this node has missed an update.
    fn long_ago(&self, now: u64) -> u64 {
        now.saturating_sub(self.health.stretch(self.timing.suspicion_max))
    }

    fn neighbour(&self) -> Option<&Peer> {
        self.ring().find(|peer| self.distance(peer).is_none())
    }

    /// The live members in key order, starting after this node.
    pub(super) fn ring(&self) -> impl Iterator<Item = &Peer> {
        let after = self.peers.by_node.range(self.me.node..);
        let before = self.peers.by_node.range(..self.me.node);
        let ring = after.chain(before).map(|(_, peer)| peer);
        ring.filter(|peer| peer.state == MemberState::Alive)
    }

    fn ask_others(&mut self, target: &WireId, number: u8, turn: &mut Turn) {
        let from = self.rng.next_u32();
        let healthy = self
            .peers
            .active_from(from)
            .filter(|peer| peer.state == MemberState::Alive && peer.id != *target);
        let helpers = healthy.take(self.timing.indirect_probes);
        let helpers: Vec<WireId> = helpers.map(|peer| peer.id).collect();
        for helper in helpers {
            let message = Message::PingReq {
                target: *target,
                probe_number: number,
            };
            self.send_message(&helper, message, turn);
        }
    }

    /// Whether no member has answered a later ping. Then this node is probably failing to read its answers, and
    /// suspecting others would only add to its load. A cluster of two has no other member to check with.
    fn may_be_deaf(&self, probe: &Probe) -> bool {
        let others = self.peers.active() > 1;
        others && probe.put_off < PUT_OFF && !self.health.pace.has_heard_since(probe.since)
    }

    /// Pings a member other than the silent one, to check whether any answers arrive here.
    fn ask_control(&mut self, target: &WireId, turn: &mut Turn) {
        let from = self.rng.next_u32();
        let is_other = |peer: &&Peer| peer.state == MemberState::Alive && peer.id != *target;
        let other = self.peers.active_from(from).find(is_other);
        let Some(other) = other.map(|peer| peer.id) else {
            return;
        };
        self.probed = self.probed.wrapping_add(1);
        let number = self.probed;
        self.health.pace.asked(number, turn.now);
        self.ask(&other, number, turn);
    }

    fn accuse(&mut self, probe: &Probe, turn: &mut Turn) {
        let node = probe.member.member.node;
        self.note_silence(node);
        turn.touched.insert(node);
        let suspect = Member::new(probe.member, probe.incarnation, State::Suspect);
        let update = std::iter::once(suspect);
        note(self.foca.apply_many(update, true, &mut turn.rt));
        // foca starts no suspicion timer for updates that it is given.
        let timer = Timer::ChangeSuspectToDown {
            member_id: probe.member,
            incarnation: probe.incarnation,
            token: self.token,
        };
        self.schedule(timer, 0, turn.now);
    }

    /// Counts a failed probe against this node's health, unless the member was never heard from and so may not exist.
    fn note_silence(&mut self, node: NodeId) {
        if self.peers.get(&node).is_some_and(|peer| peer.heard) {
            self.health.probe_failed(node);
        }
    }
}
