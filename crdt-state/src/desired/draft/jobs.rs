//! Commands about the runs of jobs.

use std::sync::Arc;

use super::{Draft, json};
use crate::desired::asks::{ASKS_PER_CHANGE, Ask, PastRun};
use crate::desired::jobs::{Jobs, RunRecord};
use crate::desired::keys::{Aspect, Key};
use crate::desired::rejection::Rejection;
use crate::model::{MAX_HOOKED_NAME, MAX_JOB_NAME, RUN_MARK, RunId, ServiceKey, ServiceSpec};

impl Draft {
    pub(super) fn ask_run(
        &mut self,
        key: &ServiceKey,
        run: &RunId,
        ask: &Ask,
    ) -> Result<(), Rejection> {
        let service = self.existing(key)?;
        service.check_asks(key, ask, 1)?;
        if service.jobs.asks.of(run).is_some() || service.jobs.runs.contains_key(run) {
            return Ok(());
        }
        self.write_ask(key, run, ask.clone())
    }

    /// Removes the requests of a service that has no runs any more. If they are too many, it cancels the rest.
    pub(super) fn drop_asks(&mut self, key: &ServiceKey) {
        let Some(service) = self.desired.services.get(key) else {
            return;
        };
        for run in service.jobs.asks.keys().take(ASKS_PER_CHANGE) {
            self.writes
                .insert(Key::Ask(key.clone(), run.clone()), serde_json::Value::Null);
        }
        if service.jobs.asks.len() > ASKS_PER_CHANGE {
            self.writes.insert(
                Key::Service(key.clone(), Aspect::Run),
                json(&service.running),
            );
        }
    }

    pub(super) fn cancel_run(&mut self, key: &ServiceKey, run: &RunId) -> Result<(), Rejection> {
        let jobs = self.jobs(key)?;
        let known = jobs.asks.of(run).is_some() || jobs.runs.contains_key(run);
        if !known {
            return Err(Rejection::NoSuchRun {
                service: key.clone(),
                run: run.clone(),
            });
        }
        if jobs.result(run).is_some() || jobs.asks.is_cancelled(run) {
            return Ok(());
        }
        let ask = self.own_copy(key, run);
        self.write_ask(
            key,
            run,
            Ask {
                cancelled: true,
                ..ask
            },
        )
    }

    pub(super) fn record_runs(
        &mut self,
        key: &ServiceKey,
        record: &RunRecord,
    ) -> Result<(), Rejection> {
        let jobs = self.jobs(key)?;
        let before = jobs.clone();
        jobs.record(record);
        if *jobs == before {
            return Ok(());
        }
        let value = json(&jobs.stored());
        let after = jobs.asks.clone();
        self.writes
            .insert(Key::Service(key.clone(), Aspect::Jobs), value);
        for run in before
            .runs
            .keys()
            .chain(record.runs.keys())
            .chain(&record.forget)
        {
            if before.asks.get(run).is_some() && after.get(run).is_none() {
                let past = after.past(run).map(|past| PastRun {
                    ask: Arc::new(self.own_copy(key, run)),
                    ..past.clone()
                });
                self.writes
                    .insert(Key::Ask(key.clone(), run.clone()), json(&past));
            }
        }
        Ok(())
    }

    /// A request for this node to sign. That must not give effect to parameters that its author could not set.
    fn own_copy(&self, key: &ServiceKey, run: &RunId) -> Ask {
        let service = self.desired.services.get(key);
        service
            .and_then(|service| service.ask(run))
            .map(Arc::unwrap_or_clone)
            .unwrap_or_default()
    }

    fn jobs(&mut self, key: &ServiceKey) -> Result<&mut Jobs, Rejection> {
        let service = self.existing(key)?;
        if !service.has_runs() {
            return Err(Rejection::NoJob(key.clone()));
        }
        Ok(Arc::make_mut(&mut service.jobs))
    }

    fn write_ask(&mut self, key: &ServiceKey, run: &RunId, ask: Ask) -> Result<(), Rejection> {
        let value = json(&ask);
        self.jobs(key)?.asks.insert(run.clone(), ask);
        self.writes
            .insert(Key::Ask(key.clone(), run.clone()), value);
        Ok(())
    }
}

/// Names that contain the run separator are reserved for runs, and a job's name must leave room for a run's suffix.
pub(super) fn check_name(key: &ServiceKey, spec: &ServiceSpec) -> Result<(), Rejection> {
    let bad = |why: String| Rejection::BadJobName {
        service: key.clone(),
        why,
    };
    if key.name().contains(RUN_MARK) {
        return Err(bad(format!(
            "'{RUN_MARK}' is reserved: it separates the name of a job from the name of its run"
        )));
    }
    let (what, max) = match (&spec.job, &spec.hooks) {
        (_, Some(_)) => ("service with hooks", MAX_HOOKED_NAME),
        (Some(_), None) => ("job", MAX_JOB_NAME),
        (None, None) => return Ok(()),
    };
    if key.name().len() > max {
        return Err(bad(format!(
            "the name of a {what} has at most {max} characters, as those of its runs are longer"
        )));
    }
    Ok(())
}
