//! Watches supervisors and stops their workloads.

use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::Child;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::OFlags;
use rustix::process::{Pid, PidfdFlags, Signal};
use tokio::io::unix::AsyncFd;
use tracing::warn;

use super::super::{Ending, signal};
use super::{blocking, directory, is_held, sys};
use crate::Deadline;
use crate::supervisor::{
    ExitRecord, LaunchSpec, Paths, ProcessStamp, RunRecord, boot_id, proc, read_json, session,
    write_json,
};

/// Extra time beyond the grace period for a supervisor to stop its workload, before the daemon does it instead.
const SUPERVISOR_PATIENCE: Duration = Duration::from_secs(3);
/// Rounds of killing a session; each reads all of `/proc`.
const KILL_ROUNDS: u32 = 100;
const KILL_PAUSE: Duration = Duration::from_millis(5);
/// Exit code of a workload that died unobserved, with its supervisor or in a power loss. In the first case the kernel
/// sends it `SIGKILL`.
const KILLED: i32 = 128 + 9;

pub(super) struct Watched {
    pidfd: AsyncFd<OwnedFd>,
    /// Present if this daemon process spawned the supervisor and must reap it.
    child: Option<Child>,
}

impl Watched {
    /// Watches a supervisor. Must be called within a tokio runtime.
    pub(super) fn new(pidfd: OwnedFd, child: Option<Child>) -> io::Result<Self> {
        Ok(Self {
            pidfd: sys::register(pidfd)?,
            child,
        })
    }

    /// Watches a supervisor from an earlier run of the daemon, if its PID still refers to the same process.
    pub(super) fn adopt(record: &RunRecord) -> io::Result<Self> {
        let pidfd = open_same(record.supervisor)?;
        Self::new(pidfd, None)
    }

    /// Completes when the attempt has ended, and returns how it ended.
    pub(super) async fn ended(self, paths: Paths) -> Ending {
        self.gone().await;
        let ended = blocking(move || conclude(&paths)).await;
        ended.unwrap_or(Ending::Lost)
    }

    /// Ends a supervisor that has reported no start, with all that it may have started, and deletes its directory.
    pub(super) async fn discard(self, paths: Paths) {
        let supervisor = self
            .child
            .as_ref()
            .and_then(|child| proc::stamp(child.id().cast_signed()));
        let _ = rustix::process::pidfd_send_signal(self.pidfd.get_ref(), Signal::KILL);
        self.gone().await;
        blocking(move || {
            kill_leftovers(&paths, supervisor);
            directory::delete(paths.directory());
        })
        .await;
    }

    async fn gone(mut self) {
        // A pidfd is readable once its process is a zombie.
        if let Err(error) = self.pidfd.readable().await {
            warn!(%error, "cannot watch a supervisor");
        }
        if let Some(child) = &mut self.child {
            let _ = child.try_wait();
        }
    }
}

/// Opens a pidfd, if the PID still refers to the recorded process.
fn open_same(process: ProcessStamp) -> io::Result<OwnedFd> {
    let gone = || io::Error::new(io::ErrorKind::NotFound, "the process is gone");
    let pid = Pid::from_raw(process.pid).ok_or_else(gone)?;
    let pidfd = rustix::process::pidfd_open(pid, PidfdFlags::empty())?;
    // Check after opening, because an open pidfd cannot switch to another process.
    match proc::is_same(process) {
        true => Ok(pidfd),
        false => Err(gone()),
    }
}

/// Determines how an attempt ended after its supervisor is gone, and kills any processes that the supervisor could not.
pub(super) fn conclude(paths: &Paths) -> Ending {
    if let Ok(exit) = read_json::<ExitRecord>(&paths.exit()) {
        return Ending::Exited {
            code: exit.code,
            oom: exit.oom,
        };
    }
    let record = read_json::<RunRecord>(&paths.run())
        .ok()
        .filter(|record| record.boot == boot_id());
    kill_leftovers(paths, record.map(|record| record.supervisor));
    let at = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX));
    let exit = ExitRecord {
        code: KILLED,
        oom: false,
        at,
    };
    // Record the exit, so that later runs of the daemon do not repeat this.
    if let Err(error) = write_json(&paths.exit(), &exit) {
        warn!(path = %paths.exit().display(), %error, "cannot record the end of an attempt");
    }
    Ending::Lost
}

/// Kills all processes that an attempt may have left behind without its supervisor.
fn kill_leftovers(paths: &Paths, supervisor: Option<ProcessStamp>) {
    supervisor.into_iter().for_each(kill_session);
    let spec = read_json::<LaunchSpec>(&paths.spec());
    if let Some(cgroup) = spec.ok().and_then(|spec| spec.cgroup) {
        cgroup.kill_all();
        cgroup.remove();
    }
}

/// Kills a session and waits a little for its members to be gone: a successor may want their
/// ports.
fn kill_session(leader: ProcessStamp) {
    for _ in 0..KILL_ROUNDS {
        session::kill(leader);
        if proc::session_members(leader).is_empty() {
            return;
        }
        std::thread::sleep(KILL_PAUSE);
    }
}

/// Sends a signal to the workload, if it is running.
pub(super) fn notify(paths: &Paths, name: &str) {
    let Some(signal) = signal::parse(name) else {
        warn!(
            signal = name,
            "unknown signal; the replica is not notified of a changed secret"
        );
        return;
    };
    let record = read_json::<RunRecord>(&paths.run());
    let workload = record.and_then(|record| open_same(record.workload));
    let sent = workload.and_then(|w| Ok(rustix::process::pidfd_send_signal(w, signal)?));
    if let Err(error) = sent {
        tracing::debug!(%error, "the workload has just ended");
    }
}

/// Sends the supervisor the new lease deadline of its workload.
pub(super) async fn extend(paths: Paths, dead_by: Deadline) {
    order(&paths, format!("lease {}\n", dead_by.0)).await;
}

async fn order(paths: &Paths, order: String) {
    let control = paths.control();
    let sent = blocking(move || {
        std::fs::File::options()
            .write(true)
            .custom_flags(i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or(0))
            .open(control)?
            .write_all(order.as_bytes())
    })
    .await;
    if let Some(Err(error)) = sent {
        // No reader: the supervisor has ended, which its watcher is about to see.
        tracing::debug!(%error, "the supervisor accepts no commands");
    }
}

/// Asks the supervisor to stop its workload, and stops it directly if the supervisor is stuck.
pub(super) async fn stop(paths: Paths, signal: Option<Signal>, grace_ms: u64) {
    let signal = signal.unwrap_or(Signal::TERM).as_raw();
    order(&paths, format!("stop {signal} {grace_ms}\n")).await;
    tokio::time::sleep(Duration::from_millis(grace_ms).saturating_add(SUPERVISOR_PATIENCE)).await;
    blocking(move || force(&paths)).await;
}

fn force(paths: &Paths) {
    if !matches!(is_held(paths), Ok(true)) {
        return;
    }
    let Ok(record) = read_json::<RunRecord>(&paths.run()) else {
        return;
    };
    warn!(path = %paths.directory().display(), "a supervisor is stuck; killed with its workload");
    if let Ok(supervisor) = open_same(record.supervisor) {
        let _ = rustix::process::pidfd_send_signal(supervisor, Signal::KILL);
    }
    kill_leftovers(paths, Some(record.supervisor));
}
