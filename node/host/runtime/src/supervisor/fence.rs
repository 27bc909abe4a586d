//! The small process that kills a container at the end of its lease, in case the daemon is dead by then.
//!
//! The daemon executes itself as `dunlin __supervise --fence` and writes the path of a [`Record`] to the process's
//! standard input. The daemon, or its successor, replaces the record whenever the lease is extended. This process
//! sleeps until the deadline in the record. If the container has already exited by then, no kill is needed and the
//! process just exits.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::freezer::ask;
use super::lock;
use super::record::{boot_id, read_json, write_json};
use crate::deadline::Deadline;

/// The argument that is passed instead of an attempt's directory.
pub(crate) const FENCE: &str = "--fence";

/// Retry interval while the engine is unavailable. No other replica may write to the container's data meanwhile, so
/// this process never gives up.
const AGAIN: Duration = Duration::from_millis(200);

/// How long a disk may delay the kill. The voters' promises outlast the deadline by more.
const DISK_LIMIT: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The host's boot id. No container survives a reboot.
    boot: String,
    /// The engine's socket.
    engine: PathBuf,
    container: String,
    dead_by: Deadline,
    /// Where release 0.4.0 keeps this record. After a downgrade, the daemon extends the lease only there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) on_disk: Option<PathBuf>,
}

impl Record {
    pub(crate) fn new(engine: PathBuf, container: String, dead_by: Deadline) -> Self {
        Self {
            boot: boot_id(),
            engine,
            container,
            dead_by,
            on_disk: None,
        }
    }

    /// The time until the deadline, which a daemon of release 0.4.0 may have extended.
    fn left(&self) -> Duration {
        let left = self.dead_by.left();
        let Some(path) = self.on_disk.clone().filter(|_| left.is_zero()) else {
            return left;
        };
        let (sender, read) = mpsc::channel();
        let _detached = std::thread::Builder::new()
            .spawn(move || sender.send(read_json::<Self>(&path)).is_ok());
        match read.recv_timeout(DISK_LIMIT) {
            Ok(Ok(other)) if other.boot == self.boot => other.dead_by.left(),
            _ => left,
        }
    }

    pub(crate) fn extend(&mut self, dead_by: Deadline) {
        self.dead_by = dead_by;
    }

    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        write_json(path, self)
    }
}

/// Guards the container of the record on standard input.
pub(super) fn main() -> ExitCode {
    let mut path = String::new();
    if io::stdin().read_line(&mut path).is_err() {
        return ExitCode::FAILURE;
    }
    let path = Path::new(path.trim_end_matches('\n'));
    // If the lock is held, a process started by an earlier daemon already guards the container.
    let held = path.with_extension("lock");
    if let Ok(_lock) = lock(&held) {
        guard(path);
        let _absent = std::fs::remove_file(held);
    }
    ExitCode::SUCCESS
}

/// A container outlives an engine that has died or hangs. Engines name its cgroup after its id.
fn kill_processes(container: &str) {
    const ID_DIGITS: usize = 64;
    let all = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    for entry in all.take_while(|_| container.len() == ID_DIGITS) {
        let pid = entry
            .file_name()
            .to_str()
            .and_then(|name| Pid::from_raw(name.parse().ok()?));
        let groups = std::fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default();
        // Podman's monitor of the container has the id too, and must live to report its end.
        if let Some(pid) = pid.filter(|_| groups.contains(container) && !groups.contains("conmon"))
        {
            let _ended = kill_process(pid, Signal::KILL);
        }
    }
}

fn guard(path: &Path) {
    let mut is_killed = false;
    let mut last = None;
    // A logout can empty a user's tmpfs. The last deadline holds then.
    while let Some(mut record) = read_json::<Record>(path).ok().or(last) {
        // A hung disk would take another thread at each try.
        record.on_disk.take_if(|_| is_killed);
        let left = record.left();
        if record.boot != boot_id() || record.dead_by == Deadline::LIFTED {
            break;
        }
        last = Some(record.clone());
        if !left.is_zero() {
            sleep(left);
            continue;
        }
        if !std::mem::replace(&mut is_killed, true) {
            kill_processes(&record.container);
        }
        if ask(&record.engine, &record.container, "kill").is_ok() {
            break;
        } else {
            sleep(AGAIN);
        }
    }
    let _absent = std::fs::remove_file(path);
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_container_is_killed_when_its_lease_is_not_extended() {
        let folder = tempfile::tempdir().unwrap();
        let (socket, path) = (folder.path().join("engine.sock"), folder.path().join("db"));
        let listener = UnixListener::bind(&socket).unwrap();
        let engine = std::thread::spawn(move || {
            let (stream, _) = listener.accept().unwrap();
            let mut first = String::new();
            BufReader::new(&stream).read_line(&mut first).unwrap();
            let answer = "HTTP/1.1 204 No Content\r\n\r\n";
            (&stream).write_all(answer.as_bytes()).unwrap();
            first
        });
        let mut record = Record::new(socket, "db".to_owned(), Deadline::after(100));
        record.write(&path).unwrap();
        let guarded = path.clone();
        let guard = std::thread::spawn(move || guard(&guarded));
        let later = Deadline::after(400);
        record.extend(later);
        record.write(&path).unwrap();
        assert_eq!(
            engine.join().unwrap(),
            "POST /containers/db/kill HTTP/1.1\r\n"
        );
        assert!(later.left().is_zero(), "it may live until then");
        guard.join().unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn a_record_on_the_disk_extends_the_lease_unless_the_disk_hangs() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("db");
        let until = |dead_by| Record::new(PathBuf::new(), "db".to_owned(), dead_by);
        let record = Record {
            on_disk: Some(path.clone()),
            ..until(Deadline(0))
        };
        assert!(record.left().is_zero());
        until(Deadline::after(3_600_000)).write(&path).unwrap();
        assert!((0..50).any(|_| !record.left().is_zero()));
        // A FIFO without a writer blocks its reader.
        std::fs::remove_file(&path).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).unwrap();
        assert!(record.left().is_zero());
    }
}
