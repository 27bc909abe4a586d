//! Point-in-time copies of directories that programs are writing to.
//!
//! A directory is copied repeatedly while its replicas run, until little changes between rounds. Then the replicas are
//! frozen, the remaining changes are copied, and the replicas are thawed. To a database, the copy looks like the state
//! after a power loss. No replica waits for any later processing of the copy.

mod changes;
mod room;

use std::io;
use std::time::{Duration, Instant, UNIX_EPOCH};

use dunlin_workloads::WorkloadId;
use futures::future::BoxFuture;
use thiserror::Error;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use self::changes::times_are_reliable;
pub(crate) use self::changes::{Evidence, Look, Stamp};
pub(crate) use self::room::{
    Guarded, LOOK_EVERY, can_share, check_reserve, check_room, fits, needed, visit_files,
};
pub use self::room::{copies_fit, disk_usage, has_room, snapshots_fit};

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
    #[error("further replicas began to write to the data while it was copied: try again")]
    Started,
    /// The last changes could not be copied in a pause.
    #[error("a consistent copy needs a pause of {:.1} s, and {} s are allowed", needed.as_secs_f32(), limit.as_secs())]
    TooLong { needed: Duration, limit: Duration },
}

/// How the writers of some directories are paused.
pub struct Pause<'a> {
    pub writers: Box<Writers<'a>>,
    pub others: Option<&'a dyn Barrier>,
    /// Maximum time for which replicas are frozen.
    pub limit: Duration,
}

/// Returns the replicas that write to a directory, once none of them is starting or stopping.
type Writers<'a> = dyn Fn() -> BoxFuture<'a, Result<Vec<WorkloadId>, String>> + Send + Sync + 'a;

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

/// What the writers of a directory do during a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writing {
    GoesOn,
    /// They run, and a later scan will find them frozen.
    UntilPause,
    /// They are frozen, or there are none. A freeze may end at this time.
    Frozen(Option<Instant>),
}

/// The conditions of one scan.
#[derive(Debug, Clone)]
pub(crate) struct Round {
    pub(crate) writing: Writing,
    /// Each aborts the scan.
    cuts: Vec<CancellationToken>,
}

impl Round {
    pub(crate) fn new(writing: Writing, cuts: &[&CancellationToken]) -> Self {
        let cuts = cuts.iter().copied().cloned().collect();
        Self { writing, cuts }
    }

    pub(crate) fn is_frozen(&self) -> bool {
        matches!(self.writing, Writing::Frozen(until) if until.is_none_or(|until| Instant::now() < until))
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        match self.cuts.iter().any(CancellationToken::is_cancelled) {
            true => Err(io::ErrorKind::Interrupted.into()),
            false => Ok(()),
        }
    }
}

/// A copy of a directory that is updated incrementally, in rounds.
pub(crate) trait Follows: Send + 'static {
    /// Runs one round. Returns whether it has shown that the copy was already complete and equal to its original.
    fn update(&mut self, round: &Round) -> io::Result<bool>;
}

/// Copies that show their directories at one moment.
#[derive(Debug)]
pub struct Moment<F> {
    pub copies: Vec<F>,
    /// When the last round began, in milliseconds since the Unix epoch.
    pub at: u64,
    /// How long replicas were frozen in all.
    pub paused: Duration,
    /// Whether no round has found a difference.
    pub is_same: bool,
}

