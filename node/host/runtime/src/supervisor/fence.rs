//! The small process that kills a container at the end of its lease, in case the daemon is dead by then.
//!
//! The daemon executes itself as `dunlin __supervise --fence` and writes the path of a [`Record`] to the process's
//! standard input. The daemon, or its successor, replaces the record whenever the lease is extended. This process
//! sleeps until the deadline in the record. If the container has already exited by then, no kill is needed and the
//! process just exits.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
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

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The host's boot id. No container survives a reboot.
    boot: String,
    /// The engine's socket.
    engine: PathBuf,
    container: String,
    dead_by: Deadline,
}

impl Record {
    pub(crate) fn new(engine: PathBuf, container: String, dead_by: Deadline) -> Self {
        Self {
            boot: boot_id(),
            engine,
            container,
            dead_by,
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
    while let Some(record) = read_json::<Record>(path).ok().or(last) {
        let left = record.dead_by.left();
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

    /// Release 0.5.0 writes such records if the host goes back while this guard runs.
    #[test]
    fn a_record_may_have_further_fields() {
        let record = Record::new(PathBuf::new(), "db".to_owned(), Deadline::after(100));
        let mut text = serde_json::json!(record);
        text["on_disk"] = "/var/lib/dunlin/fences/db".into();
        assert_eq!(serde_json::from_value::<Record>(text).unwrap(), record);
    }
}
