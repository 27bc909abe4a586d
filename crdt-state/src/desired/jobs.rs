//! The runs of jobs in desired state: user requests and recorded results.
//!
//! `job/<namespace>/<name>/<run>` is a user's request to start or cancel one run. `svc/<namespace>/<name>/jobs` holds
//! the nodes' records of all runs of the job. These records must outlive the registers of the nodes that executed the
//! runs, or a run would start again when its node is gone. Any node with write access to the namespace may write them.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::asks::{Ask, Asks, PastRun};
use super::ended::Ended;
use super::value::Value;
use crate::model::{BadOutputs, Outcome, Outputs, RunId, ServiceKey};

/// Maximum number of recorded runs per job; the oldest finished runs are evicted.
pub const MAX_RUNS: usize = 48;

/// The latest failed runs, which successful ones do not push out of the record: users need their logs.
const KEPT_FAILURES: usize = 8;

/// Bytes of outputs that earlier scheduled runs keep together. The oldest lose theirs first.
const KEPT_OUTPUT_BYTES: usize = 8 * 1024;

/// Longest reason for the end of a run, in characters.
const MAX_REASON: usize = 200;

/// All desired state about the runs of one job.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Jobs {
    /// The time at which the specification was written, in milliseconds since the Unix epoch by the accepting node's
    /// clock. Earlier scheduled times are ignored.
    pub since: u64,
    /// The time at which the current revision was written, by the same clock; the image may be newer than the
    /// specification. For a run's service, the time of the revision that triggered the run, or zero for scheduled and
    /// requested runs.
    pub deployed: u64,
    /// The time at which the job was last started or stopped, by the same clock.
    pub switched: u64,
    /// The last scheduled time, in the same unit, for which a run was recorded.
    pub until: u64,
    pub runs: BTreeMap<RunId, RunState>,
    /// Outputs of the last successful run. They stay until another run succeeds, even if that run is forgotten or the
    /// job is deployed again.
    pub last_outputs: Option<JobOutputs>,
    /// User requests to start or cancel runs.
    pub asks: Asks,
    /// For a service that is not a job: the slots that have completed and must not run again.
    pub ended: Ended,
    /// Set if this service represents a run rather than the job itself. Nodes derive this; it is never stored.
    pub run: Option<Run>,
}

/// A service that represents one run of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    pub job: ServiceKey,
    pub id: RunId,
    /// Slots that have ended with success.
    pub done: BTreeSet<u32>,
    pub parallelism: u32,
    pub ask: Option<Arc<Ask>>,
    pub gang: Option<Gang>,
    pub result: Option<RunResult>,
}

impl Run {
    /// Slots that need no replica: those that are done, and those that are not due yet.
    pub fn closed(&self, completions: u32) -> BTreeSet<u32> {
        if self.result.is_some() {
            return (0..completions).collect();
        }
        let left = (0..completions).filter(|slot| !self.done.contains(slot));
        let open: BTreeSet<u32> = left.take(self.parallelism as usize).collect();
        (0..completions).filter(|s| !open.contains(s)).collect()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RunState {
    /// The time at which the run was first recorded, in milliseconds since the Unix epoch.
    pub since: u64,
    /// Slots that have ended with success.
    #[serde(with = "ranges", skip_serializing_if = "BTreeSet::is_empty")]
    pub done: BTreeSet<u32>,
    /// The outputs of the completed slots, until the run ends.
    #[serde(skip_serializing_if = "Collected::is_empty")]
    pub outputs: Collected,
    /// The slots that had reported outputs when the run failed. A retry repeats them, since the outputs are gone.
    #[serde(with = "ranges", skip_serializing_if = "BTreeSet::is_empty")]
    pub reported: BTreeSet<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gang: Option<Box<Gang>>,
    /// When its first replica got a node. It is recorded with the result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started: Option<u64>,
    /// For a requested run: the beginning of the job's revision at its start. A stored run may lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// For a scheduled run: its outputs, once [`Jobs::last_outputs`] has those of another run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given: Option<Outputs>,
    /// Whether this is a scheduled run that has never begun. Its result says that it was cancelled.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub missed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<RunResult>,
}

/// Outputs of a run that has succeeded, for the services that wait for its job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOutputs {
    pub run: RunId,
    /// The time at which the run's end was recorded, in milliseconds since the Unix epoch.
    pub at: u64,
    #[serde(default, skip_serializing_if = "Outputs::is_empty")]
    pub outputs: Outputs,
}

/// Outputs of the slots of a run so far. If several slots report the same name, the highest slot wins, regardless of
/// the order in which they end.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<u32, Outputs>", into = "BTreeMap<u32, Outputs>")]
pub struct Collected {
    outputs: Outputs,
    /// The slot that reported each output, by the output's name.
    slots: BTreeMap<String, u32>,
}

impl Collected {
    /// Adds the outputs of a slot.
    ///
    /// # Errors
    /// When the run's outputs exceed their limits; some may have been added.
    pub fn add(&mut self, slot: u32, outputs: &Outputs) -> Result<(), BadOutputs> {
        for (name, value) in outputs.iter() {
            if self.slots.get(name).is_none_or(|known| *known < slot) {
                self.outputs.set(name, value)?;
                self.slots.insert(name.to_owned(), slot);
            }
        }
        Ok(())
    }

