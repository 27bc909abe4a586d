//! The small process between the daemon and one replica of the process runtime.
//!
//! A replica must outlive the daemon (restart, upgrade, crash), and its exit must still be recorded. So the daemon is
//! never its parent. For each attempt the daemon executes itself as `dunlin __supervise <directory>`. That process runs
//! in its own session, and:
//!
//! 1. takes the lock of the attempt's directory, which shows that it is alive;
//! 2. chooses free ports, enters the replica's cgroup if permitted, and starts the workload;
//! 3. writes [`RunRecord`] and reports the result to the daemon on its standard output;
//! 4. copies the workload's output into a bounded log, and takes orders from the FIFO `control`;
//!    SIGTERM is an order to stop;
//! 5. when the workload exits, kills its remaining processes, writes [`ExitRecord`] and exits.
//!
//! The supervisor is one thread with one poll loop, without tokio and with bounded memory. Only a lease gets a second
//! thread. It forwards nothing else and knows nothing about the cluster. If it is killed, the kernel kills the workload
//! (`PR_SET_PDEATHSIG`), so no workload ever runs unsupervised.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use rustix::fs::FlockOperation;

mod beside;
pub(crate) mod cgroup;
pub(crate) mod console;
pub(crate) mod fence;
pub(crate) mod freezer;
mod launch;
mod logfile;
mod names;
mod ports;
pub(crate) mod proc;
mod record;
pub(crate) mod session;
mod sys;
mod watch;
mod watchdog;

pub(crate) use beside::{Beside, Difference, alone, beside};
pub(crate) use launch::{check, user_ids};
pub(crate) use logfile::{Stream, files as log_files, parse_record};
pub(crate) use record::{
    ExitRecord, Handshake, LaunchSpec, Paths, ProcessStamp, RunRecord, StoredId, WantedPort,
    boot_id, read_json, write_json,
};

/// The hidden subcommand that the executable must route to [`main`].
pub const SUBCOMMAND: &str = "__supervise";

/// Why the supervisor could not start a workload.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) reason: String,
    pub(crate) permanent: bool,
}

impl Refusal {
    /// A permanent error: another attempt on this node would also fail.
    fn permanent(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            permanent: true,
        }
    }

    /// A transient error: another attempt on this node may succeed.
    fn transient(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            permanent: false,
        }
    }
}

/// Supervises the attempt in this directory until it has ended. With a special argument instead, [freezes](freezer)
/// replicas or kills a container at the end of its [lease](fence). Must be called first thing in a single-threaded
/// process.
pub fn main(directory: &Path) -> ExitCode {
    sys::close_inherited();
    // Fails only when this process leads a group already, and then it has a session as well.
    let _ = rustix::process::setsid();
    let _ = rustix::thread::set_name(c"dunlin-super");
    if directory == Path::new(freezer::FREEZE) {
        return freezer::main();
    }
    if directory == Path::new(fence::FENCE) {
        return fence::main();
    }
    let paths = Paths::new(directory);
    match start(&paths) {
        Ok((launched, _lock)) => {
            let exit = watch::watch(&paths, launched);
            match write_json(&paths.exit(), &exit) {
                Ok(()) => ExitCode::SUCCESS,
                Err(_) => ExitCode::FAILURE,
            }
        }
        Err(refusal) => {
            answer_daemon(&Handshake::Failed {
                reason: refusal.reason,
                permanent: refusal.permanent,
            });
            ExitCode::FAILURE
        }
    }
}

fn start(paths: &Paths) -> Result<(launch::Launched, File), Refusal> {
    let lock = lock(&paths.lock())?;
    // Check this only after taking the lock. A daemon that found the lock free has already recorded an exit, or has
    // recreated the directory for another supervisor.
    if paths.exit().exists() {
        return Err(Refusal::transient("it was cancelled before it had started"));
    }
    let spec: LaunchSpec = read_json(&paths.spec())
        .map_err(|e| Refusal::transient(format!("cannot read {}: {e}", paths.spec().display())))?;
    let mut launched = launch::launch(paths, &spec)?;
    watchdog::guard(
        &mut launched.control,
        &mut launched.dead_by,
        (launched.leader, &launched.leader_fd),
        launched.cgroup.as_ref(),
    );
    let written = write_json(&paths.run(), &launched.record);
    if paths.exit().exists() {
        launched.abandon();
        return Err(Refusal::transient("it was cancelled while it started"));
    }
    if let Err(error) = written {
        // Without the record, no daemon could adopt the workload.
        launched.abandon();
        return Err(Refusal::transient(format!(
            "cannot write {}: {error}",
            paths.run().display()
        )));
    }
    answer_daemon(&Handshake::Started(Box::new(launched.record.clone())));
    Ok((launched, lock))
}

/// Takes the lock that this process holds until it dies.
fn lock(path: &Path) -> Result<File, Refusal> {
    let failed =
        |e: std::io::Error| Refusal::transient(format!("cannot lock {}: {e}", path.display()));
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)
        .map_err(failed)?;
    rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)
        .map_err(|e| failed(e.into()))?;
    Ok(file)
}

/// Answers the daemon, then closes the pipe, because the daemon waits for EOF.
fn answer_daemon(answer: &Handshake) {
    let mut out = std::io::stdout().lock();
    if let Ok(mut text) = serde_json::to_vec(answer) {
        text.push(b'\n');
        // The daemon may be gone; its successor reads the records on disk.
        let _ = out.write_all(&text).and_then(|()| out.flush());
    }
    if let Ok(null) = File::options().write(true).open("/dev/null") {
        let _ = rustix::stdio::dup2_stdout(&null);
    }
}
