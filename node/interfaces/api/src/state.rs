//! Export and import of the desired state.

use std::collections::BTreeMap;

use dunlin_model::{
    ImagePolicy, ItemKey, ItemKind, Queue, Quota, Rebalancing, ServiceKey, ServiceSpec,
};
use serde::{Deserialize, Serialize};

/// The desired state of a cluster, without the settings of nodes and members. It holds secrets in plain text.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SavedState {
    /// All services.
    pub services: Vec<SavedService>,
    /// Secrets and configs.
    pub items: Vec<SavedItem>,
    /// Quotas by namespace.
    pub quotas: BTreeMap<String, Quota>,
    /// Whether replicas are moved to even out nodes.
    pub rebalancing: Rebalancing,
    /// The settings of queues.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub queues: BTreeMap<String, Queue>,
    /// The list of permitted images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images: Option<ImagePolicy>,
    /// The options that admins have set, by plugin.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, BTreeMap<String, String>>))]
    pub plugin_options: BTreeMap<ServiceKey, BTreeMap<String, String>>,
    /// For an import: the risks that the caller accepts, separated by commas.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub accept: String,
}

/// A service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SavedService {
    /// The service's name.
    pub service: ServiceKey,
    /// The complete specification.
    pub spec: ServiceSpec,
    /// Its scale.
    pub replicas: u32,
    /// False if the service was stopped.
    pub running: bool,
}

/// A secret or config.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SavedItem {
    /// Secret or config.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub kind: ItemKind,
    /// Its name.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub name: ItemKey,
    /// The content in base 64.
    pub value: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Whether a service reads it that its writer may not deploy. It is then imported as `NAME.unchecked`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchecked: bool,
}

impl std::fmt::Debug for SavedItem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SavedItem({} {})", self.kind, self.name)
    }
}

/// The result of an import. Objects that already existed are unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StateImported {
    /// New services.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub services: Vec<ServiceKey>,
    /// Number of new secrets and configs.
    pub items: usize,
    /// What differs from the saved state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}
