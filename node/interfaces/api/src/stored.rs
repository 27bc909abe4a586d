//! Projects, and the files that the cluster stores for them.

use std::collections::BTreeMap;

use dunlin_model::{ProjectKey, ServiceKey};
use serde::{Deserialize, Serialize};

/// Compose projects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ProjectList {
    /// Ordered by namespace and name.
    pub projects: Vec<ProjectSummary>,
}

/// A Compose project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ProjectSummary {
    /// Its name.
    pub project: ProjectKey,
    /// Its present services.
    pub services: Vec<ServiceKey>,
    /// When its last service was removed, if it has none.
    pub removed_at: Option<u64>,
}

/// The stored versions of a project's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ProjectHistory {
    /// Newest first. Empty if none is stored, or the answering node cannot decrypt them.
    pub versions: Vec<ProjectVersion>,
    /// The index of the version that the services run. It follows rollbacks.
    pub current: usize,
    /// The services that are not as that version describes them.
    pub differing: Vec<ServiceKey>,
    /// Whether there is a version to go back to.
    pub can_roll_back: bool,
    /// Changes with every deploy and rollback. Empty if no files are stored.
    pub basis: String,
}

/// The files and profiles with which a project was deployed. Relative names start from `folder`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct FileList {
    /// The Compose files, in their order. `-` is standard input.
    pub compose: Vec<String>,
    /// The env files, in their order.
    pub env_files: Vec<String>,
    /// The profiles that a flag or the shell has named.
    pub profiles: Vec<String>,
    /// The folder of the first Compose file, on the machine that has deployed it.
    pub folder: String,
    /// The path to that folder from the top of its checkout, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<String>,
    /// Whether the Compose files were found by their usual names, and not named by the caller. Absent if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_found: Option<bool>,
    /// The user or token that has chosen these files, if it is confined to namespaces and is not the caller. Such a list
    /// must not decide which files another user sends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chosen_by: Option<String>,
}

/// One deploy of a project's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ProjectVersion {
    /// When it was deployed.
    pub at: u64,
    /// The person or commit; empty if unknown.
    pub author: String,
    /// Whether it was rolled back.
    pub rolled_back: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
pub struct VersionQuery {
    /// The index of a version; the current one when absent.
    pub version: Option<usize>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
pub struct RollbackQuery {
    /// If the project has another basis by now, nothing changes.
    pub basis: Option<String>,
    /// The risks that the caller accepts, separated by commas: `other-data`, `open-route`, `shared-data`, or the value of
    /// a refusal's choice.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub accept: String,
}

/// One version of a project's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct StoredFiles {
    /// All versions.
    pub history: ProjectHistory,
    /// The index of this version.
    pub version: usize,
    /// The Compose files come first, in their order.
    pub files: Vec<StoredFile>,
    /// The variables that only secrets use.
    pub secret_variables: Vec<String>,
    /// Why there are no files.
    pub lack: Option<String>,
    /// What a deploy of further objects must know.
    pub objects: StoredObjects,
}

/// The state of the objects that a project of manifests has stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct StoredObjects {
    /// Changes with every write of the files.
    pub basis: String,
    /// Whether several nodes have written them at the same time, and no deploy has merged them yet.
    pub is_concurrent: bool,
    /// The services that may not match the merged objects yet, and whether their own objects differed.
    pub unmerged: BTreeMap<String, bool>,
}

/// A file of a project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct StoredFile {
    /// Its path from the first Compose file's folder, or an absolute path.
    pub name: String,
    /// What it is for.
    pub kind: FileKind,
    /// Empty for a secret or a binary file.
    pub text: String,
    /// The content of a binary file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bytes: Vec<u8>,
    /// The permission bits of a mounted file.
    pub mode: Option<u32>,
}

impl StoredFile {
    /// The name of the file with the variables that came from the deploying user's shell.
    pub const SHELL: &str = "/<environment>";
}

/// What a project's file is for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum FileKind {
    Compose,
    /// It has the values for `${…}`.
    Variables,
    /// A Compose file names or mounts it.
    #[default]
    Text,
    Binary,
    /// It can be replaced, but not read.
    Secret,
}

/// Changes of a project's files.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ProjectEdit {
    /// The project's name. A new project may take it from its file.
    pub project: Option<String>,
    /// Its namespace; by default that of its name.
    pub namespace: Option<String>,
    /// The basis that the files were read with; empty for a new project. If it has changed, nothing is deployed.
    pub basis: String,
    /// The index of the version to change; the current one when absent.
    pub version: Option<usize>,
    /// New contents by name, or `null` to remove a file. A new project needs `compose.yaml`.
    pub files: BTreeMap<String, Option<String>>,
    /// New values of the variables that only secrets use, or `null` to remove one.
    pub secret_variables: BTreeMap<String, Option<String>>,
    /// Remove the project's services that the file no longer has.
    pub remove_orphans: bool,
    /// Allow several replicas to write to data that only one has used so far.
    pub yes: bool,
    /// Return the plan without changing anything.
    pub dry_run: bool,
    /// What happens to stored secrets that manifests would change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets: Option<crate::ChangedSecrets>,
    /// The risks that the caller accepts, separated by commas: `other-data`, `open-route`, `shared-data`, or the value of
    /// a refusal's choice.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub accept: String,
}

impl ProjectEdit {
    pub const COMPOSE: &str = "compose.yaml";
    pub const VARIABLES: &str = ".env";
    /// The parameter of an error's choice that names a missing file.
    pub const ADD_FILE: &str = "add_file";
}
