//! The measurements of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub struct Outcome {
    pub simulated_s: f64,
    pub violations: Vec<String>,
    /// The last trace lines before the first violation.
    pub trace: Vec<String>,
    /// Microseconds from a crash until every other node has marked the node down.
    pub detection: Vec<u64>,
    /// Microseconds from a crash until each lost slot responds elsewhere.
    pub replacement: Vec<u64>,
    /// Microseconds from an accepted write until all reachable nodes have it.
    pub propagation: Vec<u64>,
    pub awards: u64,
    /// Job parts that ended successfully.
    pub succeeded: u64,
    /// Starts that received outputs of a job.
    pub given: u64,
    pub hooks: u64,
    /// Each tenant's mean dominant share, relative to a central solver's.
    pub shares: Vec<f64>,
    pub preempted: u64,
    /// How often a user paused, resumed or rolled back a rollout.
    pub steered: u64,
    /// Volumes that were moved to another host.
    pub moved_volumes: u64,
    /// Standby copies that replaced the data of lost hosts.
    pub inherited: u64,
    /// Hosts that died between the promotions of a replica's two volumes.
    pub interrupted: u64,
    /// Volumes that users promoted.
    pub promoted: u64,
    /// Changes that were refused because of a quota.
    pub refused: u64,
    pub rebalanced: u64,
    pub faults: u64,
    /// Slots started although a live host still ran them.
    pub moved: u64,
    /// How often a running, reachable daemon was marked down.
    pub false_downs: u64,
    /// Real seconds from the first deploy until all replicas responded, in the scale scenario.
    pub placing_s: f64,
    /// Messages and bytes on control connections, by kind. Bytes are estimated for messages that were not encoded.
    pub control: BTreeMap<&'static str, (u64, u64)>,
    /// Hash of all engines' effects, excluding human-readable text.
    pub digest: String,
}

#[derive(Debug, Clone, Default)]
pub struct Summary {
    pub scenario: &'static str,
    pub seeds: u64,
    pub simulated_s: f64,
    /// Real time that all runs took.
    pub wall: Duration,
    pub violations: usize,
    pub faults: u64,
    pub awards: u64,
    pub moved: u64,
    /// How often a running, reachable daemon was marked down.
    pub false_downs: u64,
    placing_s: f64,
    detection: Vec<u64>,
    replacement: Vec<u64>,
    propagation: Vec<u64>,
}

impl Summary {
    pub fn new(scenario: &'static str) -> Self {
        Self {
            scenario,
            ..Self::default()
        }
    }

    pub fn add(&mut self, outcome: &Outcome, wall: Duration) {
        self.seeds += 1;
        self.simulated_s += outcome.simulated_s;
        self.wall += wall;
        self.violations += outcome.violations.len();
        self.faults += outcome.faults;
        self.awards += outcome.awards;
        self.moved += outcome.moved;
        self.false_downs += outcome.false_downs;
        self.placing_s += outcome.placing_s;
        self.detection.extend(&outcome.detection);
        self.replacement.extend(&outcome.replacement);
        self.propagation.extend(&outcome.propagation);
    }

    pub fn header() -> String {
        format!(
            "{:<10} {:>6} {:>10} {:>8} {:>7} {:>11} {:>12} {:>6} {:>17} {:>17} {:>17} {:>8} {:>9}",
            "scenario",
            "seeds",
            "simulated",
            "wall",
            "faults",
            "violations",
            "false downs",
            "moved",
            "detect p50/p99",
            "replace p50/p99",
            "spread p50/p99",
            "awards",
            "awards/s"
        )
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wall = self.wall.as_secs_f64();
        // If placement was timed separately, cluster formation and settling are excluded.
        let placing = if self.placing_s > 0.0 {
            self.placing_s
        } else {
            wall
        };
        write!(
            f,
            "{:<10} {:>6} {:>8.0} s {:>6.1} s {:>7} {:>11} {:>12} {:>6} {:>17} {:>17} {:>17} {:>8} {:>9.0}",
            self.scenario,
            self.seeds,
            self.simulated_s,
            wall,
            self.faults,
            self.violations,
            self.false_downs,
            self.moved,
            percentiles(&self.detection),
            percentiles(&self.replacement),
            percentiles(&self.propagation),
            self.awards,
            self.awards as f64 / placing.max(1e-9),
        )
    }
}

/// Median and 99th percentile in milliseconds.
fn percentiles(samples: &[u64]) -> String {
    let mut sorted = samples.to_vec();
    sorted.sort_unstable();
    let at = |share: f64| {
        let last = sorted.len().saturating_sub(1) as f64;
        sorted
            .get((last * share).round() as usize)
            .map(|us| us / 1_000)
    };
    match (at(0.5), at(0.99)) {
        (Some(p50), Some(p99)) => format!("{p50}/{p99} ms"),
        (None, _) | (_, None) => "-".to_owned(),
    }
}
