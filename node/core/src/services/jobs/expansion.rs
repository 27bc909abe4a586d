//! Adds the runs of all jobs to desired state.
//!
//! Every node does this for every record of an ended run, so it derives again only what may have changed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{RunId, ServiceKey};

use super::LOOK_AGAIN_MS;
use super::derive::{kept, renew, runs};

#[derive(Debug, Default)]
pub(crate) struct Expansion(BTreeMap<ServiceKey, Derived>);

/// The runs of one job.
#[derive(Debug)]
struct Derived {
    job: Service,
    /// In milliseconds since the Unix epoch.
    valid: Range<u64>,
    runs: BTreeMap<RunId, (ServiceKey, Service)>,
}

impl Expansion {
    pub(crate) fn jobs(&self) -> impl Iterator<Item = &ServiceKey> {
        self.0.keys()
    }

    /// When to derive again, in milliseconds since the Unix epoch; `None` if there are no jobs.
    pub(crate) fn again(&self) -> Option<u64> {
        self.0.values().map(|derived| derived.valid.end).min()
    }

    /// `held` says whether this node holds a slot of a run: a run that has started here continues, whether or not it
    /// could be recorded.
    pub(crate) fn expand(
        &mut self,
        mut desired: Arc<Desired>,
        wall: u64,
        held: impl Fn(&ServiceKey) -> bool,
    ) -> Arc<Desired> {
        // All at once, so that many jobs do not wake the node one by one.
        let is_due = self
            .0
            .values()
            .any(|derived| !derived.valid.contains(&wall));
        let mut before = std::mem::take(&mut self.0);
        for (key, job) in desired.services.iter().filter(|(_, job)| job.has_runs()) {
            let derived = match before.remove(key).filter(|known| known.is_of(job)) {
                Some(known) if !is_due && known.is_current(job) => known,
                known => Derived::new(key, job, known, wall, &held),
            };
            self.0.insert(key.clone(), derived);
        }
        if !self.0.is_empty() {
            let services = &mut Arc::make_mut(&mut desired).services;
            let runs = self.0.values().flat_map(|derived| derived.runs.values());
            *services = std::mem::take(services)
                .into_iter()
                .chain(runs.cloned())
                .collect();
        }
        desired
    }
}

impl Derived {
    fn new(
        key: &ServiceKey,
        job: &Service,
        known: Option<Self>,
        wall: u64,
        held: impl Fn(&ServiceKey) -> bool,
    ) -> Self {
        let (before, mut known) =
            known.map_or_else(Default::default, |known| (known.job.jobs, known.runs));
        let found = runs(job, wall, |id| match known.get(id) {
            Some((name, _)) => held(name),
            None => id.service(key).is_some_and(|name| held(&name)),
        });
        let ended = kept(job, wall);
        let ends = ended.values().copied().chain(found.again);
        let again = ends
            .filter(|at| *at > wall)
            .fold(wall.saturating_add(LOOK_AGAIN_MS), u64::min);
        known.retain(|id, _| found.active.contains(id) || ended.contains_key(id));
        for id in found.active.iter().chain(ended.keys().copied()) {
            match known.get_mut(id) {
                Some((_, run))
                    if is_open_as_asked(run, job)
                        && before.runs.get(id) == job.jobs.runs.get(id) => {}
                Some((_, run)) => *run = renew(Some(run), key, job, id),
                None => known.extend(
                    id.service(key)
                        .map(|name| (id.clone(), (name, renew(None, key, job, id)))),
                ),
            }
        }
        Self {
            job: job.clone(),
            valid: wall..again,
            runs: known,
        }
    }

    fn is_of(&self, job: &Service) -> bool {
        (&self.job.spec, &self.job.revision, self.job.running)
            == (&job.spec, &job.revision, job.running)
    }

    /// Hooks also depend on the rollout, and a missed instant on this node's claims.
    fn is_current(&self, job: &Service) -> bool {
        let is_unscheduled = job
            .spec
            .job
            .as_ref()
            .is_some_and(|job| job.schedule.is_none());
        is_unscheduled && Arc::ptr_eq(&self.job.jobs, &job.jobs)
    }
}

/// Whether the run was derived from a request that is still open and the same.
fn is_open_as_asked(run: &Service, job: &Service) -> bool {
    run.jobs.run.as_ref().is_some_and(|run| {
        run.result.is_none() && run.ask.is_some() && run.ask.as_ref() == job.jobs.asks.get(&run.id)
    })
}
