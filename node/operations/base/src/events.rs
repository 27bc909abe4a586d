//! Events for users: a bounded log on each node that survives restarts.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::EventRecord;
use dunlin_core::io::Event;
use dunlin_state::model::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::clock::wall_millis;
use crate::journal::Journal;

/// Events kept in memory for following clients. Also the number returned if the request has no start time.
const KEPT: usize = 512;

/// Maximum bytes of events in one response to a peer. Peer responses are capped at 1 MiB.
const PIECE: usize = 512 * 1024;

const FILE: &str = "events.log";

/// Size of each of the journal's two files. Together they hold ten thousand events, about a month of a quiet cluster.
const FILE_BYTES: u64 = 1024 * 1024;

/// Maximum bytes waiting to be written. Only a runaway loop produces more at once.
const MAX_UNWRITTEN: usize = 1024 * 1024;

/// Events within this interval are written in one batch, to limit wear on SD cards.
const GATHER: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub struct EventLog {
    /// Distinguishes this log from that of an earlier run of the daemon.
    epoch: u64,
    recent: Arc<Mutex<Recent>>,
    /// Locked while the journal is read or written, and always before `recent`. This prevents a reader from missing or
    /// duplicating events that are being written to disk.
    journal: Arc<Mutex<Option<Journal>>>,
    unwritten: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Recent {
    records: VecDeque<EventRecord>,
    next: u64,
    /// Lines that are not in the journal yet.
    unwritten: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    #[serde(rename = "life")]
    epoch: u64,
    next: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PastQuery {
    pub after: Option<Cursor>,
    /// Only events at or after this time, in milliseconds since the Unix epoch.
    pub since: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Past {
    pub read: Cursor,
    pub records: Vec<EventRecord>,
}

impl EventLog {
    /// Opens the log in this directory, including the events of earlier runs.
    pub fn open(dir: &Path) -> Self {
        Self {
            epoch: wall_millis(),
            recent: Arc::default(),
            journal: Arc::new(Mutex::new(Some(Journal::new(file(dir), FILE_BYTES)))),
            unwritten: Arc::default(),
        }
    }

    /// Deletes the log from disk.
    pub fn forget(dir: &Path) {
        Journal::forget(&file(dir));
    }

    /// Logs and records something that a node has done.
    pub fn note(&self, node: NodeId, warning: bool, text: String) {
        let (slot, node) = (None, Some(node));
        record_event(
            self,
            Event {
                warning,
                text,
                slot,
                node,
            },
        );
    }

    pub fn push(&self, record: EventRecord) {
        let mut recent = lock(&self.recent);
        if recent.records.len() == KEPT {
            recent.records.pop_front();
        }
        let line = line(&record);
        if recent.unwritten.len() + line.len() > MAX_UNWRITTEN {
            // Drop the older half, up to the end of a line.
            let half = recent.unwritten.len() / 2;
            let end = recent.unwritten[half..]
                .iter()
                .position(|byte| *byte == b'\n');
            recent
                .unwritten
                .drain(..end.map_or(half, |end| half + end + 1));
        }
        recent.unwritten.extend_from_slice(&line);
        recent.records.push_back(record);
        recent.next += 1;
        self.unwritten.notify_one();
    }

    /// Writes events to the disk until `stop` is cancelled.
    pub async fn keep(&self, stop: CancellationToken) {
        let keeping = async {
            loop {
                self.unwritten.notified().await;
                tokio::time::sleep(GATHER).await;
                self.flush().await;
            }
        };
        stop.run_until_cancelled(keeping).await;
    }

    /// Writes the buffered events to disk.
    pub async fn flush(&self) {
        let log = self.clone();
        let flushed = tokio::task::spawn_blocking(move || {
            let journal = lock(&log.journal);
            let lines = std::mem::take(&mut lock(&log.recent).unwritten);
            journal.as_ref().map_or(Ok(()), |j| j.append(&lines))
        });
        if let Ok(Err(error)) | Err(error) = flushed.await.map_err(std::io::Error::other) {
            tracing::warn!(%error, "events are not on disk: after a restart they are forgotten");
        }
    }

    /// The requested events, oldest first. If there are too many, returns the newest.
    pub async fn read(&self, query: PastQuery) -> Past {
        if query.after.is_some() {
            return self.follow(&query);
        }
        let log = self.clone();
        let read = tokio::task::spawn_blocking(move || log.look_back(query.since));
        read.await.unwrap_or_else(|error| {
            tracing::error!(%error, "events cannot be read");
            self.follow(&PastQuery::default())
        })
    }

    /// The position after the newest event.
    pub fn end(&self) -> Cursor {
        self.cursor(&lock(&self.recent))
    }

    /// Advances a cursor of this log. Returns the events after it, and the number of those that are no longer in memory.
    pub fn take(&self, cursor: &mut Cursor) -> (Vec<EventRecord>, u64) {
        let Past { read, records } = self.follow(&PastQuery {
            after: Some(*cursor),
            since: 0,
        });
        let lost = read.next.saturating_sub(cursor.next + records.len() as u64);
        *cursor = read;
        (records, lost)
    }

    /// The events in memory after the query's cursor.
    fn follow(&self, query: &PastQuery) -> Past {
        let recent = lock(&self.recent);
        let known = query.after.filter(|after| after.epoch == self.epoch);
        let new = recent.next - known.map_or(0, |after| after.next.min(recent.next));
        let new = usize::try_from(new).unwrap_or(usize::MAX);
        let newest = recent.records.iter().rev().take(new).cloned();
        Past {
            read: self.cursor(&recent),
            records: bounded(newest.filter(|record| record.at >= query.since)),
        }
    }

    /// The events of this run and of earlier runs.
    fn look_back(&self, since: u64) -> Past {
        let journal = lock(&self.journal);
        let (read, unwritten) = {
            let recent = lock(&self.recent);
            (self.cursor(&recent), recent.unwritten.clone())
        };
        let mut lines = journal.as_ref().map(Journal::read).unwrap_or_default();
        drop(journal);
        lines.extend(unwritten);
        let newest = lines.split(|byte| *byte == b'\n').rev();
        let newest = newest.filter_map(|line| serde_json::from_slice::<EventRecord>(line).ok());
        let newest = newest.filter(|record| record.at >= since);
        let most = if since == 0 { KEPT } else { usize::MAX };
        Past {
            read,
            records: bounded(newest.take(most)),
        }
    }

    fn cursor(&self, recent: &Recent) -> Cursor {
        Cursor {
            epoch: self.epoch,
            next: recent.next,
        }
    }

    /// An in-memory log.
    pub fn in_memory() -> Self {
        let log = Self::open(Path::new(""));
        *lock(&log.journal) = None;
        log
    }

    pub fn recent(&self) -> Vec<EventRecord> {
        self.follow(&PastQuery::default()).records
    }
}

fn file(dir: &Path) -> PathBuf {
    dir.join(FILE)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes as many events from `newest` (newest first) as fit into a response, and returns them oldest first.
fn bounded(newest: impl Iterator<Item = EventRecord>) -> Vec<EventRecord> {
    let mut room = PIECE;
    let fitting = newest.take_while(|record| {
        let left = room.checked_sub(line(record).len());
        room = left.unwrap_or(0);
        left.is_some()
    });
    let mut records: Vec<EventRecord> = fitting.collect();
    records.reverse();
    records
}

/// One record as a line of JSON.
pub fn line<T: Serialize>(record: &T) -> Bytes {
    let mut bytes = serde_json::to_vec(record).unwrap_or_default();
    bytes.push(b'\n');
    bytes.into()
}

pub fn record_event(events: &EventLog, event: Event) {
    if event.warning {
        tracing::warn!("{}", event.text);
    } else {
        tracing::info!("{}", event.text);
    }
    events.push(EventRecord {
        at: wall_millis(),
        warning: event.warning,
        text: event.text,
        service: event.slot.as_ref().map(|s| s.service.clone()),
        slot: event.slot.map(|s| s.slot),
        node: event.node,
        ..EventRecord::default()
    });
}
