//! Runs replicas as supervised host processes. Every node has this runtime.
//!
//! Each attempt has a directory `workloads/<namespace>/<service>/<slot>-<epoch>-<attempt>/` below the data directory,
//! and a supervisor process ([`crate::supervisor`]) that holds the directory's lock. The directory is the only source
//! of truth: a restarted daemon needs only its content and whether its lock is held.
//!
//! A replica gets the following from its host:
//! - Ports. Replicas share the host's network, so each port of the specification is mapped to a free host port:
//!   `DUNLIN_PORT_<port>` for each, and `PORT` for the first one declared. A port published in host mode is exactly the
//!   published one. `HOST` (unless the specification sets it) is the address at which peers reach this node. Listening
//!   on it or on all addresses both work. Listening on 127.0.0.1 only works if that is the node's address.
//! - Volumes. Nothing is mounted: a named volume is the directory `volumes/<namespace>/<name>` below the data
//!   directory, given as `DUNLIN_VOLUME_<NAME>`. A bind mount's host path is visible to a process anyway.
//! - Cluster DNS. The replica gets its own `/etc/resolv.conf` if the daemon may create mounts (root) and serves DNS on
//!   port 53. In any case, `DUNLIN_DNS` and `DUNLIN_DNS_SEARCH` give the DNS server and the search domains.
//! - A file for its outputs, if it is a job run ([`super::outputs`]).
//! - Its secrets and configs, as files in two directories ([`super::files`]).
//! - Its own working directory, which is removed with the attempt, unless the specification names one. If it runs as
//!   another user than the daemon, this is that user's home directory.
//! - Only `PATH`, `LANG`, `TZ` and `HOME` from the daemon's environment.
//!
//! Needs Linux 5.3 (`pidfd_open`).

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_clients::Peer;
use dunlin_state::model::{Endpoint, Networks, ServiceKey, ServiceSpec};
use dunlin_workloads::{Running, Workload, WorkloadId};
use futures::future::{BoxFuture, FutureExt as _};
use tokio::sync::Semaphore;
use tracing::warn;

use self::sources::Sources;
use self::watch::Watched;
use super::exec::{ExecOrder, ExecStdio};
use super::execute::{self, Executed};
use super::files::Files;
use super::logs::{LogChunk, LogError, LogQuery};
use super::outputs::OutputFiles;
use super::select::Choice;
use super::usage::Usage;
use super::{
    Ending, Found, Live, Names, OpenError, Runtime, RuntimesConfig, StartContext, StartError,
    signal,
};
use crate::supervisor::cgroup::{CgroupPlan, Hierarchy};
use crate::supervisor::freezer::Target;
use crate::supervisor::{Beside, Difference, LaunchSpec, Paths, RunRecord, beside, read_json};
use crate::{Deadline, VolumeRoot};

mod adopt;
mod attach;
mod directory;
mod exec;
mod read_log;
mod resize;
mod sources;
mod spawn;
mod streams;
mod sys;
mod usage;
mod watch;

/// Supervisors that are started at the same time: more would only wait for the CPUs.
const PARALLEL_STARTS: usize = 16;

pub(super) struct ProcessRuntime {
    inner: Arc<Inner>,
}

struct Inner {
    workloads: PathBuf,
    volumes: VolumeRoot,
    /// Address at which the daemon reaches the ports of replicas.
    address: IpAddr,
    /// Listen address of replicas that publish ports in host mode.
    bound: IpAddr,
    files: Files,
    outputs: OutputFiles,
    supervisor: Vec<OsString>,
    cgroups: Result<Hierarchy, String>,
    sources: Sources,
    names: Option<Names>,
    starts: Semaphore,
}

impl ProcessRuntime {
    pub(super) async fn trial(
        &self,
        workload: &Workload,
        trial: &crate::Trial,
    ) -> Result<Executed, String> {
        let (inner, workload, own) = (self.inner.clone(), workload.clone(), trial.clone());
        let command = blocking(move || inner.trial(&workload, &own)).await;
        execute::run(
            command.ok_or("preparing the command failed")??,
            trial.limit,
            drop,
        )
        .await
    }

    /// Creates the directories and detects cgroups.
    pub(super) async fn open(config: &RuntimesConfig, files: Files) -> Result<Self, OpenError> {
        if config.supervisor_command.is_empty() {
            return Err(OpenError::NoSupervisor);
        }
        let workloads = config.data_dir.join("workloads");
        tokio::fs::create_dir_all(&workloads)
            .await
            .map_err(|source| OpenError::DataDir {
                path: workloads.clone(),
                source,
            })?;
        let name = config.node.short();
        let cgroups = blocking(move || Hierarchy::detect(&name))
            .await
            .unwrap_or_else(|| Err("cannot find out whether limits can be enforced".to_owned()));
        Ok(Self {
            inner: Arc::new(Inner {
                workloads,
                volumes: VolumeRoot::below(&config.data_dir),
                address: config.bound.reached_at(),
                bound: config.bound.ip(),
                files,
                outputs: OutputFiles::below(&config.data_dir),
                supervisor: config.supervisor_command.clone(),
                cgroups,
                sources: Sources::default(),
                names: config.names.clone(),
                starts: Semaphore::new(PARALLEL_STARTS),
            }),
        })
    }

