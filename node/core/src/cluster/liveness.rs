//! Decides when a node is so certainly dead that its replicas may start elsewhere.
//!
//! Membership's *down* is unreliable: it also covers a peer that only some nodes cannot reach, or that was suspended
//! for two seconds. Starting its replicas a second time is costly, so this state machine requires three signals before
//! it marks a node [`NodeHealth::Gone`]: membership reports it down, this node's own probe over the reliable path has
//! failed, and nothing was received from it for [`SILENCE_MS`] after membership's first unanswered probe. A graceful
//! leave ([`NodeHealth::Left`]) needs no confirmation, and any sign of life reverts a verdict at once.
//!
//! A deaf node still sends datagrams, but answers nothing. So these count as signs of life only for [`DEAF_MS`].
//!
//! To a process that was itself suspended, all peers look silent. After such a stall ([`Liveness::stalled`]) all
//! evidence of silence is discarded and gathered again.
//!
//! A node that has a register but is unknown to membership (after a restart of the whole cluster, say) is treated like
//! one that is down: it is probed, and marked gone if it stays silent.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dunlin_gossip::membership::{MemberEvent, MemberId, MemberState, Profile};
use dunlin_state::model::NodeId;
use serde::{Deserialize, Serialize};

use self::roll_call::RollCall;

mod roll_call;
#[cfg(test)]
mod tests;

/// Milliseconds of silence before a node that membership reports down is marked gone. Longer than any scheduling hiccup
/// of a healthy host, and short compared with the seconds that a start elsewhere takes.
pub const SILENCE_MS: u64 = 2_000;

/// The same for a node that has announced its turn to upgrade. Its replicas keep running while a new daemon fails to
/// start and the previous one returns.
const UPGRADE_SILENCE_MS: u64 = 45_000;

/// Milliseconds of unanswered probes after which a node that membership reports down is gone despite its datagrams. A
/// slow node is not hit: a refutation, or any message over a connection, begins the count anew.
const DEAF_MS: u64 = 20_000;

/// Milliseconds for the answer of a node that was suspended for all of `SILENCE_MS`: a round trip within a site.
/// Membership allows for the path to another site before it reports a suspect.
const ANSWER_MS: u64 = 50;

/// Milliseconds between two probes of a suspect node. Two probes fit into `SILENCE_MS`.
const PROBE_INTERVAL_MS: u64 = 800;

/// Milliseconds that a suspect gets to refute the suspicion before it is probed. Most do, and without this delay every
/// node would open a connection to a node that is already overloaded. The probe still ends within `SILENCE_MS`.
pub(crate) const REFUTATION_MS: u64 = 500;

/// Milliseconds until a probe times out. The shell promises an answer within a second; the rest allows for its
/// scheduling delay.
const PROBE_TIMEOUT_MS: u64 = 1_200;

/// Milliseconds between probes of a gone node, to detect that only membership's path to it is broken. The interval is
/// long because many nodes may be gone.
const GONE_PROBE_INTERVAL_MS: u64 = 10_000;

/// Milliseconds that a node gets to appear in membership before it is probed: a joining node receives registers before
/// it knows all members.
const UNKNOWN_GRACE_MS: u64 = 3_000;

/// The health that this node acts on, as opposed to membership's unconfirmed state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeHealth {
    Alive,
    /// Suspected: gets no traffic and no new replicas, but keeps its claims.
    Suspect,
    /// Considered dead: its claims are void.
    Gone,
    /// It left on purpose: its claims are void.
    Left,
}

