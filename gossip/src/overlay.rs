//! Chooses the members to keep a control connection with.
//!
//! A small cluster keeps a full mesh, so every update takes one hop. Beyond [`FULL_MESH`] peers a member keeps about
//! [`TARGET`] connections, to its neighbours on seeded rings (see `rings`). Both ends then want the same edge, and the
//! graph stays connected if any single edge breaks. When rings coincide or neighbours do not answer, a member tops up
//! to [`MIN`] with the best-ranked edges. Above [`MAX`] it slowly drops the worst unwanted edges.
//!
//! To keep both ends from dialing at once, the smaller key dials first and the other waits two seconds. A member
//! without any connection waits less: after it was killed and restarted, the others still count on its old connections
//! and do not dial. Membership decides which nodes are alive; this state machine only chooses among them.

mod rings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::model::NodeId;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use rings::{Rings, edge_rank};

/// Most peers for a full mesh. At about 100 kB per connection the mesh costs less than 2 MB, and updates need one hop.
pub const FULL_MESH: usize = 16;
/// Connections a member aims for beyond that: two on each of six rings.
pub const TARGET: usize = 2 * rings::RINGS;
/// A member tops up to this many working connections. With 8, every member keeps several routes even if a third of the
/// peers fail at once.
pub const MIN: usize = 8;
/// Connections beyond this are pruned. The margin above [`TARGET`] keeps two members with different views from
/// repeatedly dialing and dropping each other.
pub const MAX: usize = 16;

/// Milliseconds that the greater key waits for the smaller one to dial: several round trips of a
/// slow path, and short against the seconds in which a missing edge matters.
const GRACE_MS: u64 = 2_000;
/// The grace period for a member without any connection: a few LAN round trips. If both sides dial anyway, the
/// duplicate connection is closed later.
const ALONE_GRACE_MS: u64 = 100;
/// The first dial is spread over this many milliseconds, so that a member that learns a whole cluster at once does not
/// dial neighbours that the next datagram replaces.
const SETTLE_MS: u64 = 50;
/// Milliseconds a dial may take before it counts as failed.
const DIAL_MS: u64 = 5_000;
/// Milliseconds before the second attempt; doubles with each failure.
const BACKOFF_MIN_MS: u64 = 500;
/// Milliseconds between attempts at most. A healed partition is noticed within this time.
const BACKOFF_MAX_MS: u64 = 15_000;
/// Failures in a row after which a neighbour no longer counts as a working edge.
const FAILURES_TO_REPLACE: u32 = 2;
/// Failures in a row that take about two minutes.
const FAILURES_TO_REPORT: u32 = 10;
/// Milliseconds between two prunings: slow, so that views settle before edges are cut.
const PRUNE_MS: u64 = 1_000;
/// Milliseconds a connection lives before it may be pruned.
const PRUNE_AGE_MS: u64 = 10_000;
/// Milliseconds after which a connection with a non-member is closed. It is long because a member wrongly marked as
/// gone can refute that over a working connection.
const UNKNOWN_PEER_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// The node is alive or suspected.
    Alive(NodeId),
    /// The node is down or has left the cluster.
    Gone(NodeId),
    /// A control connection is up, no matter which side dialed.
    Connected(NodeId),
    Disconnected(NodeId),
}

/// The overlay's requests to the caller. Both are idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Dial the node; only success is reported, as [`Input::Connected`].
    Connect(NodeId),
    Disconnect(NodeId),
}

/// An attempt to reach a wanted peer that is not connected.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    /// Time of the next dial, or the deadline of the running one, in monotonic milliseconds.
    due: u64,
    dialing: bool,
    /// Consecutive failures.
    failures: u32,
}

#[derive(Debug)]
pub struct Overlay {
    me: NodeId,
    rng: ChaCha8Rng,
    rings: Rings,
    alive: BTreeSet<NodeId>,
    /// Connected peers, with the connect time in monotonic milliseconds.
    connected: BTreeMap<NodeId, u64>,
    wanted: BTreeSet<NodeId>,
    attempts: BTreeMap<NodeId, Attempt>,
    next_prune: u64,
    /// Cached result of [`Self::poll_timeout`], which runs after every packet.
    due: Option<u64>,
}

