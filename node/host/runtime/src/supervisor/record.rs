//! The files in an attempt's directory. The daemon and the supervisor communicate through them, even across daemon
//! versions, so fields may only be added.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use dunlin_state::model::{Networks, Protocol, SlotId};
use dunlin_workloads::WorkloadId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::cgroup::CgroupPlan;
use crate::Deadline;

#[derive(Debug, Clone)]
pub(crate) struct Paths {
    directory: PathBuf,
}

impl Paths {
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
        }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// [`LaunchSpec`]; mode 0600, since the environment may hold secrets.
    pub(crate) fn spec(&self) -> PathBuf {
        self.directory.join("spec.json")
    }

    /// [`RunRecord`].
    pub(crate) fn run(&self) -> PathBuf {
        self.directory.join("run.json")
    }

    /// [`ExitRecord`].
    pub(crate) fn exit(&self) -> PathBuf {
        self.directory.join("exit.json")
    }

    /// Locked as long as the supervisor lives.
    pub(crate) fn lock(&self) -> PathBuf {
        self.directory.join("lock")
    }

    /// FIFO that takes `stop <signal number> <grace in ms>` lines.
    pub(crate) fn control(&self) -> PathBuf {
        self.directory.join("control")
    }

    /// The supervisor's own standard error. Empty unless it panicked.
    pub(crate) fn complaint(&self) -> PathBuf {
        self.directory.join("supervisor.err")
    }

    pub(crate) fn resolv_conf(&self) -> PathBuf {
        self.directory.join("resolv.conf")
    }

    /// The workload's working directory, unless its specification names one.
    pub(crate) fn work(&self) -> PathBuf {
        self.directory.join("work")
    }
}

/// [`WorkloadId`] as it is stored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StoredId {
    pub(crate) slot: SlotId,
    pub(crate) epoch: u64,
    pub(crate) attempt: u32,
}

impl From<&WorkloadId> for StoredId {
    fn from(id: &WorkloadId) -> Self {
        Self {
            slot: id.slot.clone(),
            epoch: id.epoch,
            attempt: id.attempt,
        }
    }
}

impl From<StoredId> for WorkloadId {
    fn from(id: StoredId) -> Self {
        Self {
            slot: id.slot,
            epoch: id.epoch,
            attempt: id.attempt,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LaunchSpec {
    pub(crate) id: StoredId,
    /// Hash of the service's specification.
    pub(crate) revision: String,
    /// Program and arguments; not empty.
    pub(crate) argv: Vec<String>,
    /// Path of the executable that replaces the program name `dunlin`.
    pub(crate) dunlin: PathBuf,
    /// The complete environment, except for the port variables.
    pub(crate) environment: BTreeMap<String, String>,
    /// The working directory. Defaults to [`Paths::work`].
    pub(crate) working_dir: Option<PathBuf>,
    /// `user[:group]`, names or numbers.
    pub(crate) user: Option<String>,
    /// The address at which peers reach this node.
    pub(crate) address: IpAddr,
    pub(crate) ports: Vec<WantedPort>,
    /// Volume directories that the workload's user must own.
    pub(crate) volumes: Vec<PathBuf>,
    /// The workload's own `resolv.conf`, if the node serves DNS on port 53.
    #[serde(default)]
    pub(crate) resolv_conf: Option<String>,
    /// The full names of the service's networks.
    #[serde(default)]
    pub(crate) networks: Networks,
    /// None when the node may not create cgroups.
    pub(crate) cgroup: Option<CgroupPlan>,
    /// The deadline by which the workload must be dead unless it is extended, in milliseconds of the host's monotonic
    /// clock.
    #[serde(default)]
    pub(crate) dead_by: Option<Deadline>,
    /// The signal and the grace period in milliseconds for the workload, when the supervisor itself gets SIGTERM.
    #[serde(default)]
    pub(crate) on_term: Option<(i32, u64)>,
    /// Size in bytes at which a log file is rotated. Two files are kept.
    pub(crate) log_file_bytes: u64,
    /// Set if the workload's input and output are a client's, and it has no log: see [`super::console`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) console: Option<super::console::Kind>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct WantedPort {
    /// The port in the service's specification.
    pub(crate) target: u16,
    pub(crate) protocol: Protocol,
    /// Exactly this host port, or any when absent.
    pub(crate) fixed: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GivenPort {
    /// The port in the service's specification.
    pub(crate) target: u16,
    pub(crate) protocol: Protocol,
    /// The host port that was assigned to it.
    pub(crate) port: u16,
}

/// Identifies a process, so that it cannot be confused with a later one that has the same PID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessStamp {
    pub(crate) pid: i32,
    /// When it started, in clock ticks since the boot (field 22 of `/proc/<pid>/stat`).
    pub(crate) start: u64,
}

/// Written once the workload runs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RunRecord {
    /// The host's boot id; the process ids are valid only in that boot.
    pub(crate) boot: String,
    /// The supervisor. Its PID is also the session id of all its descendants.
    pub(crate) supervisor: ProcessStamp,
    /// The workload's first process. Its PID is also its process group id.
    pub(crate) workload: ProcessStamp,
    pub(crate) ports: Vec<GivenPort>,
    /// Settings that could not be applied, such as limits, as text.
    pub(crate) notes: Vec<String>,
}

/// Written when the workload has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExitRecord {
    /// Exit code; 128 + n for signal n.
    pub(crate) code: i32,
    pub(crate) oom: bool,
    /// Milliseconds since the Unix epoch.
    pub(crate) at: u64,
}

/// The supervisor's one line on its standard output.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Handshake {
    Started(Box<RunRecord>),
    Failed {
        reason: String,
        /// Whether another attempt on this node would fail too.
        #[serde(rename = "hopeless")]
        permanent: bool,
    },
}

pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    let bytes = std::fs::read(path)?;
    serde_json::from_slice(&bytes).map_err(io::Error::from)
}

/// Replaces a record atomically. The file is not synced, because after a power loss the workload that it describes is
/// gone too.
pub(crate) fn write_json<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    let fresh = path.with_extension("new");
    let mut file = std::fs::File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&fresh)?;
    io::Write::write_all(&mut file, &serde_json::to_vec(value)?)?;
    std::fs::rename(&fresh, path)
}

/// Identifies this boot of the kernel; empty where the kernel does not say.
pub(crate) fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .map(|text| text.trim().to_owned())
        .unwrap_or_default()
}
