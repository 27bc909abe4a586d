//! Disks that no longer take writes, as their node reports them.

use serde::{Deserialize, Serialize};

use super::{NodeReport, VolumeId};

/// Ordered by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskCause {
    /// The disk works, but has next to no free space.
    Full,
    /// A write has not returned, and the device completes no others.
    Hangs,
    /// Writes end with an error, as on a file system that has turned read-only. Also any cause of a later release.
    #[serde(other)]
    Fails,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFault {
    /// A directory on the disk, which names it for people: at most [`Self::MAX_PATH`] bytes.
    pub path: String,
    /// Whether the data directory lies on the disk. Every volume of the node depends on that one.
    pub has_state: bool,
    /// For another disk: the volumes and folders whose data or standby copy lies on it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeId>,
    pub cause: DiskCause,
    /// When the node noticed the fault, in milliseconds since the Unix epoch by its own clock.
    pub since: u64,
}

impl DiskFault {
    /// Maximum number of faults in one report.
    pub const MAX: usize = 16;
    pub const MAX_PATH: usize = 256;

    /// Whether the disk fails or hangs, and is not merely full.
    pub fn is_broken(&self) -> bool {
        self.cause != DiskCause::Full
    }
}

impl NodeReport {
    /// The fault of the disk with the data directory.
    pub fn state_disk_fault(&self) -> Option<&DiskFault> {
        self.disk_faults.iter().find(|fault| fault.has_state)
    }

    /// The worst fault among the disks that a volume or its standby copy needs on this node.
    pub fn disk_fault(&self, volume: &VolumeId) -> Option<&DiskFault> {
        let faults = self.disk_faults.iter();
        faults
            .filter(|fault| fault.has_state || fault.volumes.contains(volume))
            .max_by_key(|fault| fault.cause)
    }
}
