//! Joining another cluster.

use serde::{Deserialize, Serialize};

/// Asks a daemon that runs nothing and knows no other node to join another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JoinRequest {
    /// A ticket of that cluster. `auto` or `auto:CLUSTER` agrees to join a cluster on the LAN that admits the node, and
    /// `none` withdraws that.
    pub ticket: String,
}

/// A node's cluster, and the result of its last attempt to join another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JoinStatus {
    /// The cluster.
    pub cluster: String,
    /// Whether the cluster has admitted the node. Until then the node keeps presenting its ticket.
    pub member: bool,
    /// Why the node returned to its previous cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
}
