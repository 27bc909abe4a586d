//! Lets the limits of a running replica follow its use, within the bounds of its specification.
//!
//! A limit aims at twice the use. It rises as soon as the use passes three quarters of it, and falls only after the use
//! has stayed below a third of it for a whole window, so a steady or oscillating use changes nothing.

use std::sync::Arc;

use dunlin_state::model::{LimitBounds, Resources, ServiceSpec};

use super::LocalReplica;
use crate::io::RuntimeCommand;
use crate::placement::Sample;
use crate::replicas::surroundings::Surroundings;

const SAMPLE_MS: u64 = 60_000;
const DOWN_WINDOW_MS: u64 = 3_600_000;

/// Limits are multiples of these amounts, and never zero, which would mean no limit.
const CPU_STEP: u64 = 50;
const MEMORY_STEP: u64 = 16 << 20;

/// The limit of one resource.
#[derive(Debug, Clone, Copy, Default)]
struct Track {
    limit: u64,
    /// The length of the present run of low samples, and the highest of them.
    low_samples: u64,
    low_peak: u64,
    /// Samples are averages and miss a short burst, so the limit stays above one at which a process was killed.
    floor: u64,
}

#[derive(Debug, Clone, Copy)]
struct Range {
    min: u64,
    max: u64,
    step: u64,
    /// What the node has not promised to other replicas.
    room: u64,
    window_samples: u64,
}

impl Track {
    fn at(limit: u64) -> Self {
        Self::default().with(limit)
    }

    fn with(self, limit: u64) -> Self {
        Self {
            limit,
            floor: self.floor,
            ..Self::default()
        }
    }

    fn after_kill(self, max: u64) -> Self {
        let floor = self.limit.saturating_mul(2).min(max);
        Self { floor, ..self }.with(max)
    }

    fn next(self, used: u64, range: Range) -> Self {
        if range.max == 0 {
            return self;
        }
        let aim = |used: u64| {
            let steps = used.saturating_mul(2).div_ceil(range.step).max(1);
            steps
                .saturating_mul(range.step)
                .max(range.min.max(self.floor))
                .min(range.max)
        };
        if used > self.limit - self.limit / 4 || self.limit < range.min {
            let highest = range.room.max(range.min).max(self.limit);
            return self.with(aim(used).max(self.limit).min(highest));
        }
        if used >= self.limit / 3 {
            return self.with(self.limit);
        }
        let (low_samples, low_peak) = (self.low_samples + 1, self.low_peak.max(used));
        if low_samples < range.window_samples {
            return Self {
                low_samples,
                low_peak,
                ..self
            };
        }
        self.with(aim(low_peak).min(self.limit))
    }
}

#[derive(Debug)]
pub(super) struct Follower {
    attempt: u32,
    cpu: Track,
    memory: Track,
    /// The limits that the runtime has confirmed. An adopted replica may have any, so the first decision is always sent.
    applied: Option<Resources>,
    has_failed: bool,
}

impl Follower {
    fn limit(&self, specified: Resources) -> Resources {
        Resources {
            cpu_millis: self.cpu.limit,
            memory: self.memory.limit,
            ..specified
        }
    }

    fn add(&mut self, sample: Sample, bounds: LimitBounds, reserved: Resources, room: Resources) {
        let range = |of: fn(Resources) -> u64, step| Range {
            min: of(bounds.min).max(of(reserved)).min(of(bounds.max)),
            max: of(bounds.max),
            step,
            room: of(room),
            window_samples: bounds
                .down_window_ms
                .unwrap_or(DOWN_WINDOW_MS)
                .div_ceil(SAMPLE_MS),
        };
        self.cpu = self
            .cpu
            .next(sample.cpu_millis, range(|all| all.cpu_millis, CPU_STEP));
        self.memory = self
            .memory
            .next(sample.memory, range(|all| all.memory, MEMORY_STEP));
    }
}

impl LocalReplica {
    /// `room` is the replica's reservation together with the unreserved room of the node.
    pub(super) fn follow_limits(
        &mut self,
        sample: Sample,
        room: Resources,
        around: &mut Surroundings<'_>,
    ) {
        let attempt = self.attempt;
        let Some((spec, bounds)) = self
            .spec
            .as_deref()
            .and_then(|spec| Some((spec, *spec.limit_bounds.as_deref()?)))
        else {
            return;
        };
        self.limits.take_if(|follower| follower.attempt != attempt);
        let follower = self.limits.get_or_insert_with(|| {
            Box::new(Follower {
                attempt,
                cpu: Track::at(spec.limit.cpu_millis),
                memory: Track::at(spec.limit.memory),
                applied: None,
                has_failed: false,
            })
        });
        follower.add(sample, bounds, self.claim.resources, room);
        self.send_limits(around);
    }

