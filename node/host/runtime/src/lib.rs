//! Runs replicas as processes or containers.
//!
//! [`Runtimes`] takes the engine's [`RuntimeCommand`]s and answers with [`RuntimeEvent`]s. It uses one trait with two
//! implementations: `process` (supervised host processes, with no dependencies) and `docker` (Docker or Podman through
//! their API). Each attempt to run a slot has one task that executes its commands in order. Attempts are independent of
//! each other.
//!
//! This crate contains no policy. It does not restart or place replicas, or judge their health, and [`probe`] only runs
//! the checks that it is asked to.
//!
//! Dropping [`Runtimes::run`] stops no replica. Replicas outlive the daemon, and [`RuntimeCommand::Adopt`] finds them
//! again.
//!
//! [`RuntimeCommand`]: dunlin_workloads::RuntimeCommand
//! [`RuntimeCommand::Adopt`]: dunlin_workloads::RuntimeCommand::Adopt
//! [`RuntimeEvent`]: dunlin_workloads::RuntimeEvent

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_state::desired::ProgramText;
use dunlin_state::model::{BadOutputs, Outputs, PacketFacts, RuntimeKind, SlotId, VolumeId};
use dunlin_storage::transfer::{self, Source, Spool};
use dunlin_storage::{
    Freezes, Moment, MountError, NoSnapshot, Pause, Paused, Snapshot, VolumeRoot, take_snapshots,
};
use dunlin_workloads::{Adopted, Running, RuntimeEvent, WorkloadId};
use futures::future::BoxFuture;
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use deadline::Deadline;
use docker::DockerRuntime;
use files::Files;
use freeze::Freezer;
use kept_logs::KeptLogs;
use outputs::OutputFiles;
use process::ProcessRuntime;
use runtime::Runtime;
use stops::Stops;
use supervisor::freezer::Target;

mod attempt;
mod attend;
mod bound;
mod config;
mod deadline;
mod dispatch;
mod docker;
mod environment;
mod exec;
mod execute;
mod expect;
mod files;
mod freeze;
mod images;
mod kept_logs;
pub mod kernel;
mod kernel_calls;
mod logs;
pub mod netlink;
mod network;
pub mod ooms;
mod origins;
mod outputs;
mod prepare;
mod probe;
mod process;
mod rate;
pub mod registry;
mod rules;
mod runtime;
pub mod secrets;
mod select;
mod signal;
mod stops;
pub mod supervisor;
mod trial;
mod usage;

pub use attend::{Arrival, AttendError, Attendance, ConsoleOrder};
pub use config::{BoundIp, ImageSettings, Names, Resolver, RuntimesConfig};
pub use dunlin_files::durable;
pub use exec::{ExecInput, ExecOrder, ExecOutput, ExecStdio, FileAct};
pub use files::volatile_dir;
pub use images::{
    Borrowed as BorrowedImage, Description as ImageDescription, Found as FoundImage, ImageDisk,
    ImagePeers, Lent as LentImage, Look as LookAtImage, NotLent as ImageNotLent,
    Piles as ImagePiles, Shared as SharedImage, StoredImage, TagComparison,
    Verdict as LoginVerdict,
};
pub use kept_logs::{KEEP_LOGS, KeptLine, forget_logs};
pub use logs::{LogChunk, LogError, LogFilter, LogLine, LogQuery, LogStream};
pub use rate::Rate;
pub use registry::Access as RegistryAccess;

pub use usage::Usage;

pub use docker::WeakRuntimes;
pub use docker::{HIDDEN_ADVICE, MemberAddresses, RoutingRules, engines_of_users, forget_rules};
pub use network::translation::{Detour, KernelCalls, KernelPorts, ServicePort};

pub use docker::stale_mounts::StaleMount;
pub use secrets::SecretVault;
pub use trial::Trial;

/// Size in bytes at which a replica's log file is rotated. Two files are kept, so a replica uses at most twice this
/// much disk space.
pub const LOG_FILE_BYTES: u64 = 5 * 1024 * 1024;

/// The runtimes that a node can use now.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Offer {
    /// `process`, `docker`, or both.
    pub runtimes: Vec<String>,
    /// Version of the container engine, if one answers.
    pub engine: Option<String>,
    /// Warnings for the operator, such as limits that cannot be enforced.
    pub notes: Vec<String>,
    /// Whether the engine starts containers without their memory limits.
    pub ignores_memory_limits: bool,
    /// Absent while no engine answers.
    pub packets: Option<Arc<PacketFacts>>,
}