/// Updates the copies to a point-in-time state of their directories. Without a difference, it pauses nothing.
pub(crate) async fn follow<F: Follows>(
    copies: Vec<F>,
    pause: &Pause<'_>,
    runtimes: &impl Freezes,
) -> Result<Moment<F>, NoSnapshot> {
    let (writers, others) = (&pause.writers, pause.others);
    let mut work = Moment {
        copies,
        at: 0,
        paused: Duration::ZERO,
        is_same: others.is_none(),
    };
    // Ends the copying when the caller gives up.
    let cut = CancellationToken::new();
    let _guard = cut.clone().drop_guard();
    let (live, mut pauses) = (Round::new(Writing::UntilPause, &[&cut]), 0);
    loop {
        work = work.catch_up(&live).await?;
        if work.is_same {
            return Ok(work);
        }
        if others.is_some() {
            meet(others).await?;
            work = work.catch_up(&live).await?;
            // A replica that is starting must not keep those of other nodes frozen.
            writers().await.map_err(NoSnapshot::Writers)?;
            meet(others).await?;
        }
        let mut frozen = freeze(pause, runtimes).await;
        for _ in 1..FREEZES {
            if matches!(&frozen, Err(NoSnapshot::Io(error)) if error.kind() != io::ErrorKind::TimedOut)
            {
                tokio::time::sleep(REFREEZE).await;
                frozen = freeze(pause, runtimes).await;
            }
        }
        let (ids, frozen) = frozen?;
        let (copied, needed) = work.finish(frozen, pause, &cut).await?;
        (work, pauses) = (copied, pauses + 1);
        let limit = pause.limit;
        let error = match needed < limit {
            // Another writer may have started in the meantime.
            true if writers().await.map_err(NoSnapshot::Writers)? == ids => return Ok(work),
            true => NoSnapshot::Started,
            false => NoSnapshot::TooLong { needed, limit },
        };
        // A second pause helps only if the first has just missed.
        if pauses == PAUSES || others.is_some() || needed > 2 * limit {
            return Err(error);
        }
    }
}

async fn freeze(
    pause: &Pause<'_>,
    runtimes: &impl Freezes,
) -> Result<(Vec<WorkloadId>, Box<dyn Paused>), NoSnapshot> {
    let ids = (pause.writers)().await.map_err(NoSnapshot::Writers)?;
    let frozen = runtimes.freeze(&ids, pause.limit).await?;
    Ok((ids, frozen))
}

impl<F> Moment<F> {
    /// Updates the copies on a blocking thread.
    async fn update(mut self, round: &Round) -> io::Result<Self>
    where
        F: Follows,
    {
        let round = round.clone();
        let updating = spawn_blocking(move || {
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            self.at = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
            for copy in &mut self.copies {
                self.is_same &= copy.update(&round)?;
            }
            Ok(self)
        });
        updating.await.map_err(io::Error::other)?
    }

    /// Copies while the replicas run, until a round is short or not shorter than the previous one.
    async fn catch_up(mut self, round: &Round) -> io::Result<Self>
    where
        F: Follows,
    {
        let mut before = Duration::MAX;
        for _ in 0..ROUNDS {
            let begun = Instant::now();
            self = self.update(round).await?;
            let took = begun.elapsed();
            if self.is_same || took < SHORT || took > before.mul_f32(0.8) {
                break;
            }
            before = took;
        }
        Ok(self)
    }

    /// Copies the remaining changes while the replicas are frozen. Returns the pause that this has needed. Beyond the
    /// limit the replicas run again, and the round ends like one before a pause.
    async fn finish(
        self,
        frozen: Box<dyn Paused>,
        pause: &Pause<'_>,
        cut: &CancellationToken,
    ) -> Result<(Self, Duration), NoSnapshot>
    where
        F: Follows,
    {
        let begun = Instant::now();
        let writing = Writing::Frozen(Some(begun + pause.limit));
        let round = Round::new(writing, &[cut, frozen.cut()]);
        let mut updating = std::pin::pin!(self.update(&round));
        let (in_time, met) = tokio::join!(
            timeout(pause.limit, &mut updating),
            timeout(OTHERS, meet(pause.others))
        );
        // The freezer measures the pause with its own clock, which is authoritative.
        let paused = frozen.thaw().await?;
        met.map_err(|_elapsed| {
            NoSnapshot::Elsewhere("another node has not paused its replicas in time".to_owned())
        })??;
        let (updated, needed) = match in_time {
            Ok(updated) => (updated, paused),
            Err(_elapsed) => (updating.await, paused.max(begun.elapsed())),
        };
        let mut work = updated.map_err(|error| match error.kind() {
            io::ErrorKind::Interrupted => NoSnapshot::Stopped,
            _ => error.into(),
        })?;
        work.paused += paused;
        Ok((work, needed))
    }
}
