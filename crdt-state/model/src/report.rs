//! A node's report about itself: the payload of its register.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ports::is_zero;
use super::{
    ClosedPort, FailedStart, HeldVolume, HostPort, Load, NodeId, Notice, Outputs, OwnAddress,
    PacketFacts, Preempted, Problem, Protocol, Resources, ScaleDecision, ServiceKey, ServiceSpec,
    SlotId, StandbyCopy,
};

/// The version of a register, ordered by `boot`, then by `seq`. Newer is greater.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Version {
    /// The node's boot epoch; not a count of starts. Each start sets it to `max(previous + 1, seconds since the Unix
    /// epoch)` and syncs it to disk before the node sends anything. See `docs/internals/decisions/0008-boot-count.md`.
    pub boot: u64,
    /// Writes since the node's last start.
    pub seq: u64,
}

/// The single-writer register of one node. The newest [`Version`] wins; there is no history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRegister {
    /// Only this node writes the register.
    pub node: NodeId,
    pub version: Version,
    pub report: NodeReport,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// Not enforced to be unique.
    pub name: String,
    pub dunlin_version: String,
    /// See [`FEATURE_LEVEL`](crate::previous_release::FEATURE_LEVEL). Zero if the report has none.
    pub feature_level: u32,
    /// The node's membership address; the control plane listens on the next port.
    pub address: Option<SocketAddr>,
    pub facts: Facts,
    /// Labels from the node's command line. Labels set through the cluster are desired state and override these.
    pub labels: BTreeMap<String, String>,
    /// The total resources available to replicas.
    pub capacity: Resources,
    /// `process`, `docker` or both.
    pub runtimes: Vec<String>,
    /// Whether the disk accepts writes; a node that cannot write takes no new work.
    pub disk_ok: bool,
    /// The disks with state or data that take no writes: at most [`super::DiskFault::MAX`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disk_faults: Vec<super::DiskFault>,
    pub claims: Vec<Claim>,
    /// Replicas that the node preempted for services of higher priority, oldest first, while their slots are still
    /// desired: at most [`super::MAX_PREEMPTED`].
    pub preempted: Vec<Preempted>,
    /// The volumes that the node holds data of, sorted: at most [`super::MAX_VOLUMES`].
    pub volumes: Vec<HeldVolume>,
    /// The load of autoscaled services as measured on this node: at most [`super::MAX_SCALED`].
    pub loads: BTreeMap<ServiceKey, Load>,
    /// Replica counts of autoscaled services, decided by this node or carried over from a node that is gone: at most
    /// [`super::MAX_SCALED`].
    pub scales: BTreeMap<ServiceKey, ScaleDecision>,
    /// Published ports that the node could not open: at most [`super::MAX_CLOSED_PORTS`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closed_ports: Vec<ClosedPort>,
    /// Specifications that cannot be started here: at most [`super::MAX_FAILED_STARTS`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_starts: Vec<FailedStart>,
    /// Problems that the node has detected locally: at most [`super::MAX_PROBLEMS`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
    /// Alert notifications that the node has sent: at most [`super::MAX_NOTICES`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<Notice>,
    /// Complete standby copies of volumes that are active on other nodes, sorted: at most [`super::MAX_VOLUMES`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<StandbyCopy>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forgotten_backups: Vec<super::ForgottenBackup>,
    /// Milliseconds for which a refresh of standby copies usually pauses the writers of a volume on this node: at most
    /// [`super::MAX_VOLUMES`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pauses: BTreeMap<super::VolumeId, u64>,
    /// The approximate bytes of the volumes on this node that the default copies may cover: at most
    /// [`super::MAX_VOLUMES`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sizes: BTreeMap<super::VolumeId, u64>,
    /// The bytes, rounded down, that default copies of other nodes' data may still take here. Absent if the node takes
    /// none, as on an SD card.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub room: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acknowledgement: Option<super::Acknowledgement>,
    /// Followed tags that this node polls without success: at most [`super::UncheckedTag::MAX`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unchecked_tags: Vec<super::UncheckedTag>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<super::UnfinishedOperation>,
    /// Data that was removed or replaced here: at most [`super::MAX_KEPT`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<super::KeptData>,
    /// For strict singletons that run here: a voter that has left the cluster, and the node to take its place.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub nominees: BTreeMap<ServiceKey, (NodeId, NodeId)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<super::WaitingHost>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub floating: Vec<super::FloatingReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private: Option<super::PrivateReport>,
    /// For the claimed services with `callers` or `egress`: the digest of the rules that the host's kernel has.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub rules: BTreeMap<ServiceKey, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<super::UpgradeReport>,
    /// Whether the daemon is being stopped on purpose. The node takes no replicas until its next start.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// The leaves whose uplink this node is, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaves: Vec<NodeId>,
    /// Set by a node that leaves the cluster, for the nodes that do not get its last membership message.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left: bool,
    /// Set by a leaf that still has the key of a backup target.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_backup_key: bool,
    /// The node's start time, in milliseconds since the Unix epoch by its own clock.
    pub started_at: u64,
}

