//! Handles schedules with a record written by a clock that was ahead.
//!
//! A run is recorded with its instant, and no earlier instant is due after that. So a clock that is briefly wrong could
//! silence a schedule for as long as it was ahead. A node that sees a record from the future cannot know whether that
//! clock was wrong or its own is, as after a boot without a battery. But a correct record advances as the schedule
//! runs, and clocks are set soon after a boot. So a future record that does not change for a while is treated as wrong.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::{Desired, Jobs, Service};
use dunlin_state::model::{RunId, ServiceKey};

use super::BEGIN_WITHIN_MS;

/// Milliseconds by which a record may be in a node's future: the clock skew that certificates tolerate within a
/// cluster.
const MAX_AHEAD_MS: u64 = 300_000;

/// Milliseconds for which such a record must stay unchanged. By then a host that has just booted has set its clock.
const STANDS_MS: u64 = 600_000;

/// The records that lie in this node's future, each with the monotonic time since which it is unchanged.
#[derive(Debug, Default)]
pub(crate) struct Ahead(BTreeMap<ServiceKey, (u64, u64)>);

impl Ahead {
    /// Desired state without the schedule records written by clocks that were ahead.
    pub(crate) fn without(&mut self, desired: &Arc<Desired>, now: Now) -> Arc<Desired> {
        let scheduled = desired.services.iter().filter(|(_, s)| is_scheduled(s));
        let ahead = scheduled.filter_map(|(key, service)| {
            let until = service.jobs.since.max(service.jobs.until);
            is_ahead(until, now.wall).then_some((key, until))
        });
        let before = std::mem::take(&mut self.0);
        self.0 = ahead
            .map(|(key, until)| {
                let known = before.get(key).filter(|(known, _)| *known == until);
                (key.clone(), (until, known.map_or(now.mono, |(_, at)| *at)))
            })
            .collect();
        let mut desired = Arc::clone(desired);
        let stands = |at: u64| now.mono.saturating_sub(at) >= STANDS_MS;
        for (key, _) in self.0.iter().filter(|(_, (_, at))| stands(*at)) {
            if let Some(service) = Arc::make_mut(&mut desired).services.get_mut(key) {
                forgive(Arc::make_mut(&mut service.jobs), now.wall);
            }
        }
        desired
    }
}

fn is_scheduled(service: &Service) -> bool {
    let job = service.spec.job.as_deref();
    job.is_some_and(|job| job.schedule.is_some())
}

fn is_ahead(at: u64, wall: u64) -> bool {
    at > wall.saturating_add(MAX_AHEAD_MS)
}

/// Resets the record from the remembered runs. These may be incomplete, so runs that were due long ago are not caught
/// up.
fn forgive(jobs: &mut Jobs, wall: u64) {
    let instants = jobs.runs.keys().filter_map(|id| match id {
        RunId::Instant(seconds) => Some(seconds.saturating_mul(1_000)),
        RunId::Revision(_) | RunId::Pre(..) | RunId::Post(..) | RunId::Asked(_) => None,
    });
    let known = instants.chain([jobs.since, jobs.until]);
    let passed = known.filter(|at| !is_ahead(*at, wall)).max();
    let recent = wall.saturating_sub(BEGIN_WITHIN_MS);
    jobs.until = passed.map_or(recent, |at| at.max(recent));
    jobs.since = jobs.since.min(jobs.until);
}
