//! Keeps the logs of removed attempts: those replaced by an update, moved to another node, or ended permanently.
//!
//! Before an attempt is removed, the tail of its log is copied to a separate file, in the format that supervisors write
//! ([`crate::supervisor`]). Files are deleted when they are too old, and the oldest are deleted when the total size is
//! too large.

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dunlin_state::model::{ServiceKey, Slot};
use dunlin_workloads::WorkloadId;

use crate::logs::{LogFilter, LogLine, LogQuery, LogStream};
use crate::{Runtime, RuntimesHandle, Shared};

/// Bytes kept from the end of a log: enough for a program's last messages, and the hour or day before them.
const MAX_LOG: usize = 1024 * 1024;

/// Limit in bytes for all these files together.
const MAX_ALL: u64 = 256 * 1024 * 1024;

/// Limit in bytes for one response with a service's kept logs on this node.
const MAX_ANSWER: usize = 512 * 1024;

const FOLDER: &str = "former-logs";

/// Default retention of the logs.
pub const KEEP_LOGS: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The kept logs on this node.
#[derive(Debug, Clone)]
pub(crate) struct KeptLogs {
    root: PathBuf,
    keep: Duration,
}

/// A log line of a removed replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptLine {
    pub slot: Slot,
    pub line: LogLine,
}

/// Deletes all kept logs. Called when the node has left its cluster.
pub fn forget_logs(data_dir: &Path) {
    match fs::remove_dir_all(data_dir.join(FOLDER)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "logs of a cluster that was left stay on disk");
        }
        _removed_or_never_there => {}
    }
}

impl KeptLogs {
    pub(crate) fn below(data_dir: &Path, keep: Duration) -> Self {
        let root = data_dir.join(FOLDER);
        Self { root, keep }
    }

    fn folder(&self, service: &ServiceKey) -> PathBuf {
        self.root.join(service.namespace()).join(service.name())
    }

    /// Writes the end of a log, and makes room for it.
    fn write(&self, id: &WorkloadId, lines: &VecDeque<LogLine>) -> io::Result<()> {
        let folder = self.folder(&id.slot.service);
        fs::create_dir_all(&folder)?;
        let slot = match &id.slot.slot {
            Slot::Replica(index) => index.to_string(),
            Slot::Node(node) => node.to_string(),
        };
        let mut text = Vec::new();
        for LogLine {
            at,
            stream,
            text: said,
            partial,
        } in lines
        {
            let mark = match (stream, partial) {
                (LogStream::Out, false) => "o",
                (LogStream::Err, false) => "e",
                (LogStream::Out, true) => "O",
                (LogStream::Err, true) => "E",
            };
            text.extend_from_slice(format!("{at} {mark} ").as_bytes());
            text.extend(
                said.iter()
                    .map(|byte| if *byte == b'\n' { b' ' } else { *byte }),
            );
            text.push(b'\n');
        }
        fs::write(
            folder.join(format!("{slot}-{}-{}", id.epoch, id.attempt)),
            text,
        )?;
        self.prune(SystemTime::now());
        Ok(())
    }

    /// All files with their age and size, the newest first.
    fn files(&self) -> Vec<(SystemTime, u64, PathBuf)> {
        let below = |folder: PathBuf| {
            let entries = fs::read_dir(folder).into_iter().flatten();
            entries.filter_map(|entry| Some(entry.ok()?.path()))
        };
        let files = below(self.root.clone()).flat_map(below).flat_map(below);
        let mut files: Vec<_> = files
            .filter_map(|path| {
                let known = path.metadata().ok()?;
                Some((known.modified().ok()?, known.len(), path))
            })
            .collect();
        files.sort();
        files.reverse();
        files
    }

    fn prune(&self, now: SystemTime) {
        let mut room = MAX_ALL;
        for (written, size, path) in self.files() {
            let age = now.duration_since(written).unwrap_or_default();
            let left = room.checked_sub(size);
            room = left.unwrap_or(0);
            if age <= self.keep && left.is_some() {
                continue;
            }
            if let Err(error) = fs::remove_file(&path) {
                tracing::warn!(path = %path.display(), %error, "an old log stays on disk");
            }
            // Remove the directories of the service and the namespace once they are empty.
            for folder in path.ancestors().skip(1).take(2) {
                let _not_empty = fs::remove_dir(folder);
            }
        }
    }

    /// Reads the lines of a service's removed replicas.
    pub(crate) fn read(&self, service: &ServiceKey, wanted: &LogFilter) -> Vec<KeptLine> {
        let folder = fs::read_dir(self.folder(service)).into_iter().flatten();
        let mut found = Vec::new();
        for path in folder.filter_map(|entry| Some(entry.ok()?.path())) {
            let name = path.file_name().and_then(|name| name.to_str());
            let Some(slot) = name.and_then(slot_of) else {
                continue;
            };
            let text = fs::read(&path).unwrap_or_default();
            wanted.scan(&text, |line| found.push(KeptLine { slot, line }));
        }
        found
    }
}

