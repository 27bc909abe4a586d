//! The node's store: the desired state and the node's claims, in one crash-safe file.
//!
//! A single thread owns the database. It drains its queue, writes all requests in one transaction, syncs once and
//! answers each request, so a burst of changes costs one fsync. Every value has its own checksum, so that damage is
//! detected and reported on read and is never mistaken for an empty cluster.

mod database;
#[cfg(test)]
mod power_cuts;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;

use dunlin_core::io::{Recovered, Write};
use dunlin_gossip::replication::PersistId;
use thiserror::Error;
use tokio::sync::mpsc;

use self::database::Database;

/// Capacity of the write queue. The engine sends one request per accepted change and limits those itself, so a full
/// queue means that the disk is not working.
const QUEUE: usize = 1024;

/// Why the state cannot be read. Nothing has been changed on disk.
#[derive(Debug, Error)]
pub enum StoreError {
    #[error("cannot open {path}: {reason}")]
    Open { path: PathBuf, reason: String },
    /// The file exists but is corrupt.
    #[error("{path} is damaged ({what})")]
    Damaged { path: PathBuf, what: String },
}

#[derive(Debug)]
pub(crate) struct Written {
    pub id: PersistId,
    /// `Ok` if the write is durable, otherwise the reason.
    pub result: Result<(), String>,
}

/// A handle on the disk thread.
#[derive(Debug)]
pub(crate) struct Store {
    jobs: Option<SyncSender<Job>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Job {
    id: PersistId,
    writes: Vec<Write>,
}

impl Store {
    /// Opens the file, reads the saved state and starts the thread. Write results arrive on `written`.
    pub(crate) fn open(
        dir: &Path,
        written: mpsc::Sender<Written>,
    ) -> Result<(Self, Recovered), StoreError> {
        let (mut database, recovered) = open_and_read(&dir.join(database::FILE))?;
        let (jobs, queue) = sync_channel(QUEUE);
        let thread = std::thread::Builder::new()
            .name("dunlin-store".to_owned())
            .spawn(move || serve(&mut database, &queue, &written))
            .map_err(|e| StoreError::Open {
                path: dir.to_owned(),
                reason: e.to_string(),
            })?;
        Ok((
            Self {
                jobs: Some(jobs),
                thread: Some(thread),
            },
            recovered,
        ))
    }

    /// Moves a damaged file aside, so that the next [`Store::open`] starts without desired state but with the file's
    /// other intact values. Returns the file's new path.
    pub(crate) fn set_aside(dir: &Path, wall_seconds: u64) -> std::io::Result<PathBuf> {
        let path = dir.join(database::FILE);
        let aside = dir.join(format!("{}.damaged-{wall_seconds}", database::FILE));
        std::fs::rename(&path, &aside)?;
        let salvaged = quietly(|| Database::open(&aside).map(|damaged| damaged.salvage()));
        if let Some(Ok(whole)) = salvaged
            && let Ok((mut new, _)) = open_and_read(&path)
            && let Err(reason) = new.write(whole.iter())
        {
            tracing::warn!(%reason, "nothing of the damaged state can be used");
        }
        Ok(aside)
    }

    /// Deletes the state file, with all that this node knows of its cluster.
    pub(crate) fn forget(dir: &Path) -> Result<(), StoreError> {
        let path = dir.join(database::FILE);
        std::fs::remove_file(&path).map_err(|e| StoreError::Open {
            path,
            reason: e.to_string(),
        })
    }

    /// Queues a write. If the queue is full or the thread has ended, returns the reason and writes nothing.
    pub(crate) fn persist(&self, id: PersistId, writes: Vec<Write>) -> Result<(), String> {
        let Some(jobs) = &self.jobs else {
            return Err("the store is closed".to_owned());
        };
        jobs.try_send(Job { id, writes })
            .map_err(|error| match error {
                TrySendError::Full(_) => {
                    format!("the disk is too slow: {QUEUE} writes are waiting")
                }
                TrySendError::Disconnected(_) => "the disk thread has ended".to_owned(),
            })
    }

    /// Flushes the queue and stops the thread.
    pub(crate) fn close(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the disk thread panicked");
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.close();
    }
}

/// Catches a panic without printing it. The database library panics on some kinds of corruption, which should be
/// reported like any other damage and not with a backtrace.
fn quietly<T>(attempt: impl FnOnce() -> T + std::panic::UnwindSafe) -> Option<T> {
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let result = std::panic::catch_unwind(attempt);
    std::panic::set_hook(hook);
    result.ok()
}

fn open_and_read(path: &Path) -> Result<(Database, Recovered), StoreError> {
    let attempt = quietly(|| {
        let mut database = Database::open(path)?;
        let recovered = database.recover()?;
        Ok((database, recovered))
    });
    attempt.unwrap_or_else(|| {
        Err(StoreError::Damaged {
            path: path.to_owned(),
            what: "its structure is invalid".to_owned(),
        })
    })
}

fn serve(database: &mut Database, queue: &Receiver<Job>, written: &mpsc::Sender<Written>) {
    while let Ok(first) = queue.recv() {
        let mut batch = vec![first];
        batch.extend(queue.try_iter().take(QUEUE - 1));
        let result = database.write(batch.iter().flat_map(|job| &job.writes));
        if let Err(reason) = &result {
            tracing::error!(%reason, "cannot write the state to disk");
        }
        for job in batch {
            if written
                .blocking_send(Written {
                    id: job.id,
                    result: result.clone(),
                })
                .is_err()
            {
                return;
            }
        }
    }
}
