//! Volume backups and backup targets.

use dunlin_model::{CopyKind, DataCopy, Lineage, NodeId, ServiceKey, Verification, VolumeId};
use serde::{Deserialize, Serialize};

/// A location that stores backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupTarget {
    /// The target's name in the cluster.
    pub name: String,
    /// The address in `restic` syntax, or `node:NAME`, without credentials.
    pub address: String,
    /// Whether the answering node has the credentials for this target.
    pub opens_here: bool,
    /// Whether the answering node has no key on purpose, and reaches the target through an admin's or operator's node.
    #[serde(default)]
    pub is_relayed: bool,
    /// The member that stores the backups, for `node:NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub node: Option<NodeId>,
    /// Why that member cannot be used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// When volumes without a schedule of their own are saved here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// Whether Dunlin has created it for the default backups, because no user had added a target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_automatic: bool,
}

/// The backup targets, ordered by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupTargetList {
    /// The targets.
    pub targets: Vec<BackupTarget>,
}

/// The backups of volumes that have no schedule of their own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct DefaultBackups {
    /// Their policy, without commands; absent turns them off.
    pub policy: Option<dunlin_model::BackupPolicy>,
}

/// Takes a project back to the version and the data before its last update.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct DataRollbackRequest {
    /// The id of the first backup in an earlier answer. Without it nothing changes, and the answer says what would.
    pub backup: Option<String>,
    /// The risks that the caller accepts, separated by commas.
    pub accept: String,
}

/// A rollback with data.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct DataRollback {
    /// The backups that it restores. All later writes are given up.
    pub backups: Vec<Backup>,
    /// The result, once it is done.
    pub report: Option<crate::DeployReport>,
    /// Whether the services are rolled back already, and keep their version.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_data: bool,
}

/// A new backup target.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct BackupTargetRequest {
    /// `s3:https://HOST/BUCKET`, `sftp:USER@HOST:/FOLDER`, `rest:https://HOST/`, `/FOLDER` or `node:NAME`.
    pub address: String,
    /// The passphrase of an existing repository. If absent, a new repository gets a generated passphrase.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passphrase: Option<String>,
    /// The id of an access key, or the user of a REST server.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// The secret of the access key, or the user's password.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub password: String,
    /// The bucket's region, if its host name does not include it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub region: String,
    /// The session token of a temporary access key.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub session_token: String,
    /// Whether to fail if there is no repository, instead of creating one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub existing: bool,
}

impl std::fmt::Debug for BackupTargetRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BackupTargetRequest(..)")
    }
}

/// The result of adding a backup target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupTargetAdded {
    /// The target's name in the cluster.
    pub name: String,
    /// The target's address.
    pub address: String,
    /// The new passphrase. It is shown here and never again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase: Option<String>,
    /// Number of backups that the target already holds.
    pub backups: usize,
    /// Whether the target has refused a test file, so that it may only be good for restores.
    #[serde(default)]
    pub read_only: bool,
}

/// A backup target that has got a new repository. A repeated request gets the same answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupTargetReplaced {
    pub name: String,
    pub address: String,
    pub passphrase: String,
    /// The repository that has the earlier backups.
    pub earlier_address: String,
    pub earlier_passphrase: String,
}

/// A backup of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Backup {
    /// The volume that was backed up.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub volume: VolumeId,
    /// The backup's id in the repository, also valid for `restic`.
    pub id: String,
    /// The name of the target that holds the backup.
    pub target: String,
    /// When the backup was made.
    pub at: u64,
    /// The scheduled time; absent for a manual backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due: Option<u64>,
    /// Number of files.
    pub files: u64,
    /// Size of the files.
    pub bytes: u64,
    /// Bytes that the backup added to the repository.
    pub added: u64,
    /// The cluster that has made it; absent if the backup does not name it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The origin of the data, as one word.
    #[serde(default, skip_serializing_if = "Lineage::is_unknown")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub lineage: Lineage,
    /// Whether a restore made it before it changed some files. It is then restored only by its id.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub safety: bool,
    /// All 64 digits of the id.
    #[serde(default)]
    pub full_id: String,
    /// The other volumes that were saved at the same moment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub with: Vec<VolumeId>,
    /// Whether the backup of one of those volumes is missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// For the volume of a global service: the name of the node whose data this is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Whether another cluster has made it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub foreign: bool,
    /// The volume's last verification, if it was of this backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<Verification>,
    /// The volumes of the project's other services that were saved at the same moment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub project: Vec<VolumeId>,
    /// For a backup before an update: the revisions that the project's services had.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before_update: Vec<String>,
    /// Whether the volumes of its set were removed, so that no schedule thins it out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// What only the pruning of backups reads, on the node that has listed them.
    #[serde(skip)]
    pub progress: Option<dunlin_model::Progress>,
}

