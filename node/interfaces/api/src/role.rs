//! Roles of members.

use serde::{Deserialize, Serialize};

/// Changes a member's role. The member need not join again.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct RoleRequest {
    /// `node`, `viewer`, `operator`, `operator:NAMESPACE[,…]` or `admin`.
    pub role: String,
    /// Change nothing if this many other reachable members already have the role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub up_to: Option<u32>,
    /// Allow the change even if no remaining member could make changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// The role that a member has now.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct RoleResponse {
    /// Whether the role changed.
    pub changed: bool,
    /// Its role.
    pub role: String,
    /// Number of reachable admin members.
    pub admins: u32,
    /// Why the member does not have the role yet; absent once it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub later: Option<String>,
    /// Whether the role is overdue: the member is reachable and should have it by now.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stuck: bool,
}
