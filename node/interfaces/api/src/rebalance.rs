//! Rebalancing: moving replicas to even out the use of nodes.

use dunlin_model::{ServiceKey, Slot};
use serde::{Deserialize, Serialize};

/// The moves that rebalancing would make now, and whether it is active.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RebalancePlan {
    /// Whether replicas move automatically once the cluster has been quiet for a while.
    pub automatic: bool,
    /// When a manually requested rebalance ends; absent if none was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_until: Option<u64>,
    /// Number of replicas that are moving now.
    pub moving: u32,
    /// The planned moves, in order.
    pub moves: Vec<PlannedMove>,
    /// Whether more moves would follow those listed.
    pub more: bool,
    /// Node utilisation before and after the moves.
    pub nodes: Vec<NodeUse>,
    /// Services that would not be moved.
    pub stays: Vec<StayingService>,
}

/// A replica that would be moved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PlannedMove {
    /// The replica's service.
    pub service: ServiceKey,
    /// The replica's slot.
    pub slot: Slot,
    /// The name of the node that it runs on.
    pub from: String,
    /// The name of the node that it would run on.
    pub to: String,
    /// The reason for the move.
    pub why: String,
}

/// A node's utilisation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeUse {
    /// Its name.
    pub name: String,
    /// Replicas now.
    pub replicas_before: u32,
    /// Replicas after the moves.
    pub replicas_after: u32,
    /// Current utilisation of the node's scarcest resource, in parts per million.
    pub full_before_ppm: u32,
    /// Utilisation after the moves, in parts per million.
    pub full_after_ppm: u32,
}

/// A service that would not be moved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StayingService {
    /// The service.
    pub service: ServiceKey,
    /// Why the service is not moved.
    pub why: String,
}

/// Starts or configures rebalancing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct RebalanceRequest {
    /// Whether replicas move automatically; unchanged if absent.
    pub automatic: Option<bool>,
    /// Whether to rebalance now.
    pub now: bool,
}
