//! A deploy by the command line, which sends the files that it has read and answers the daemon's questions.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::{NodeId, ServiceKey, VolumeId};
use serde::{Deserialize, Serialize};

use crate::{DeployRequest, DeployedProject, ImageContent, ImageQuestion};

/// What the daemon does with the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum SubmissionStep {
    /// Says what the deploy would write, and what the client must prepare.
    #[default]
    Decide,
    /// Also predicts where replicas would go, and which risks the deploy has.
    Plan,
    /// Deploys.
    Write,
}

/// How the daemon writes a deploy of the command line.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct SubmissionQuery {
    /// What the daemon does with the files.
    #[cfg_attr(feature = "openapi", param(inline))]
    pub step: SubmissionStep,
    /// Remove services of the project that are not in the file any more.
    pub remove_orphans: bool,
    /// Allow several replicas to write to data that only one has used so far.
    pub yes: bool,
    /// The risks that the caller accepts, separated by commas.
    pub accept: String,
    /// New volumes begin empty, even in place of folders or of volumes that Swarm has left.
    pub fresh: bool,
    /// Answer as soon as the deploy is written.
    pub at_once: bool,
    /// A failed update pauses unless the file names another `failure_action`, as `dunlin compose up` needs it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_failed: bool,
    /// The longest wait for hooks, for replicas to stop, and for a renamed service to start.
    pub timeout_ms: Option<u64>,
}

/// A question that the client answers by sending the files again, or the result.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum SubmissionAnswer {
    /// Asks what the client's machine has at these paths.
    Paths(Vec<String>),
    /// Asks the client to build images.
    Builds {
        /// The namespace that gets the images.
        namespace: String,
        /// The services, by their names in the file.
        services: BTreeMap<String, ServiceKey>,
    },
    /// Asks the client to store its user's logins.
    Logins {
        /// The namespace that gets the logins.
        namespace: String,
        /// The registries of the project's images.
        registries: BTreeSet<String>,
    },
    /// The result of the steps `decide` and `plan`.
    Decided(Box<Decision>),
    /// The result of the step `write`.
    Written(Box<DeployedProject>),
    /// A hook has not succeeded, and nothing but the hooks was written.
    Halted(HaltedHook),
    /// The project has none of the objects to delete.
    Absent,
}

/// What a deploy would write.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Decision {
    /// The project, with its items, orphans and notes.
    pub project: DeployedProject,
    /// The services.
    pub request: DeployRequest,
    /// The hooks that must succeed first.
    pub hooks: Vec<ServiceKey>,
    /// Folders of bind mounts that the client creates.
    pub folders: Vec<String>,
    /// Files that the client sends.
    pub seeds: Vec<Seed>,
    /// What the tags mean. The client sends this back, so that no registry is asked twice.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<Object>>))]
    pub images: Vec<(ImageQuestion, Option<ImageContent>)>,
}

/// A file of the client's machine with which a new volume begins. The volume's node may have its own file at that path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Seed {
    /// The new volume.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub volume: VolumeId,
    /// Its node.
    pub node: NodeId,
    /// The file.
    pub path: String,
}

/// The hook at which a deploy has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HaltedHook {
    /// The hook.
    pub hook: ServiceKey,
    /// What has happened to it.
    pub why: String,
    /// Whether it still runs, and the wait has timed out.
    pub is_late: bool,
}

/// A command that runs once, as a job with the image, variables, files and networks of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct OneOff {
    /// Replaces the service's own command, unless empty.
    pub command: Vec<String>,
    /// Replaces the entry point; an empty list removes it.
    pub entrypoint: Option<Vec<String>>,
    /// Variables in addition to the service's.
    pub environment: BTreeMap<String, String>,
    /// `user[:group]` instead of the service's.
    pub user: Option<String>,
    /// A working directory instead of the service's.
    pub working_dir: Option<String>,
    /// Whether the job also publishes the service's ports.
    pub with_ports: bool,
    /// Whether the command waits for a client to attach to its input and output. Otherwise it writes to a log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub attended: bool,
    /// Labels in addition to the service's.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Linux capabilities that the container gets in addition to the service's.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cap_add: Vec<String>,
    /// Linux capabilities that the container loses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cap_drop: Vec<String>,
}

/// A signal for the program of an attended one-off run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct OneOffSignal {
    /// Its name, such as `SIGINT`.
    pub signal: String,
}
