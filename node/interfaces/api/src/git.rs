//! Git repositories from which projects are deployed.

use dunlin_model::Previews;
use dunlin_model::{GitPhase, GitRun, ProjectKey};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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
    /// The host name of a repository that has only a Dockerfile, or of a preview.
    pub http: String,
    /// The paths of the sealed files that are laid over each commit.
    pub files: Vec<String>,
    /// The branches that get previews.
    pub previews: Previews,
    /// For a preview: the project of its repository.
    pub preview_of: Option<ProjectKey>,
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
    /// `HOST[:PORT]`, for a repository that has only a Dockerfile; empty removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// Files to lay over each commit, in base64 by their paths; `null` removes one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, Option<String>>,
    /// The branches that get previews.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previews: Option<Previews>,
    /// All variables of previews, in the syntax of `.env`. Previews get no other variables or files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preview_variables: Option<String>,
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
    /// The number of a deploy; the newest when absent.
    pub run: Option<u64>,
    /// The `next` of an earlier answer, to get only what has come since.
    pub from: u64,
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
    /// The offset after this text. It is 0 if the node that made the deploy no longer has its log, and the text is the stored one.
    pub next: u64,
    /// Whether the deploy is still under way.
    pub running: bool,
}

/// Asks for the deploy of one commit. It stays until the next push.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct CommitRequest {
    /// A hash or a tag.
    pub commit: String,
}

/// Cancels a deploy from git.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct CancelRequest {
    /// Its number, so that no later deploy is hit.
    pub run: u64,
}

/// Names the repository with further templates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct CatalogueRequest {
    /// An address that needs no login; empty for none.
    pub url: String,
}

/// Projects that are ready to deploy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Catalogue {
    /// The repository that adds to the built-in templates, or empty.
    pub url: String,
    /// Ordered by name.
    pub templates: Vec<Template>,
    /// Why the repository, or some of its folders, cannot be used.
    pub faults: Vec<String>,
}

/// A folder with a Compose file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Template {
    /// The folder's name.
    pub name: String,
    /// The comment in the first line of its Compose file.
    pub description: String,
    /// From its `.env.example`.
    pub variables: Vec<TemplateVariable>,
    /// Its other files by name.
    pub files: BTreeMap<String, String>,
}

/// A value that a template asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct TemplateVariable {
    /// Its name.
    pub name: String,
    /// The comment above it.
    pub description: String,
    /// Its default.
    pub value: String,
    /// Whether a random value takes the place of an empty one.
    pub generated: bool,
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