impl NodeReport {
    /// Whether other nodes must remember this report when its node is gone.
    pub fn has_data(&self) -> bool {
        !self.volumes.is_empty() || !self.kept.is_empty()
    }

    pub fn has_same_data(&self, other: &Self) -> bool {
        self.volumes == other.volumes && self.kept == other.kept
    }

    /// Number of replicas that run here or may still run. Claims of ended replicas remain only as a record; they do not
    /// have to be moved or stopped.
    pub fn replicas(&self) -> usize {
        let claims = self.claims.iter();
        claims.filter(|claim| !claim.phase.has_ended()).count()
    }
}

/// The fingerprint of a host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Facts {
    /// `linux`.
    pub os: String,
    /// The distribution, such as `debian 12`.
    pub distribution: String,
    /// As Docker writes it: `amd64`, `arm64`, …
    pub arch: String,
    /// Kernel release.
    pub kernel: String,
    /// Logical CPUs.
    pub cpus: u32,
    /// Memory in bytes.
    pub memory: u64,
    /// Size in bytes of the disk that holds the data directory.
    pub disk: u64,
    /// Version of the container engine, if one answers.
    pub engine: Option<String>,
    /// The number of devices of each kind that replicas can request: `kvm`, `nvidia`, …
    pub devices: BTreeMap<String, u32>,
    /// Absent without a container engine, and until the node has examined its network.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<PacketFacts>))]
    pub packets: Option<Arc<PacketFacts>>,
}

impl Facts {
    /// Why the addresses of this host's containers are valid only on it.
    pub fn packet_obstacle(&self) -> Option<&str> {
        match &self.packets {
            Some(packets) => packets.obstacle.as_deref(),
            None => self
                .engine
                .as_ref()
                .map(|_| "it has not reported its network yet"),
        }
    }
}

/// A node's statement that it holds a slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub slot: SlotId,
    /// The fencing epoch: the newest award of this slot has the highest.
    pub epoch: u64,
    /// The hash of the specification that the replica runs.
    pub revision: String,
    pub phase: Phase,
    /// Whether the replica should get traffic.
    pub ready: bool,
    /// Whether the holder wants to hand the slot over (drain, or it no longer matches).
    pub leaving: bool,
    /// Milliseconds since the Unix epoch when the claim was made, by the holder's clock.
    pub since: u64,
    pub resources: Resources,
    pub host_ports: Vec<HostPort>,
    pub endpoints: Vec<Endpoint>,
    /// Number of starts after the first one, including those for updates.
    pub restarts: u32,
    /// The value of `restarts` at the first start of this revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updated_at_restart: Option<u32>,
    pub last_exit: Option<ExitReport>,
    /// The reason why the replica is not running, cut to 300 characters.
    pub message: Option<String>,
    /// The container's or process group's id.
    pub workload: Option<String>,
    /// The whole id of the newest container, also after its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Box<str>>,
    /// When the current attempt started, milliseconds since the Unix epoch.
    pub started_at: Option<u64>,
    #[serde(default)]
    pub trial: Trial,
    /// The previous node of a replica that was moved for rebalancing. The new replica may give up as long as it is not
    /// ready and the old one still serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_from: Option<NodeId>,
    /// Earlier phases, oldest first, at most [`MAX_HISTORY`] entries.
    #[serde(default)]
    pub history: Vec<PhaseChange>,
    /// The outputs of a slot that has completed its part of a run.
    #[serde(default, skip_serializing_if = "Outputs::is_empty")]
    pub outputs: Outputs,
    /// The health check's result for the current or last attempt; absent without a health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// An update that was not applied because this node could not prepare it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_update: Option<FailedUpdate>,
    /// The addresses at which containers of all hosts reach the replica.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<OwnAddress>,
    /// For a member of a gang: how often the gang had restarted when the slot was won.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gang: Option<u32>,
    /// Absent while the replica uses next to nothing. The next replica of the slot inherits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected: Option<Arc<super::DailyUse>>,
    /// Whether the slot was taken while its node may have been cut off. See [`super::prevails`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub provisional: bool,
    /// Whether a replica that needs votes for its first start on a node has had that start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_begun: bool,
    /// Whether the application refuses its update for now, so that the next slots need not wait for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub busy: bool,
    /// When more of an image for its new revision last arrived, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetched_at: Option<u64>,
}

/// An update that failed before it stopped the old replica, or that the node has undone by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedUpdate {
    /// The revision that the replica was to change to.
    pub revision: String,
    /// The round of the rollout.
    pub round: u32,
    /// Whether the node lost contact with its cluster while it tried the update.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cut_off: bool,
    /// How the update has failed, if the replica's site has gone back to the version that worked there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub went_back: Option<String>,
}

impl FailedUpdate {
    /// Whether the update had begun, and was undone without a rollback of the service.
    pub fn is_undone(&self) -> bool {
        self.cut_off || self.went_back.is_some()
    }
}

