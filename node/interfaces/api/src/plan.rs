//! The result of a dry-run deploy.

use dunlin_model::{NodeId, ServiceKey, ServiceSpec, Slot, VolumeId};
use serde::{Deserialize, Serialize};

use crate::NodeVerdict;

/// The changes that a [`crate::DeployRequest`] would make now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeployPlan {
    /// In the order of the request.
    pub services: Vec<PlannedService>,
    /// The error that the deploy gets unless it sets `accept` or `share_data`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub question: Option<crate::ErrorBody>,
    /// Warnings of admission.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The planned changes to one service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PlannedService {
    /// Which service.
    pub service: ServiceKey,
    /// Whether it is new or changes.
    pub change: PlannedChange,
    /// The current specification; absent if the service would be created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<ServiceSpec>,
    /// The specification after the deploy.
    pub after: ServiceSpec,
    /// The current scale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale_before: Option<u32>,
    /// The scale after the deploy.
    pub scale_after: u32,
    /// Hash of the specification after the deploy.
    pub revision: String,
    /// Every slot before or after the deploy, ordered.
    pub slots: Vec<PlannedSlot>,
    /// Why each node refuses the replica, if a slot cannot be placed.
    pub refusals: Vec<NodeVerdict>,
    /// Why the service does not run as its current specification asks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

/// Whether a service is new or changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PlannedChange {
    /// The service is new.
    Create,
    /// Its specification or scale changes.
    Update,
    /// The service does not change.
    Unchanged,
}

/// The planned change to one slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PlannedSlot {
    /// Which slot.
    pub slot: Slot,
    /// The planned action.
    pub step: PlannedStep,
    /// The node that would run the replica or, for a slot that stops, the node that runs it now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// That node's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// The name of the node that the replica would leave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Lower-priority replicas on that node that would be preempted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ousts: Vec<OustedReplica>,
    /// The volumes that determine the placement.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<PlannedVolume>,
    /// Whether the update changes only limits or reservations, without a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resizes: bool,
}

/// A volume that determines a slot's placement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PlannedVolume {
    /// The volume.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub volume: VolumeId,
    /// The name of the node that has the active copy, or that would create the volume.
    pub node_name: String,
    /// Whether the volume would be created.
    pub begins: bool,
    /// Names of nodes that have an unused copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unused: Vec<String>,
}

/// A replica that would be preempted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OustedReplica {
    /// The replica's service.
    pub service: ServiceKey,
    /// The replica's slot.
    pub slot: Slot,
}

/// The planned action for a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PlannedStep {
    /// The replica is unchanged.
    Keep,
    /// A new replica starts.
    Start,
    /// The replica is replaced on the same node.
    Update,
    /// The replica is replaced by one on another node.
    Move,
    /// The replica stops.
    Stop,
    /// The replica cannot be placed on any node.
    Nowhere,
}

/// Whether a stack can move from Swarm.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StackCheck {
    /// What must be mended before the stack is removed from Swarm.
    pub obstacles: Vec<String>,
    /// What the move will do.
    pub notes: Vec<String>,
}
