//! Point-in-time copies of directories that programs are writing to.
//!
//! A directory is copied repeatedly while its replicas run, until little changes between rounds. Then the replicas are
//! frozen, the remaining changes are copied, and the replicas are thawed. To a database, the copy looks like the state
//! after a power loss. No replica waits for any later processing of the copy.

mod changes;
mod copy;
mod room;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use dunlin_workloads::WorkloadId;
use futures::future::BoxFuture;
use thiserror::Error;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

pub use self::changes::times_are_reliable;
pub(crate) use self::changes::{Evidence, Look, Stamp};
use self::copy::LiveCopy;
pub(crate) use self::copy::{Limit, clear, is_gone, next_data, read_at};
use self::room::FreeSpace;
pub(crate) use self::room::{Guarded, LOOK_EVERY, check_reserve, fits, needed};
pub use self::room::{copies_fit, disk_usage, has_room, snapshots_fit};
use crate::archive::{discard, scratch};

/// Maximum time for which replicas are frozen. Their clients wait meanwhile, and most give up after 30 s.
const PAUSE: Duration = Duration::from_secs(10);
/// Maximum number of freezes for one copy.
const PAUSES: usize = 2;
/// Attempts to freeze, and the time between them. An engine refuses while a container starts a process or ends.
const FREEZES: usize = 3;
const REFREEZE: Duration = Duration::from_millis(300);
/// How long frozen replicas wait until those of other nodes are frozen too.
const OTHERS: Duration = Duration::from_secs(5);
/// A round this short has found little to copy.
const SHORT: Duration = Duration::from_millis(300);
/// Maximum number of rounds before the replicas are frozen. If data changes faster than it is copied, no round is ever
/// short.
const ROUNDS: usize = 6;

/// The reason why no copy was made. No replica remains frozen.
#[derive(Debug, Error)]
pub enum NoSnapshot {
    /// There is no space for the copy, the directory cannot be read, or the replicas cannot be frozen.
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Writers(String),
    /// Another node of the pause has failed.
    #[error("{0}")]
    Elsewhere(String),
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
    at: u64,
}

impl Snapshot {
    /// When the original had this content, in milliseconds since the Unix epoch.
    pub fn at(&self) -> u64 {
        self.at
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// How long replicas were frozen for this copy.
    pub fn paused(&self) -> Duration {
        self.paused
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        let directory = std::mem::take(&mut self.directory);
        // Any leftovers are deleted at the daemon's next start.
        let delete = move || drop(discard(&directory));
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(delete)),
            Err(_outside) => delete(),
        }
    }
}

/// Returns the replicas that write to a directory, once none of them is starting or stopping.
pub type Writers<'a> =
    dyn Fn() -> BoxFuture<'a, Result<Vec<WorkloadId>, String>> + Send + Sync + 'a;

/// Other nodes that copy their part of a project in the same pause. Each waits for all three times: after the bulk of
/// its data, before it freezes its replicas, and before it thaws them. So at one moment all replicas are frozen.
pub trait Barrier: Sync {
    fn wait(&self) -> BoxFuture<'_, Result<(), String>>;
}

async fn meet(others: Option<&dyn Barrier>) -> Result<(), NoSnapshot> {
    match others {
        Some(others) => others.wait().await.map_err(NoSnapshot::Elsewhere),
        None => Ok(()),
    }
}

/// Stands in for a copy on a node whose data has no writers.
///
/// # Errors
/// When another node fails.
pub async fn wait_out_pause(others: Option<&dyn Barrier>) -> Result<(), NoSnapshot> {
    for _ in 0..3 {
        meet(others).await?;
    }
    Ok(())
}

/// The runtimes' interface for freezing replicas.
pub trait Freezes: Sync {
    /// Freezes all processes of these replicas for at most `limit`.
    fn freeze<'a>(
        &'a self,
        ids: &'a [WorkloadId],
        limit: Duration,
    ) -> BoxFuture<'a, io::Result<Box<dyn Paused>>>;
}

/// Frozen replicas. Dropping this thaws them too.
pub trait Paused: Send + Sync {
    /// Cancelled when one of the replicas must be thawed at once.
    fn cut(&self) -> &CancellationToken;

    /// Thaws the replicas. Returns how long they were frozen.
    fn thaw(self: Box<Self>) -> BoxFuture<'static, io::Result<Duration>>;
}

/// A copy of a directory that is updated incrementally, in rounds.
pub(crate) trait Follows: Send + 'static {
    /// Runs one round. If `frozen` is set, nothing writes to the directory meanwhile.
    fn update(&mut self, frozen: bool, limit: &Limit) -> io::Result<()>;

    /// Whether updates can continue after an interrupted round.
    fn goes_on(&self) -> bool {
        true
    }
}

/// Copies directories, as they are at one moment, to new ones beside the volumes, below `root`.
pub async fn take(
    (root, from): (&Path, &[PathBuf]),
    writers: &Writers<'_>,
    others: Option<&dyn Barrier>,
    runtimes: &impl Freezes,
) -> Result<Vec<Snapshot>, NoSnapshot> {
    let (root, from) = (root.to_owned(), from.to_owned());
    let begun = spawn_blocking(move || {
        let all = from.iter().map(|from| {
            let snapshot = Snapshot {
                directory: scratch(&root)?,
                paused: Duration::ZERO,
                at: 0,
            };
            let room = FreeSpace::find(from, &snapshot.directory)?;
            let copy = LiveCopy::new(from, &snapshot.directory, &room)?;
            Ok(Taking { copy, snapshot })
        });
        all.collect::<io::Result<_>>()
    });
    let begun = begun.await.map_err(io::Error::other)??;
    let (Set { copies, at }, paused) = follow(Set::new(begun), writers, others, runtimes).await?;
    let taken = copies.into_iter().map(|Taking { mut snapshot, .. }| {
        (snapshot.paused, snapshot.at) = (paused, at);
        snapshot
    });
    Ok(taken.collect())
}