/// Why the runtimes of a node cannot be set up. Nothing was changed.
#[derive(Debug, Error)]
pub enum OpenError {
    #[error("cannot use {path}: {source}; choose a data directory that this user may write to")]
    DataDir { path: PathBuf, source: io::Error },
    /// No supervisor was named.
    #[error("the supervisor command is empty: it must name the executable of the daemon")]
    NoSupervisor,
}

#[derive(Debug, Error)]
pub enum RuntimesError {
    /// A task panicked: a bug. Replicas go on running.
    #[error("a runtime task failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Exited {
        code: i32,
        oom: bool,
    },
    /// The attempt is gone, and its exit code is unknown.
    Lost,
}

impl Ending {
    fn event(self, id: WorkloadId, outputs: Result<Outputs, BadOutputs>) -> RuntimeEvent {
        match self {
            Self::Exited { code, oom } => RuntimeEvent::Exited {
                id,
                code,
                oom,
                last_words: Vec::new(),
                outputs,
            },
            Self::Lost => RuntimeEvent::Lost(id),
        }
    }
}

struct Live {
    running: Running,
    /// Completes when the attempt has ended. Dropping this future does not stop the attempt.
    ended: BoxFuture<'static, Ending>,
}

/// An attempt that an earlier daemon process started.
struct Found {
    adopted: Adopted,
    /// `None` if the attempt has already ended.
    ended: Option<BoxFuture<'static, Ending>>,
    /// Whether it runs for a client, whose connection has ended with that daemon.
    is_attended: bool,
}

/// The reason why an attempt was not started. No part of it is running.
#[derive(Debug, Error)]
enum StartError {
    #[error("{reason}")]
    Failed {
        reason: String,
        /// Whether trying the same again on this node is pointless.
        permanent: bool,
    },
    /// An init container has run and failed.
    #[error("an init container has failed")]
    Init(ProgramText),
    #[error("it was asked to stop before it had started")]
    Cancelled,
}

impl StartError {
    fn permanent(reason: impl Into<String>) -> Self {
        Self::Failed {
            reason: reason.into(),
            permanent: true,
        }
    }

    fn transient(reason: impl Into<String>) -> Self {
        Self::Failed {
            reason: reason.into(),
            permanent: false,
        }
    }
}

impl From<MountError> for StartError {
    fn from(error: MountError) -> Self {
        let reason = error.to_string();
        match error {
            MountError::OfDriver(_) | MountError::BadName(_) => Self::permanent(reason),
            MountError::Missing { .. } | MountError::Io { .. } => Self::transient(reason),
        }
    }
}

/// The event channel, cancellation token and deadline of a start.
#[derive(Clone, Copy)]
struct StartContext<'a> {
    events: &'a mpsc::Sender<RuntimeEvent>,
    /// Cancelled when the attempt should stop before it has started.
    cancel: &'a CancellationToken,
    /// Deadline by which the attempt must have ended.
    dead_by: Option<Deadline>,
    /// The client of an attended run.
    console: Option<&'a attend::Console>,
}

struct Shared {
    config: RuntimesConfig,
    process: Option<Arc<ProcessRuntime>>,
    docker: Option<Arc<DockerRuntime>>,
    files: Files,
    outputs: OutputFiles,
    stops: Stops,
    seats: attend::Seats,
    kept_logs: KeptLogs,
    offer: watch::Sender<Offer>,
    freezer: Arc<Freezer>,
    trial: tokio::sync::Mutex<()>,
    routes: std::sync::OnceLock<rules::Routes>,
}

pub struct Runtimes {
    shared: Arc<Shared>,
}

#[derive(Clone)]
pub struct RuntimesHandle {
    shared: Arc<Shared>,
}

impl fmt::Debug for RuntimesHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RuntimesHandle({})", self.shared.config.node.short())
    }
}

impl Runtimes {
    /// Finds out what this node can run. Starts nothing.
    pub async fn open(config: RuntimesConfig) -> Result<(Self, RuntimesHandle), OpenError> {
        let volumes = VolumeRoot::below(&config.data_dir);
        volumes.prepare().map_err(|source| OpenError::DataDir {
            path: volumes.root().to_owned(),
            source,
        })?;
        let freezer = Arc::new(Freezer::new(&config.supervisor_command, &config.data_dir));
        freezer.recover();
        let files = Files::new(config.vault.clone(), config.node);
        let process = match config.allowed {
            RuntimeKind::Auto | RuntimeKind::Process => Some(Arc::new(
                ProcessRuntime::open(&config, files.clone()).await?,
            )),
            RuntimeKind::Docker => None,
        };
        let docker = match config.allowed {
            RuntimeKind::Auto | RuntimeKind::Docker => {
                Some(Arc::new(DockerRuntime::open(&config, files.clone()).await))
            }
            RuntimeKind::Process => None,
        };
        let shared = Arc::new(Shared {
            outputs: OutputFiles::below(&config.data_dir),
            stops: Stops::below(&config.data_dir),
            seats: attend::Seats::default(),
            kept_logs: KeptLogs::below(&config.data_dir, config.keep_logs),
            config,
            process,
            docker,
            files,
            offer: watch::Sender::new(Offer::default()),
            freezer,
            trial: tokio::sync::Mutex::default(),
            routes: std::sync::OnceLock::new(),
        });
        shared.refresh_offer();
        let handle = RuntimesHandle {
            shared: shared.clone(),
        };
        Ok((Self { shared }, handle))
    }
}