    /// Whether some replica on this node may not connect to services in these networks.
    pub(super) fn has_others(&self, networks: &Networks) -> bool {
        self.inner.sources.has_others(networks)
    }

    /// The networks of the replica that opened a connection, if it is one that may not connect to `target`.
    pub(super) async fn find_source(
        &self,
        peer: Peer,
        target: Arc<Networks>,
    ) -> Option<Arc<Networks>> {
        let inner = self.inner.clone();
        let pair = (peer.from, peer.to);
        blocking(move || inner.sources.find(peer.protocol, pair, &target)).await?
    }

    /// Warning for the operator if process limits cannot be enforced.
    pub(super) fn notes(&self) -> Option<String> {
        let reason = self.inner.cgroups.as_ref().err()?;
        Some(format!("limits of processes are not enforced: {reason}"))
    }
}

impl Runtime for ProcessRuntime {
    fn choice(&self) -> Choice {
        Choice::Process
    }

    fn adopt(&self) -> BoxFuture<'_, Vec<Found>> {
        self.inner.clone().adopt().boxed()
    }

    /// There is nothing to fetch, so this only checks in advance that the program exists.
    fn fetch<'a>(
        &'a self,
        workload: &'a Workload,
        _context: StartContext<'a>,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        let (inner, workload) = (self.inner.clone(), workload.clone());
        let checked = blocking(move || inner.check(&workload));
        let panicked = || Err(StartError::transient("looking for its program failed"));
        async move { checked.await.unwrap_or_else(panicked) }.boxed()
    }

    fn start<'a>(
        &'a self,
        workload: &'a Workload,
        context: StartContext<'a>,
    ) -> BoxFuture<'a, Result<Live, StartError>> {
        async move {
            let permit = tokio::select! {
                permit = self.inner.starts.acquire() => permit,
                () = context.cancel.cancelled() => return Err(StartError::Cancelled),
            };
            let _permit = permit.map_err(|_closed| StartError::Cancelled)?;
            self.inner.clone().start(workload, context).await
        }
        .boxed()
    }

    fn stop<'a>(
        &'a self,
        id: &'a WorkloadId,
        signal: Option<String>,
        grace_ms: u64,
    ) -> BoxFuture<'a, ()> {
        let signal = signal.as_deref().and_then(|name| {
            let signal = signal::parse(name);
            if signal.is_none() {
                warn!(slot = %id.slot, signal = name, "unknown stop signal; SIGTERM is sent");
            }
            signal
        });
        let paths = self.inner.paths(id);
        watch::stop(paths, signal, grace_ms).boxed()
    }

    fn extend<'a>(&'a self, id: &'a WorkloadId, dead_by: Deadline) -> BoxFuture<'a, ()> {
        watch::extend(self.inner.paths(id), dead_by).boxed()
    }

    fn resize<'a>(
        &'a self,
        id: &'a WorkloadId,
        revision: &'a str,
        spec: &'a ServiceSpec,
    ) -> BoxFuture<'a, Result<(), String>> {
        let (paths, revision, limit) = (self.inner.paths(id), revision.to_owned(), spec.limit);
        let resized = blocking(move || {
            resize::resize(&paths, revision, limit).map_err(|error| error.to_string())
        });
        resized
            .map(|result| result.unwrap_or_else(|| Err("the daemon is stopping".to_owned())))
            .boxed()
    }

    fn notify<'a>(&'a self, id: &'a WorkloadId, signal: &'a str) -> BoxFuture<'a, ()> {
        let (paths, name) = (self.inner.paths(id), signal.to_owned());
        async move {
            blocking(move || watch::notify(&paths, &name)).await;
        }
        .boxed()
    }

    fn remove<'a>(&'a self, id: &'a WorkloadId) -> BoxFuture<'a, ()> {
        let (inner, id) = (self.inner.clone(), id.clone());
        async move {
            blocking(move || inner.remove(&id)).await;
        }
        .boxed()
    }

    fn target<'a>(&'a self, id: &'a WorkloadId) -> BoxFuture<'a, Option<Result<Target, String>>> {
        let paths = self.inner.paths(id);
        async move { blocking(move || target(&paths)).await? }.boxed()
    }

    fn execute<'a>(
        &'a self,
        id: &'a WorkloadId,
        command: &'a [String],
        limit: Duration,
    ) -> BoxFuture<'a, Option<Result<Executed, execute::NoResult>>> {
        let executed = self.inner.execute(id, command, limit);
        executed.map(|done| Some(done?.map_err(Into::into))).boxed()
    }

    fn exec<'a>(
        &'a self,
        id: &'a WorkloadId,
        order: &'a ExecOrder,
        stdio: &'a mut ExecStdio,
    ) -> BoxFuture<'a, Option<Result<i32, String>>> {
        self.inner.exec(id, order, stdio).boxed()
    }

    fn usage<'a>(&'a self, id: &'a WorkloadId) -> BoxFuture<'a, Option<Result<Usage, String>>> {
        self.inner.usage(id).boxed()
    }

    fn replaced<'a>(&'a self, service: &'a ServiceKey) -> BoxFuture<'a, Vec<WorkloadId>> {
        let (inner, service) = (self.inner.clone(), service.clone());
        async move {
            let found = blocking(move || inner.replaced(&service)).await;
            found.unwrap_or_default()
        }
        .boxed()
    }

    fn logs<'a>(
        &'a self,
        query: &'a LogQuery,
    ) -> BoxFuture<'a, Result<Option<LogChunk>, LogError>> {
        let (inner, query) = (self.inner.clone(), query.clone());
        async move {
            let slot = query.slot.clone();
            let unreadable = |reason: String| LogError::Unreadable { slot, reason };
            match blocking(move || inner.read_log(&query)).await {
                Some(Ok(chunk)) => Ok(chunk),
                Some(Err(error)) => Err(unreadable(error.to_string())),
                None => Err(unreadable("reading it failed".to_owned())),
            }
        }
        .boxed()
    }
}

