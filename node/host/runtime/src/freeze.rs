//! Tracks which replicas are frozen, and runs the [process](crate::supervisor::freezer) that freezes them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dunlin_storage::Paused;
use dunlin_workloads::WorkloadId;
use futures::future::BoxFuture;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::supervisor::freezer::{Answer, FREEZE, Order, Target, recover};

/// How much longer than the pause the freezer may take to answer: container engines can be slow.
const PATIENCE: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
struct State {
    /// Each token is cancelled when its replica must be thawed at once.
    frozen: BTreeMap<WorkloadId, CancellationToken>,
    /// Total number of freezes.
    times: u64,
}

/// Tracks the frozen replicas. They are alive, so no check may report them as dead, and none is stopped while frozen.
#[derive(Debug)]
pub(crate) struct Freezer {
    state: watch::Sender<State>,
    supervisor: Vec<OsString>,
    records: PathBuf,
}

impl Freezer {
    pub(crate) fn new(supervisor: &[OsString], data_dir: &Path) -> Self {
        Self {
            state: watch::Sender::default(),
            supervisor: supervisor.to_vec(),
            records: data_dir.join("frozen"),
        }
    }

    /// Thaws replicas that an earlier daemon left frozen, in case its freezer process was killed too.
    pub(crate) fn recover(&self) {
        let records = std::fs::read_dir(&self.records).into_iter().flatten();
        records.flatten().for_each(|record| recover(&record.path()));
    }

    /// Waits until a replica is not frozen, and returns the total number of freezes so far.
    pub(crate) async fn runs(&self, id: &WorkloadId) -> u64 {
        let mut state = self.state.subscribe();
        let there = state.wait_for(|state| !state.frozen.contains_key(id));
        // The sender lives as long as `self`.
        there.await.map_or(0, |state| state.times)
    }

    pub(crate) fn times(&self) -> u64 {
        self.state.borrow().times
    }

    /// Thaws a replica that is about to be stopped, so that it can use its grace period.
    pub(crate) async fn release(&self, id: &WorkloadId) {
        if let Some(cut) = self.state.borrow().frozen.get(id) {
            cut.cancel();
        }
        self.runs(id).await;
    }

    async fn hold(self: &Arc<Self>, ids: &[WorkloadId]) -> Pause {
        let cut = CancellationToken::new();
        let mut state = self.state.subscribe();
        loop {
            let is_free = |state: &State| !ids.iter().any(|id| state.frozen.contains_key(id));
            let _waited = state.wait_for(is_free).await.map(drop);
            let held = self.state.send_if_modified(|state| {
                let is_free = is_free(state);
                if is_free {
                    state.times += 1;
                    let ids = ids.iter().cloned();
                    state.frozen.extend(ids.map(|id| (id, cut.clone())));
                }
                is_free
            });
            if held {
                return Pause {
                    freezer: Arc::clone(self),
                    ids: ids.to_vec(),
                    cut,
                };
            }
        }
    }

