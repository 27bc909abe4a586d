//! Rights of namespaces, pools of nodes, and roles.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The result or the plan of a change of rights.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RightsChange {
    /// Whether anything has changed, or would.
    pub changed: bool,
    /// Its consequences.
    pub notes: Vec<String>,
    /// The nodes that run replicas of the namespace and have not confirmed its rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed: Vec<String>,
}

/// The pools of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PoolList {
    /// By name.
    pub pools: BTreeMap<String, Pool>,
}

/// Nodes that may run the same namespaces.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Pool {
    /// Their names.
    pub nodes: Vec<String>,
    /// The namespaces that have services or rights, and run there.
    pub namespaces: Vec<String>,
}

/// The nodes to move to a pool.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PoolRequest {
    /// Names or ids.
    pub nodes: Vec<String>,
}

/// The presets, and the roles that admins have defined.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RoleList {
    /// By name.
    pub roles: BTreeMap<String, RoleVerbs>,
}

/// What a role may do.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RoleVerbs {
    /// Of read, logs, variables, scale, run, secrets, deploy, exec, data, nodes and host.
    pub verbs: Vec<String>,
}

/// A question about a right.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
pub struct PermissionQuery {
    /// The name of a user or token.
    pub who: String,
    /// A verb of roles.
    pub verb: String,
    /// Where.
    pub namespace: String,
}

/// The answer to a question about a right.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Permission {
    /// The decision.
    pub allowed: bool,
    /// Why.
    pub reason: String,
}

/// An OpenID provider to check.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ProviderCheck {
    /// Its address.
    pub issuer: String,
}
