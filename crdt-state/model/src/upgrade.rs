//! An upgrade of all daemons, and each node's progress.

use serde::{Deserialize, Serialize};

/// The files to which all nodes upgrade.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Upgrade {
    /// Set by the node that accepts the upgrade. It differs for each attempt.
    pub id: u64,
    /// At most one program and one package for each architecture.
    pub files: Vec<UpgradeFile>,
    /// Milliseconds for which a new daemon must be healthy before its program is installed.
    pub monitor_ms: u64,
    /// Whether a node may change to an earlier version.
    pub downgrade: bool,
}

impl Upgrade {
    pub const MAX_FILES: usize = 16;
    pub const MAX_MONITOR_MS: u64 = 3_600_000;
}

/// A program, or a Debian package of one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct UpgradeFile {
    /// The architecture as nodes report it: `amd64`, `arm64`, …
    pub arch: String,
    /// Whether it is a Debian package.
    pub package: bool,
    /// Its BLAKE3 hash, in hexadecimal.
    pub digest: String,
    /// Its size in bytes.
    pub size: u64,
}

impl UpgradeFile {
    pub const MAX_BYTES: u64 = 1 << 30;
}

/// A node's step in an upgrade.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum UpgradePhase {
    /// The node fetches its file from another one.
    #[default]
    Fetching,
    /// It waits for its turn.
    Ready,
    /// It has announced its turn.
    Next,
    /// It runs the new program on trial.
    Trying,
    /// The new program is installed and runs.
    Done,
    /// The new program has failed here, and the previous one runs.
    Failed,
    /// The new program has failed on another node.
    Stopped,
    /// The host takes no upgrades from its cluster.
    Declined,
    /// None of the files suits the host.
    Skipped,
    /// The node has not reported a step that this release knows.
    #[serde(other)]
    Unknown,
}

impl UpgradePhase {
    pub fn is_over(self) -> bool {
        matches!(
            self,
            Self::Done | Self::Failed | Self::Stopped | Self::Declined | Self::Skipped
        )
    }

    /// Whether the daemon may be restarting.
    pub fn has_turn(self) -> bool {
        matches!(self, Self::Next | Self::Trying)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeReport {
    pub id: u64,
    pub phase: UpgradePhase,
    /// Why the node waits or has given up.
    pub reason: String,
    /// One bit for each file of the upgrade that the node can send.
    pub files: u16,
}