    /// Freezes replicas for at most `limit`. They are thawed when the result is dropped or this process dies.
    pub(crate) async fn freeze(
        self: &Arc<Self>,
        ids: &[WorkloadId],
        targets: Vec<Target>,
        limit: Duration,
    ) -> io::Result<Frozen> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let held = self.hold(ids).await;
        let mut make = tokio::fs::DirBuilder::new();
        make.recursive(true)
            .mode(0o700)
            .create(&self.records)
            .await?;
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let record = self
            .records
            .join(format!("{}-{number}", std::process::id()));
        let order = Order {
            targets,
            limit_ms: u64::try_from(limit.as_millis()).unwrap_or(u64::MAX),
            record: record.clone(),
        };
        let (program, words) = self
            .supervisor
            .split_first()
            .ok_or(io::ErrorKind::NotFound)?;
        let mut child = Command::new(program)
            .args(words)
            .arg(FREEZE)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let missing = || io::Error::from(io::ErrorKind::BrokenPipe);
        let mut input = child.stdin.take().ok_or_else(missing)?;
        let answers = BufReader::new(child.stdout.take().ok_or_else(missing)?).lines();
        let mut text = serde_json::to_vec(&order)?;
        text.push(b'\n');
        input.write_all(&text).await?;
        let mut frozen = Frozen {
            input: Some(input),
            answers,
            record,
            held,
        };
        match frozen.answer(limit).await? {
            Answer::Frozen => Ok(frozen),
            Answer::Failed(reason) => Err(io::Error::other(reason)),
            Answer::Thawed(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

/// The entries of frozen replicas in the [`Freezer`].
struct Pause {
    freezer: Arc<Freezer>,
    ids: Vec<WorkloadId>,
    cut: CancellationToken,
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.freezer.state.send_modify(|state| {
            state.frozen.retain(|id, _| !self.ids.contains(id));
        });
    }
}

/// A set of frozen replicas.
pub(crate) struct Frozen {
    /// The freezer thaws when this closes.
    input: Option<ChildStdin>,
    answers: Lines<BufReader<ChildStdout>>,
    record: PathBuf,
    held: Pause,
}

impl Paused for Frozen {
    fn cut(&self) -> &CancellationToken {
        &self.held.cut
    }

    fn thaw(self: Box<Self>) -> BoxFuture<'static, io::Result<Duration>> {
        Box::pin(self.end())
    }
}

impl Frozen {
    async fn end(mut self) -> io::Result<Duration> {
        drop(self.input.take());
        match self.answer(Duration::ZERO).await {
            Ok(Answer::Thawed(time)) => Ok(Duration::from_millis(time)),
            Ok(Answer::Failed(reason)) => Err(io::Error::other(reason)),
            Ok(Answer::Frozen) => Err(io::ErrorKind::InvalidData.into()),
            Err(error) => {
                // Something has killed the freezer.
                let record = self.record.clone();
                let _thawed = tokio::task::spawn_blocking(move || recover(&record)).await;
                Err(error)
            }
        }
    }

    async fn answer(&mut self, limit: Duration) -> io::Result<Answer> {
        let line = timeout(limit + PATIENCE, self.answers.next_line()).await;
        let line = line.map_err(|_elapsed| io::Error::from(io::ErrorKind::TimedOut))??;
        let line = line.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(serde_json::from_str(&line)?)
    }
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{Slot, SlotId};
    use futures::poll;

    use super::*;

    fn id(slot: u32) -> WorkloadId {
        let slot = SlotId {
            service: "shop/db".parse().unwrap(),
            slot: Slot::Replica(slot),
        };
        WorkloadId {
            slot,
            epoch: 1,
            attempt: 0,
        }
    }

    #[tokio::test]
    async fn checks_stops_and_other_copies_wait_until_a_replica_goes_on() {
        let freezer = Arc::new(Freezer::new(&[], Path::new("/none")));
        assert_eq!(freezer.runs(&id(0)).await, 0);
        let held = freezer.hold(&[id(0)]).await;
        assert_eq!(freezer.runs(&id(1)).await, 1, "another one runs");
        let (first, both) = (id(0), [id(0), id(1)]);
        let mut check = std::pin::pin!(freezer.runs(&first));
        let mut copy = std::pin::pin!(freezer.hold(&both));
        assert!(poll!(&mut check).is_pending());
        assert!(poll!(&mut copy).is_pending());
        assert!(!held.cut.is_cancelled());
        let mut stop = std::pin::pin!(freezer.release(&first));
        assert!(poll!(&mut stop).is_pending());
        assert!(held.cut.is_cancelled(), "a stop ends the pause");
        drop(held);
        stop.await;
        // A failed probe is repeated if the number of freezes has changed since this value.
        assert_eq!(check.await, 1);
        let held = copy.await;
        assert_eq!(freezer.times(), 2);
        drop(held);
    }
}
