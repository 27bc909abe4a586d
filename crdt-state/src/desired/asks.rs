//! Requests to start or cancel runs: `job/<namespace>/<name>/<run>`.
//!
//! When a requested run ends, its request becomes a tombstone that keeps the result. So the result lasts for a week
//! however many runs follow, and no concurrent record can lose it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

use super::jobs::{RunState, ranges};
use super::value::Value;
use super::{Rejection, Service};
use crate::model::{Outputs, Parameters, RunId, ServiceKey, check_parameter_name};

/// The most runs of one job that may wait or be active.
pub const MAX_ASKS: usize = 20_000;

/// The most requests that one change writes. Automerge applies a larger change at a cost that grows with the document.
pub const ASKS_PER_CHANGE: usize = 60;

/// Bytes of the names and values of one run's parameters.
const MAX_PARAMETER_BYTES: usize = 4_096;

/// A user's request to start or cancel a run. It may be stored as a list, so the order of the fields is fixed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ask {
    pub cancelled: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: Parameters,
    /// The past instant that the run stands for, in seconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instant: Option<u64>,
    /// The runs that count for its dependencies on these jobs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub after: BTreeMap<ServiceKey, RunId>,
    /// Whether other runs wait for this one, so that its outputs must be kept.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub feeds: bool,
    /// The first run of those that this one retries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retries: Option<RunId>,
    /// Slots that a retry need not run.
    #[serde(with = "ranges", skip_serializing_if = "BTreeSet::is_empty")]
    pub done: BTreeSet<u32>,
    /// Identifies the call of a webhook, which a forge may deliver twice.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub call: Option<String>,
    /// Whether an operator of single namespaces has signed it, so that only declared parameters count.
    #[serde(skip)]
    pub confined: bool,
}

impl Ask {
    pub fn check(&self) -> Result<(), String> {
        for (name, value) in &self.parameters {
            check_parameter_name(name)?;
            if value.contains('\0') {
                return Err(format!("the value of {name} has a NUL character"));
            }
        }
        let bytes: usize = self
            .parameters
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        if bytes > MAX_PARAMETER_BYTES {
            return Err(format!(
                "its parameters have {bytes} bytes, and {MAX_PARAMETER_BYTES} are allowed; pass the name of a file or config"
            ));
        }
        Ok(())
    }
}

impl Value for Ask {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        let ask: Self =
            serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))?;
        ask.check().map(|()| ask)
    }

    fn read_confined(json: serde_json::Value) -> Result<Self, String> {
        Self::read(json).map(|ask| Self {
            confined: true,
            ..ask
        })
    }
}

/// A requested run that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastRun {
    pub ask: Arc<Ask>,
    pub state: RunState,
    #[serde(default, skip_serializing_if = "Outputs::is_empty")]
    pub outputs: Outputs,
}

impl PastRun {
    /// Whether a value that is to be written is one of these.
    pub(super) fn is_stored_in(value: &serde_json::Value) -> bool {
        value.get("state").is_some()
    }
}

/// The requests of one job. Snapshots share their structure, so a change costs the same however many wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asks {
    open: RedBlackTreeMapSync<RunId, Arc<Ask>>,
    cancelled: RedBlackTreeSetSync<RunId>,
    past: RedBlackTreeMapSync<RunId, PastRun>,
}

impl Default for Asks {
    fn default() -> Self {
        Self {
            open: RedBlackTreeMapSync::new_sync(),
            cancelled: RedBlackTreeSetSync::new_sync(),
            past: RedBlackTreeMapSync::new_sync(),
        }
    }
}

impl Asks {
    /// The number of requests whose runs have not ended.
    pub fn len(&self) -> usize {
        self.open.size()
    }

    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub fn get(&self, run: &RunId) -> Option<&Arc<Ask>> {
        self.open.get(run)
    }

    pub fn past(&self, run: &RunId) -> Option<&PastRun> {
        self.past.get(run)
    }

    /// The request of a run, whether or not that has ended.
    pub fn of(&self, run: &RunId) -> Option<&Arc<Ask>> {
        self.get(run).or_else(|| Some(&self.past(run)?.ask))
    }

