//! Maintenance windows of nodes.

use serde::{Deserialize, Serialize};

/// A maintenance window: the node is drained, and takes work again automatically afterwards.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Window {
    /// When the window opens.
    pub opens: Opens,
    /// The window's duration, in milliseconds.
    pub lasts_ms: u64,
}

/// When a window opens.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Opens {
    /// Once, at this instant, in milliseconds since the Unix epoch.
    At(u64),
    /// On a recurring schedule.
    Cron {
        /// Five fields as in crontab, or six with seconds before them.
        cron: String,
        /// A time zone name from the IANA database.
        timezone: String,
    },
}

impl Window {
    /// The longest time for which a window is open, in milliseconds: a week.
    pub const MAX_LASTS_MS: u64 = 7 * 86_400_000;

    /// The shortest window, in milliseconds: a minute, which is just enough to move the work elsewhere.
    pub const MIN_LASTS_MS: u64 = 60_000;

    pub const MAX_PER_NODE: usize = 16;

    /// A short id derived from the window's content, so that it is the same on every node.
    pub fn id(&self) -> String {
        let text = serde_json::to_vec(self).unwrap_or_default();
        let hash = blake3::hash(&text);
        data_encoding::HEXLOWER.encode(&hash.as_bytes()[..ID_BYTES])
    }
}

/// Short, since a node has few windows.
const ID_BYTES: usize = 3;