impl RuntimesHandle {
    pub fn offer(&self) -> Offer {
        self.shared.offer.borrow().clone()
    }

    /// Available runtimes: `process`, `docker`, or both.
    pub fn offered(&self) -> Vec<String> {
        self.offer().runtimes
    }

    /// Watches [`RuntimesHandle::offer`], which changes when a container engine appears or disappears.
    pub fn watch(&self) -> watch::Receiver<Offer> {
        self.shared.offer.subscribe()
    }

    /// The containers that have survived out-of-memory kills since the last call, with the number of killed processes.
    async fn oom_kills(&self) -> BTreeMap<SlotId, u64> {
        match &self.shared.docker {
            Some(docker) => docker.oom_kills().await,
            None => BTreeMap::new(),
        }
    }

    /// Sets the source of the cluster members' addresses, which no container network may overlap.
    pub fn spare_members(&self, members: Arc<dyn MemberAddresses>) {
        if let Some(docker) = &self.shared.docker {
            docker.spare_members(members);
        }
    }

    /// Checks whether the routing rules that this host's containers need are in place.
    pub async fn routing_rules(&self) -> RoutingRules {
        match &self.shared.docker {
            Some(docker) => docker.rules().await,
            None => RoutingRules::default(),
        }
    }

    /// Whether a packet from a container is answered at this address, or else by the DNS server. `None` if none can be sent.
    pub async fn reaches(
        &self,
        container: &str,
        address: Option<std::net::Ipv4Addr>,
    ) -> Option<bool> {
        self.shared
            .docker
            .as_ref()?
            .reaches(container, address)
            .await
    }

    /// Whether Docker's rules for the way out of containers are gone.
    pub async fn has_lost_nat(&self) -> bool {
        match &self.shared.docker {
            Some(docker) => docker.has_lost_nat().await,
            None => false,
        }
    }

    pub fn bridges(&self) -> Option<Arc<dyn dunlin_clients::Bridges>> {
        Some(self.shared.docker.clone()?)
    }

    /// Keeps the direct paths over private networks up to date. They stay in the kernel when this future is dropped.
    pub async fn carry_directly(
        &self,
        routes: watch::Receiver<Arc<dunlin_state::route::RouteTable>>,
        report: impl Fn(Option<dunlin_state::model::PrivateReport>),
    ) {
        if let Some(docker) = &self.shared.docker {
            docker
                .carry_directly(self.shared.config.node, routes, report)
                .await;
        }
    }

    /// Removes the direct paths of a node that has left its cluster.
    pub async fn end_direct_paths(&self) {
        if let Some(docker) = &self.shared.docker {
            docker.end_direct_paths().await;
        }
    }

    /// Whether an address belongs to a container on this host.
    pub fn has_container(&self, address: IpAddr) -> bool {
        let docker = self.shared.docker.as_ref();
        docker.is_some_and(|docker| docker.has_container(address))
    }

    /// Reads a piece of a replica's log, running or ended. For more, call again with [`LogChunk::next`]. If there were
    /// no new lines and the replica is running, wait a moment first.
    pub async fn logs(&self, query: &LogQuery) -> Result<LogChunk, LogError> {
        for runtime in self.shared.all() {
            if let Some(chunk) = runtime.logs(query).await? {
                return Ok(chunk);
            }
        }
        Err(LogError::Unknown(query.slot.clone()))
    }
}

impl RuntimesHandle {
    /// Runs an interactive command beside a replica, and returns its exit code or the reason why it could not run.
    pub async fn exec(
        &self,
        id: &WorkloadId,
        order: &ExecOrder,
        mut stdio: ExecStdio,
    ) -> Result<i32, String> {
        for runtime in self.shared.all() {
            if let Some(ended) = runtime.exec(id, order, &mut stdio).await {
                return ended;
            }
        }
        Err(format!("{} does not run any more", id.slot))
    }