    pub fn outputs(&self) -> &Outputs {
        &self.outputs
    }

    pub fn is_empty(&self) -> bool {
        self.outputs.is_empty()
    }

    fn by_slot(&self) -> BTreeMap<u32, Outputs> {
        let mut slots: BTreeMap<u32, Outputs> = BTreeMap::new();
        for (name, value) in self.outputs.iter() {
            let slot = self.slots.get(name).copied().unwrap_or_default();
            // Cannot fail: this is a subset of outputs that are within the limits.
            let _fits = slots.entry(slot).or_default().set(name, value);
        }
        slots
    }
}

impl TryFrom<BTreeMap<u32, Outputs>> for Collected {
    type Error = BadOutputs;

    fn try_from(slots: BTreeMap<u32, Outputs>) -> Result<Self, BadOutputs> {
        let mut collected = Self::default();
        for (slot, outputs) in &slots {
            collected.add(*slot, outputs)?;
        }
        Ok(collected)
    }
}

impl From<Collected> for BTreeMap<u32, Outputs> {
    fn from(collected: Collected) -> Self {
        collected.by_slot()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunResult {
    pub outcome: Outcome,
    /// The end time, in milliseconds since the Unix epoch by the clock of the node that recorded it.
    pub at: u64,
    /// Set if the run did not succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The present attempt of a gang.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Gang {
    /// Claims that were won after another number of restarts are void.
    pub restarts: u32,
    /// A hash of the members' claims, once every slot has one. Members start only then.
    pub members: Option<u32>,
    /// Restarts that count as retries. The loss of a node does not.
    pub failures: u32,
    /// The end of the backoff, in milliseconds since the Unix epoch.
    pub not_before: u64,
    /// Why it restarted last.
    pub reason: Option<String>,
}

impl Gang {
    pub fn progress(&self) -> (u32, bool) {
        (self.restarts, self.members.is_some())
    }
}

/// A node's update, merged into the recorded runs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RunRecord {
    /// See [`Jobs::until`].
    pub until: u64,
    pub runs: BTreeMap<RunId, RunState>,
    pub forget: BTreeSet<RunId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct JobsValue {
    pub(super) until: u64,
    pub(super) runs: BTreeMap<RunId, RunState>,
    #[serde(rename = "told", skip_serializing_if = "Option::is_none")]
    pub(super) last_outputs: Option<JobOutputs>,
    /// Written with the removal of a job whose run has not succeeded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) unfinished: bool,
}

impl Value for JobsValue {
    fn read(mut json: serde_json::Value) -> Result<Self, String> {
        crate::migration::merge_hidden_runs(&mut json);
        let mut value: Self =
            serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))?;
        if value.runs.len() > MAX_RUNS {
            return Err(format!("it names {} runs", value.runs.len()));
        }
        let results = value.runs.values_mut().filter_map(|r| r.result.as_mut());
        for reason in results.filter_map(|r| r.reason.as_mut()) {
            *reason = reason.chars().take(MAX_REASON).collect();
        }
        Ok(value)
    }
}

impl Jobs {
    /// What is known of a run.
    pub fn state(&self, run: &RunId) -> Option<&RunState> {
        self.asks
            .past(run)
            .map(|past| &past.state)
            .or_else(|| self.runs.get(run))
    }