/// Copies a directory that nothing writes to into the empty directory `to`; blocking.
pub(crate) fn copy_idle(from: &Path, to: &Path) -> io::Result<()> {
    let limit = Limit {
        until: None,
        cuts: Vec::new(),
    };
    LiveCopy::new(from, to, &FreeSpace::find(from, to)?)?.update(true, &limit)
}

/// Copies that share one pause.
pub(crate) struct Set<F> {
    pub(crate) copies: Vec<F>,
    /// When the last round began, in milliseconds since the Unix epoch.
    pub(crate) at: u64,
}

impl<F> Set<F> {
    pub(crate) fn new(copies: Vec<F>) -> Self {
        Self { copies, at: 0 }
    }
}

impl<F: Follows> Follows for Set<F> {
    fn update(&mut self, frozen: bool, limit: &Limit) -> io::Result<()> {
        self.at =
            u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        self.copies
            .iter_mut()
            .try_for_each(|copy| copy.update(frozen, limit))
    }

    fn goes_on(&self) -> bool {
        self.copies.iter().all(F::goes_on)
    }
}

/// A copy in progress and its directory, which is deleted only after writing has stopped.
struct Taking {
    copy: LiveCopy,
    snapshot: Snapshot,
}

impl Follows for Taking {
    fn update(&mut self, frozen: bool, limit: &Limit) -> io::Result<()> {
        self.copy.update(frozen, limit)
    }
}

/// Updates `copy` to a point-in-time state of its directory. Returns how long replicas were frozen.
pub(crate) async fn follow<F: Follows>(
    copy: F,
    writers: &Writers<'_>,
    others: Option<&dyn Barrier>,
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
        if others.is_some() {
            meet(others).await?;
            work = work.catch_up(&live).await?;
            // A replica that is starting must not keep those of other nodes frozen.
            writers().await.map_err(NoSnapshot::Writers)?;
            meet(others).await?;
        }
        let mut frozen = freeze(writers().await, runtimes).await;
        for _ in 1..FREEZES {
            if matches!(&frozen, Err(NoSnapshot::Io(error)) if error.kind() != io::ErrorKind::TimedOut)
            {
                tokio::time::sleep(REFREEZE).await;
                frozen = freeze(writers().await, runtimes).await;
            }
        }
        let (ids, frozen) = frozen?;
        let (copied, updated) = work.finish(frozen, others, &cut).await?;
        work = copied;
        // Another writer may have started in the meantime.
        if updated && writers().await.map_err(NoSnapshot::Writers)? == ids {
            return Ok((work.copy, work.paused));
        }
        if others.is_some() || !work.copy.goes_on() {
            break;
        }
    }
    Err(NoSnapshot::TooFast)
}

async fn freeze(
    ids: Result<Vec<WorkloadId>, String>,
    runtimes: &impl Freezes,
) -> Result<(Vec<WorkloadId>, Box<dyn Paused>), NoSnapshot> {
    let ids = ids.map_err(NoSnapshot::Writers)?;
    let frozen = runtimes.freeze(&ids, PAUSE).await?;
    Ok((ids, frozen))
}

struct Work<F> {
    copy: F,
    paused: Duration,
}

impl<F: Follows> Work<F> {
    /// Updates the copy on a blocking thread.
    async fn update(mut self, frozen: bool, limit: &Limit) -> io::Result<(Self, io::Result<()>)> {
        let limit = limit.clone();
        let updating = spawn_blocking(move || {
            let updated = self.copy.update(frozen, &limit);
            (self, updated)
        });
        updating.await.map_err(io::Error::other)
    }

    /// Copies while the replicas run, until a round is short or not shorter than the previous one.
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

    /// Copies the remaining changes while the replicas are frozen. Returns whether it finished in time.
    async fn finish(
        mut self,
        frozen: Box<dyn Paused>,
        others: Option<&dyn Barrier>,
        cut: &CancellationToken,
    ) -> Result<(Self, bool), NoSnapshot> {
        let limit = Limit {
            until: Some(Instant::now() + PAUSE),
            cuts: vec![cut.clone(), frozen.cut().clone()],
        };
        let (updated, met) = tokio::join!(
            self.update(true, &limit),
            tokio::time::timeout(OTHERS, meet(others))
        );
        let paused = frozen.thaw().await?;
        met.map_err(|_elapsed| {
            NoSnapshot::Elsewhere("another node has not paused its replicas in time".to_owned())
        })??;
        let (work, updated) = updated?;
        self = work;
        self.paused += paused;
        match updated {
            // The freezer measures the pause with its own clock, which is authoritative.
            Ok(()) => Ok((self, paused < PAUSE)),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Ok((self, false)),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(NoSnapshot::Stopped),
            Err(error) => Err(error.into()),
        }
    }
}
