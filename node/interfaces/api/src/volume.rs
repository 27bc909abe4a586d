//! Volumes, and which nodes have their data.

use dunlin_model::{BackupPolicy, CopyKind, NodeId, ServiceKey, VolumeId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct VolumeQuery {
    /// Only volumes of this namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

/// Every volume that has data on some node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumeList {
    /// Ordered by name.
    pub volumes: Vec<Volume>,
    /// The volumes that services mount through a driver, ordered by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub driven: Vec<DrivenVolume>,
}

impl VolumeList {
    /// Notes on the volumes of drivers and the files of hosts that a removal of these services with their data leaves alone.
    pub fn left_alone(&self, removed: &[ServiceKey]) -> Vec<String> {
        let is_removed = |user: &ServiceKey| removed.contains(&user.template());
        let left = self
            .driven
            .iter()
            .filter(|one| one.used_by.iter().any(is_removed));
        let driven = left.map(|DrivenVolume { volume, driver, .. }| {
            format!("the data of volume {volume} is kept, since a driver ({driver}) has it; delete it in its storage")
        });
        let own = self
            .volumes
            .iter()
            .filter(|one| one.volume.kind().is_host_volume() && one.used_by.iter().any(is_removed));
        let of_hosts = own.filter_map(|one| {
            let volume = one.shown();
            let node = &one.copies.iter().find(|copy| copy.counts)?.node_name;
            Some(format!(
                "the files of {volume} stay on {node}, since Dunlin never deletes those of a host"
            ))
        });
        driven.chain(of_hosts).collect()
    }
}

/// A volume whose data a driver of the container engine keeps. Dunlin neither copies nor deletes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DrivenVolume {
    /// `namespace/name`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub volume: VolumeId,
    /// The name of the driver, or for `local` the type of file system.
    pub driver: String,
    /// The services that mount the volume.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub used_by: Vec<ServiceKey>,
}

/// A volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Volume {
    /// `namespace/name`, or `namespace/name@service.slot` for a per-replica volume.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub volume: VolumeId,
    /// The services that reference the volume.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub used_by: Vec<ServiceKey>,
    /// The copies on nodes, the active copy first.
    pub copies: Vec<VolumeCopy>,
    /// Standby copies, kept up to date in case the node with the data is lost, the newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<VolumeStandby>,
    /// Older copies that have made way for standby copies, the newest first. Only a person removes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aside: Vec<VolumeAside>,
    /// Absent for a volume without data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protection: Option<VolumeProtection>,
    /// The short name of a folder or file, such as `shop/data`. The command line accepts it too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Stands for the present state of the volume, its node and its services. A request that replaces or removes the
    /// data can name it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<String>,
    /// Set for an anonymous volume that holds data of its service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_written: bool,
    /// Set for an anonymous volume that becomes data with its first write.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_watched: bool,
}

impl Volume {
    pub fn is_scratch(&self) -> bool {
        self.volume.kind() == dunlin_model::VolumeKind::Anonymous && !self.is_written
    }

    /// The name for messages and pages.
    pub fn shown(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.volume.to_string())
    }

    /// Like [`Self::shown`], for a volume that may be among these.
    pub fn shown_among(volume: &VolumeId, known: &[Self]) -> String {
        known
            .iter()
            .find(|one| one.volume == *volume)
            .map_or_else(|| volume.to_string(), Self::shown)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct CoverageQuery {
    /// The operation; a backup by default.
    #[cfg_attr(feature = "openapi", param(inline))]
    pub operation: dunlin_model::DataOperation,
    /// The project's namespace; all namespaces by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

/// What an operation on a whole project covers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Coverage {
    /// The volumes that it acts on.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub volumes: Vec<VolumeId>,
    /// A sentence about each place that it leaves out.
    pub notes: Vec<String>,
    /// Whether it leaves out data that the user would expect it to cover.
    pub is_partial: bool,
}

/// What a loss of the node with the data would cost now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumeProtection {
    /// The time of the newest copy that outlasts the node; absent if there is none.
    pub safe_at: Option<u64>,
    /// The cost, as a sentence.
    pub loss: String,
    /// What keeps standby copies, failover or backups from working as set.
    pub lapses: Vec<String>,
    /// Whether a node is getting the first standby copy.
    pub is_copying: bool,
    /// Milliseconds for which a refresh of the standby copies usually pauses the writers; absent without such copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_ms: Option<u64>,
    /// Milliseconds between two such refreshes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
    /// The schedule of its backups, from a service or from the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupPolicy>,
}

/// Asks for the default copies and backups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ProtectRequest {
    /// Only for this namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

/// The response to a [`ProtectRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Protected {
    /// The services that have got the defaults.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub services: Vec<ServiceKey>,
}

impl VolumeProtection {
    /// The cost of standby copies, such as `0.25s every 30s`.
    pub fn pause(&self) -> Option<String> {
        let (pause, every) = self.pause_ms.zip(self.every_ms)?;
        Some(format!(
            "{:.2}s every {}s",
            pause as f64 / 1e3,
            every / 1_000
        ))
    }
}

/// Every copy of a volume, on nodes and in backup targets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumeHistory {
    /// The newest first.
    pub copies: Vec<HistoryCopy>,
    /// Backup targets that could not be read.
    pub faults: Vec<String>,
}

