//! Records the progress and results of job runs.
//!
//! The first node in rank that may write does so at once. Each later one waits until the record has stood still for its
//! turn, so that a busy job has one writer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::{Command, Gang, Jobs, RunRecord, RunState};
use dunlin_state::model::ServiceKey;

use super::{MAX_ACTIVE, due};
use crate::cluster::ClusterView;
use crate::io::{Outbox, Request};
use crate::services::depend::Gate;
use crate::services::turns::{PROPOSE_AGAIN_MS, turn_among_writers};
use crate::timers::Timers;

/// Milliseconds for which further events wait for the previous record to reach the disk.
const WRITE_MS: u64 = 100;

/// Milliseconds between two records of a job: for each other node, which has to apply them, and at most.
const GAP_MS: (u64, u64) = (4, 400);

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    changed: BTreeSet<ServiceKey>,
    missing: BTreeMap<ServiceKey, Missing>,
    /// Until when a later rank does not check a record that it has found complete. A check reads all active runs.
    rests: BTreeMap<ServiceKey, u64>,
    timers: Timers<ServiceKey>,
}

/// The moment at which a record was last found missing or proposed.
#[derive(Debug)]
struct Missing {
    at: u64,
    known: Arc<Jobs>,
    proposed: Option<RunRecord>,
}

impl Recorder {
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.timers.next()
    }

    pub(crate) fn take_due(&mut self, now: Now) -> Vec<ServiceKey> {
        self.timers.take_due(now.mono)
    }

    pub(crate) fn note_change(&mut self, key: &ServiceKey, view: &ClusterView) {
        let service = view.desired.services.get(key);
        if let Some(run) = service.and_then(|service| service.jobs.run.as_ref()) {
            self.changed.insert(run.job.clone());
        } else if service.is_some_and(|service| service.has_runs())
            || self.missing.contains_key(key)
        {
            self.changed.insert(key.clone());
        }
    }

    /// Proposes the records that the changed jobs lack.
    pub(crate) fn record(
        &mut self,
        held: impl Fn(&ServiceKey) -> bool,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        self.rests.retain(|_, until| *until > now.mono);
        for job in std::mem::take(&mut self.changed) {
            let again = self.review(&job, &held, view, now, out);
            self.timers.set(&job, again);
            if again.is_none() {
                self.missing.remove(&job);
            }
        }
    }

    /// Returns when to look again; `None` if nothing is missing.
    fn review(
        &mut self,
        job: &ServiceKey,
        held: impl Fn(&ServiceKey) -> bool,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> Option<u64> {
        let service = view
            .desired
            .services
            .get(job)
            .filter(|service| service.has_runs())?;
        let turn = turn_among_writers(job, view);
        let gap = ((view.cluster.alive().len() as u64 - 1) * GAP_MS.0)
            .min(GAP_MS.1)
            .max(turn);
        let last = self.missing.get(job);
        let unchanged = last.filter(|last| last.known.runs == service.jobs.runs);
        let earliest = unchanged
            .map(|last| last.at + WRITE_MS)
            .max(last.map(|last| last.at + gap))
            .max(self.rests.get(job).copied().filter(|_| turn > 0));
        if earliest > Some(now.mono) {
            return earliest;
        }
        let lost = |run: &ServiceKey| Gate::of(view).is_lost(view.desired.services.get(run)?);
        let Some(record) = due(job, service, view, now, held, lost) else {
            if service.jobs.asks.len() > MAX_ACTIVE {
                self.rests.insert(job.clone(), now.mono + turn);
            }
            return None;
        };
        if let Some(Missing {
            at,
            proposed: Some(proposed),
            ..
        }) = unchanged
            && is_same(proposed, &record)
            && now.mono < at + PROPOSE_AGAIN_MS
        {
            return Some(at + PROPOSE_AGAIN_MS);
        }
        let proposed = (turn == 0 || unchanged.is_some()).then_some(record);
        if let Some(record) = proposed.clone() {
            out.push(Request::Propose(Command::RecordRuns {
                service: job.clone(),
                record,
            }));
        }
        self.missing.insert(
            job.clone(),
            Missing {
                at: now.mono,
                known: Arc::clone(&service.jobs),
                proposed,
            },
        );
        Some(now.mono + gap.max(WRITE_MS))
    }
}

/// Whether two records differ at most in their time.
fn is_same(a: &RunRecord, b: &RunRecord) -> bool {
    let ids = a.until == b.until && a.forget == b.forget && a.runs.keys().eq(b.runs.keys());
    let mut pairs = a.runs.values().zip(b.runs.values());
    ids && pairs.all(|(a, b)| {
        let outcome = |state: &RunState| state.result.as_ref().map(|result| result.outcome);
        let gang = |state: &RunState| state.gang.as_deref().map(Gang::progress);
        a.done == b.done && gang(a) == gang(b) && outcome(a) == outcome(b)
    })
}
