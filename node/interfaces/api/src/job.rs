//! Jobs and their runs.

use std::collections::BTreeMap;

use dunlin_model::{Outcome, Outputs, QueueStatus, ServiceKey};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct JobQuery {
    /// Only this namespace; all when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Only this job, as `namespace/name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(value_type = Option<String>))]
    pub service: Option<ServiceKey>,
    /// Lists the requested runs of the last week from this one on, in place of the recent runs. Empty begins with the oldest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// How many runs `from` lists: 1000, or fewer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
}

impl JobQuery {
    pub const PAGE: usize = 1_000;

    pub fn of(job: &ServiceKey) -> Self {
        Self {
            service: Some(job.clone()),
            ..Self::default()
        }
    }
}

/// Jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobList {
    /// Ordered by namespace and name.
    pub jobs: Vec<JobSummary>,
}

/// A job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobSummary {
    /// Its name.
    pub service: ServiceKey,
    /// False if the job is stopped.
    pub running: bool,
    /// Its cron pattern and time zone, when it has a schedule.
    pub schedule: Option<String>,
    /// When it fires next.
    pub next: Option<u64>,
    /// The known runs, the newest last.
    pub runs: Vec<JobRun>,
    /// Further runs that wait and are not listed.
    #[serde(default)]
    pub unlisted: u32,
}

/// A run of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobRun {
    /// Its name.
    pub run: String,
    /// The scheduled time of the run.
    pub scheduled_at: Option<u64>,
    /// When the run was first seen; absent if no node has recorded it yet.
    pub since: Option<u64>,
    /// The outcome; absent until the run ends.
    pub outcome: Option<Outcome>,
    /// When it ended.
    pub ended_at: Option<u64>,
    /// The reason for the outcome, or why the run is waiting.
    pub reason: Option<String>,
    /// Number of running replicas.
    pub active: u32,
    /// Number of replicas that have succeeded.
    pub done: u32,
    /// Number of replicas that must succeed.
    pub completions: u32,
    /// Outputs for the services that wait for the job. During the run, these are the outputs recorded so far;
    /// afterwards, those of the last successful run.
    #[serde(default, skip_serializing_if = "Outputs::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, String>))]
    pub outputs: Outputs,
    /// When its first replica got a node.
    #[serde(default)]
    pub started_at: Option<u64>,
    /// The run that this one retries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<String>,
    /// The variables that were set for this run. Only callers who may change the job see the values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
}

/// The response to a request to run a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RunResponse {
    /// The name of the run.
    pub run: String,
}

/// Requests one run for each combination of the matrix and each instant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct SubmitRequest {
    /// Environment variables of every run.
    pub parameters: BTreeMap<String, String>,
    /// Variables with several values.
    pub matrix: BTreeMap<String, Vec<String>>,
    /// Runs the instants of the job's schedule again from this time on.
    pub from: Option<u64>,
    /// The last time of that range; now when absent.
    pub to: Option<u64>,
    /// Whether the jobs that it depends on run first, with the same variables.
    pub dependencies: bool,
}

/// Runs that were requested.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Submitted {
    /// The jobs, each of which has all these runs.
    pub jobs: Vec<ServiceKey>,
    /// The names of the runs, in the order in which they start.
    pub runs: Vec<String>,
}

/// Chooses a run of a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct GraphQuery {
    /// The run; the newest when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
}

/// One run of the jobs that are connected by dependencies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct JobGraph {
    /// Each job after those that it needs.
    pub steps: Vec<JobStep>,
}

/// A job of a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobStep {
    /// Its name.
    pub service: ServiceKey,
    /// The jobs that it waits for.
    pub needs: Vec<ServiceKey>,
    /// Its latest attempt; absent if it has no part in this run.
    pub run: Option<JobRun>,
}

/// Queues.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct QueueList {
    /// Ordered by name.
    pub queues: Vec<QueueStatus>,
}
