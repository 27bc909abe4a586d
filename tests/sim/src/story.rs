//! The trace of a run, for debugging violations.

use std::collections::{BTreeMap, VecDeque};

use dunlin_core::io::{Effect, RuntimeEvent};

use super::digest::Digest;
use super::report::Outcome;
use super::world::SECOND;

/// Number of trace lines that are kept for a violation.
const TRACE: usize = 4_000;
pub(super) const MAX_VIOLATIONS: usize = 20;

#[derive(Debug, Default)]
pub(super) struct Story {
    digest: Digest,
    trace: VecDeque<String>,
    /// The last traced value of each repeatedly checked condition.
    states: BTreeMap<String, bool>,
}

impl Story {
    pub(super) fn add(&mut self, now: u64, host: usize, effect: &Effect) {
        self.digest.add(now, host, effect);
    }

    /// Adds a line to the trace.
    pub(super) fn note(&mut self, now: u64, line: &str) {
        let line = format!("{:>10.3} {line}", now as f64 / SECOND as f64);
        if self.trace.len() == TRACE {
            self.trace.pop_front();
        }
        self.trace.push_back(line);
    }

    /// Traces a condition only when it changes. A probe that fails every second would otherwise push its cause out of
    /// the trace.
    pub(super) fn note_state(&mut self, now: u64, what: &str, holds: bool) {
        if self.states.get(what) != Some(&holds) {
            self.states.insert(what.to_owned(), holds);
            self.note(now, &format!("{what}: {holds}"));
        }
    }

    pub(super) fn violation(&mut self, now: u64, what: String, outcome: &mut Outcome) {
        self.note(now, &format!("VIOLATION {what}"));
        if outcome.violations.is_empty() {
            outcome.trace = self.trace.iter().cloned().collect();
        }
        if outcome.violations.len() < MAX_VIOLATIONS {
            outcome.violations.push(what);
        }
    }

    pub(super) fn end(self, now: u64, mut outcome: Outcome) -> Outcome {
        if outcome.trace.is_empty() {
            outcome.trace = self.trace.into();
        }
        outcome.simulated_s = now as f64 / SECOND as f64;
        outcome.digest = self.digest.end();
        outcome
    }
}

pub(super) fn describe(event: &RuntimeEvent) -> String {
    match event {
        RuntimeEvent::Adopted(found) => format!("finds {} workloads", found.len()),
        RuntimeEvent::Preparing(id)
        | RuntimeEvent::Fetched(id, _)
        | RuntimeEvent::Initializing(id, _) => {
            format!("prepares {}", id.slot)
        }
        RuntimeEvent::Prepared { id, result, .. } => match result {
            Ok(()) => format!("has all for {} #{}", id.slot, id.attempt),
            Err(obstacle) => format!("cannot prepare {}: {}", id.slot, obstacle.reason),
        },
        RuntimeEvent::Started(running) => {
            format!("runs {} #{}", running.id.slot, running.id.attempt)
        }
        RuntimeEvent::StartFailed { id, reason, .. } => {
            format!("cannot start {}: {}", id.slot, reason.for_log_readers())
        }
        RuntimeEvent::Exited { id, code, .. } => {
            format!("{} #{} exits {code}", id.slot, id.attempt)
        }
        RuntimeEvent::Resized { id, .. } => format!("resizes {}", id.slot),
        RuntimeEvent::StoppedOutside(id) => format!("{} is stopped from outside", id.slot),
        RuntimeEvent::Detached(id) | RuntimeEvent::Lost(id) => format!("{} is lost", id.slot),
        RuntimeEvent::OutOfMemory(slot) => format!("{slot} loses a process"),
        RuntimeEvent::Listening { id, learned, .. } => {
            format!("{} listens on {} further ports", id.slot, learned.len())
        }
        RuntimeEvent::Probed { id, .. } => {
            format!("{} passes check {}", id.workload.slot, id.check)
        }
    }
}
