//! Chooses the replica for the next connection. Pure: time and randomness are arguments.
//!
//! Each connection calls [`Balancer::pick`], then [`Balancer::connected`] or [`Balancer::failed`], and finally always
//! [`Balancer::closed`]. A replica that refuses a connection, or that ends [`STRIKES`] connections in a row without
//! sending anything, is *ejected*: it gets no connections for a while. Then one trial connection (*probation*) decides
//! whether it recovers. The same holds for a replica that hangs or fails at HTTP requests. Ejection never causes an outage: if no other replica is left, ejected replicas are used too. A
//! connection limit is strict: a replica at its limit gets no more, and the connection waits ([`Pick::Full`]).

mod access;
mod answers;
mod choose;
mod health;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

pub use dunlin_model::Balance as Policy;
use dunlin_model::{Locality, NodeId, Slot};

pub use access::admits;
use answers::Answers;
pub use answers::SILENCE;
pub use choose::{goes_aside, source_hash};
pub use health::{EJECTION, Health, MAX_EJECTION, STRIKES};

/// Microseconds below which latencies count as equal: what a local connect takes on a busy host.
/// Without it, two replicas of the same host would be ranked by noise.
const LATENCY_FLOOR: u32 = 200;

/// Half-life in milliseconds of a latency that is not measured again, so that a replica that was slow once is
/// eventually retried.
const LATENCY_HALF_LIFE: u64 = 5_000;

/// A port of a replica. A replica that restarts at another address is a new target with no recorded failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub slot: Slot,
    pub node: NodeId,
    pub epoch: u64,
    /// The replica's address as its own node sees it.
    pub address: SocketAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Distance {
    Node,
    Zone,
    #[default]
    Far,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    pub target: Target,
    /// Only the weighted policy uses it.
    pub weight: u16,
    pub distance: Distance,
}