    /// Oldest first.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &RunId> {
        self.open.keys()
    }

    pub fn cancelled(&self) -> impl Iterator<Item = &RunId> {
        self.cancelled.iter()
    }

    pub fn is_cancelled(&self, run: &RunId) -> bool {
        self.cancelled.contains(run)
    }

    /// The requests of ended runs, and then the others.
    pub fn all(&self) -> impl Iterator<Item = (&RunId, &Arc<Ask>)> {
        self.past
            .iter()
            .map(|(run, past)| (run, &past.ask))
            .chain(&self.open)
    }

    /// The next `count` runs from `first` on, ended or not.
    pub fn page(&self, first: &RunId, count: usize) -> Vec<&RunId> {
        let open = self
            .open
            .range(first.clone()..)
            .map(|(run, _)| run)
            .take(count);
        let past = self
            .past
            .range(first.clone()..)
            .map(|(run, _)| run)
            .take(count);
        let mut page: Vec<_> = open.chain(past).collect();
        page.sort();
        page.truncate(count);
        page
    }

    pub fn insert(&mut self, run: RunId, ask: Ask) {
        self.remove(&run);
        if ask.cancelled {
            self.cancelled.insert_mut(run.clone());
        }
        self.open.insert_mut(run, Arc::new(ask));
    }

    pub(super) fn end(&mut self, run: RunId, past: PastRun) {
        self.remove(&run);
        self.past.insert_mut(run, past);
    }

    /// Leaves untouched maps shared, so that they compare by their addresses.
    pub(super) fn remove(&mut self, run: &RunId) {
        if self.open.contains_key(run) {
            self.open.remove_mut(run);
        }
        if self.cancelled.contains(run) {
            self.cancelled.remove_mut(run);
        }
        if self.past.contains_key(run) {
            self.past.remove_mut(run);
        }
    }
}

/// The most requests of a job that must never start twice. Its voters remember a limited number of runs.
const MAX_STRICT_ASKS: usize = 64;

impl Service {
    /// Checks that the job takes `count` more runs like this one.
    pub fn check_asks(&self, key: &ServiceKey, ask: &Ask, count: usize) -> Result<(), Rejection> {
        let service = key.clone();
        let Some(job) = self.spec.job.as_deref().filter(|_| self.is_job()) else {
            return Err(Rejection::NoJob(service));
        };
        if !self.running {
            return Err(Rejection::JobStopped(service));
        }
        let max = if self.spec.policy.is_strict() {
            MAX_STRICT_ASKS
        } else {
            MAX_ASKS
        };
        if self.jobs.asks.len().saturating_add(count) > max {
            return Err(Rejection::TooManyRuns {
                service,
                open: self.jobs.asks.len(),
                max,
            });
        }
        let is_missing = |name: &&String| {
            !ask.parameters.contains_key(*name) && !self.spec.environment.contains_key(*name)
        };
        let checked = match job.parameters.iter().find(is_missing) {
            Some(name) => Err(format!(
                "its parameter {name} has no value; give one, or a default in 'environment'"
            )),
            None => ask.check(),
        };
        checked.map_err(|why| Rejection::BadRun { service, why })
    }

    /// Checks the parameters of a caller who may not choose what the job executes, as `LD_PRELOAD` would.
    pub fn check_declared(&self, key: &ServiceKey, ask: &Ask) -> Result<(), Rejection> {
        match ask.parameters.keys().find(|name| !self.declares(name)) {
            Some(name) => Err(Rejection::BadRun {
                service: key.clone(),
                why: format!(
                    "it declares no parameter {name:.60}; add the name to 'x-dunlin.job.parameters'"
                ),
            }),
            None => Ok(()),
        }
    }

    /// The request of a run, without parameters that its author may not set.
    pub fn ask(&self, run: &RunId) -> Option<Arc<Ask>> {
        let mut ask = Arc::clone(self.jobs.asks.of(run)?);
        if ask.confined {
            Arc::make_mut(&mut ask)
                .parameters
                .retain(|name, _| self.declares(name));
        }
        Some(ask)
    }

    pub fn declares(&self, parameter: &str) -> bool {
        self.spec
            .job
            .as_ref()
            .is_some_and(|job| job.parameters.contains(parameter))
    }
}