impl NodeHealth {
    /// Whether the node's claims count.
    pub fn holds_claims(self) -> bool {
        match self {
            Self::Alive | Self::Suspect => true,
            Self::Gone | Self::Left => false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Effect {
    /// Probe the node over the reliable path; answer with [`Liveness::probed`].
    Probe {
        node: NodeId,
        /// Its membership address.
        address: SocketAddr,
    },
    Changed {
        node: NodeId,
        health: NodeHealth,
    },
    /// [`Liveness::is_alone`] has changed.
    AloneChanged,
}

/// When membership last heard directly from a node, in milliseconds of the monotonic clock. Membership's datagrams do
/// not pass through this state machine.
pub type Heard<'a> = &'a dyn Fn(NodeId) -> Option<u64>;

#[derive(Debug)]
pub struct Liveness {
    me: NodeId,
    /// How much of [`SILENCE_MS`] has passed when membership reports a suspect.
    head_start: u64,
    nodes: BTreeMap<NodeId, Entry>,
    /// The earliest [`Entry::due`], so that a quiet cluster costs nothing.
    next_due: Option<u64>,
    roll_call: Option<RollCall>,
}

#[derive(Debug)]
struct Entry {
    belief: Belief,
    health: NodeHealth,
    address: Option<SocketAddr>,
    /// When the node was last heard, or when the silence timer was reset.
    heard: u64,
    /// When membership began to suspect the node.
    doubted: u64,
    /// Since when the node owes an answer. Members of a quiet cluster exchange nothing for seconds, so earlier silence
    /// is no evidence.
    asked: u64,
    /// When the outstanding probe was sent.
    probing: Option<u64>,
    /// Whether a probe has failed since it was last heard.
    unreachable: bool,
    /// When the first probe was sent since the node last showed that it receives.
    unanswered: Option<u64>,
    /// When the last probe was sent, if any since membership last reported the node alive.
    last_probe: Option<u64>,
    /// The silence after which the node may be marked gone.
    patience: u64,
    /// Whether its register says that it leaves. Membership tells that only to the nodes that run at the time.
    is_leaving: bool,
    due: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Belief {
    Member(MemberState),
    /// Only the node's register is known, since this instant.
    Unknown {
        since: u64,
    },
}

impl Liveness {
    /// Creates the tracker for node `me`, which always considers itself alive.
    pub fn new(me: NodeId, profile: Profile) -> Self {
        Self {
            me,
            head_start: profile.unanswered_ms().saturating_sub(ANSWER_MS),
            nodes: BTreeMap::new(),
            next_due: None,
            roll_call: None,
        }
    }

    /// The health of a node. An unknown node is suspect.
    pub fn health(&self, node: NodeId) -> NodeHealth {
        if node == self.me {
            return NodeHealth::Alive;
        }
        self.nodes
            .get(&node)
            .map_or(NodeHealth::Suspect, |e| e.health)
    }

    pub fn member(&mut self, event: MemberEvent, heard: Heard<'_>, now: u64) -> Vec<Effect> {
        let (id, state) = match event {
            MemberEvent::Alive(id) => (id, MemberState::Alive),
            MemberEvent::Suspect(id) => (id, MemberState::Suspect),
            MemberEvent::Down(id) => (id, MemberState::Down),
            MemberEvent::Left(id) => (id, MemberState::Left),
        };
        self.believe(id, state, heard, now)
    }

    fn believe(
        &mut self,
        id: MemberId,
        state: MemberState,
        heard: Heard<'_>,
        now: u64,
    ) -> Vec<Effect> {
        if id.node == self.me {
            return Vec::new();
        }
        let entry = self
            .nodes
            .entry(id.node)
            .or_insert_with(|| Entry::new(Belief::Member(state), now));
        if entry.belief == Belief::Member(MemberState::Alive) && state != MemberState::Alive {
            entry.doubted = now;
            entry.asked = now.saturating_sub(self.head_start);
        }
        entry.belief = Belief::Member(state);
        entry.address = Some(id.address);
        if state == MemberState::Alive {
            entry.answered(now);
            entry.last_probe = None;
        }
        self.review(id.node, heard, now)
    }

    /// Adds a node that is known only from its register.
    pub fn registered(
        &mut self,
        node: NodeId,
        address: Option<SocketAddr>,
        now: u64,
    ) -> Vec<Effect> {
        if node == self.me || self.nodes.contains_key(&node) {
            return Vec::new();
        }
        let mut entry = Entry::new(Belief::Unknown { since: now }, now);
        entry.address = address;
        self.nodes.insert(node, entry);
        self.review(node, &|_| None, now)
    }

    /// The node sent an authenticated message. Cheap: called for every message.
    pub fn heard(&mut self, node: NodeId, now: u64) -> Vec<Effect> {
        let Some(entry) = self.nodes.get_mut(&node) else {
            return Vec::new();
        };
        entry.answered(now);
        if let Some(call) = &mut self.roll_call {
            call.due = now;
        }
        match entry.health {
            NodeHealth::Alive | NodeHealth::Left => Vec::new(),
            NodeHealth::Suspect | NodeHealth::Gone => self.review(node, &|_| None, now),
        }
    }

    pub fn probed(
        &mut self,
        node: NodeId,
        reachable: bool,
        heard: Heard<'_>,
        now: u64,
    ) -> Vec<Effect> {
        if reachable {
            return self.heard(node, now);
        }
        let Some(entry) = self.nodes.get_mut(&node) else {
            return Vec::new();
        };
        // Ignore the result of a probe sent before the last sign of life.
        if entry.probing.take().is_none() {
            return Vec::new();
        }
        entry.unreachable = true;
        self.review(node, heard, now)
    }

    /// Handles a stall of this process: silence during the stall does not count.
    pub fn stalled(&mut self, now: u64) -> Vec<Effect> {
        let doubted: Vec<NodeId> = self
            .nodes
            .iter_mut()
            .filter(|(_, entry)| match entry.health {
                NodeHealth::Alive | NodeHealth::Suspect => true,
                NodeHealth::Gone | NodeHealth::Left => false,
            })
            .map(|(node, entry)| {
                entry.answered(now);
                entry.last_probe = None;
                *node
            })
            .collect();
        doubted
            .into_iter()
            .flat_map(|node| self.review(node, &|_| None, now))
            .collect()
    }

    pub fn expect_restart(&mut self, node: NodeId, is_expected: bool) {
        if let Some(entry) = self.nodes.get_mut(&node) {
            entry.patience = if is_expected {
                UPGRADE_SILENCE_MS
            } else {
                SILENCE_MS
            };
        }
    }

    /// Notes whether the node's register says that it leaves the cluster.
    pub fn expect_departure(&mut self, node: NodeId, is_expected: bool, now: u64) -> Vec<Effect> {
        let entry = self.nodes.get_mut(&node);
        match entry.map(|entry| std::mem::replace(&mut entry.is_leaving, is_expected)) {
            Some(was_expected) if was_expected != is_expected => self.review(node, &|_| None, now),
            _ => Vec::new(),
        }
    }

    pub fn forget(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    pub fn handle_timeout(&mut self, heard: Heard<'_>, now: u64) -> Vec<Effect> {
        let mut effects = self.review_due(heard, now);
        effects.extend(self.call_roll(heard, now));
        effects
    }

    fn review_due(&mut self, heard: Heard<'_>, now: u64) -> Vec<Effect> {
        if self.next_due.is_none_or(|due| due > now) {
            return Vec::new();
        }
        let due: Vec<NodeId> = self
            .nodes
            .iter()
            .filter(|(_, entry)| entry.due.is_some_and(|due| due <= now))
            .map(|(node, _)| *node)
            .collect();
        let effects = due
            .into_iter()
            .flat_map(|node| self.review(node, heard, now))
            .collect();
        self.next_due = self.nodes.values().filter_map(|e| e.due).min();
        effects
    }

    /// When to call [`Self::handle_timeout`], in milliseconds of the monotonic clock.
    pub fn poll_timeout(&self) -> Option<u64> {
        let call = self.roll_call.as_ref().map(|call| call.due);
        self.next_due.into_iter().chain(call).min()
    }

    fn review(&mut self, node: NodeId, heard: Heard<'_>, now: u64) -> Vec<Effect> {
        let Some(entry) = self.nodes.get_mut(&node) else {
            return Vec::new();
        };
        if let Some(at) = heard(node).filter(|at| *at > entry.heard) {
            entry.live(at);
        }
        let mut effects = Vec::new();
        let health = entry.conclude(now);
        if health != entry.health {
            entry.health = health;
            effects.push(Effect::Changed { node, health });
        }
        entry.due = entry.next_step(now);
        if let Some(address) = entry.start_probe(now) {
            effects.push(Effect::Probe { node, address });
            entry.due = entry.next_step(now);
            if health == NodeHealth::Suspect {
                let call = RollCall::new(entry.doubted, now);
                self.roll_call.get_or_insert(call);
            }
        }
        if let Some(due) = entry.due {
            self.next_due = Some(self.next_due.map_or(due, |known| known.min(due)));
        }
        effects
    }
}

impl Entry {
    fn new(belief: Belief, now: u64) -> Self {
        Self {
            belief,
            health: NodeHealth::Suspect,
            address: None,
            heard: now,
            doubted: now,
            asked: now,
            probing: None,
            unreachable: false,
            unanswered: None,
            last_probe: None,
            patience: SILENCE_MS,
            is_leaving: false,
            due: None,
        }
    }

    /// Clears all evidence against the node.
    fn answered(&mut self, now: u64) {
        self.unanswered = None;
        self.live(now);
    }

    /// Clears the evidence of silence, since the node was heard at `at`.
    fn live(&mut self, at: u64) {
        self.heard = self.heard.max(at);
        self.probing = None;
        self.unreachable = false;
    }

    fn conclude(&mut self, now: u64) -> NodeHealth {
        if let Some(at) = self.probing
            && now >= at.saturating_add(PROBE_TIMEOUT_MS)
        {
            self.probing = None;
            self.unreachable = true;
        }
        let given_up = match self.belief {
            Belief::Member(MemberState::Alive) => return NodeHealth::Alive,
            Belief::Member(MemberState::Left) => return NodeHealth::Left,
            Belief::Member(MemberState::Suspect) => false,
            Belief::Member(MemberState::Down) => true,
            Belief::Unknown { since } => now >= since.saturating_add(UNKNOWN_GRACE_MS),
        };
        if given_up && self.is_leaving {
            return NodeHealth::Left;
        }
        let silent = now >= self.silent_at();
        let unreachable = self.unreachable || self.address.is_none();
        // A gone node stays gone while it is probed again; only a sign of life reverts that.
        let gone = self.health == NodeHealth::Gone;
        let deaf_at = self
            .unanswered
            .map(|at| at.saturating_add(DEAF_MS.max(self.patience)));
        if given_up && (silent && (unreachable || gone) || deaf_at.is_some_and(|at| now >= at)) {
            NodeHealth::Gone
        } else {
            NodeHealth::Suspect
        }
    }

    /// When the suspected node will have been silent for long enough.
    fn silent_at(&self) -> u64 {
        self.heard.max(self.asked).saturating_add(self.patience)
    }

    fn probe_interval(&self) -> u64 {
        match self.health {
            NodeHealth::Gone => GONE_PROBE_INTERVAL_MS,
            NodeHealth::Alive | NodeHealth::Suspect | NodeHealth::Left => PROBE_INTERVAL_MS,
        }
    }

    /// When the next probe is due, if the node is suspect or gone.
    fn probe_at(&self) -> Option<u64> {
        self.address?;
        match self.health {
            NodeHealth::Alive | NodeHealth::Left => return None,
            NodeHealth::Suspect | NodeHealth::Gone => {}
        }
        Some(match (self.probing, self.last_probe, self.belief) {
            (Some(at), _, _) => at.saturating_add(PROBE_TIMEOUT_MS),
            (None, Some(at), _) => at.saturating_add(self.probe_interval()),
            (None, None, Belief::Member(MemberState::Suspect)) => {
                self.doubted.saturating_add(REFUTATION_MS)
            }
            (None, None, Belief::Member(_)) => 0,
            (None, None, Belief::Unknown { since }) => since.saturating_add(UNKNOWN_GRACE_MS / 2),
        })
    }

    /// When the node's health may change without new evidence.
    fn next_step(&self, now: u64) -> Option<u64> {
        let verdict = match (self.health, self.belief) {
            (NodeHealth::Suspect, Belief::Member(MemberState::Down)) => Some(self.silent_at()),
            (NodeHealth::Suspect, Belief::Unknown { since }) => {
                Some(self.silent_at().max(since.saturating_add(UNKNOWN_GRACE_MS)))
            }
            (NodeHealth::Suspect, Belief::Member(_))
            | (NodeHealth::Alive | NodeHealth::Gone | NodeHealth::Left, _) => None,
        };
        // A deadline in the past has been handled already.
        let verdict = verdict.filter(|at| *at > now);
        let probing = self.probe_at().map(|at| at.max(now));
        verdict.into_iter().chain(probing).min()
    }

    /// Starts a probe if one is due; returns the address to probe.
    fn start_probe(&mut self, now: u64) -> Option<SocketAddr> {
        let due = self.probe_at()?;
        if due > now {
            return None;
        }
        self.probing = Some(now);
        self.last_probe = Some(now);
        self.unanswered.get_or_insert(now);
        self.address
    }
}