    /// Runs a command beside a replica with a time limit. Fails unless the command exits with code 0.
    pub async fn execute(
        &self,
        id: &WorkloadId,
        command: &[String],
        limit: Duration,
    ) -> Result<(), String> {
        let executed = self.shared.execute(id, command, limit).await;
        executed.map_err(|why| why.into_reason().for_log_readers())
    }

    /// Takes a point-in-time copy of directories, on the same disk as the volumes.
    pub async fn snapshot(
        &self,
        directories: &[PathBuf],
        pause: &Pause<'_>,
    ) -> Result<Vec<Snapshot>, NoSnapshot> {
        let volumes = VolumeRoot::below(&self.shared.config.data_dir);
        take_snapshots((volumes.root(), directories), pause, &*self.shared).await
    }

    /// Writes the differences that bring copies up to one point in time.
    pub async fn differences(
        &self,
        sources: Vec<Source>,
        pause: &Pause<'_>,
    ) -> Result<Moment<(Source, Spool)>, NoSnapshot> {
        let volumes = VolumeRoot::below(&self.shared.config.data_dir);
        transfer::spool(volumes.root(), sources, pause, &*self.shared).await
    }

    /// Whether a replica is a host process, and so uses the host's file system.
    pub async fn is_process(&self, id: &WorkloadId) -> bool {
        match &self.shared.process {
            Some(process) => process.target(id).await.is_some(),
            None => false,
        }
    }

    /// Releases the runtimes' resources for a volume after its data was deleted.
    pub async fn forget_volume(&self, volume: &VolumeId) {
        for runtime in self.shared.all() {
            runtime.forget_volume(volume).await;
        }
    }

    /// A replica's resource usage, or the reason why it is unknown.
    pub async fn usage(&self, id: &WorkloadId) -> Result<Usage, String> {
        for runtime in self.shared.all() {
            if let Some(used) = runtime.usage(id).await {
                let mut used = used?;
                for sidecar in self
                    .shared
                    .docker
                    .as_ref()
                    .map(|docker| docker.sidecars(id))
                    .unwrap_or_default()
                {
                    if let Some(Ok(more)) = runtime.usage(&sidecar).await {
                        used.add_sidecar(more);
                    }
                }
                return Ok(used);
            }
        }
        Err(format!("{} does not run any more", id.slot))
    }
}

impl Freezes for Shared {
    fn freeze<'a>(
        &'a self,
        ids: &'a [WorkloadId],
        limit: Duration,
    ) -> BoxFuture<'a, io::Result<Box<dyn Paused>>> {
        Box::pin(async move {
            let mut targets = Vec::new();
            for id in ids {
                for id in self.companions(id).await.iter().chain([id]) {
                    targets.push(self.target(id).await.map_err(io::Error::other)?);
                }
            }
            let frozen = self.freezer.freeze(ids, targets, limit).await?;
            Ok(Box::new(frozen) as Box<dyn Paused>)
        })
    }
}

impl Shared {
    /// The other containers of a replica that run.
    async fn companions(&self, id: &WorkloadId) -> Vec<WorkloadId> {
        match &self.docker {
            Some(docker) => docker.running_companions(id).await,
            None => Vec::new(),
        }
    }

    async fn target(&self, id: &WorkloadId) -> Result<Target, String> {
        for runtime in self.all() {
            if let Some(target) = runtime.target(id).await {
                return target;
            }
        }
        Err(format!("{} does not run any more", id.slot))
    }

    fn all(&self) -> Vec<Arc<dyn Runtime>> {
        let process = self.process.clone().map(|r| r as Arc<dyn Runtime>);
        let docker = self.docker.clone().map(|r| r as Arc<dyn Runtime>);
        process.into_iter().chain(docker).collect()
    }

    /// Publishes the offer, if it has changed.
    fn refresh_offer(&self) {
        let engine = self.docker.as_ref().and_then(|docker| docker.version());
        let mut offer = Offer::default();
        offer.notes.extend(self.files.notes());
        if let Some(process) = &self.process {
            offer.runtimes.push("process".to_owned());
            offer.notes.extend(process.notes());
        }
        if engine.is_some() {
            offer.runtimes.push("docker".to_owned());
        }
        offer.ignores_memory_limits = self
            .docker
            .as_ref()
            .is_some_and(|docker| docker.ignores_memory_limits());
        offer.notes.extend(
            offer
                .ignores_memory_limits
                .then(|| "memory limits of containers are not enforced".to_owned()),
        );
        offer.engine = engine;
        offer.packets = self
            .docker
            .as_ref()
            .and_then(|docker| docker.packet_facts())
            .map(Arc::new);
        self.offer.send_if_modified(|current| {
            let changed = *current != offer;
            *current = offer;
            changed
        });
    }
}