    pub fn result(&self, run: &RunId) -> Option<&RunResult> {
        self.state(run)?.result.as_ref()
    }

    /// The outputs of a run that has succeeded; `None` if they are no longer known.
    pub fn outputs_of(&self, run: &RunId) -> Option<&Outputs> {
        let last = self.last_outputs.as_ref().filter(|last| last.run == *run);
        last.map(|last| &last.outputs)
            .or_else(|| self.asks.past(run).map(|past| &past.outputs))
            .or_else(|| self.runs.get(run)?.given.as_ref())
    }

    /// Whether this revision has had a successful run, of its own or on request.
    pub(super) fn has_succeeded(&self, revision: &str) -> bool {
        let own = self.result(&RunId::Revision(revision.to_owned()));
        own.is_some_and(|result| result.outcome == Outcome::Succeeded)
            || (self.last_outputs.as_ref()).is_some_and(|last| last.at >= self.deployed)
    }

    /// Merges a node's record. Completed slots stay completed, and the first recorded result is final.
    pub fn record(&mut self, record: &RunRecord) {
        self.until = self.until.max(record.until);
        for (id, new) in &record.runs {
            self.merge(id, new);
        }
        for id in &record.forget {
            self.forget(id);
        }
        let failed = self.runs.iter().filter_map(|(id, run)| {
            let result = run
                .result
                .as_ref()
                .filter(|result| result.outcome == Outcome::Failed)?;
            Some((result.at, id.clone()))
        });
        let failed = BTreeSet::from_iter(failed)
            .into_iter()
            .rev()
            .take(KEPT_FAILURES);
        let failed: BTreeSet<RunId> = failed.map(|(_, id)| id).collect();
        // The recording node may have known of fewer runs than there are here.
        while self.runs.len() > MAX_RUNS {
            let oldest = self.runs.iter().min_by_key(|(id, run)| {
                let ended = run.result.as_ref().map(|result| result.at);
                // Evict a just-recorded run last: a client may be waiting for it, and clocks differ.
                let new = record.runs.contains_key(*id);
                (
                    ended.is_none(),
                    id.comes_again(),
                    failed.contains(*id),
                    new,
                    ended,
                )
            });
            let Some(oldest) = oldest.map(|(id, _)| id.clone()) else {
                return;
            };
            self.forget(&oldest);
        }
    }

    fn merge(&mut self, id: &RunId, new: &RunState) {
        if let Some(past) = self.asks.past(id) {
            // The record is late, or a concurrent one has lost the result.
            if let Some(state) = self.runs.get_mut(id) {
                state.clone_from(&past.state);
            }
            return;
        }
        let state = self.runs.entry(id.clone()).or_insert_with(|| RunState {
            since: new.since,
            revision: new.revision.clone(),
            missed: new.missed,
            ..RunState::default()
        });
        state.done.extend(&new.done);
        let mut outputs = None;
        if state.result.is_none() {
            if new.gang.as_deref().map(Gang::progress) > state.gang.as_deref().map(Gang::progress) {
                state.gang.clone_from(&new.gang);
            }
            outputs = state.end(id, new);
        }
        if let Some(ask) = self
            .asks
            .get(id)
            .filter(|_| id.is_asked() && state.result.is_some())
        {
            let kept = outputs
                .as_ref()
                .filter(|_| ask.feeds)
                .map(|last| last.outputs.clone());
            let past = PastRun {
                ask: Arc::clone(ask),
                state: state.clone(),
                outputs: kept.unwrap_or_default(),
            };
            self.asks.end(id.clone(), past);
        }
        if let Some(outputs) = outputs {
            self.replace_outputs(outputs);
        }
    }

