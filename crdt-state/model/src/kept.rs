//! Data that a node keeps after it was removed or replaced.

use serde::{Deserialize, Serialize};

use crate::{CopyKind, Lineage, VolumeId};

/// The entries in a node's register. A node that keeps more lists them when it is asked.
pub const MAX_KEPT: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeptData {
    pub volume: VolumeId,
    pub generation: u64,
    /// When it was removed, in milliseconds since the Unix epoch. Volumes that were replaced together have the same.
    pub at: u64,
    #[serde(default)]
    pub kind: CopyKind,
    #[serde(default)]
    pub lineage: Lineage,
    /// Only the record of the removal is left.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
}

impl KeptData {
    /// Whether it is an older copy that has made way for a standby copy. It may have the only copy of some writes.
    pub fn is_aside(&self) -> bool {
        self.kind == CopyKind::Superseded
    }

    /// Whether this records the removal of the volume to which a copy of that line belongs.
    pub fn ends(&self, line: &Lineage) -> bool {
        self.kind == CopyKind::Removed
            && !self.lineage.is_unknown()
            && line.generation <= self.generation
            && (line.since < self.at
                || line.line == self.lineage.line
                || self.lineage.descends_from(line))
    }
}