impl Backup {
    pub fn as_copy(&self) -> DataCopy {
        DataCopy {
            id: self.id.clone(),
            kind: if self.safety {
                CopyKind::SafetyBackup
            } else {
                CopyKind::Backup
            },
            place: self.target.clone(),
            cluster: self.cluster.clone(),
            lineage: self.lineage.clone(),
            at: self.at,
        }
    }
}

/// Which backups to list.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct BackupQuery {
    /// Only backups of this volume, named `namespace/name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// Only backups in this target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}

/// Backups, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupList {
    /// The backups.
    pub backups: Vec<Backup>,
    /// Errors from targets that could not be read. Their backups are missing from the list.
    pub faults: Vec<String>,
    /// Backups that are missing from the list because their own file is damaged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
}

/// Selects the target for a backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct BackupOrder {
    /// Whether to fail if the other volumes of its project cannot be saved.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub whole: bool,
    /// For the volume of a global service: the node whose data is saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The target's name; by default that of the volume's policy, or the only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}

/// How thoroughly to check a backup target.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct BackupCheck {
    /// Whether to read all data, not only the metadata.
    pub all: bool,
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupChecked {
    /// The target's name.
    pub target: String,
    /// The problems found; empty if the target is intact.
    pub faults: Vec<String>,
}

/// Selects the backup to restore and its destination.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct RestoreOrder {
    /// The name of the target that holds the backup; all targets are searched by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The backup's id or a unique prefix of it; the newest backup by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Selects the newest backup made at or before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
    /// The node to restore to. Defaults to the node that has the volume if it is reachable, or else one that can run its services.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Only this file or folder of the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Another volume to restore into, named `namespace/name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Also restores the volumes that were saved at the same moment, all or none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub set: bool,
    /// Further volumes of the namespace to restore on the same node, separated by commas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub also: Option<String>,
    /// Further volumes to restore afterwards with their sets, as `NAMESPACE/NAME` or `NAMESPACE/NAME=ID`, separated by
    /// commas. The node then finishes all of them without the client, and sends one result for each set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub then: Option<String>,
    /// The `basis` of each volume as the caller saw it, separated by commas. The request is refused if one has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<String>,
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestoredVolume {
    /// The volume that has the data now.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub volume: VolumeId,
    /// The node that has the volume.
    pub node_name: String,
    /// The backup that was restored.
    pub backup: Backup,
    /// Files that were written.
    pub files: u64,
    /// Bytes that were written.
    pub bytes: u64,
    /// A backup of the previous data, if only part of the volume was restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Backup>,
    /// Whether the previous data is kept for a day, so that `dunlin rollback VOLUME` can restore it.
    #[serde(default)]
    pub kept: bool,
}

/// The state that a new cluster recovered from the backups of a lost cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Recovered {
    /// Services that were deployed.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub services: Vec<ServiceKey>,
    /// Volumes that were restored.
    pub volumes: Vec<RestoredVolume>,
    /// Number of secrets, configs and quotas.
    pub items: usize,
    /// Services that stay stopped, because something that they need is lacking.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub stopped: Vec<ServiceKey>,
    /// What did not come back, with advice. The recovery is whole only if this is empty.
    #[serde(default)]
    pub lacking: Vec<String>,
    /// What differs from the lost cluster.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The people, tokens and settings that came back.
    #[serde(default)]
    pub settings: Vec<String>,
}

/// The result for the volume that a request names, and for the others of its set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithSet<T> {
    /// The result for the named volume.
    #[serde(flatten)]
    pub named: T,
    /// The results for the other volumes.
    #[serde(default = "Vec::new", skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<T>,
}

/// Selects what a recovery brings back.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct RecoverOrder {
    /// The target that has the desired state; all by default. Volumes are always searched in all targets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// Recovers the cluster that has made this backup, as it was then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Recovers the cluster as it was at this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
    /// Changes nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// The risks that the caller accepts, separated by commas.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub accept: String,
}

/// Selects a backup to verify, and a command to run on it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct VerifyOrder {
    /// The name of the target that holds the backup; all targets are searched by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The backup's id or a unique prefix of it; the newest backup by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Selects the newest backup made at or before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
    /// The command as a JSON array of words; by default that of the volume's policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The name of the service in whose image the command runs, if several mount the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
}

/// The result of a verification.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupVerified {
    /// The backups of the set.
    pub backups: Vec<Backup>,
    /// The services that have a command to run on the data.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub services: Vec<ServiceKey>,
    /// Why it failed.
    pub fault: Option<String>,
}

/// Selects a backup to remove.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct BackupRemoval {
    /// The backup's id, with at least 8 digits.
    pub id: String,
    /// The name of the target that holds the backup; all targets are searched by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}
