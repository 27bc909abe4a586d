//! Turns the reports of all nodes into a replica count.
//!
//! The rules are those of Kubernetes' HorizontalPodAutoscaler ("Horizontal Pod Autoscaling", algorithm details and
//! stabilization window). The measured load is divided by the target per replica and rounded up. Within a tolerance of
//! 10% nothing changes. Scaling down uses the highest recommendation within its window, and scaling up uses the lowest
//! within its window. If a measurement is missing, the scaler never recommends fewer replicas.

use std::collections::{BTreeMap, VecDeque};

use dunlin_state::Now;
use dunlin_state::model::{Autoscale, Metric, Resources, ScaleDecision, Season};

use super::forecast::Steps;

/// Thousandths by which load and target may differ without a change, as in Kubernetes.
const TOLERANCE_PERMILLE: u64 = 100;

/// The cap on the load, in thousandths of a replica.
const MOST_NEED: u64 = 100_000_000;

/// The minimum forecast, in thousandths of a replica, that keeps or wakes a service without connections. Less than that
/// is residue from other hours.
const WAKE_NEED: u64 = 500;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Seen {
    /// The sum of each metric over all nodes.
    pub amounts: BTreeMap<Metric, u64>,
    /// Whether something is missing: a node that does not answer, or a replica that was not
    /// measured.
    pub missing: bool,
    /// Whether connections wait for a replica.
    pub waits: bool,
    /// Whether another service waits for it, or its update has to be proven.
    pub is_needed: bool,
    /// Whether the service may scale down: not during a rollout.
    pub may_shrink: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub replicas: u32,
    pub reason: String,
}

struct Need {
    permille: u64,
    reason: String,
}

#[derive(Debug, Default)]
pub struct Scaler {
    /// Past recommendations that no higher one has followed (a sliding-window maximum).
    peaks: VecDeque<(u64, u32)>,
    /// Past recommendations that no lower one has followed (a sliding-window minimum).
    dips: VecDeque<(u64, u32)>,
    /// Since when there are no connections, in milliseconds of the monotonic clock.
    idle_since: Option<u64>,
    season: Option<Season>,
    /// The step being observed, the sum of its needs, and the number of observations.
    step: Option<(u64, u64, u64)>,
}

impl Scaler {
    /// The learned load pattern, to be shared with other nodes.
    pub fn season(&self) -> Option<&Season> {
        self.season.as_ref()
    }

    /// Takes over another node's season if that is newer.
    pub fn adopt(&mut self, season: &Season) {
        let newer = |own: &Season| own.basis != season.basis || own.step < season.step;
        if self.season.as_ref().is_none_or(newer) {
            self.season = Some(season.clone());
        }
    }

    pub fn is_new(&self) -> bool {
        self.peaks.is_empty()
    }

    /// Evaluates the load. `current` is the replica count that is wanted now.
    pub fn step(
        &mut self,
        policy: &Autoscale,
        reservation: Resources,
        seen: &Seen,
        current: u32,
        now: Now,
    ) -> Decision {
        let measured = need(policy, reservation, seen);
        let expected = self.season_needs(policy, reservation, &measured, seen, now.wall);
        let need = match &expected {
            Some(expected) if expected.permille > measured.permille => expected,
            Some(_) | None => &measured,
        };
        let mut recommended = recommend(need.permille, current);
        if seen.missing {
            recommended = recommended.max(current);
        }
        // Never below one here: connections decide whether to scale to zero.
        let recommended = recommended.clamp(policy.min.max(1), policy.max.max(1));
        self.remember(policy, recommended, current, now.mono);
        let ahead = expected.as_ref().is_some_and(|e| e.permille >= WAKE_NEED);
        if let Some(decision) = self.zero(policy, seen, current, recommended, ahead, now.mono) {
            return decision;
        }
        let stable = self.stabilised(current, seen.may_shrink && !seen.missing);
        let replicas = policy.clamp(stable);
        let enough = u64::from(replicas) * (1_000 + TOLERANCE_PERMILLE);
        let bound = match need.permille > enough && replicas == policy.max {
            true => "; this is the maximum",
            false => "",
        };
        let mut reason = format!("{}{bound}", need.reason);
        reason.truncate(reason.floor_char_boundary(ScaleDecision::MAX_REASON));
        Decision { replicas, reason }
    }

    /// Decides to scale to zero or to wake from zero; `None` if the load decides.
    fn zero(
        &mut self,
        policy: &Autoscale,
        seen: &Seen,
        current: u32,
        recommended: u32,
        ahead: bool,
        now: u64,
    ) -> Option<Decision> {
        let after = policy.zero_after_ms()?;
        let of_proxies = seen.amounts.iter().filter(|(m, _)| m.is_of_proxies());
        let idle = !seen.waits && of_proxies.map(|(_, amount)| *amount).all(|a| a == 0);
        let since = match idle && !seen.missing && !ahead && !seen.is_needed {
            true => Some(*self.idle_since.get_or_insert(now)),
            false => None,
        };
        self.idle_since = since;
        if current == 0 {
            let reason = match (seen.waits || !idle, ahead) {
                (true, _) => "a connection waits for it",
                _ if seen.is_needed => "another service waits for it",
                (false, true) => "it was needed at this time before",
                (false, false) => {
                    let reason = "no connections".to_owned();
                    return Some(Decision {
                        replicas: 0,
                        reason,
                    });
                }
            };
            return Some(Decision {
                replicas: policy.clamp(recommended.max(1)),
                reason: reason.to_owned(),
            });
        }
        let over = since.is_some_and(|since| now >= since.saturating_add(after));
        (over && seen.may_shrink).then(|| Decision {
            replicas: 0,
            reason: format!("no connections for {} s", after / 1_000),
        })
    }