/// The newest lines that fit into a response, oldest first.
fn newest(mut found: Vec<KeptLine>) -> Vec<KeptLine> {
    found.sort_by_key(|previous| previous.line.at);
    let mut room = MAX_ANSWER;
    let fitting = found.iter().rev().take_while(|previous| {
        // JSON adds field names and numbers to each line.
        let left = room.checked_sub(previous.line.text.len() + 64);
        room = left.unwrap_or(0);
        left.is_some()
    });
    let surplus = found.len() - fitting.count();
    found.drain(..surplus);
    found
}

/// Parses the slot from a file name that begins with a slot and a hyphen.
pub(crate) fn slot_of(name: &str) -> Option<Slot> {
    let slot = name.split('-').next()?;
    match slot.parse() {
        Ok(index) => Some(Slot::Replica(index)),
        Err(_no_number) => Some(Slot::Node(slot.parse().ok()?)),
    }
}

impl Shared {
    /// Copies the end of the log of an attempt that is about to be removed.
    pub(crate) async fn keep_log(&self, id: &WorkloadId, runtime: &dyn Runtime) {
        if self.kept_logs.keep.is_zero() {
            return;
        }
        let lines = end_of_log(id, runtime, None).await;
        if lines.is_empty() {
            return;
        }
        let (kept, id) = (self.kept_logs.clone(), id.clone());
        let written = tokio::task::spawn_blocking(move || kept.write(&id, &lines));
        if let Ok(Err(error)) | Err(error) = written.await.map_err(io::Error::other) {
            tracing::warn!(%error, "the log of a replica that is gone is not kept");
        }
    }
}

impl RuntimesHandle {
    /// The newest lines of a service's attempts that were removed from this node or replaced, oldest first.
    pub async fn kept_lines(&self, service: ServiceKey, wanted: LogFilter) -> Vec<KeptLine> {
        let wanted = Arc::new(wanted);
        let mut found = Vec::new();
        for runtime in self.shared.all() {
            for id in runtime.replaced(&service).await {
                let lines = end_of_log(&id, &*runtime, Some(wanted.clone())).await;
                let slot = id.slot.slot;
                found.extend(lines.into_iter().map(|line| KeptLine { slot, line }));
            }
        }
        let kept = self.shared.kept_logs.clone();
        let read = tokio::task::spawn_blocking(move || kept.read(&service, &wanted));
        found.extend(read.await.unwrap_or_default());
        newest(found)
    }
}

async fn end_of_log(
    id: &WorkloadId,
    runtime: &dyn Runtime,
    wanted: Option<Arc<LogFilter>>,
) -> VecDeque<LogLine> {
    let mut query = LogQuery {
        attempt: Some((id.epoch, id.attempt)),
        max_bytes: MAX_LOG,
        wanted,
        ..LogQuery::new(id.slot.clone())
    };
    let (mut lines, mut bytes) = (VecDeque::new(), 0);
    while let Ok(Some(chunk)) = runtime.logs(&query).await {
        if chunk.id != *id {
            // A later attempt has reused the container, which still has these lines.
            break;
        }
        let is_over = chunk.at_end || query.cursor == Some(chunk.next);
        bytes += chunk
            .lines
            .iter()
            .map(|line| line.text.len())
            .sum::<usize>();
        lines.extend(chunk.lines);
        while bytes > MAX_LOG
            && let Some(oldest) = lines.pop_front()
        {
            bytes -= oldest.text.len();
        }
        if is_over {
            break;
        }
        query.cursor = Some(chunk.next);
    }
    lines
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::SlotId;

    use super::*;

    fn id(slot: u32, epoch: u64) -> WorkloadId {
        let service = "shop/web".parse().unwrap();
        let slot = SlotId {
            service,
            slot: Slot::Replica(slot),
        };
        WorkloadId {
            slot,
            epoch,
            attempt: 0,
        }
    }

    fn said(at: u64, text: &str) -> VecDeque<LogLine> {
        let text = text.as_bytes().to_vec();
        VecDeque::from([LogLine {
            at,
            stream: LogStream::Err,
            text,
            partial: false,
        }])
    }

    #[test]
    fn what_a_replica_said_outlives_it_for_a_while() {
        let dir = tempfile::tempdir().unwrap();
        let kept = KeptLogs::below(dir.path(), KEEP_LOGS);
        kept.write(&id(1, 7), &said(20, "second")).unwrap();
        kept.write(&id(0, 3), &said(10, "first o e")).unwrap();
        let service = "shop/web".parse().unwrap();
        let read = |kept: &KeptLogs| -> Vec<(String, String)> {
            let wanted = LogFilter {
                since: 5,
                pattern: None,
            };
            let lines = newest(kept.read(&service, &wanted));
            let text = |previous: &KeptLine| String::from_utf8(previous.line.text.clone()).unwrap();
            lines
                .iter()
                .map(|previous| (previous.slot.to_string(), text(previous)))
                .collect()
        };
        let both = [("0", "first o e"), ("1", "second")].map(|(a, b)| (a.to_owned(), b.to_owned()));
        assert_eq!(read(&kept), both);
        kept.prune(SystemTime::now() + KEEP_LOGS + Duration::from_secs(60));
        assert_eq!(read(&kept), []);
        assert_eq!(fs::read_dir(dir.path().join(FOLDER)).unwrap().count(), 0);
    }
}
