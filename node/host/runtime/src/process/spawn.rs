//! Starting an attempt.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use dunlin_state::model::{
    PortSpec, PublishMode, ServiceKey, VolumeMount, networks_of, variable_part,
};
use dunlin_workloads::Workload;
use rustix::process::{Pid, PidfdFlags};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::unix::pipe;

use super::super::{LOG_FILE_BYTES, bound, environment, outputs, signal};
use super::watch::Watched;
use super::{Inner, Live, StartContext, StartError, attach, blocking, directory, is_held};
use crate::kernel::SystemCall;
use crate::supervisor::proc;
use crate::supervisor::{
    self, Handshake, LaunchSpec, Paths, Refusal, RunRecord, StoredId, WantedPort, read_json,
    user_ids, write_json,
};
use crate::{Deadline, Trial};

/// Timeout for a supervisor's handshake. A second try on a slow host would be no faster.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum bytes of a supervisor's answer: enough for a few hundred ports.
const MAX_HANDSHAKE_BYTES: u64 = 64 * 1024;
const MAX_COMPLAINT: usize = 300;

enum Prepared {
    Spawned(Spawned),
    Running(RunRecord),
}

struct Spawned {
    child: Child,
    pidfd: OwnedFd,
    answer: OwnedFd,
}

impl Inner {
    pub(super) async fn start(
        self: Arc<Self>,
        workload: &Workload,
        context: StartContext<'_>,
    ) -> Result<Live, StartError> {
        let dead_by = context.dead_by;
        let console = context.console_of(&workload.id);
        let (ours, theirs) = console
            .map(|console| attach::open(console.order, &workload.spec))
            .transpose()
            .map_err(|e| StartError::transient(format!("cannot make its input and output: {e}")))?
            .unzip();
        let inner = self.clone();
        let asked = workload.clone();
        let service = &workload.id.slot.service;
        let networks = service.calls_from(networks_of(service, &workload.spec.networks));
        let prepared = blocking(move || inner.prepare(&asked, dead_by, theirs))
            .await
            .unwrap_or_else(|| Err(StartError::transient("preparing it failed")))?;
        let paths = self.paths(&workload.id);
        let (watched, record) = match prepared {
            Prepared::Running(record) => {
                let watched = Watched::adopt(&record)
                    .map_err(|e| StartError::transient(format!("cannot watch it: {e}")))?;
                self.sources
                    .note(paths.directory(), record.supervisor, &networks);
                (watched, record)
            }
            Prepared::Spawned(spawned) => {
                let Spawned {
                    child,
                    pidfd,
                    answer,
                } = spawned;
                let watched = Watched::new(pidfd, Some(child)).map_err(|e| {
                    self.sources.forget(paths.directory());
                    StartError::transient(format!("cannot watch it: {e}"))
                })?;
                match read_answer(answer, &paths).await {
                    Ok(record) => (watched, record),
                    Err(error) => {
                        self.sources.forget(paths.directory());
                        watched.discard(paths).await;
                        return Err(error);
                    }
                }
            }
        };
        if let Some((console, ours)) = console.zip(ours) {
            console.connect(ours);
        }
        for note in &record.notes {
            tracing::warn!(slot = %workload.id.slot, "{note}");
        }
        Ok(Live {
            running: self.running(&workload.id, &record, self.listens_at(workload)),
            ended: self.ended(watched, paths),
        })
    }

    /// Whether the program of an attempt, its user and its directory exist; blocking.
    pub(super) fn check(&self, workload: &Workload) -> Result<(), StartError> {
        let spec = self.launch_spec(workload)?;
        let checked = supervisor::check(&spec);
        checked.map_err(|Refusal { reason, permanent }| StartError::Failed { reason, permanent })
    }

    /// Does everything up to starting the supervisor; blocking.
    fn prepare(
        &self,
        workload: &Workload,
        dead_by: Option<Deadline>,
        console: Option<attach::Parcel>,
    ) -> Result<Prepared, StartError> {
        let id = &workload.id;
        let paths = self.paths(id);
        if paths.directory().exists() {
            let held = is_held(&paths).map_err(|e| disk(paths.directory(), &e))?;
            if held {
                // A repeated start.
                return read_json(&paths.run())
                    .map(Prepared::Running)
                    .map_err(|e| disk(&paths.run(), &e));
            }
            // The directory is from an earlier run of the daemon, which also counted attempts from zero.
            directory::delete(paths.directory());
        }
        self.prune(&id.slot);
        let spec = LaunchSpec {
            dead_by,
            console: console.as_ref().map(|parcel| parcel.kind),
            ..self.launch_spec(workload)?
        };
        private_directory(paths.directory()).map_err(|e| disk(paths.directory(), &e))?;
        write_json(&paths.spec(), &spec).map_err(|e| disk(&paths.spec(), &e))?;
        self.sources.announce(paths.directory(), &spec.networks);
        let input = console.map_or_else(Stdio::null, |parcel| parcel.socket.into());
        let spawned = self.spawn(&paths, input).and_then(|spawned| {
            let stamp = proc::stamp(spawned.child.id().cast_signed());
            let stamp = stamp.ok_or(io::ErrorKind::NotFound)?;
            self.sources.note(paths.directory(), stamp, &spec.networks);
            Ok(spawned)
        });
        spawned.map(Prepared::Spawned).map_err(|error| {
            self.sources.forget(paths.directory());
            directory::delete(paths.directory());
            let program = Path::new(&self.supervisor[0]).display();
            StartError::transient(format!("cannot start its supervisor {program}: {error}"))
        })
    }

