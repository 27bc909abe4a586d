//! Deploys a Compose project from an archive of the Compose file and the files that it references.

use dunlin_model::{ItemKey, ItemKind, ServiceKey};
use serde::{Deserialize, Serialize};

use crate::{DeployPlan, DeployedService};

/// The media type of the archive. It may be absent on the Unix socket.
pub const ARCHIVE_TYPE: &str = "application/x-tar";

/// Options of a deploy. The names match the command-line flags, and multiple values are separated by commas.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct ProjectQuery {
    /// Name of the project, which overrides `name:` in the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project_name: Option<String>,
    /// The namespace for the services; by default the project's namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The folder on the node against which relative bind-mount paths are resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// The Compose files in the archive; by default `compose.yaml` or the like, with its override.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// Files of variables in the archive, in place of `.env`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub env_file: Option<String>,
    /// Also deploy services with these profiles; `*` for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// Deploy only these services and their dependencies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub only: Option<String>,
    /// With `only`, skip the dependencies.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_deps: bool,
    /// Remove services of the project that are not in the file any more.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub remove_orphans: bool,
    /// When to resolve image tags in their registries.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(inline))]
    pub pull: Option<PullWhen>,
    /// Update only this many slots of each service, or the nodes that meet this constraint, until the rollout is promoted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(inline))]
    pub canary: Option<dunlin_model::Canary>,
    /// Allow several replicas to write to data that only one has used so far.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub yes: bool,
    /// Return the plan without changing anything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Objects of Kubernetes' manifests to leave out, as `KIND/NAME` or `KIND`, separated by commas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skip: Option<String>,
    /// What happens to stored secrets that manifests would change; when absent, a project with data is refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(inline))]
    pub secrets: Option<ChangedSecrets>,
    /// The risks that the caller accepts, separated by commas: `other-data`, `open-route`, `shared-data`, or the value of
    /// a refusal's choice.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub accept: String,
}

/// What a deploy of manifests does with secrets that the cluster has already.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ChangedSecrets {
    /// The stored values stay.
    Keep,
    /// Those of the manifests replace them.
    Replace,
}

/// When to resolve image tags in their registries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PullWhen {
    /// Always, even for tags that are already deployed.
    Always,
    /// Only for new tags that the node does not have.
    Missing,
    /// Never. An image that the node does not have is refused.
    Never,
}

/// The response to a Compose deploy. The changes are on this node's disk and are spreading to the other nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeployedProject {
    /// The project's name.
    pub project: String,
    /// The namespace of the project's services.
    pub namespace: String,
    /// Whether the desired state changed or, in a dry run, would change.
    pub changed: bool,
    /// The services, in the order of the file.
    pub services: Vec<DeployedService>,
    /// The secrets and configs that the file defines.
    pub items: Vec<DeployedItem>,
    /// Services of the project that are not in the file any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub orphans: Vec<ServiceKey>,
    /// Whether the node removes the orphans once the file's services are ready or the wait for them times out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removes_orphans: bool,
    /// Notes for the user, including warnings about the file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The result of a dry run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<DeployPlan>,
    /// The parts of those notes that are warnings about a line of a file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<FileWarning>,
}

/// A setting of a file that is deployed, but not exactly as written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FileWarning {
    /// The position of its whole text in `notes`, from 0.
    pub note: usize,
    /// The file's name.
    pub file: String,
    /// The line, from 1; 0 if the warning concerns the whole file.
    pub line: u32,
    /// The warning, without its place and excerpt.
    pub text: String,
}

/// A secret or config after a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeployedItem {
    /// Secret or config.
    pub kind: ItemKind,
    /// Its full name.
    pub name: ItemKey,
    /// Whether the item is new or its content changed.
    pub changed: bool,
    /// Whether the item is new.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_new: bool,
    /// In a plan: the config that is mounted in its place now. Each content of a mounted file has a name of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<ItemKey>,
    /// In a plan: the changed lines of a config. Each begins with `+`, `-` or a space, or with `@` for a heading.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lines: Vec<String>,
}

/// One answer to a question: a parameter to add when repeating the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AnswerChoice {
    /// The parameter, such as `project_name`.
    pub parameter: String,
    /// Its value.
    pub value: String,
    /// The effect of this choice.
    pub meaning: String,
}

/// An error in a Compose file or in a file that it references.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FileFault {
    /// The file's name.
    pub file: String,
    /// The line, from 1; 0 if the error concerns the whole file.
    pub line: u32,
    /// The column in characters, from 1.
    pub column: u32,
    /// The key path, such as `services.web.ports[0]`.
    pub path: String,
    /// A description of the error.
    pub message: String,
    /// A suggested fix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The source line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excerpt: Option<String>,
}
