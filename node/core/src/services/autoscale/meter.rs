//! Smooths one node's measurements of a service, and decides when to report them.

use std::collections::{BTreeMap, VecDeque};

use dunlin_state::model::{Autoscale, Load, Metric, Resources};

/// Number of samples averaged. At three seconds each that is as slow as Kubernetes' metrics (15 s), so one busy moment
/// adds no replica.
const SAMPLES: usize = 4;

/// A change of less than 1/`STEP` of the last report is not reported.
const STEP: u64 = 10;

/// A change of less than 1/`STEP_OF_TARGET` of the target per replica is not reported either.
const STEP_OF_TARGET: u64 = 20;

/// The last samples of one service on this node.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    samples: VecDeque<Load>,
}

impl Meter {
    /// Takes a sample. Returns the load to report from now on: the one reported before,
    /// unless it has changed by more than a step.
    pub(crate) fn take(
        &mut self,
        sample: Load,
        reported: Option<&Load>,
        policy: &Autoscale,
        reservation: Resources,
    ) -> Load {
        self.samples.push_back(sample);
        if self.samples.len() > SAMPLES {
            self.samples.pop_front();
        }
        let smooth = self.smooth(policy);
        match reported {
            Some(reported) if is_near(reported, &smooth, policy, reservation) => reported.clone(),
            Some(_) | None => smooth,
        }
    }

    fn smooth(&self, policy: &Autoscale) -> Load {
        let count = self.samples.len().max(1) as u64;
        let average = |metric: Metric| {
            let amounts = self.samples.iter().map(|s| s.amounts.get(&metric).copied());
            let sum = amounts.flatten().fold(0, u64::saturating_add);
            // Round up, so that a nonzero load never averages to zero.
            (metric, sum.div_ceil(count))
        };
        let amounts = policy.measured().map(average);
        let latest = self.samples.back();
        Load {
            amounts: amounts.filter(|(_, amount)| *amount > 0).collect(),
            replicas: latest.map_or(0, |s| s.replicas),
            waits: latest.is_some_and(|s| s.waits),
        }
    }
}

fn is_near(reported: &Load, new: &Load, policy: &Autoscale, reservation: Resources) -> bool {
    let of = |amounts: &BTreeMap<Metric, u64>, metric| amounts.get(&metric).copied().unwrap_or(0);
    let near = |metric: Metric| {
        let (old, new) = (of(&reported.amounts, metric), of(&new.amounts, metric));
        let target = policy.target(metric, reservation).unwrap_or(0);
        let step = (old / STEP).max(target / STEP_OF_TARGET);
        (old == 0) == (new == 0) && old.abs_diff(new) <= step
    };
    (reported.replicas, reported.waits) == (new.replicas, new.waits) && policy.measured().all(near)
}
