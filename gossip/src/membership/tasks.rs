//! Runs the tasks of the timer queue.

use foca::{Member, State, Timer};

use super::identity::WireId;
use super::machine::{Membership, Turn, note};
use super::queue::Task;
use super::{Effect, MemberState};

impl Membership {
    pub(super) fn run(&mut self, task: Task, turn: &mut Turn) {
        match task {
            Task::Foca(timer) => self.gossip(timer, turn),
            Task::Convict {
                member,
                since,
                timer,
            } => self.convict(member, since, timer, turn),
            Task::NotifySuspect(member) => self.send_suspicion(&member, turn),
            Task::Ask(reported) => self.ask_reported(&reported, turn),
            Task::Probe(target) => self.probe(target, turn),
            Task::Probing { number, step } => self.probing(number, step, turn),
            Task::Exchange => self.exchange(turn),
            Task::Copy { to, bytes } => turn.out.push(Effect::Send { to, bytes }),
            Task::Contact => self.contact(turn),
            Task::Heal => self.heal(turn),
            Task::Introduce => self.introduce(turn),
        }
    }

    /// The periodic gossip round, which foca sends if it has updates. Without updates the timer is parked, since it
    /// would wake the process ten times a second.
    fn gossip(&mut self, timer: Timer<WireId>, turn: &mut Turn) {
        let is_current = matches!(timer, Timer::PeriodicGossip(token) if token == self.token);
        if is_current && self.foca.updates_backlog() == 0 {
            self.resting = Some(timer);
        } else if self.foca.updates_backlog() == 0 || self.may_gossip(turn.now) {
            note(self.foca.handle_timer(timer, &mut turn.rt));
        } else {
            self.queue
                .push(turn.now + self.timing.gossip_period, Task::Foca(timer));
        }
    }

    /// Handles the suspicion timeout. A member that answered this node meanwhile is alive and has not yet learned that
    /// it must refute, so the suspicion restarts.
    fn convict(&mut self, member: WireId, since: u64, timer: Timer<WireId>, turn: &mut Turn) {
        let node = member.member.node;
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let Timer::ChangeSuspectToDown { incarnation, .. } = timer else {
            return;
        };
        let suspected = (peer.id, peer.incarnation, peer.state);
        if suspected != (member, incarnation, MemberState::Suspect) {
            // The member has refuted the suspicion. foca would still notify it that it is down. It would then
            // return with a new identity, which every node has to verify.
            peer.trial
                .take_if(|trial| (trial.0, trial.1) == (member, incarnation));
            return;
        }
        if peer.round_trip.is_some_and(|at| at >= since) {
            self.suspect(member, timer, turn.now);
            return;
        }
        peer.trial = None;
        turn.touched.insert(node);
        // foca's own timer would make the member take another identity, which every node has to verify.
        let gone = std::iter::once(Member::new(member, incarnation, State::Down));
        note(self.foca.apply_many(gone, true, &mut turn.rt));
    }
}
