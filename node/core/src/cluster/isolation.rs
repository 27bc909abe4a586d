//! Tracks whether this node is cut off, and for how long.
//!
//! A node is cut off when it sees fewer than half of the nodes that it knows, counting itself. A node that sees half or
//! more continues: it may be on one side of a partition, or among the survivors after the other hosts have died. Two
//! equal halves both continue, as do both nodes of a two-node cluster; services that must never run twice need a
//! stronger guarantee.
//!
//! `on_isolation` sets what a cut-off node does with a service's replicas: keep them, or stop them after a timeout. A
//! replica that was stopped, or was not running, starts only after the node has seen enough other nodes for a moment.
//! Until then the node cannot know whether the replica has been replaced.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use dunlin_state::model::{NodeId, Policy};

/// Milliseconds after reconnecting in which a node learns which of its slots were taken over. Registers arrive with the
/// first connection, and old ones are distrusted for the same time.
const SETTLE_MS: u64 = 3_000;

/// Milliseconds between two checks for replicas to stop while the node is cut off.
const LOOK_MS: u64 = 500;

/// Tracks whether this node reaches enough of the other nodes.
#[derive(Debug)]
pub(crate) struct Isolation {
    /// Whether the node knew peers before its restart and has seen none since.
    alone: bool,
    /// When the node was cut off.
    since: Option<u64>,
    /// Until when this node waits for updates after reconnecting.
    settling: Option<u64>,
    look_at: Option<u64>,
    /// Nodes from before the restart that no peer has mentioned since, each with the wall time since which it is missing.
    /// Without them, nodes that restart together while cut off would take themselves for the whole cluster.
    pub(crate) absent: BTreeMap<NodeId, u64>,
}

impl Isolation {
    pub(crate) fn new(peers_known: bool, now: u64) -> Self {
        Self {
            alone: peers_known,
            since: peers_known.then_some(now),
            settling: None,
            look_at: None,
            absent: BTreeMap::new(),
        }
    }

    /// Records the numbers of live and known nodes, both including this one. Returns whether the isolation state
    /// changed.
    pub(crate) fn observe(&mut self, alive: usize, known: usize, now: u64) -> bool {
        self.alone &= known <= 1;
        let cut_off = self.alone || alive.saturating_mul(2) < known;
        match (self.since, cut_off) {
            (None, true) => {
                self.since = Some(now);
                self.settling = None;
            }
            (Some(_), false) => {
                self.since = None;
                self.settling = Some(now.saturating_add(SETTLE_MS));
            }
            (None, false) | (Some(_), true) => return false,
        }
        self.look_at = Some(now);
        true
    }

    /// The roster says who the peers were, so the count alone decides.
    pub(crate) fn trust_count(&mut self) {
        self.alone = false;
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.since.is_some()
    }

    /// Whether the node sees enough other nodes and the settling time has passed.
    pub(crate) fn is_over(&self) -> bool {
        self.since.is_none() && self.settling.is_none()
    }

    /// The reason why a replica may not run now, if any. `runs` is whether it is already running.
    pub(crate) fn bars(&self, policy: &Policy, runs: bool, now: u64) -> Option<String> {
        let patience = policy.stop_isolated_after_ms?;
        match (self.since, self.settling) {
            (Some(since), _) if !runs || now.saturating_sub(since) >= patience => {
                Some("this node sees fewer than half of the others".to_owned())
            }
            (None, Some(until)) if !runs && now < until => Some(
                "this node was cut off, and is checking which slots other nodes have taken over"
                    .to_owned(),
            ),
            (Some(_) | None, _) => None,
        }
    }

    /// When to call [`Self::handle_timeout`], in milliseconds of the monotonic clock.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        let looks = self.since.is_some() || self.settling.is_some();
        looks.then_some(self.look_at.unwrap_or(0))
    }

    /// Returns whether the services that react to isolation are due for a check.
    pub(crate) fn handle_timeout(&mut self, now: u64) -> bool {
        if self.poll_timeout().is_none_or(|at| at > now) {
            return false;
        }
        self.look_at = Some(now.saturating_add(LOOK_MS));
        if self.settling.is_some_and(|until| until <= now) {
            self.settling = None;
        }
        true
    }
}