    fn spawn(&self, paths: &Paths, input: Stdio) -> io::Result<Spawned> {
        SystemCall::PidfdOpen.require()?;
        let mut child = Command::new(&self.supervisor[0])
            .args(&self.supervisor[1..])
            .arg(paths.directory())
            .stdin(input)
            .stdout(Stdio::piped())
            .stderr(File::create(paths.complaint())?)
            .spawn()?;
        let missing = || io::Error::from(io::ErrorKind::BrokenPipe);
        let answer = child.stdout.take().ok_or_else(missing)?.into();
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let pidfd = rustix::process::pidfd_open(pid.ok_or_else(missing)?, PidfdFlags::empty())?;
        Ok(Spawned {
            child,
            pidfd,
            answer,
        })
    }

    /// Opens the replica's volumes, and adds their paths to its environment.
    fn open_volumes(
        &self,
        workload: &Workload,
        environment: &mut BTreeMap<String, String>,
    ) -> Result<Vec<PathBuf>, StartError> {
        let mut volumes = Vec::new();
        for mount in &workload.spec.volumes {
            volumes.extend(
                self.volumes
                    .open(workload, mount)?
                    .map(|(_, path)| (mount, path)),
            );
        }
        Ok(name_volumes(workload, volumes, environment))
    }

    /// The command of a trial; blocking.
    pub(super) fn trial(&self, workload: &Workload, trial: &Trial) -> Result<Command, String> {
        let mut spec = self
            .launch_spec(workload)
            .map_err(|error| error.to_string())?;
        let volumes = trial
            .mounts()
            .map(|(mount, folder)| (mount, folder.clone()));
        spec.volumes = name_volumes(workload, volumes.collect(), &mut spec.environment);
        supervisor::alone(&spec).map_err(|refusal| refusal.reason)
    }

    fn launch_spec(&self, workload: &Workload) -> Result<LaunchSpec, StartError> {
        let spec = &workload.spec;
        if let Some(name) = &spec.stop_signal
            && signal::parse(name).is_none()
        {
            return Err(StartError::permanent(format!(
                "'{name}' is not a signal that a process can be stopped with"
            )));
        }
        let mut environment = environment::of_process(workload);
        if let Some(name) = environment.keys().find(|k| k.is_empty() || k.contains('=')) {
            return Err(StartError::permanent(format!(
                "'{name}' cannot be the name of an environment variable"
            )));
        }
        let namespace = workload.id.slot.service.namespace();
        for (name, value) in self.names.iter().flat_map(|n| n.variables(namespace)) {
            environment.insert(name.to_owned(), value);
        }
        environment.extend(self.files.variables(workload));
        // Another user may not enter the daemon's data directory.
        let other = spec.user.as_deref().is_some_and(|user| !is_own_user(user));
        if workload.reports_outputs && !other {
            let path = self
                .outputs
                .path(&workload.id)
                .to_string_lossy()
                .into_owned();
            environment.insert(outputs::VARIABLE.to_owned(), path);
        }
        bound::check_restored(workload)?;
        let volumes = self.open_volumes(workload, &mut environment)?;
        let leaf = Self::leaf(&workload.id);
        let cgroups = self.cgroups.as_ref().ok();
        Ok(LaunchSpec {
            id: StoredId::from(&workload.id),
            revision: workload.revision.clone(),
            argv: [&spec.entrypoint[..], &spec.command[..]].concat(),
            dunlin: PathBuf::from(&self.supervisor[0]),
            environment,
            working_dir: spec.working_dir.as_ref().map(PathBuf::from),
            user: spec.user.clone(),
            address: self.listens_at(workload),
            ports: spec.ports.iter().map(wanted_port).collect(),
            volumes,
            resolv_conf: self.names.as_ref().and_then(|n| n.resolv_conf(namespace)),
            networks: (workload.id.slot.service)
                .calls_from(networks_of(&workload.id.slot.service, &spec.networks)),
            cgroup: cgroups.map(|hierarchy| hierarchy.plan(&leaf, spec.limit)),
            dead_by: None,
            console: None,
            on_term: signal::parse(spec.stop_signal.as_deref().unwrap_or("SIGTERM"))
                .map(|signal| (signal.as_raw(), spec.stop_grace_ms())),
            log_file_bytes: LOG_FILE_BYTES,
        })
    }
}

