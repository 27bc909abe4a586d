//! Git repositories from which projects are deployed.

use dunlin_model::{GitPhase, GitRun, ProjectKey};
use serde::{Deserialize, Serialize};

/// Git repositories.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct RepositoryList {
    /// Ordered by project.
    pub repositories: Vec<Repository>,
}

/// The repository of a project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Repository {
    /// The project.
    pub project: ProjectKey,
    /// Its address, which has no password.
    pub url: String,
    /// Empty for the repository's default branch.
    pub branch: String,
    /// The Compose file, a manifest, or their folder; empty for the top folder.
    pub path: String,
    /// The time between two polls.
    pub every_ms: u64,
    /// Whether its services may use paths, processes and privileges of hosts.
    pub host_access: bool,
    /// The person or token whose rights its deploys have.
    pub owner: String,
    /// The public half of its deploy key.
    pub deploy_key: Option<String>,
    /// The names of the variables that are added to its `.env`.
    pub variables: Vec<String>,
    /// Whether it has a webhook.
    pub has_webhook: bool,
    /// The name of the node that fetches it now.
    pub fetched_by: Option<String>,
    /// Whether a requested or begun deploy has no result yet.
    pub pending: bool,
    /// Why it cannot be fetched.
    pub fault: Option<String>,
    /// The last commit that was deployed.
    pub deployed: Option<String>,
    /// The last attempts, newest first.
    pub runs: Vec<GitRun>,
    /// Whether commits wait because this node reaches no majority of the nodes.
    pub cut_off: bool,
}

impl Repository {
    /// Its phase and the reason for it.
    pub fn state(&self) -> (GitPhase, &str) {
        match (&self.fault, self.runs.first()) {
            (Some(fault), _) if !self.pending => (GitPhase::Failed, fault),
            (_, Some(run)) if !self.pending => (run.phase, &run.reason),
            _ => (GitPhase::Running, ""),
        }
    }
}

/// Settings of a repository. Absent ones stay as they are.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct RepositoryRequest {
    /// `true` if the project must have a repository already, `false` if it must not.
    pub existing: Option<bool>,
    /// `https://…`, `http://…`, `git://…`, `ssh://…` or `USER@HOST:PATH`. A new address drops the token and the deploy key.
    pub url: Option<String>,
    /// Empty for the default branch.
    pub branch: Option<String>,
    /// The Compose file, a manifest, or their folder.
    pub path: Option<String>,
    /// The time between two polls: a minute by default, from a second to a day.
    pub every_ms: Option<u64>,
    /// Whether its services may use paths, processes and privileges of hosts.
    pub host_access: Option<bool>,
    /// The token or password for HTTPS; empty removes it.
    pub token: Option<String>,
    /// A private key for SSH, without a passphrase. By default the node generates one.
    pub private_key: Option<String>,
    /// Variables to set, in the syntax of `.env`.
    pub variables: String,
    /// Variables to remove.
    pub unset: Vec<String>,
}

/// Asks for a deploy from git.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct SyncRequest {
    /// The number of the waiting deploy whose question the caller answers with yes.
    pub approve: Option<u64>,
    /// Deploy even without a majority of the nodes. If the others run, this commit may later replace a newer one.
    pub alone: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
pub struct GitLogQuery {
    /// The number of a deploy; the newest that has ended when absent.
    pub run: Option<u64>,
}

/// The log of a deploy from git.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct GitLog {
    /// The deploy's number.
    pub run: u64,
    /// The end of the log.
    pub text: String,
}

/// A new webhook. The cluster does not show its secret again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct NewWebhook {
    /// The address to call.
    pub url: String,
    /// The caller signs its request with this, or sends it.
    pub secret: String,
}