    fn remember(&mut self, policy: &Autoscale, recommended: u32, current: u32, now: u64) {
        if self.is_new() {
            // Assume that the current count was right, since other nodes' earlier observations are unknown.
            self.peaks.push_back((now, current));
            self.dips.push_back((now, current));
        }
        let old = |at: u64, window: u64| at.saturating_add(window) < now;
        while self.peaks.back().is_some_and(|(_, r)| *r <= recommended) {
            self.peaks.pop_back();
        }
        self.peaks.push_back((now, recommended));
        let down = policy.down_window_ms();
        while self.peaks.len() > 1 && self.peaks.front().is_some_and(|(at, _)| old(*at, down)) {
            self.peaks.pop_front();
        }
        while self.dips.back().is_some_and(|(_, r)| *r >= recommended) {
            self.dips.pop_back();
        }
        self.dips.push_back((now, recommended));
        let up = policy.up_window_ms;
        // A window of zero covers only this moment.
        let gone = |at: u64| old(at, up) || up == 0;
        while self.dips.len() > 1 && self.dips.front().is_some_and(|(at, _)| gone(*at)) {
            self.dips.pop_front();
        }
    }

    fn stabilised(&self, current: u32, may_shrink: bool) -> u32 {
        let lowest = self.dips.front().map_or(current, |(_, r)| *r);
        let highest = self.peaks.front().map_or(current, |(_, r)| *r);
        if lowest > current {
            lowest
        } else if highest < current && may_shrink {
            highest
        } else {
            current
        }
    }

    /// Learns from the measured need and forecasts the upcoming need.
    fn season_needs(
        &mut self,
        policy: &Autoscale,
        reservation: Resources,
        measured: &Need,
        seen: &Seen,
        wall: u64,
    ) -> Option<Need> {
        let Some(steps) = Steps::of(policy, basis(policy, reservation)) else {
            self.season = None;
            return None;
        };
        let step = steps.step(wall);
        // A season dated in the future comes from a wrong clock or is forged.
        let usable = |season: &Season| steps.fits(season) && season.step <= step.saturating_add(1);
        if !self.season.as_ref().is_some_and(usable) {
            self.season = Some(steps.new_season());
            self.step = None;
        }
        let season = self.season.as_mut()?;
        match &mut self.step {
            Some((at, sum, count)) if *at == step => {
                if !seen.missing {
                    *sum = sum.saturating_add(measured.permille);
                    *count += 1;
                }
            }
            before => {
                if let Some((at, sum, count)) = before.take()
                    && count > 0
                {
                    steps.learn(season, at, sum / count);
                }
                let first = u64::from(!seen.missing);
                *before = Some((step, measured.permille * first, first));
            }
        }
        let permille = steps.forecast(season, wall.saturating_add(steps.lead_ms()))?;
        let permille = permille.min(MOST_NEED);
        let reason = format!(
            "{}.{} replicas were needed at this time before",
            permille / 1_000,
            permille % 1_000 / 100
        );
        Some(Need { permille, reason })
    }
}

/// Identifies the targets that a season was learned with.
fn basis(policy: &Autoscale, reservation: Resources) -> u64 {
    let targets = policy.targets.keys();
    targets.fold(0, |basis: u64, metric| {
        let target = policy.target(*metric, reservation).unwrap_or(0);
        crate::hashing::mix(basis, target.wrapping_mul(4).wrapping_add(*metric as u64))
    })
}

/// The replicas that the measured load needs. The metric that needs the most decides.
fn need(policy: &Autoscale, reservation: Resources, seen: &Seen) -> Need {
    let mut most = Need {
        permille: 0,
        reason: "there is no load".to_owned(),
    };
    for metric in policy.targets.keys() {
        let amount = seen.amounts.get(metric).copied().unwrap_or(0);
        let Some(target) = policy.target(*metric, reservation) else {
            continue;
        };
        let permille = (amount.saturating_mul(1_000) / target).min(MOST_NEED);
        if permille > most.permille {
            let (all, each) = (metric.words(amount), metric.words(target));
            let reason = format!("{all}, with a target of {each} a replica");
            most = Need { permille, reason };
        }
    }
    most
}

fn recommend(permille: u64, current: u32) -> u32 {
    let held = u64::from(current) * 1_000;
    if permille.abs_diff(held) * 1_000 <= held * TOLERANCE_PERMILLE {
        return current;
    }
    u32::try_from(permille.div_ceil(1_000)).unwrap_or(u32::MAX)
}
