//! The membership state machine, which drives foca.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use dunlin_state::Now;
use dunlin_state::model::NodeId;
use foca::{
    AccumulatingRuntime, Foca, Incarnation, Member, NoCustomBroadcast, OwnedNotification, State,
    Timer, TimerToken,
};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::codec::WireCodec;
use super::contacts::Contacts;
use super::distance::Distances;
use super::health::LocalHealth;
use super::identity::{WireId, plain};
use super::pace::Pace;
use super::path::{Overall, Path};
use super::peers::Peers;
use super::probes::{Probe, Target};
use super::profile::{Timing, size_class};
use super::queue::{Queue, Task};
use super::{Effect, Input, MemberEvent, MemberId, MemberState, MemberView, Profile};

/// Burst size of the gossip rate limit, which otherwise allows one round per period. Urgent updates go out without
/// delay; when there are many, each round carries more of them.
const GOSSIP_BURST: u64 = 8;
/// Above this backlog, new updates are retransmitted as seldom as in the smallest cluster. Otherwise gossip about
/// hundreds of members would keep a large cluster busy long after its cause. Answers to pings and member lists repair
/// the gaps.
const MANY_UPDATES: usize = 64;
/// Longest delay in ms, after a member returns from "down", before the other down members are called. The delay is
/// random so that not all nodes call at once.
const HEAL_WITHIN: u64 = 100;

/// Cluster membership: SWIM as a deterministic state machine. See the [module](super).
pub struct Membership {
    pub(super) me: MemberId,
    pub(super) timing: Timing,
    pub(super) foca: Foca<WireId, WireCodec, ChaCha8Rng, NoCustomBroadcast>,
    pub(super) rng: ChaCha8Rng,
    pub(super) peers: Peers,
    pub(super) distances: Distances,
    pub(super) overall: Overall,
    pub(super) health: LocalHealth,
    pub(super) queue: Queue,
    pub(super) contacts: Contacts,
    /// Deadlines for dropping down members. They are not in the queue, where a flapping member would add an entry each
    /// time.
    pub(super) forget: BTreeMap<NodeId, (u64, WireId)>,
    /// Unanswered probes, and the number of the last probe. A probe ends once it has marked its target as suspect.
    pub(super) probes: Vec<Probe>,
    pub(super) probed: u8,
    /// foca's current timer token; foca's timers carry it.
    pub(super) token: TimerToken,
    /// foca's incarnation of this node, as last sent.
    incarnation: Incarnation,
    class: u32,
    /// The periodic gossip timer, parked here while there are no updates.
    pub(super) resting: Option<Timer<WireId>>,
    /// Rate limiter state: the time by which all gossip so far would have been sent at one round per period, mono ms.
    gossiped: u64,
    /// When the list of members was last sent.
    pub(super) listed_at: u64,
    /// How many digests in a row differed from this node's.
    pub(super) odd: u8,
    pub(super) left: bool,
    pub(super) expelled: BTreeSet<NodeId>,
    pub(super) superseded: Option<u64>,
    /// When this node last pinged an alleged later boot epoch of itself, mono ms.
    pub(super) asked_myself: Option<u64>,
}

/// One call into the machine.
pub(super) struct Turn {
    pub(super) now: u64,
    pub(super) out: Vec<Effect>,
    pub(super) rt: AccumulatingRuntime<WireId>,
    /// Nodes that foca may have changed the state of.
    pub(super) touched: BTreeSet<NodeId>,
    /// The sender, if the input came over the reliable path. Answers use the same path.
    pub(super) reliable: Option<NodeId>,
    /// Source address, if the input came in a datagram.
    pub(super) source: Option<SocketAddr>,
    /// The identity of the input's sender.
    pub(super) speaker: Option<WireId>,
}

impl Turn {
    fn new(now: Now) -> Self {
        Self {
            now: now.mono,
            out: Vec::new(),
            rt: AccumulatingRuntime::new(),
            touched: BTreeSet::new(),
            reliable: None,
            source: None,
            speaker: None,
        }
    }
}

