//! The faults that nodes report of their disks.

use dunlin_state::model::{DiskFault, NodeId, VolumeId};

use super::Cluster;

impl Cluster {
    /// The worst fault among the disks that a volume or its standby copy needs on a node.
    pub(crate) fn disk_fault(&self, node: NodeId, volume: &VolumeId) -> Option<&DiskFault> {
        self.register(node)?.report.disk_fault(volume)
    }

    /// The fault of the disk with a node's data directory.
    pub(crate) fn state_disk_fault(&self, node: NodeId) -> Option<&DiskFault> {
        self.register(node)?.report.state_disk_fault()
    }
}
