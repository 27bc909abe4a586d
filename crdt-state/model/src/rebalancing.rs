//! Settings for moving running replicas to balance the load of nodes.

use serde::{Deserialize, Serialize};

/// The cluster-wide rebalancing settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Rebalancing {
    /// Whether replicas move only on request.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub manual: bool,
    /// The time of the last rebalancing request, in milliseconds since the Unix epoch by the clock of the node that
    /// received it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asked: Option<u64>,
}