impl Inner {
    /// Runs a command with the environment of an attempt, in its cgroup where it has one.
    async fn execute(
        &self,
        id: &WorkloadId,
        words: &[String],
        limit: Duration,
    ) -> Option<Result<Executed, String>> {
        let (paths, words) = (self.paths(id), words.to_vec());
        let prepared = blocking(move || {
            let runs = paths.directory().exists() && matches!(is_held(&paths), Ok(true));
            runs.then(|| beside(&paths, &words, Difference::default()))
        });
        let Beside {
            command, cgroup, ..
        } = match prepared.await?? {
            Ok(prepared) => prepared,
            Err(reason) => return Some(Err(reason)),
        };
        // In the cgroup, the command ends with the workload and counts against its limits, as in a container. If it
        // cannot join the cgroup, it still runs.
        let source = self.sources.command(self.paths(id).directory());
        let enter = |pid: u32| {
            source.started(pid);
            for mut procs in cgroup.iter().flat_map(CgroupPlan::open_procs) {
                let _ = procs.write_all(pid.to_string().as_bytes());
            }
        };
        Some(execute::run(command, limit, enter).await)
    }

    /// Waits for an attempt to end, then stops attributing connections to it.
    fn ended(self: &Arc<Self>, watched: Watched, paths: Paths) -> BoxFuture<'static, Ending> {
        let inner = self.clone();
        async move {
            let directory = paths.directory().to_owned();
            let ending = watched.ended(paths).await;
            inner.sources.forget(&directory);
            ending
        }
        .boxed()
    }

    /// The report for a running attempt that was given the listen address `given`. An earlier daemon may have given
    /// another address than the current one.
    fn running(&self, id: &WorkloadId, record: &RunRecord, given: IpAddr) -> Running {
        let address = match given.is_unspecified() {
            true => self.address,
            false => given,
        };
        let endpoints = record
            .ports
            .iter()
            .map(|given| Endpoint {
                target: given.target,
                protocol: given.protocol,
                address: (address, given.port).into(),
                more: 0,
            })
            .collect();
        Running {
            id: id.clone(),
            workload: format!("pid {}", record.workload.pid),
            endpoints,
            image_health: None,
            volumes: Vec::new(),
            exposes: Vec::new(),
            addresses: None,
        }
    }

    fn paths(&self, id: &WorkloadId) -> Paths {
        Paths::new(&self.directory(id))
    }
}

/// Runs file system work off the reactor. `None` when it panicked.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => Some(value),
        Err(error) => {
            tracing::error!(%error, "a file system task failed");
            None
        }
    }
}

fn target(paths: &Paths) -> Option<Result<Target, String>> {
    let runs = paths.directory().exists() && matches!(is_held(paths), Ok(true));
    let read = || -> io::Result<Target> {
        Ok(Target::Processes {
            supervisor: read_json::<RunRecord>(&paths.run())?.supervisor,
            cgroup: read_json::<LaunchSpec>(&paths.spec())?.cgroup,
        })
    };
    runs.then(|| read().map_err(|error| format!("it is not known what it runs: {error}")))
}

/// Whether a supervisor holds this attempt.
fn is_held(paths: &Paths) -> io::Result<bool> {
    Ok(take_lock(&paths.lock())?.is_none())
}

/// Takes an attempt's lock. Returns `None` while a supervisor holds it.
fn take_lock(path: &Path) -> io::Result<Option<std::fs::File>> {
    let file = std::fs::File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)?;
    match rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
