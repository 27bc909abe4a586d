//! Predicts a periodic load with additive Holt-Winters smoothing (Winters: "Forecasting Sales by Exponentially Weighted
//! Moving Averages", 1960, in the form of Hyndman and Athanasopoulos: "Forecasting: Principles and Practice", 3rd
//! edition, section 8.3).
//!
//! The state is a level, a trend and one number for each step of the season, so it fits into a register and any node
//! can continue with it. All values are integers, in thousandths of replicas, so every node computes the same result.
//! The libraries for this (`augurs`, `anofox-forecast`) fit their parameters in floating point to the whole history,
//! which would have to be stored and sent.

use dunlin_state::model::{Autoscale, Season};

/// Maximum step length in milliseconds. Changes within a quarter of an hour are left to reactive scaling.
const LONGEST_STEP_MS: u64 = 900_000;

/// Minimum step length in milliseconds: nodes evaluate the load every five seconds.
const SHORTEST_STEP_MS: u64 = 10_000;

/// Steps per season, if the two limits allow it: a quarter of an hour for a daily season.
const USUAL_STEPS: u64 = 96;

/// Smoothing factor of the level, in thousandths: an unusually busy day is noticed within an hour.
const ALPHA: i64 = 200;

/// Smoothing factor of the trend, in thousandths: it tracks growth over weeks, not the morning ramp.
const BETA: i64 = 5;

/// Smoothing factor of the season, in thousandths: a pattern is learned in three days.
const GAMMA: i64 = 400;

/// The maximum value in thousandths of replicas: ten times the replica limit of a service. Keeps sums of forged numbers
/// from overflowing.
const MOST: i64 = 100_000_000;

/// A season cut into steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Steps {
    count: u64,
    /// The length of one step in milliseconds.
    ms: u64,
    basis: u64,
}

impl Steps {
    /// The steps of a policy; `None` if it wants no forecast. `basis` identifies the unit of need: a season learned
    /// under another basis is discarded.
    pub fn of(policy: &Autoscale, basis: u64) -> Option<Self> {
        let season = policy.season_ms?;
        let ms = (season / USUAL_STEPS).clamp(SHORTEST_STEP_MS, LONGEST_STEP_MS);
        let count = (season / ms).clamp(1, Season::MAX_STEPS as u64);
        Some(Self {
            count,
            ms: season / count,
            basis: basis ^ season.rotate_left(32),
        })
    }

    /// The step of a time since the Unix epoch.
    pub fn step(self, wall: u64) -> u64 {
        wall / self.ms
    }

    fn place(self, step: u64) -> usize {
        usize::try_from(step % self.count).unwrap_or(0)
    }

    fn len(self) -> usize {
        usize::try_from(self.count).unwrap_or(0)
    }

    /// Whether the season was learned with the same targets and steps.
    pub fn fits(self, season: &Season) -> bool {
        season.basis == self.basis && season.cycle.len() == self.len()
    }

    pub fn new_season(self) -> Season {
        Season {
            basis: self.basis,
            step: 0,
            learned: 0,
            level: 0,
            trend: 0,
            cycle: vec![0; self.len()],
        }
    }

    /// Learns the need observed in a step. Unobserved steps keep their values.
    pub fn learn(self, season: &mut Season, step: u64, need: u64) {
        if step <= season.step && season.learned > 0 {
            return;
        }
        let need = i64::try_from(need).unwrap_or(MOST).min(MOST);
        let gap = step.saturating_sub(season.step);
        if u64::from(season.learned) < self.count {
            return self.learn_first(season, step, need, gap);
        }
        let place = self.place(step);
        let Some(habit) = season.cycle.get_mut(place) else {
            return;
        };
        // Values from a register are untrusted.
        let (before, trend) = (bound(season.level), bound(season.trend));
        let (usual, expected) = (bound(i64::from(*habit)), bound(before + trend));
        season.level = bound(mix(expected, bound(need - usual), ALPHA));
        season.trend = bound(mix(trend, season.level - before, BETA));
        *habit = narrow(mix(usual, bound(need - expected), GAMMA));
        season.step = step;
        season.learned = season.learned.saturating_add(1);
    }

    /// The first season is only recorded; at its end the average becomes the level.
    fn learn_first(self, season: &mut Season, step: u64, need: i64, gap: u64) {
        if season.learned > 0 && gap >= self.count {
            *season = self.new_season();
        }
        // Assume that the unobserved steps were like this one.
        let missed = match season.learned {
            0 => 0,
            _ => gap - 1,
        };
        for step in step.saturating_sub(missed)..=step {
            if let Some(habit) = season.cycle.get_mut(self.place(step)) {
                *habit = narrow(need);
            }
            season.learned = season.learned.saturating_add(1);
        }
        season.step = step;
        if u64::from(season.learned) >= self.count {
            let sum: i64 = season.cycle.iter().map(|need| i64::from(*need)).sum();
            season.level = sum / i64::try_from(self.count).unwrap_or(1);
            for habit in &mut season.cycle {
                *habit = narrow(i64::from(*habit) - season.level);
            }
        }
    }

    /// The predicted need at a time, in thousandths of replicas. `None` before a whole season was observed, or if the
    /// last observation is more than a season old.
    pub fn forecast(self, season: &Season, wall: u64) -> Option<u64> {
        let known = u64::from(season.learned) >= self.count && self.fits(season);
        // A step's learned value applies to its midpoint.
        let since_middle = wall.saturating_sub(self.ms / 2);
        let step = self.step(since_middle);
        let ahead = step.saturating_sub(season.step);
        if !known || ahead > self.count {
            return None;
        }
        let at = |step: u64, ahead: u64| {
            let habit = season.cycle.get(self.place(step)).copied();
            let ahead = i64::try_from(ahead).unwrap_or(0);
            let grown = season.trend.saturating_mul(ahead);
            bound(season.level) + bound(grown) + i64::from(habit.unwrap_or(0))
        };
        let (from, to) = (at(step, ahead), at(step + 1, ahead + 1));
        let into = i64::try_from(since_middle % self.ms).unwrap_or(0);
        let ms = i64::try_from(self.ms).unwrap_or(1).max(1);
        let need = from + bound(to - from).saturating_mul(into) / ms;
        Some(u64::try_from(need).unwrap_or(0))
    }

    /// The forecast's lead time in milliseconds: a third of a step. For a daily season that is a few minutes, in which
    /// replicas are placed and become ready.
    pub fn lead_ms(self) -> u64 {
        self.ms / 3
    }
}

/// `permille` thousandths of the way from `old` to `new`.
fn mix(old: i64, new: i64, permille: i64) -> i64 {
    old + (new - old) * permille / 1_000
}

fn bound(need: i64) -> i64 {
    need.clamp(-MOST, MOST)
}

fn narrow(need: i64) -> i32 {
    i32::try_from(bound(need)).unwrap_or(0)
}
