//! Jobs and their runs.

use dunlin_model::Outcome;

use dunlin_model::{Outputs, ServiceKey};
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
}

/// The response to a request to run a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RunResponse {
    /// The name of the run.
    pub run: String,
}