impl Membership {
    /// Creates a node with no known members. `seed` fixes every random choice.
    pub fn new(me: MemberId, profile: Profile, seed: u64, now: Now) -> Self {
        let timing = Timing::of(profile);
        let id = WireId::new(me);
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let foca_rng = ChaCha8Rng::from_rng(&mut rng);
        let mut queue = Queue::default();
        queue.push(now.mono + timing.contact_period, Task::Contact);
        queue.push(now.mono + timing.exchange_period, Task::Exchange);
        // A random phase keeps the nodes of a cluster from probing at the same moment.
        let first = now.mono + timing.probe_period + rng.random_range(0..timing.probe_period);
        queue.push(first, Task::Probe(Target::Neighbour));
        let second = first + timing.probe_period / 2;
        queue.push(second, Task::Probe(Target::Anyone));
        Self {
            me: id.member,
            timing,
            foca: Foca::new(id, timing.foca_config(1), foca_rng, WireCodec),
            rng,
            peers: Peers::default(),
            distances: Distances::default(),
            overall: Overall::default(),
            health: LocalHealth::new(Pace::new(timing.prompt)),
            queue,
            contacts: Contacts::default(),
            forget: BTreeMap::new(),
            probes: Vec::new(),
            probed: 0,
            token: TimerToken::default(),
            incarnation: 0,
            class: size_class(1),
            resting: None,
            gossiped: 0,
            listed_at: 0,
            odd: 0,
            left: false,
            expelled: BTreeSet::new(),
            superseded: None,
            asked_myself: None,
        }
    }

    /// Creates a node that already knows these members as alive. Simulating thousands of joins would take hours.
    pub fn knowing(
        me: MemberId,
        members: impl Iterator<Item = MemberId>,
        profile: Profile,
        seed: u64,
        now: Now,
    ) -> Self {
        let mut node = Self::new(me, profile, seed, now);
        let mut turn = Turn::new(now);
        let members = members.map(|member| Member::alive(WireId::new(member)));
        note(node.foca.apply_many(members, false, &mut turn.rt));
        for member in node.foca.iter_membership_state() {
            let path = || Path::new(node.rng.random(), &node.overall);
            let _unasked = node.peers.update(member, now.mono, path);
        }
        node.settle(&mut turn);
        node
    }

    /// Handles one input. All input is ignored after [`Input::Leave`], or once a later boot epoch of this node was
    /// seen.
    pub fn handle(&mut self, input: Input, now: Now) -> Vec<Effect> {
        let mut turn = Turn::new(now);
        if self.left {
            return turn.out;
        }
        self.notice_stall(&turn);
        match input {
            Input::Datagram { from, bytes } => {
                turn.source = Some(plain(from));
                self.receive(&bytes, &mut turn);
            }
            Input::Reliable { from, bytes } => {
                turn.reliable = Some(from);
                self.receive(&bytes, &mut turn);
            }
            Input::Join { address } => self.join(address, &mut turn),
            Input::Call { address } => self.call(WireId::anyone_at(plain(address)), &mut turn),
            Input::Moved { address } => self.move_to(plain(address), &mut turn),
            Input::Leave => self.leave(&mut turn),
            Input::Expel { node } => self.expel(node, &mut turn),
            Input::Heard { node } => self.vouched_for(node, turn.now),
            Input::Distances(distances) => self.distances = distances,
        }
        self.settle(&mut turn);
        turn.out
    }

    /// When to call [`Self::handle_timeout`] next, monotonic ms.
    pub fn poll_timeout(&self) -> Option<u64> {
        self.queue.next_due()
    }

    /// Runs all due tasks; does nothing if none is due.
    pub fn handle_timeout(&mut self, now: Now) -> Vec<Effect> {
        let mut turn = Turn::new(now);
        self.notice_stall(&turn);
        while let Some(task) = self.queue.pop_due(turn.now) {
            self.run(task, &mut turn);
            self.settle(&mut turn);
        }
        turn.out
    }