    /// A late or retried run of a dependent job still needs the outputs of its own instant.
    fn replace_outputs(&mut self, new: JobOutputs) {
        let has_outputs = !new.outputs.is_empty();
        if let Some(old) = self.last_outputs.replace(new)
            && matches!(old.run, RunId::Instant(_))
            && (has_outputs || !old.outputs.is_empty())
            && let Some(run) = self.runs.get_mut(&old.run)
        {
            run.given = Some(old.outputs);
        }
        let mut bytes = 0;
        for run in self.runs.values_mut().rev() {
            bytes += run.given.as_ref().map_or(0, Outputs::bytes);
            run.given.take_if(|_| bytes > KEPT_OUTPUT_BYTES);
        }
    }

    fn forget(&mut self, id: &RunId) {
        let has_ended = self.runs.remove(id).is_none_or(|run| run.result.is_some());
        // A request without its run would start a new run.
        if has_ended && self.asks.get(id).is_some() {
            self.asks.remove(id);
        }
    }

    pub(super) fn stored(&self) -> JobsValue {
        JobsValue {
            until: self.until,
            runs: self.runs.clone(),
            last_outputs: self.last_outputs.clone(),
            unfinished: false,
        }
    }
}

impl RunState {
    /// Adds outputs, and the result if there is one; returns the outputs of a run that has
    /// succeeded.
    fn end(&mut self, id: &RunId, new: &Self) -> Option<JobOutputs> {
        self.result.clone_from(&new.result);
        self.started = new.started;
        for (slot, outputs) in new.outputs.by_slot() {
            if let Err(error) = self.outputs.add(slot, &outputs) {
                // The outputs recorded on two sides each fit the limits, but their union does not.
                let at = new.result.as_ref().map_or(new.since, |result| result.at);
                self.result = Some(RunResult::too_much(at, &error));
            }
        }
        let result = self.result.as_ref()?;
        let Collected { outputs, slots } = std::mem::take(&mut self.outputs);
        if result.outcome != Outcome::Succeeded {
            self.reported = slots.into_values().collect();
        }
        (result.outcome == Outcome::Succeeded).then(|| JobOutputs {
            run: id.clone(),
            at: result.at,
            outputs,
        })
    }
}

impl RunResult {
    /// The result of a run with more outputs than the limits allow.
    pub fn too_much(at: u64, error: &BadOutputs) -> Self {
        Self {
            outcome: Outcome::Failed,
            at,
            reason: Some(format!(
                "the outputs of its slots cannot be taken together: {error}"
            )),
        }
    }
}

/// Sets of slots as text, `0-3,7`: most runs end with one range.
pub(super) mod ranges {
    use std::collections::BTreeSet;

    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use crate::desired::validate::MAX_COMPLETIONS;

    pub(in crate::desired) fn serialize<S: Serializer>(
        slots: &BTreeSet<u32>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut parts: Vec<(u32, u32)> = Vec::new();
        for slot in slots {
            match parts.last_mut() {
                Some((_, last)) if last.checked_add(1) == Some(*slot) => *last = *slot,
                Some(_) | None => parts.push((*slot, *slot)),
            }
        }
        let parts = parts.into_iter().map(|(first, last)| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        });
        serializer.serialize_str(&parts.collect::<Vec<_>>().join(","))
    }

    pub(in crate::desired) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<BTreeSet<u32>, D::Error> {
        let text = String::deserialize(deserializer)?;
        let mut slots = BTreeSet::new();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let number = |text: &str| text.parse::<u32>().map_err(D::Error::custom);
            let (first, last) = (number(first)?, number(last)?);
            if last >= MAX_COMPLETIONS {
                return Err(D::Error::custom("it names a slot that no run has"));
            }
            slots.extend(first..=last);
        }
        Ok(slots)
    }
}