    /// Returns the memory limit to its maximum, as a restart of the whole replica would.
    pub(crate) fn on_out_of_memory(&mut self, around: &mut Surroundings<'_>) {
        let attempt = self.attempt;
        self.limits.take_if(|follower| follower.attempt != attempt);
        if let (Some(follower), Some(spec)) = (&mut self.limits, &self.spec)
            && follower.memory.limit < spec.limit.memory
        {
            follower.memory = follower.memory.after_kill(spec.limit.memory);
            self.send_limits(around);
        }
    }

    fn send_limits(&self, around: &mut Surroundings<'_>) {
        let (Some(follower), Some(spec)) = (&self.limits, self.spec.as_deref()) else {
            return;
        };
        let limit = follower.limit(spec.limit);
        if follower.applied != Some(limit) {
            let before = follower.applied.unwrap_or(spec.limit);
            around.order(RuntimeCommand::Resize {
                id: self.id(),
                revision: self.claim.revision.clone(),
                spec: Arc::new(ServiceSpec {
                    limit,
                    ..spec.clone()
                }),
                may_shrink: limit.memory < before.memory,
            });
        }
    }

    /// A failure costs no restart: the next sample repeats the command.
    pub(super) fn on_limits_set(
        &mut self,
        result: Result<(), String>,
        around: &mut Surroundings<'_>,
    ) {
        let (Some(follower), Some(spec)) = (&mut self.limits, &self.spec) else {
            return;
        };
        let (slot, limit) = (&self.claim.slot, follower.limit(spec.limit));
        let had_failed = std::mem::replace(&mut follower.has_failed, result.is_err());
        let before = follower.applied.unwrap_or(spec.limit);
        follower.applied = result.is_ok().then_some(limit).or(follower.applied);
        match result {
            Ok(()) if before != limit => {
                let cpu = (limit.cpu_millis > 0).then(|| {
                    format!(
                        "{}.{:02} CPUs",
                        limit.cpu_millis / 1_000,
                        limit.cpu_millis % 1_000 / 10
                    )
                });
                let memory = (limit.memory > 0).then(|| format!("{} MiB", limit.memory >> 20));
                let amounts = Vec::from_iter(cpu.into_iter().chain(memory)).join(" and ");
                around.event(
                    slot,
                    false,
                    format!("the limits of {slot} follow its use to {amounts}"),
                );
            }
            Err(reason) if !had_failed => {
                around.event(
                    slot,
                    true,
                    format!("the limits of {slot} cannot follow its use: {reason}"),
                );
            }
            Ok(()) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hashing::mix;

    const RANGE: Range = Range {
        min: 100,
        max: 1_000,
        step: 10,
        room: 5_000,
        window_samples: 3,
    };

    fn limits(start: u64, range: Range, uses: &[u64]) -> Vec<u64> {
        let mut track = Track::at(start);
        let follow = |used: &u64| {
            track = track.next(*used, range);
            track.limit
        };
        uses.iter().map(follow).collect()
    }

    #[test]
    fn a_limit_rises_at_once_and_falls_after_a_window() {
        assert_eq!(
            limits(1_000, RANGE, &[90, 150, 20, 20]),
            [1_000, 1_000, 300, 300]
        );
        assert_eq!(
            limits(1_000, RANGE, &[0, 0, 400, 0, 0, 0])[4..],
            [1_000, 100]
        );
        assert_eq!(
            limits(200, RANGE, &[150, 200, 400, 800]),
            [200, 400, 800, 1_000]
        );
    }

    #[test]
    fn a_limit_never_returns_to_one_that_has_killed_a_process() {
        let settle = |track: Track| (0..9).fold(track, |track, _| track.next(0, RANGE));
        let mut track = settle(Track::at(1_000));
        for (killed_at, lowest) in [(100, 200), (200, 400), (400, 800), (800, 1_000)] {
            assert_eq!(track.limit, killed_at);
            track = track.after_kill(RANGE.max);
            assert_eq!(track.limit, RANGE.max);
            track = settle(track);
            assert_eq!(track.limit, lowest);
        }
    }

    #[test]
    fn a_limit_grows_only_into_unreserved_room() {
        let range = Range { room: 300, ..RANGE };
        assert_eq!(limits(200, range, &[200, 300]), [300, 300]);
        assert_eq!(limits(500, range, &[500]), [500]);
    }

    #[test]
    fn any_use_keeps_the_bounds_and_a_use_within_a_band_settles() {
        for seed in 0..200 {
            let wild =
                Vec::from_iter((0..100).map(|at| mix(seed, at) % (1 << (mix(at, seed) % 13))));
            assert!(
                limits(1_000, RANGE, &wild)
                    .iter()
                    .all(|limit| (100..=1_000).contains(limit))
            );
            let base = 10 + seed * 3;
            let band = Vec::from_iter((0..100).map(|at| base + mix(seed, at) % (base * 2 / 5)));
            let mut seen = limits(1_000, RANGE, &band);
            seen.dedup();
            assert!(seen.len() <= 2, "{seed}: {seen:?}");
        }
    }
}