impl From<Target> for Candidate {
    fn from(target: Target) -> Self {
        Self {
            target,
            weight: 1,
            distance: Distance::default(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rules {
    pub policy: Policy,
    pub prefer: Locality,
    /// Limit of open connections per target.
    pub max_connections: Option<u32>,
    pub max_pending: Option<u32>,
}

#[derive(Debug, Clone, Copy)]
pub struct Ask<'a> {
    /// Targets that have already failed for this connection.
    pub tried: &'a BTreeSet<Target>,
    /// Only targets of this slot, if one is named.
    pub only: Option<Slot>,
    /// Any uniformly random number.
    pub entropy: u64,
    /// A hash of the client's address, the same for each of its connections.
    pub source: u64,
    /// Monotonic milliseconds.
    pub now: u64,
}

impl Ask<'_> {
    fn wants(&self, target: &Target) -> bool {
        self.only.is_none_or(|slot| slot == target.slot)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pick {
    Chosen(Target),
    /// Targets exist, but all are at their connection limit.
    Full,
    /// Every target has been tried, or there are none.
    NoBackend,
}

/// Chooses among the ready replicas of one port of one service.
#[derive(Debug, Default)]
pub struct Balancer {
    rules: Rules,
    targets: BTreeMap<Target, State>,
    /// The last choice of round robin. Its successor is well-defined even if it has been removed.
    last: Option<Target>,
    pending: u32,
    ejections: u64,
}

#[derive(Debug, Default)]
struct State {
    /// Whether the route table lists the target. An unlisted target stays until its connections have closed, so that it
    /// does not look idle if it returns.
    listed: bool,
    weight: u16,
    distance: Distance,
    open: u32,
    health: Health,
    answers: Answers,
    /// Smoothed microseconds that connecting took, and when that was last measured.
    latency: u32,
    measured: u64,
    /// Credit of weighted round robin.
    credit: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TargetView {
    pub target: Target,
    /// Whether the route table lists the target. If not, its last connections are draining.
    pub listed: bool,
    /// Connections that are open or being opened.
    pub open: u32,
    /// Smoothed microseconds that connecting took; 0 when it was never measured.
    pub latency: u32,
    pub health: Health,
    pub distance: Distance,
    /// Only the weighted policy uses it.
    pub weight: u16,
}

impl Balancer {
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            ..Self::default()
        }
    }

    pub fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
    }

    /// Replaces the set of ready targets. Remaining targets keep their counts and ejections.
    pub fn update(&mut self, ready: impl IntoIterator<Item = Candidate>) {
        for state in self.targets.values_mut() {
            state.listed = false;
        }
        for candidate in ready {
            let state = self.targets.entry(candidate.target).or_default();
            state.listed = true;
            state.weight = candidate.weight;
            state.distance = candidate.distance;
        }
        self.targets.retain(|_target, s| s.listed || s.open > 0);
    }

    /// Chooses a target and counts a connection for it.
    pub fn pick(&mut self, ask: &Ask<'_>) -> Pick {
        let mut from = self.candidates(ask, |state| {
            state.health.admits(ask.now) && state.answers.aside_until(ask.now).is_none()
        });
        if from.is_empty() {
            from = self.candidates(ask, |state| state.health.admits(ask.now));
        }
        if from.is_empty() {
            from = self.candidates(ask, |_any| true);
        }
        if from.is_empty() {
            let untried =
                |(t, s): (&Target, &State)| s.listed && ask.wants(t) && !ask.tried.contains(t);
            return match self.targets.iter().any(untried) {
                true => Pick::Full,
                false => Pick::NoBackend,
            };
        }
        let Some(chosen) = self.choose(&from, ask) else {
            return Pick::NoBackend;
        };
        self.last = Some(chosen);
        if let Some(state) = self.targets.get_mut(&chosen) {
            state.open = state.open.saturating_add(1);
            state.health.chosen(ask.now);
        }
        Pick::Chosen(chosen)
    }

    /// The eligible targets; with a locality preference, only the nearest.
    fn candidates(&self, ask: &Ask<'_>, fit: impl Fn(&State) -> bool) -> Vec<Target> {
        let most = self.rules.max_connections.unwrap_or(u32::MAX);
        let may = |(target, state): &(&Target, &State)| {
            let asked = ask.wants(target) && !ask.tried.contains(*target);
            state.listed && state.open < most && asked && fit(state)
        };
        let rank = |state: &State| match self.rules.prefer {
            Locality::Any => Distance::Far,
            Locality::Node => state.distance,
            Locality::Zone => state.distance.max(Distance::Zone),
        };
        let nearest = self.targets.iter().filter(may).map(|(_, s)| rank(s)).min();
        let targets = self.targets.iter().filter(may);
        targets
            .filter(|(_, state)| Some(rank(state)) == nearest)
            .map(|(target, _)| *target)
            .collect()
    }

    /// Records a successful connect to a picked target, which took `micros` microseconds.
    pub fn connected(&mut self, target: &Target, micros: u32, now: u64) {
        if let Some(state) = self.targets.get_mut(target) {
            let before = state.decayed(now);
            // Each measurement has a weight of a quarter, so that a few outliers do not flip the choice.
            let smoothed = match state.latency {
                0 => u64::from(micros),
                _ => (u64::from(before) * 3 + u64::from(micros)) / 4,
            };
            state.latency = u32::try_from(smoothed).unwrap_or(u32::MAX).max(1);
            state.measured = now;
            state.health.connected();
        }
    }

    /// Records a failed connect and ejects the target. `entropy` varies the ejection time by a quarter, so that proxies
    /// do not all retry at once.
    pub fn failed(&mut self, target: &Target, entropy: u64, now: u64) {
        if let Some(state) = self.targets.get_mut(target) {
            self.ejections += u64::from(state.health.failed(entropy, now));
        }
    }

    /// Records whether the target sent anything on an established connection, or closed it without a byte.
    pub fn judged(&mut self, target: &Target, answered: bool, entropy: u64, now: u64) {
        if let Some(state) = self.targets.get_mut(target) {
            self.ejections += u64::from(state.health.judged(answered, entropy, now));
        }
    }

    /// Records that an HTTP request goes to a picked target.
    pub fn asked(&mut self, target: &Target, now: u64) {
        if let Some(state) = self.targets.get_mut(target) {
            self.ejections += u64::from(state.answers.asked(now));
        }
    }

    /// Records the answer to an HTTP request. A good one has no status of 5xx.
    pub fn answered(&mut self, target: &Target, is_good: bool) {
        if let Some(state) = self.targets.get_mut(target) {
            state.health.judged(true, 0, 0);
            state.answers.answered(is_good);
        }
    }

    /// A connection is over: it ended, failed, or was given up before its outcome was known. Returns whether the
    /// target is still listed or in use.
    pub fn closed(&mut self, target: &Target) -> bool {
        let Some(state) = self.targets.get_mut(target) else {
            return false;
        };
        state.health.closed();
        state.open = state.open.saturating_sub(1);
        let stays = state.listed || state.open > 0;
        if !stays {
            self.targets.remove(target);
        }
        stays
    }

    /// Whether one more connection may wait. If so, it counts as pending until [`Self::waited`].
    pub fn wait(&mut self) -> bool {
        let may = self
            .rules
            .max_pending
            .is_none_or(|most| self.pending < most);
        self.pending += u32::from(may);
        may
    }

    /// A waiting connection got a target or gave up.
    pub fn waited(&mut self) {
        self.pending = self.pending.saturating_sub(1);
    }

    pub fn pending(&self) -> u32 {
        self.pending
    }

    pub fn ejections(&self) -> u64 {
        self.ejections
    }

    pub fn open(&self, target: &Target) -> u32 {
        self.targets.get(target).map_or(0, |state| state.open)
    }

    /// Whether the route table offers a target.
    pub fn is_listed(&self, target: &Target) -> bool {
        self.targets.get(target).is_some_and(|state| state.listed)
    }

    pub fn has_targets(&self) -> bool {
        self.targets.values().any(|state| state.listed)
    }

    /// All targets, ordered.
    pub fn views(&self, now: u64) -> impl Iterator<Item = TargetView> + '_ {
        self.targets.iter().map(move |(target, state)| TargetView {
            target: *target,
            listed: state.listed,
            open: state.open,
            latency: state.latency,
            health: match state.answers.aside_until(now) {
                Some(until) => Health::Ejected { until, failures: 1 },
                None => state.health.at(now),
            },
            distance: state.distance,
            weight: state.weight,
        })
    }
}

impl State {
    fn decayed(&self, now: u64) -> u32 {
        let halves = now.saturating_sub(self.measured) / LATENCY_HALF_LIFE;
        self.latency.checked_shr(halves.min(32) as u32).unwrap_or(0)
    }

    /// Latency multiplied by the number of open connections plus one.
    fn cost(&self, now: u64) -> u64 {
        let latency = self.decayed(now).max(LATENCY_FLOOR);
        u64::from(latency) * (u64::from(self.open) + 1)
    }
}

#[cfg(test)]
mod tests;
