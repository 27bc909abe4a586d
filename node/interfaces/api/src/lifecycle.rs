//! Changes of services that take several steps. The node finishes or undoes them, even if the caller leaves.

use dunlin_model::{ItemKey, ServiceKey, VolumeId};
use serde::{Deserialize, Serialize};

use crate::{DeployedService, PendingStop};

/// A volume to copy into a new one on the same node, once its replica has stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeInheritance {
    /// The volume of the replaced service.
    pub from: VolumeId,
    /// The volume of its successor.
    pub to: VolumeId,
    /// The node's name.
    pub node: String,
}

/// The result of a replacement or an update.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct DeployReport {
    /// Whether the desired state changed.
    pub changed: bool,
    /// The services with their new revisions.
    pub services: Vec<DeployedService>,
    /// Notes for the user.
    pub notes: Vec<String>,
}

/// Stops or removes services, dependents before their dependencies, and then removes what they used.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct TeardownRequest {
    /// The services.
    pub services: Vec<ServiceKey>,
    /// Remove the services instead of stopping them.
    pub remove: bool,
    /// End all services together, and wait for their replicas only if volumes are removed.
    pub at_once: bool,
    /// The longest wait for all replicas to stop; by default the `stop_grace_period` and 20 s for each stage.
    pub timeout_ms: Option<u64>,
    /// Secrets to remove, unless another service uses them.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub secrets: Vec<ItemKey>,
    /// Configs to remove, unless another service uses them.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub configs: Vec<ItemKey>,
    /// Volumes to remove.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub volumes: Vec<VolumeId>,
    /// Delete the volumes' data at once instead of keeping it for a day.
    pub now: bool,
}

/// What a teardown has removed besides its services.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct TeardownReport {
    /// The removed secrets.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub secrets: Vec<ItemKey>,
    /// The removed configs.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub configs: Vec<ItemKey>,
    /// The volumes that are gone from all nodes.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub volumes: Vec<VolumeId>,
    /// What was kept, and why.
    pub notes: Vec<String>,
    /// The replicas on nodes that are down. The teardown does not wait for them.
    pub away: Vec<PendingStop>,
}

/// Derives new specifications from the present ones, without undoing a concurrent deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UpdateRequest {
    /// The services.
    pub services: Vec<ServiceKey>,
    /// What changes in each.
    pub change: ServiceChange,
    /// Allow several replicas to write to data that only one has used so far.
    #[serde(default)]
    pub share_data: bool,
    /// The risks that the caller accepts, separated by commas: `other-data`, `open-route`, `shared-data`, or the value of
    /// a refusal's choice.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub accept: String,
}

/// A change of one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ServiceChange {
    /// Restart the replicas as in a rollout.
    Restart {
        /// Take the newest image of the tag, if its registry answers.
        pull: bool,
    },
    /// Replace the containers with new ones, in a rollout.
    Recreate,
    /// Restart with the newest image of the tag; refused if that is unknown.
    NewestImage,
    /// Run this image.
    Image(String),
    /// Return to the specification of this revision.
    Revision(String),
}