/// A copy of a volume and its origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HistoryCopy {
    /// Names the copy for a promotion, rollback or restore.
    pub id: String,
    /// Why it exists.
    pub kind: CopyKind,
    /// The name of its node or backup target.
    pub place: String,
    /// Whether its place answers.
    pub reachable: bool,
    /// When the volume had this content, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The cluster that has made it; absent if unknown.
    pub cluster: Option<String>,
    /// New when the volume begins empty or from an archive; absent if unknown.
    pub identity: Option<String>,
    /// The line: the time in which one node wrote to one directory. Absent if unknown.
    pub line: Option<String>,
    /// The generation of that line.
    pub generation: u64,
    /// What began the line: `create`, `import`, `move`, `promote`, `failover`, `restore`, `rollback` or `unknown`.
    pub cause: String,
    /// The line that it continues.
    pub ancestor: Option<String>,
    /// How it differs from the past of the active data, if it does.
    pub note: Option<String>,
}

/// A standby copy of a volume that is active on another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumeStandby {
    /// Which node has it.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub node: NodeId,
    /// Its name.
    pub node_name: String,
    /// Whether that node is reachable.
    pub reachable: bool,
    /// The point in time that this copy reflects, in milliseconds since the Unix epoch.
    pub at: u64,
}

/// An older copy that its node has set aside. It may have writes that the active copy lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumeAside {
    /// Names the copy for an export or a rollback.
    pub id: String,
    /// The name of its node.
    pub node_name: String,
    /// When it was set aside, in milliseconds since the Unix epoch.
    pub at: u64,
}

/// The data of a volume on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumeCopy {
    /// Which node.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub node: NodeId,
    /// Its name.
    pub node_name: String,
    /// Whether that node is reachable.
    pub reachable: bool,
    /// Whether this is the active copy, which replicas use. Only one copy is active.
    pub counts: bool,
    /// Whether this node's replica of a global service uses it, whichever copy counts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own: bool,
    /// Whether a move has left it behind. The active copy has all of its writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moved: bool,
    /// Whether a replica may have written to the copy. Until then it is only reserved.
    pub used: bool,
    /// How many times the volume was recreated although it had data.
    pub generation: u64,
    /// When the data arrived on the node.
    pub since: u64,
    /// When the newest backup was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backed_up: Option<u64>,
    /// Why neither replicas nor a move can use the data although its node answers, such as a failed disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impediment: Option<String>,
}

/// Selects a node's copy of a volume, and whether existing data may be discarded.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct VolumeTarget {
    /// The node's id, unique id prefix or name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Whether the archive, or an empty volume, replaces existing data.
    pub force: bool,
    /// Whether removed data is deleted at once, and not kept for a day.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub now: bool,
    /// For a promotion or an export: the copy's id in the volume's history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<String>,
    /// For a promotion: whether the other services of the volume's project keep their data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only: bool,
    /// For a removal: whether only older copies are removed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub older: bool,
    /// The `basis` of each volume as the caller saw it, separated by commas. The request is refused if one has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<String>,
}

/// The destination of a volume move.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct VolumeMove {
    /// The node's id, unique id prefix or name.
    pub node: String,
    /// Rate limit in bytes per second while services run with the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// Further volumes to move afterwards, as `NAMESPACE/NAME`, separated by commas. The node then finishes all moves
    /// without the client, and sends one result for each.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub then: Option<String>,
}

/// The copies that were promoted to replace lost data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumePromoted {
    /// The volume, and all others that its services need and that were on the same node.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub volumes: Vec<VolumeId>,
    /// The name of the node that now has the active copies.
    pub node_name: String,
    /// The point in time that the oldest copy reflects, in milliseconds since the Unix epoch. Later writes are missing.
    /// Absent for data that the node had kept from earlier.
    pub at: Option<u64>,
    /// The name of the node that had the active copies before. It keeps its data.
    pub lost: String,
    /// The volumes of the same project that have the data of another moment now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub left_out: Vec<VolumeId>,
    /// Further nodes that had active copies of the project. They keep their data too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub superseded: Vec<String>,
}

/// The result of a volume move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumeMoved {
    /// The volume, and all others that the services need on the same node.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub volumes: Vec<VolumeId>,
    /// The paths of the bind mounts among them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
    /// The services that use them.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub services: Vec<ServiceKey>,
    /// The name of the node where they are now.
    pub node_name: String,
    /// Whether all the services are ready on that node.
    pub is_ready: bool,
    /// Downtime of the services in milliseconds.
    pub paused_ms: u64,
}

/// The result of creating a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumeCreated {
    /// The volume.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub volume: VolumeId,
    /// The name of the node that has it.
    pub node_name: String,
    /// Whether the volume is new and empty; `false` if it already existed.
    pub created: bool,
    /// Names of nodes with an older copy that is no longer used.
    pub superseded: Vec<String>,
}

/// The result of removing a volume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumeRemoval {
    /// Names of the nodes that removed their copy.
    pub removed: Vec<String>,
    /// Nodes that have a copy and could not be reached.
    pub unreachable: Vec<String>,
    /// Whether all of those were removed from the cluster, and so will not return.
    #[serde(default)]
    pub are_removed: bool,
}
