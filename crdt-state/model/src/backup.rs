//! Backup policies and records of volume backups.

use serde::{Deserialize, Serialize};

use super::{NodeId, Position, Schedule, VolumeId};

/// The namespace of the secrets that hold the credentials of backup targets; each is named after its target. Every
/// member may read them, because any member may hold the data or be the last one left.
pub const BACKUP_TARGETS: &str = "dunlin-backups";

/// What the last recovery of a cluster has left to do. It is the config [`Self::key`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnfinishedRecovery {
    /// If there are any, the recovery is finished once none of them is stopped.
    pub stopped: Vec<super::ServiceKey>,
    pub lacking: Vec<String>,
}

impl UnfinishedRecovery {
    pub fn key() -> super::ItemKey {
        super::ItemKey::new("dunlin-recovery", "unfinished").expect("the name is valid")
    }

    pub fn read(stored: &[u8]) -> Option<Self> {
        serde_json::from_slice(stored).ok()
    }
}

/// The newest backup of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMark {
    /// When it was made, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The latest scheduled time for which a backup was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due: Option<u64>,
    /// The target that stores the backup.
    pub target: String,
    /// The member whose disk has the backup, if it is not stored outside the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The last verification of any backup of the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<Box<Verification>>,
    /// The backup against which the node checks its disk: one that the disk is behind, or else the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<Box<Checkpoint>>,
}

/// How far a node's disk had come when it was backed up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The id of the backup.
    pub id: String,
    /// In milliseconds since the Unix epoch.
    pub at: u64,
    /// The line that must continue the backup. A restore or a person's confirmation begins another.
    pub line: u32,
    pub position: Position,
}

/// A backup that a node has reported earlier, and no longer knows. Its peers remind it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgottenBackup {
    pub node: NodeId,
    pub volume: VolumeId,
    pub mark: BackupMark,
}

impl ForgottenBackup {
    /// The most that one report lists. Others follow once their nodes know these.
    pub const MAX: usize = 32;
}

/// How a volume is backed up.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupPolicy {
    /// When backups run. Missed backups are caught up with a single run, regardless of the schedule's rules for jobs.
    pub schedule: Schedule,
    /// The name of the target; optional if there is only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Which backups are kept; all when empty.
    pub keep: KeepBackups,
    /// Command that runs alongside a replica before the data is copied. The copy waits for it to succeed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<String>,
    /// Command that runs alongside a replica after the copy, even if the copy failed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// Whether the volume is saved without the other volumes of its services.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub alone: bool,
    /// How its backups are verified.
    #[serde(skip_serializing_if = "VerifyPolicy::is_empty")]
    pub verify: VerifyPolicy,
}

impl BackupPolicy {
    /// Maximum number of volumes with a backup policy in one service.
    pub const MAX: usize = 32;

    /// The schedule of volumes that have none of their own, unless a user sets another.
    pub fn nightly() -> Self {
        Self {
            schedule: Schedule {
                cron: "0 3 * * *".to_owned(),
                ..Schedule::default()
            },
            keep: KeepBackups {
                last: Some(5),
                daily: Some(7),
                weekly: Some(4),
                monthly: Some(6),
                ..KeepBackups::default()
            },
            ..Self::default()
        }
    }
}

/// How many backups are kept: the most recent ones, and the newest of each hour, day, week, month and year.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KeepBackups {
    /// Number of most recent backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<u32>,
    /// Number of hourly backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hourly: Option<u32>,
    /// Number of daily backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub daily: Option<u32>,
    /// Number of weekly backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weekly: Option<u32>,
    /// Number of monthly backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub monthly: Option<u32>,
    /// Number of yearly backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub yearly: Option<u32>,
}

/// How the backups of a volume are verified.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VerifyPolicy {
    /// When the newest backup is restored into scratch space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Schedule>,
    /// Command that runs on the restored data in the service's image, and must succeed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
}

impl VerifyPolicy {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The result of restoring a backup into scratch space.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Verification {
    /// When it ended, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The backup's id; empty if none was found.
    pub backup: String,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
}

impl Verification {
    /// Shortens the texts, because every node stores them.
    pub fn new(at: u64, backup: &str, fault: Option<&str>) -> Self {
        let short = |text: &str| text.chars().filter(|c| !c.is_control()).take(200).collect();
        Self {
            at,
            backup: short(backup),
            fault: fault.map(short),
        }
    }
}
