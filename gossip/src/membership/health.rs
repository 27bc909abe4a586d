//! This node's local health (after Dadgar et al., "Lifeguard", 2018).
//!
//! If a node stalls, is suspected by others, or fails to reach several members in a row, the fault is more likely its
//! own than theirs. Its score rises and stretches all of its timeouts; each answered probe lowers the score again.

use dunlin_state::model::NodeId;

use super::codec::STALL_UNIT_MS;
use super::pace::Pace;
use super::profile::Timing;

/// A stall of at least this many milliseconds counts double; a busy host is late by less.
const LONG_STALL: u64 = 400;
/// The highest score. A higher limit better protects other members from an unhealthy node, but makes that node slower
/// to detect real failures: at 4, all timeouts triple.
const MAX_SCORE: u8 = 4;

#[derive(Debug, Clone)]
pub(super) struct LocalHealth {
    score: u8,
    pub(super) pace: Pace,
    last_failed: Option<NodeId>,
    /// The longest stall in the current and in the previous measuring period, in ms.
    stalls: (u64, u64),
    /// Start of the current measuring period, monotonic ms.
    since: u64,
}

impl LocalHealth {
    pub(super) fn new(pace: Pace) -> Self {
        Self {
            score: 0,
            pace,
            last_failed: None,
            stalls: (0, 0),
            since: 0,
        }
    }

    /// 0 is healthy.
    pub(super) fn score(&self) -> u8 {
        self.score
    }

    /// Stretches a timeout by half per health point, or in proportion to slow answers, whichever is more.
    pub(super) fn stretch(&self, ms: u64) -> u64 {
        self.ill(ms).max(self.pace.stretch(ms))
    }

    /// Stretches the interval of periodic work in the same way.
    pub(super) fn spread(&self, ms: u64) -> u64 {
        self.ill(ms).max(self.pace.spread(ms))
    }

    fn ill(&self, ms: u64) -> u64 {
        ms * (2 + u64::from(self.score)) / 2
    }

    pub(super) fn probe_answered(&mut self) {
        self.score = self.score.saturating_sub(1);
        self.last_failed = None;
    }

    /// Records a failed probe. One silent member is probably at fault itself; two different members in a row suggest a
    /// local problem.
    pub(super) fn probe_failed(&mut self, node: NodeId) {
        if self.last_failed.is_some_and(|last| last != node) {
            self.raise(1);
        }
        self.last_failed = Some(node);
    }

    /// Other nodes suspected this node before it could answer.
    pub(super) fn accused(&mut self) {
        self.raise(1);
    }

    /// Records that this process did not run for `ms`.
    pub(super) fn stalled(&mut self, ms: u64, now: u64, timing: &Timing) {
        self.raise(if ms >= LONG_STALL { 2 } else { 1 });
        self.forget_stalls(now, timing.stall_memory);
        // No suspicion would outlast another pause like this one, so a longer suspicion would only delay a failover.
        if ms <= timing.suspicion_max {
            self.stalls.0 = self.stalls.0.max(ms);
        }
    }

    /// This node's longest stall in the last one to two `memory` periods, for reporting to others, in
    /// [`STALL_UNIT_MS`], rounded up.
    pub(super) fn stall_report(&mut self, now: u64, memory: u64) -> u8 {
        self.forget_stalls(now, memory);
        let longest = self.stalls.0.max(self.stalls.1);
        u8::try_from(longest.div_ceil(STALL_UNIT_MS)).unwrap_or(u8::MAX)
    }

    fn forget_stalls(&mut self, now: u64, memory: u64) {
        let passed = now.saturating_sub(self.since);
        if passed >= memory {
            let before = if passed < 2 * memory {
                self.stalls.0
            } else {
                0
            };
            self.stalls = (0, before);
            self.since = now;
        }
    }

    fn raise(&mut self, by: u8) {
        self.score = self.score.saturating_add(by).min(MAX_SCORE);
    }
}
