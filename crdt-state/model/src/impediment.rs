//! What keeps a node that answers from serving with its data.

use serde::{Deserialize, Serialize};

/// A node's report that it cannot serve with the active data of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impediment {
    pub cause: HostFault,
    /// When the node noticed it, in milliseconds since the Unix epoch by its own clock.
    pub since: u64,
    pub stage: YieldStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostFault {
    DiskFails,
    DiskHangs,
    DiskFull,
    NoEngine,
    /// A standby copy has writes that the data lacks.
    Reverted,
    /// A cause of a later release.
    #[serde(other)]
    Other,
}

/// How far a node has gone in leaving its data to a standby copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum YieldStage {
    /// Replicas that run may go on.
    Noticed,
    /// The replicas stop, and their votes expire.
    Halted,
    /// Nothing writes any more, and the standby copy gets the last writes.
    HandsOver,
    /// The data counts as lost.
    Yielded,
}

impl HostFault {
    /// Says what is wrong with the node of this name.
    pub fn describe(self, node: &str) -> String {
        match self {
            Self::DiskFails => format!("the disk of {node} refuses writes"),
            Self::DiskHangs => format!("the disk of {node} hangs"),
            Self::DiskFull => format!("the disk of {node} is full"),
            Self::NoEngine => format!("the container engine of {node} does not answer"),
            Self::Reverted => format!("{node} has gone back to older data"),
            Self::Other => format!("{node} cannot serve"),
        }
    }

    /// Whether no move can bring the newest data to another node.
    pub fn prevents_move(self) -> bool {
        matches!(self, Self::DiskFails | Self::DiskHangs | Self::Reverted)
    }
}

impl super::HeldVolume {
    pub fn is_reverted(&self) -> bool {
        self.impediment
            .is_some_and(|it| it.cause == HostFault::Reverted)
    }

    /// The impediment, if the node has reached this stage because of it.
    pub fn reached(&self, stage: YieldStage) -> Option<Impediment> {
        self.impediment.filter(|it| it.stage >= stage)
    }
}