impl Overlay {
    /// Starts without peers; `seed` determines the jitter.
    pub fn new(me: NodeId, seed: u64) -> Self {
        let mut rings = Rings::default();
        rings.insert(me);
        Self {
            me,
            rng: ChaCha8Rng::seed_from_u64(seed),
            rings,
            alive: BTreeSet::new(),
            connected: BTreeMap::new(),
            wanted: BTreeSet::new(),
            attempts: BTreeMap::new(),
            next_prune: 0,
            due: None,
        }
    }

    pub fn handle(&mut self, input: Input, now: Now) -> Vec<Effect> {
        match input {
            Input::Alive(node)
            | Input::Gone(node)
            | Input::Connected(node)
            | Input::Disconnected(node)
                if node == self.me => {}
            Input::Alive(node) => {
                if self.alive.insert(node) {
                    self.rings.insert(node);
                    self.attempts.remove(&node);
                }
            }
            Input::Gone(node) => {
                if self.alive.remove(&node) {
                    self.rings.remove(node);
                    // The timeout for a non-member starts now.
                    self.connected
                        .entry(node)
                        .and_modify(|since| *since = now.mono);
                }
            }
            Input::Connected(node) => {
                self.connected.entry(node).or_insert(now.mono);
                self.attempts.remove(&node);
            }
            Input::Disconnected(node) => {
                if self.connected.remove(&node).is_some() {
                    self.schedule_retry(node, 1, now.mono);
                }
            }
        }
        self.step(now.mono)
    }

