//! Records the progress and results of job runs.

use std::collections::BTreeMap;

use dunlin_state::Now;
use dunlin_state::desired::{Command, RunRecord, RunState};
use dunlin_state::model::ServiceKey;

use super::due;
use crate::cluster::ClusterView;
use crate::io::{Outbox, Request};
use crate::services::depend::Gate;
use crate::services::turns::{PROPOSE_AGAIN_MS, Turns};

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The records that this node has proposed and that have not been written yet.
    proposed: BTreeMap<ServiceKey, RunRecord>,
    turns: Turns,
}

impl Recorder {
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.turns.poll_timeout()
    }

    pub(crate) fn take_due(&mut self, now: Now) -> Vec<ServiceKey> {
        self.turns.take_due(now)
    }

    /// Proposes recording the progress and results of a job's runs.
    pub(crate) fn review(
        &mut self,
        service: &ServiceKey,
        held: impl Fn(&ServiceKey) -> bool,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let known = view.desired.services.get(service);
        let run = known.and_then(|known| known.jobs.run.as_ref());
        let job = run.map_or_else(|| service.clone(), |run| run.job.clone());
        let known = view.desired.services.get(&job).filter(|s| s.has_runs());
        let lost = |run: &ServiceKey| Gate::of(view).is_lost(view.desired.services.get(run)?);
        let record = known.and_then(|s| due(&job, s, &view.cluster, now.wall, held, lost));
        let Some(record) = record else {
            self.proposed.remove(&job);
            return self.turns.end(&job);
        };
        let proposed = self.proposed.get(&job);
        if proposed.is_some_and(|proposed| !is_same(proposed, &record)) {
            self.turns.renew(&job);
        }
        let turns = &mut self.turns;
        if turns.has_come(&job, 0, PROPOSE_AGAIN_MS, &view.cluster, now) {
            self.proposed.insert(job.clone(), record.clone());
            out.push(Request::Propose(Command::RecordRuns {
                service: job,
                record,
            }));
        }
    }
}

/// Whether two records differ at most in their time.
fn is_same(a: &RunRecord, b: &RunRecord) -> bool {
    let ids = a.until == b.until && a.forget == b.forget && a.runs.keys().eq(b.runs.keys());
    let mut pairs = a.runs.values().zip(b.runs.values());
    ids && pairs.all(|(a, b)| {
        let outcome = |state: &RunState| state.result.as_ref().map(|result| result.outcome);
        a.done == b.done && outcome(a) == outcome(b)
    })
}
