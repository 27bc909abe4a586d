//! Keeps a recovery from repeating a job whose work the restored data contains.

use std::collections::BTreeMap;

use dunlin_state::desired::{Collected, Command, Desired, RunRecord, RunState, revision_of};
use dunlin_state::model::{Outcome, RunId, ServiceKey, ServiceSpec};
use serde::{Deserialize, Serialize};

/// The successful run of each job that runs once for a revision.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FinishedJobs(BTreeMap<ServiceKey, RunState>);

impl FinishedJobs {
    pub fn of(desired: &Desired) -> Self {
        let finished = desired.services.iter().filter_map(|(key, service)| {
            let id = RunId::Revision(service.revision.clone());
            let mut run = service.jobs.runs.get(&id)?.clone();
            if let Some(last) = &service.jobs.last_outputs {
                run.outputs =
                    Collected::try_from(BTreeMap::from([(0, last.outputs.clone())])).ok()?;
            }
            (run.result.as_ref()?.outcome == Outcome::Succeeded).then(|| (key.clone(), run))
        });
        Self(finished.collect())
    }

    pub fn has(&self, job: &ServiceKey) -> bool {
        self.0.contains_key(job)
    }

    /// Records the job's run in the new cluster, unless the data of its namespace is older: a migration must then run again.
    pub fn record(&self, job: &ServiceKey, spec: &ServiceSpec, data_at: u64) -> Option<Command> {
        let run = self.0.get(job)?;
        (run.result.as_ref()?.at <= data_at).then(|| Command::RecordRuns {
            service: job.clone(),
            record: RunRecord {
                runs: [(RunId::Revision(revision_of(spec)), run.clone())].into(),
                ..RunRecord::default()
            },
        })
    }
}