    /// Monotonic milliseconds at which the caller must call [`Self::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<u64> {
        self.due
    }

    /// Runs the dials, dial timeouts and pruning that are due. An early call is harmless.
    pub fn handle_timeout(&mut self, now: Now) -> Vec<Effect> {
        match self.due {
            Some(due) if due <= now.mono => self.step(now.mono),
            Some(_) | None => Vec::new(),
        }
    }

    pub fn connected(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.connected.keys().copied()
    }

    pub fn is_connected(&self, node: NodeId) -> bool {
        self.connected.contains_key(&node)
    }

    /// Members that are alive, and to which no connection has succeeded for minutes.
    pub fn unreached(&self) -> impl Iterator<Item = NodeId> {
        let attempts = self.attempts.iter();
        attempts
            .filter_map(|(node, attempt)| (attempt.failures >= FAILURES_TO_REPORT).then_some(*node))
    }

    pub fn wanted(&self) -> &BTreeSet<NodeId> {
        &self.wanted
    }

    fn step(&mut self, mono: u64) -> Vec<Effect> {
        self.choose();
        self.sync_attempts(mono);
        let mut effects = self.dial(mono);
        effects.extend(self.prune(mono));
        let attempt = self.attempts.values().map(|a| a.due).min();
        self.due = attempt.into_iter().chain(self.prune_due()).min();
        effects
    }

    /// Recomputes the wanted peers: the neighbours and, if too few of them work, the best others.
    fn choose(&mut self) {
        if self.alive.len() <= FULL_MESH {
            self.wanted.clone_from(&self.alive);
            return;
        }
        let mut wanted = self.rings.neighbours(self.me);
        let working = wanted.iter().filter(|node| self.works(**node)).count();
        let missing = MIN.saturating_sub(working);
        if missing > 0 {
            let mut others: Vec<(bool, u64, NodeId)> = self
                .alive
                .iter()
                .filter(|node| !wanted.contains(*node) && self.works(**node))
                // Prefers a peer that is already connected: it is as good as any and costs nothing.
                .map(|node| (!self.is_connected(*node), edge_rank(self.me, *node), *node))
                .collect();
            others.sort_unstable();
            wanted.extend(others.into_iter().take(missing).map(|(_, _, node)| node));
        }
        self.wanted = wanted;
    }

    /// Whether `node` is connected or may still turn out to be reachable.
    fn works(&self, node: NodeId) -> bool {
        self.attempts
            .get(&node)
            .is_none_or(|attempt| attempt.failures < FAILURES_TO_REPLACE)
    }

    /// Starts an attempt for every wanted peer without a connection. Other attempts are kept only while they record a
    /// member's failures, so that a bad peer is not picked again at once.
    fn sync_attempts(&mut self, mono: u64) {
        let (wanted, alive) = (&self.wanted, &self.alive);
        self.attempts.retain(|node, attempt| {
            let lapsed = attempt.failures == 0 || mono >= attempt.due;
            wanted.contains(node) || (alive.contains(node) && !lapsed)
        });
        for node in &self.wanted {
            if self.connected.contains_key(node) || self.attempts.contains_key(node) {
                continue;
            }
            let due = mono + self.grace(*node) + self.rng.random_range(0..=SETTLE_MS);
            let attempt = Attempt {
                due,
                dialing: false,
                failures: 0,
            };
            self.attempts.insert(*node, attempt);
        }
    }

    fn dial(&mut self, mono: u64) -> Vec<Effect> {
        let due = |(_, attempt): &(&NodeId, &Attempt)| mono >= attempt.due;
        let due: Vec<(NodeId, Attempt)> = self
            .attempts
            .iter()
            .filter(due)
            .map(|(node, attempt)| (*node, *attempt))
            .collect();
        let mut effects = Vec::new();
        for (node, attempt) in due {
            if attempt.dialing {
                self.schedule_retry(node, attempt.failures.saturating_add(1), mono);
            } else {
                let due = mono + DIAL_MS;
                self.attempts.insert(
                    node,
                    Attempt {
                        due,
                        dialing: true,
                        ..attempt
                    },
                );
                effects.push(Effect::Connect(node));
            }
        }
        effects
    }

    /// Schedules the next dial with exponential backoff and jitter (half to all of the delay), so that members that
    /// lost the same peer do not redial in step. The greater key adds the grace period.
    fn schedule_retry(&mut self, node: NodeId, failures: u32, mono: u64) {
        let doublings = failures.saturating_sub(1).min(10);
        let ceiling = (BACKOFF_MIN_MS << doublings).min(BACKOFF_MAX_MS);
        let wait = self.rng.random_range(ceiling / 2..=ceiling);
        let due = mono + wait + self.grace(node);
        self.attempts.insert(
            node,
            Attempt {
                due,
                dialing: false,
                failures,
            },
        );
    }

    /// Milliseconds to wait for `node` to dial first.
    fn grace(&self, node: NodeId) -> u64 {
        if self.me < node {
            0
        } else if self.connected.is_empty() {
            ALONE_GRACE_MS
        } else {
            GRACE_MS
        }
    }

    /// When the next connection may be pruned, if any.
    fn prune_due(&self) -> Option<u64> {
        let unknown = self
            .connected
            .iter()
            .filter(|(node, _)| !self.alive.contains(*node))
            .map(|(_, since)| since + UNKNOWN_PEER_MS);
        let excess = self.connected.len() > MAX && self.alive.len() > FULL_MESH;
        let surplus = self
            .connected
            .iter()
            .filter(|(node, _)| excess && !self.wanted.contains(*node))
            .map(|(_, since)| since + PRUNE_AGE_MS);
        let first = unknown.chain(surplus).min()?;
        Some(first.max(self.next_prune))
    }

    /// Closes one connection if one is due: a non-member's, or else the worst edge above [`MAX`].
    fn prune(&mut self, mono: u64) -> Option<Effect> {
        if self.prune_due().is_none_or(|due| mono < due) {
            return None;
        }
        let old = |since: u64, age: u64| mono >= since + age;
        let unknown = self
            .connected
            .iter()
            .find(|(node, since)| !self.alive.contains(*node) && old(**since, UNKNOWN_PEER_MS))
            .map(|(node, _)| *node);
        let surplus = || {
            self.connected
                .iter()
                .filter(|(node, since)| !self.wanted.contains(*node) && old(**since, PRUNE_AGE_MS))
                .max_by_key(|(node, _)| edge_rank(self.me, **node))
                .map(|(node, _)| *node)
        };
        let victim = unknown.or_else(surplus)?;
        self.next_prune = mono + PRUNE_MS;
        // The network layer's `Disconnected` follows. Until then, the reset age prevents a second close.
        self.connected.insert(victim, mono);
        Some(Effect::Disconnect(victim))
    }
}
