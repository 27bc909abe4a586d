//! What a container engine reports about its own volumes.

use std::collections::BTreeMap;

use dunlin_state::model::Lineage;
use serde::{Deserialize, Serialize};

/// What a node's container engine has of the names that it was asked about.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EngineVolumes {
    pub is_in_swarm: bool,
    pub volumes: BTreeMap<String, EngineVolume>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EngineVolume {
    pub stack: Option<String>,
    /// Whether it is a plain folder that the daemon can read.
    pub is_folder: bool,
    /// A running container that writes to it, and is none of the cluster's.
    pub writer: Option<String>,
    /// Whether the cluster has taken it over before.
    pub was_adopted: bool,
    /// When a file in it was last written, in milliseconds since the Unix epoch.
    pub written: u64,
}

impl EngineVolume {
    pub fn is_newer_than(&self, line: &Lineage) -> bool {
        /// The last write before a move and the move itself have the times of two clocks.
        const SKEW_MS: u64 = 5_000;
        self.written > line.since.saturating_add(SKEW_MS)
    }
}
