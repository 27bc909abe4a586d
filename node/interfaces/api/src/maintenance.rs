//! Maintenance windows of nodes.

use dunlin_model::Window;
use serde::{Deserialize, Serialize};

/// A node's maintenance windows. The node is drained during a window and returns automatically afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Maintenance {
    /// All windows.
    pub windows: Vec<NamedWindow>,
    /// When the open window ends, by the clock of the answering node; absent if none is open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<u64>,
    /// When the next window opens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
}

/// A window with the id by which it can be removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamedWindow {
    /// The id, derived from the window's definition.
    pub id: String,
    /// When the window is open.
    pub window: Window,
}

/// Changes a node's maintenance windows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct MaintenanceRequest {
    /// Windows to add.
    pub add: Vec<Window>,
    /// Ids of the windows to remove.
    pub remove: Vec<String>,
}
