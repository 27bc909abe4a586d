//! Namespaces and their quotas.

use dunlin_model::{Excess, Quota, Usage};
use serde::{Deserialize, Serialize};

/// Every namespace that has services or a quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceList {
    /// Ordered by name.
    pub namespaces: Vec<NamespaceSummary>,
}

/// One namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceSummary {
    /// Its name.
    pub name: String,
    /// How many services it has.
    pub services: u32,
    /// Total resources that the services request.
    pub usage: Usage,
    /// The quota; unlimited when empty.
    pub quota: Quota,
    /// The limits that are exceeded. Running replicas are not stopped for this, but none are added.
    pub over: Vec<Excess>,
    /// What admins have granted it.
    #[serde(default)]
    pub rights: crate::NamespaceRights,
}