    /// All other known members, in any state, ordered by node.
    pub fn members(&self) -> impl Iterator<Item = MemberView> + '_ {
        self.peers.views()
    }

    /// The state of `node`. `None` if it is unknown, forgotten, or this node itself.
    pub fn state_of(&self, node: NodeId) -> Option<MemberState> {
        self.peers.get(&node).map(|peer| peer.state)
    }

    /// See [`MemberView::last_heard`].
    pub fn last_heard(&self, node: NodeId) -> Option<u64> {
        self.peers.get(&node).map(|peer| peer.last_heard)
    }

    /// This node's local health score, from 0 (healthy) to 4. Each point lengthens all timeouts by half of their base
    /// value.
    pub fn local_health(&self) -> u8 {
        self.health.score()
    }

    pub fn me(&self) -> &MemberId {
        &self.me
    }

    /// The boot count of a later boot epoch of this node, once one was seen. This process is then left over from an
    /// earlier epoch (or its boot counter was reset) and stays silent.
    pub fn superseded(&self) -> Option<u64> {
        self.superseded
    }

    /// A very late timer means that this process stalled, not the others. All deadlines are postponed: open probes get
    /// a new round-trip time (the answer may be waiting in the socket), suspects get a full new suspicion timeout, and
    /// the stall does not count as any member's silence.
    fn notice_stall(&mut self, turn: &Turn) {
        let now = turn.now;
        let late = self
            .queue
            .next_due()
            .map_or(0, |due| now.saturating_sub(due));
        if self.left || late <= self.timing.stall_after {
            return;
        }
        self.health.stalled(late, now, &self.timing);
        let (timing, peers, health) = (&self.timing, &self.peers, &self.health);
        let suspects = self.queue.delay(late + timing.probe_rtt, |node| {
            let stall = peers.get(&node).map_or(0, |peer| peer.stall);
            now + health.stretch(timing.suspicion_of(stall))
        });
        for suspect in suspects {
            self.queue.push(now, Task::NotifySuspect(suspect));
        }
        for peer in self.peers.by_node.values_mut() {
            peer.last_heard = peer.last_heard.saturating_add(late).min(now);
        }
    }

    /// Replaces the node's identity with a final one, marked as left.
    fn expel(&mut self, node: NodeId, turn: &mut Turn) {
        self.expelled.insert(node);
        let Some(peer) = self.peers.get(&node) else {
            return;
        };
        let last = WireId {
            bump: u32::MAX,
            left: true,
            ..peer.id
        };
        let gone = Member::new(last, peer.incarnation, State::Down);
        note(
            self.foca
                .apply_many(std::iter::once(gone), true, &mut turn.rt),
        );
        turn.touched.insert(node);
    }

    /// Turns foca's pending output into effects, and copies its member states.
    pub(super) fn settle(&mut self, turn: &mut Turn) {
        self.drain(turn);
        if self.take_over(turn) && self.may_gossip(turn.now) {
            note(self.foca.gossip(&mut turn.rt));
            self.drain(turn);
        }
        if self.foca.updates_backlog() > 0
            && let Some(timer) = self.resting.take()
        {
            let due = turn.now + self.timing.gossip_period;
            self.queue.push(due, Task::Foca(timer));
        }
        let members = match self.foca.updates_backlog() > MANY_UPDATES {
            true => 1,
            false => self.peers.active() + 1,
        };
        if self.class != size_class(members) {
            self.class = size_class(members);
            note(self.foca.set_config(self.timing.foca_config(members)));
        }
    }

    /// Whether the rate limit allows a round of gossip. If so, the round is counted.
    pub(super) fn may_gossip(&mut self, now: u64) -> bool {
        let period = self.health.spread(self.timing.gossip_period);
        if self.gossiped > now + GOSSIP_BURST * period {
            return false;
        }
        self.gossiped = self.gossiped.max(now) + period;
        true
    }

    fn drain(&mut self, turn: &mut Turn) {
        while let Some((to, body)) = turn.rt.to_send() {
            self.send_out(&to, &body, turn);
        }
        while let Some((after, timer)) = turn.rt.to_schedule() {
            // This timer is foca's only notification of a new suspicion.
            if let Timer::ChangeSuspectToDown { member_id, .. } = &timer {
                turn.touched.insert(member_id.member.node);
            }
            self.schedule(timer, millis(after), turn.now);
        }
        while let Some(notification) = turn.rt.to_notify() {
            match notification {
                OwnedNotification::Rejoin(_) => {
                    self.health.accused();
                    self.probes.clear();
                    self.queue.push(turn.now, Task::Introduce);
                }
                OwnedNotification::Idle | OwnedNotification::Defunct => self.probes.clear(),
                // Read from the membership state instead, which also shows suspects.
                OwnedNotification::MemberUp(_)
                | OwnedNotification::MemberDown(_)
                | OwnedNotification::Rename(_, _)
                | OwnedNotification::Active => {}
            }
        }
    }

    /// Copies foca's state of all touched nodes. Returns true if there is an update to gossip immediately.
    fn take_over(&mut self, turn: &mut Turn) -> bool {
        let mut urgent = false;
        for node in std::mem::take(&mut turn.touched) {
            let believed = self
                .foca
                .iter_membership_state()
                .find(|member| member.id().member.node == node);
            let Some(member) = believed else {
                if let Some(gone) = self.peers.remove(&node, turn.now) {
                    self.contacts.forgotten(&gone);
                }
                continue;
            };
            let before = self.peers.get(&node).map(|peer| peer.state);
            let (rng, overall) = (&mut self.rng, &self.overall);
            let path = || Path::new(rng.random(), overall);
            let Some(event) = self.peers.update(member, turn.now, path) else {
                continue;
            };
            turn.out.push(Effect::Event(event));
            urgent |= before.is_some() || !matches!(event, MemberEvent::Alive(_));
            if before == Some(MemberState::Down) && matches!(event, MemberEvent::Alive(_)) {
                let due = turn.now + self.rng.random_range(0..HEAL_WITHIN);
                self.queue.push(due, Task::Heal);
            }
        }
        urgent
    }

    pub(super) fn schedule(&mut self, timer: Timer<WireId>, after: u64, now: u64) {
        match &timer {
            // This crate does the probing, so foca never schedules the second of these timers.
            Timer::ProbeRandomMember(token) | Timer::SendIndirectProbe { token, .. } => {
                self.token = *token;
            }
            Timer::ChangeSuspectToDown {
                member_id,
                incarnation,
                token,
            } => {
                let trial = (*member_id, *incarnation, *token);
                let Some(peer) = self.peers.get_mut(&member_id.member.node) else {
                    return;
                };
                if peer.trial.as_deref() != Some(&trial) {
                    peer.trial = Some(Box::new(trial));
                    self.suspect(*member_id, timer, now);
                }
            }
            Timer::RemoveDown(id) => {
                self.forget.insert(id.member.node, (now + after, *id));
            }
            Timer::PeriodicAnnounce(_)
            | Timer::PeriodicAnnounceDown(_)
            | Timer::PeriodicGossip(_) => self.queue.push(now + after, Task::Foca(timer)),
        }
    }

    /// Starts a suspicion of `member` and notifies the member at once and twice more before the timeout.
    pub(super) fn suspect(&mut self, member: WireId, timer: Timer<WireId>, now: u64) {
        let wait = self.suspicion_of(&member);
        for part in 0..3 {
            self.queue
                .push(now + wait * part / 3, Task::NotifySuspect(member));
        }
        let task = Task::Convict {
            member,
            since: now,
            timer,
        };
        self.queue.push(now + wait, task);
    }

    /// How long a suspicion of `member` lasts.
    pub(super) fn suspicion_of(&self, member: &WireId) -> u64 {
        let peer = self.peers.get(&member.member.node);
        let stall = peer.map_or(0, |peer| peer.stall);
        self.health.stretch(self.timing.suspicion_of(stall)) + 2 * self.lag(member)
    }

    /// Randomly decides whether this node is one of about `wanted` nodes that act. Each node decides independently, so
    /// a member gets about that many messages at any cluster size.
    pub(super) fn is_chosen(&mut self, wanted: usize) -> bool {
        self.rng.random_range(0..=self.peers.active()) < wanted
    }

    /// Tracks foca's incarnation, which foca does not expose. An increase means that it refuted a suspicion.
    pub(super) fn note_incarnation(&mut self, sent: Incarnation) {
        if sent > self.incarnation {
            self.health.accused();
        }
        self.incarnation = sent;
    }

    /// See [`Self::note_incarnation`].
    pub(super) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }
}

/// Logs an error from foca. foca rejects unusable input without changing state, so no handling is needed.
pub(super) fn note(result: Result<(), foca::Error>) {
    if let Err(error) = result {
        tracing::debug!(%error, "membership message or timer refused");
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