impl Claim {
    /// Whether its node has started a replica for it, or may have.
    pub fn may_have_run(&self) -> bool {
        self.has_begun || self.phase != Phase::Claimed
    }

    /// The restarts that users see. As in Docker, an update begins the count anew.
    pub fn restarts_since_update(&self) -> u32 {
        self.restarts
            .saturating_sub(self.updated_at_restart.unwrap_or(0))
    }

    /// The claim of a slot that was just won, before anything was started.
    pub fn won(slot: SlotId, epoch: u64, revision: &str, spec: &ServiceSpec, since: u64) -> Self {
        Self {
            slot,
            epoch,
            revision: revision.to_owned(),
            container: None,
            phase: Phase::Claimed,
            ready: false,
            leaving: false,
            since,
            resources: spec.reservation,
            host_ports: spec.host_ports().collect(),
            endpoints: Vec::new(),
            restarts: 0,
            last_exit: None,
            message: None,
            workload: None,
            started_at: None,
            trial: Trial::Pending,
            moved_from: None,
            history: Vec::new(),
            outputs: Outputs::default(),
            health: None,
            failed_update: None,
            addresses: Vec::new(),
            updated_at_restart: None,
            gang: None,
            expected: None,
            provisional: false,
            has_begun: false,
            busy: false,
            fetched_at: None,
        }
    }
}

/// The result of a replica's health check, named as in Docker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Health {
    /// The check has not passed yet, and is not required to yet.
    Starting,
    /// The check passes.
    Healthy,
    /// The check has failed too often in a row.
    Unhealthy,
}

/// Whether a replica has proven its revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Trial {
    /// The replica has not been ready for long enough yet.
    #[default]
    Pending,
    /// The replica has been ready for long enough at least once.
    Proven,
    /// In this round of the rollout, the replica exited, failed to start, or was not ready in time before it was
    /// proven.
    Failed(u32),
}

/// Phase changes that a claim remembers: enough to see a crash loop turn twice, and few enough for
/// every register to carry them.
pub const MAX_HISTORY: usize = 6;

/// Number of log lines that a failed replica leaves in its claim.
pub const MAX_LAST_WORDS: usize = 5;

/// Limit for all last log lines of a replica together, in bytes.
pub const MAX_LAST_WORDS_BYTES: usize = 600;

/// A phase transition of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PhaseChange {
    /// Milliseconds since the Unix epoch, by its node's clock.
    pub at: u64,
    /// The new phase.
    pub phase: Phase,
    /// Whether the replica should get traffic from then on.
    pub ready: bool,
    /// The exit code, if this transition ends an attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<i32>,
    /// Whether the kernel's OOM killer ended the replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub oom: bool,
}

/// The lifecycle phase of a replica on its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Phase {
    /// Awarded; nothing has been started.
    Claimed,
    /// The image is being pulled.
    Preparing,
    /// The runtime has been asked to start the replica.
    Starting,
    /// The replica is running.
    Running,
    /// The replica exited and waits for its restart.
    BackOff,
    /// The replica has exited so often that the backoff is long; it is still retried.
    CrashLoop,
    /// The replica exited, and the restart policy does not restart it.
    Completed,
    /// The replica failed, and the restart policy does not restart it.
    Failed,
    /// The replica has been asked to stop.
    Stopping,
}

impl Phase {
    /// Whether the replica has stopped and will not be restarted.
    pub fn has_ended(self) -> bool {
        match self {
            Self::Completed | Self::Failed => true,
            Self::Claimed
            | Self::Preparing
            | Self::Starting
            | Self::Running
            | Self::BackOff
            | Self::CrashLoop
            | Self::Stopping => false,
        }
    }
}

/// The address of one port of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Endpoint {
    /// The port as the specification names it.
    pub target: u16,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The address, as reachable from the replica's node.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub address: SocketAddr,
    /// Number of further consecutive ports, mapped to consecutive ports of the address.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub more: u16,
}

/// How a replica ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ExitReport {
    /// Exit code; 128 + n when signal n ended the replica.
    pub code: i32,
    /// Whether the kernel's OOM killer ended the replica.
    pub oom: bool,
    /// Milliseconds since the Unix epoch.
    pub at: u64,
    /// After a failure, the last lines of the log: at most [`MAX_LAST_WORDS`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_words: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Slot;

    #[test]
    fn what_has_ended_is_no_replica_that_has_to_go() {
        let claim = |(slot, phase)| {
            let slot = SlotId {
                service: "job".parse().unwrap(),
                slot: Slot::Replica(slot),
            };
            Claim {
                phase,
                ..Claim::won(slot, 1, "r", &ServiceSpec::default(), 0)
            }
        };
        let phases = [
            Phase::Completed,
            Phase::Failed,
            Phase::BackOff,
            Phase::Running,
        ];
        let report = NodeReport {
            claims: (0..).zip(phases).map(claim).collect(),
            ..NodeReport::default()
        };
        assert_eq!(report.replicas(), 2);
    }
}
