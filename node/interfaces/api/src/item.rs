//! Secrets and configs.

use std::collections::BTreeMap;
use std::fmt;

use dunlin_model::{ContentId, ItemKey, NodeId, ServiceKey};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
#[serde(default)]
pub struct ItemQuery {
    /// Only items of this namespace.
    pub namespace: Option<String>,
}

/// Creates or updates a secret or config.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ItemRequest {
    /// The content, in base 64.
    pub value: String,
    /// The labels. If absent, the existing labels are kept.
    #[serde(default)]
    pub labels: Option<BTreeMap<String, String>>,
    /// `true` if the item must exist, `false` if it must not; no condition if absent.
    #[serde(default)]
    pub existing: Option<bool>,
}

/// Settles a secret that several nodes have written at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SecretChoice {
    /// `true` puts the newest value that has lost in force; `false` keeps the value in force. The others are deleted.
    pub other: bool,
}

impl fmt::Debug for ItemRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ItemRequest(..)")
    }
}

/// Secrets or configs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ItemList {
    /// Ordered by name.
    pub items: Vec<ItemSummary>,
}

/// A summary of a secret or config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ItemSummary {
    /// Its full name.
    pub name: ItemKey,
    /// Version counter.
    pub version: u64,
    /// Identifies the content.
    pub content: ContentId,
    /// When the item was last updated, in milliseconds since the Unix epoch.
    pub updated: u64,
    /// Its labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The services that use the item.
    #[serde(default)]
    pub used_by: Vec<ServiceKey>,
}

/// A secret or config in full. A secret's value is never sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ItemDetail {
    /// The summary.
    #[serde(flatten)]
    pub summary: ItemSummary,
    /// A config's content, in base 64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The nodes that a secret was sealed to when it was written. Other nodes have received its key since.
    #[serde(default)]
    pub sealed_to: Vec<NodeId>,
    /// Whether the answering node can decrypt the item.
    pub opens_here: bool,
}