/// Adds the paths of volumes to an environment, and returns them.
fn name_volumes(
    workload: &Workload,
    volumes: Vec<(&VolumeMount, PathBuf)>,
    environment: &mut BTreeMap<String, String>,
) -> Vec<PathBuf> {
    for (mount, path) in &volumes {
        let name = ServiceKey::place_of(ServiceKey::DEFAULT_NAMESPACE, &mount.source).1;
        let text = path.to_string_lossy().into_owned();
        // If a short name collides with another volume's full name, the full name wins.
        if let Some(own) = own_name(name, workload.spec.policy.project.as_deref()) {
            environment
                .entry(volume_variable(own))
                .or_insert(text.clone());
        }
        environment.insert(volume_variable(name), text);
    }
    volumes.into_iter().map(|(_, path)| path).collect()
}

fn volume_variable(name: &str) -> String {
    format!("DUNLIN_VOLUME_{}", variable_part(name))
}

/// A volume's name in the project's file. On nodes, the name is prefixed with the project name.
fn own_name<'a>(name: &'a str, project: Option<&str>) -> Option<&'a str> {
    name.strip_prefix(project?)?.strip_prefix('_')
}

impl Inner {
    /// The address on which a replica should listen. Host-mode ports are open to all clients. All other ports are
    /// reached through the daemon.
    fn listens_at(&self, workload: &Workload) -> IpAddr {
        let mut ports = workload.spec.ports.iter();
        let traffic = &workload.spec.traffic;
        match ports.any(|port| port.publish_mode == PublishMode::Host) {
            true => self.bound,
            // Refused clients must not reach its own port either.
            false if !(traffic.allow.is_empty() && traffic.deny.is_empty()) => {
                std::net::Ipv4Addr::LOCALHOST.into()
            }
            false => self.address,
        }
    }
}

/// Whether the daemon runs as this user.
fn is_own_user(user: &str) -> bool {
    user_ids(user).is_ok_and(|(uid, _)| uid == rustix::process::geteuid().as_raw())
}

fn wanted_port(port: &PortSpec) -> WantedPort {
    let fixed = match port.publish_mode {
        PublishMode::Host => port.published,
        PublishMode::Ingress => None,
    };
    WantedPort {
        target: port.target,
        protocol: port.protocol,
        fixed,
    }
}

/// A disk that rejects writes is a permanent error: the next attempt would fail too, and another node's disk may work.
fn disk(path: &Path, error: &io::Error) -> StartError {
    let reason = format!("cannot use {}: {error}", path.display());
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem
        | io::ErrorKind::StorageFull
        | io::ErrorKind::QuotaExceeded => StartError::permanent(reason),
        _ => StartError::transient(reason),
    }
}

/// Only for the daemon's user: specifications and logs may hold secrets.
fn private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

async fn read_answer(answer: OwnedFd, paths: &Paths) -> Result<RunRecord, StartError> {
    let failed = |reason: String| {
        let complaint = fs::read_to_string(paths.complaint()).unwrap_or_default();
        let complaint: String = complaint.trim().chars().take(MAX_COMPLAINT).collect();
        StartError::transient(format!("its supervisor {reason} {complaint}").trim_end())
    };
    let pipe = pipe::Receiver::from_owned_fd(answer)
        .map_err(|e| failed(format!("cannot be read from: {e}")))?;
    let mut line = String::new();
    let mut reader = BufReader::new(pipe.take(MAX_HANDSHAKE_BYTES));
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, reader.read_line(&mut line)).await {
        Err(_) => return Err(failed("did not answer in time".to_owned())),
        Ok(Err(error)) => return Err(failed(format!("cannot be read from: {error}"))),
        Ok(Ok(_)) => {}
    }
    match serde_json::from_str(&line) {
        Ok(Handshake::Started(record)) => Ok(*record),
        Ok(Handshake::Failed { reason, permanent }) => {
            Err(StartError::Failed { reason, permanent })
        }
        Err(_) if line.is_empty() => Err(failed("ended without an answer".to_owned())),
        Err(error) => Err(failed(format!("gave an invalid answer: {error}"))),
    }
}
