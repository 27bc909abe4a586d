//! Copies of directories as they were at one moment, although programs write to them.
//!
//! A directory is copied while its replicas run, again and again until little has changed. Then they are frozen,
//! what has changed since is copied, and they go on: for a database the copy is what a power cut would have left.
//! No replica waits for what is done with the copy then.

mod changes;
mod copy;
mod freeze;
mod room;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_core::io::WorkloadId;
use futures::future::BoxFuture;
use thiserror::Error;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

pub use self::changes::times_are_reliable;
pub(crate) use self::changes::{Evidence, Look, Stamp};
use self::copy::LiveCopy;
pub(crate) use self::copy::{Limit, clear, is_gone, next_data, read_at};
pub(crate) use self::freeze::Freezer;
use self::room::FreeSpace;
pub(crate) use self::room::{Guarded, RESERVE, no_room};
use crate::archive::{discard, scratch};
use crate::supervisor::freezer::Target;

/// The longest that replicas stand still: clients wait, and most give up after 30 s.
const PAUSE: Duration = Duration::from_secs(10);
/// How often replicas are frozen for one copy.
const PAUSES: usize = 2;
/// A round this short has found little to copy.
const SHORT: Duration = Duration::from_millis(300);
/// Rounds before the replicas are frozen. What changes faster than it is copied never gets short.
const ROUNDS: usize = 6;

/// Why there is no copy. Nothing stands still any more.
#[derive(Debug, Error)]
pub enum NoSnapshot {
    /// There is no room for it, the directory cannot be read, or the replicas cannot be frozen.
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Writers(String),
    #[error("a replica that writes to the data was stopped while it was copied: try again")]
    Stopped,
    /// More changes than can be copied in a pause.
    #[error("too much changes for a consistent copy: what was written could not be copied within {} s of pause", PAUSE.as_secs())]
    TooFast,
}

/// A copy of a directory, which is deleted when this is dropped.
#[derive(Debug)]
pub struct Snapshot {
    directory: PathBuf,
    paused: Duration,
}

impl Snapshot {
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// How long replicas stood still for it.
    pub fn paused(&self) -> Duration {
        self.paused
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        let directory = std::mem::take(&mut self.directory);
        // What is left behind goes with the next start.
        let delete = move || drop(discard(&directory));
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(delete)),
            Err(_outside) => delete(),
        }
    }
}

/// Says which replicas write to a directory, once none is about to start or to end.
pub type Writers<'a> =
    dyn Fn() -> BoxFuture<'a, Result<Vec<WorkloadId>, String>> + Send + Sync + 'a;

/// What runs the replicas.
pub(crate) trait Freezes: Sync {
    fn freezer(&self) -> &Arc<Freezer>;

    fn target<'a>(&'a self, id: &'a WorkloadId) -> BoxFuture<'a, Result<Target, String>>;
}

/// Something like a directory that is brought up to date again and again, each time by what has changed since.
pub(crate) trait Follows: Send + 'static {
    /// Nothing writes to the directory meanwhile if it is `frozen`.
    fn update(&mut self, frozen: bool, limit: &Limit) -> io::Result<()>;

    /// Whether that can go on after a time that was cut short.
    fn goes_on(&self) -> bool {
        true
    }
}

/// Copies a directory to a new one beside the volumes, below `root`.
pub(crate) async fn take(
    (root, from): (&Path, &Path),
    writers: &Writers<'_>,
    runtimes: &impl Freezes,
) -> Result<Snapshot, NoSnapshot> {
    let (root, from) = (root.to_owned(), from.to_owned());
    let begun = spawn_blocking(move || {
        let snapshot = Snapshot {
            directory: scratch(&root)?,
            paused: Duration::ZERO,
        };
        let room = FreeSpace::find(&from, &snapshot.directory)?;
        let copy = LiveCopy::new(&from, &snapshot.directory, &room)?;
        Ok::<_, io::Error>(Taking { copy, snapshot })
    });
    let begun = begun.await.map_err(io::Error::other)??;
    let (taken, paused) = follow(begun, writers, runtimes).await?;
    let mut snapshot = taken.snapshot;
    snapshot.paused = paused;
    Ok(snapshot)
}

/// A copy and where it is: that goes only when nothing is written to it any more.
struct Taking {
    copy: LiveCopy,
    snapshot: Snapshot,
}

impl Follows for Taking {
    fn update(&mut self, frozen: bool, limit: &Limit) -> io::Result<()> {
        self.copy.update(frozen, limit)
    }
}

/// Brings `copy` up to date with its directory as that was at one moment. Returns how long replicas stood still.
pub(crate) async fn follow<F: Follows>(
    copy: F,
    writers: &Writers<'_>,
    runtimes: &impl Freezes,
) -> Result<(F, Duration), NoSnapshot> {
    let paused = Duration::ZERO;
    let mut work = Work { copy, paused };
    // Ends the copying when the caller gives up.
    let cut = CancellationToken::new();
    let _guard = cut.clone().drop_guard();
    for _ in 0..PAUSES {
        let live = Limit {
            until: None,
            cuts: vec![cut.clone()],
        };
        work = work.catch_up(&live).await?;
        let ids = writers().await.map_err(NoSnapshot::Writers)?;
        let (copied, updated) = work.finish(&ids, runtimes, &cut).await?;
        work = copied;
        // Another one may have started meanwhile.
        if updated && writers().await.map_err(NoSnapshot::Writers)? == ids {
            return Ok((work.copy, work.paused));
        }
        if !work.copy.goes_on() {
            break;
        }
    }
    Err(NoSnapshot::TooFast)
}

struct Work<F> {
    copy: F,
    paused: Duration,
}

impl<F: Follows> Work<F> {
    /// Brings the copy up to date, on a thread that may wait for the disk.
    async fn update(mut self, frozen: bool, limit: &Limit) -> io::Result<(Self, io::Result<()>)> {
        let limit = limit.clone();
        let updating = spawn_blocking(move || {
            let updated = self.copy.update(frozen, &limit);
            (self, updated)
        });
        updating.await.map_err(io::Error::other)
    }

    /// Copies while everything runs, until a round is short or not shorter than the one before.
    async fn catch_up(mut self, limit: &Limit) -> io::Result<Self> {
        let mut before = Duration::MAX;
        for _ in 0..ROUNDS {
            let begun = Instant::now();
            let (work, updated) = self.update(false, limit).await?;
            updated?;
            self = work;
            let took = begun.elapsed();
            if took < SHORT || took > before.mul_f32(0.8) {
                break;
            }
            before = took;
        }
        Ok(self)
    }

    /// Copies the rest while the replicas stand still. Returns whether that was done in time.
    async fn finish(
        mut self,
        ids: &[WorkloadId],
        runtimes: &impl Freezes,
        cut: &CancellationToken,
    ) -> Result<(Self, bool), NoSnapshot> {
        let mut targets = Vec::new();
        for id in ids {
            targets.push(runtimes.target(id).await.map_err(NoSnapshot::Writers)?);
        }
        let until = Instant::now() + PAUSE;
        let frozen = runtimes.freezer().freeze(ids, targets, PAUSE).await?;
        let limit = Limit {
            until: Some(until),
            cuts: vec![cut.clone(), frozen.cut().clone()],
        };
        let updated = self.update(true, &limit).await;
        let paused = frozen.thaw().await?;
        let (work, updated) = updated?;
        self = work;
        self.paused += paused;
        match updated {
            // The freezer has its own clock, which counts.
            Ok(()) => Ok((self, paused < PAUSE)),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Ok((self, false)),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(NoSnapshot::Stopped),
            Err(error) => Err(error.into()),
        }
    }
}
