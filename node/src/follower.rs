//! Reads what the replicas of this node write, each line once, also over a restart of the daemon.
//!
//! The logs on disk are the buffer: who cannot go on keeps its places, and reads on from there later. What a replica
//! has written last before it was removed comes from the logs of replicas that are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_core::engine::Engine;
use dunlin_runtime::{LogChunk, LogFilter, LogLine, LogQuery, RuntimesHandle};
use dunlin_state::model::{ServiceKey, SlotId};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::api::Context;

const FOLDER: &str = "followed-logs";

/// Replicas that are read at a time.
const AT_ONCE: usize = 8;

/// Bytes of text after which the others wait for the next turn.
const MAX_BATCH: usize = 1024 * 1024;

/// A replica that is quiet is read less and less often, up to this.
const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(4)];

/// Time between two writes of the places: after a crash of the daemon that much is read again.
const SAVE_EVERY: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Follower {
    path: PathBuf,
    places: BTreeMap<SlotId, Place>,
    turns: BTreeMap<SlotId, (Instant, Duration)>,
    /// Whether nobody has read anything yet: what was written before is no news.
    is_new: bool,
    saved: Instant,
    is_saved: bool,
}

/// How far a replica was read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Place {
    attempt: Option<(u64, u32)>,
    cursor: Option<u64>,
    last_at: u64,
}

/// What was read. It counts when [`Follower::accept`] gets it.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) lines: Vec<(SlotId, LogLine)>,
    places: Vec<(SlotId, Option<Place>)>,
}

impl Follower {
    /// Goes on where the one of this name has ended in an earlier life.
    pub(crate) fn open(data_dir: &Path, name: &str) -> Self {
        let path = data_dir.join(FOLDER).join(name);
        let text = fs::read(&path).ok();
        let places = text.and_then(|text| serde_json::from_slice::<Vec<_>>(&text).ok());
        Self {
            path,
            is_new: places.is_none(),
            places: places.unwrap_or_default().into_iter().collect(),
            turns: BTreeMap::new(),
            saved: Instant::now(),
            is_saved: true,
        }
    }

    /// Deletes the places of all: the node has left its cluster.
    pub(crate) fn forget(data_dir: &Path) {
        // There are none where nobody follows logs.
        let _none = fs::remove_dir_all(data_dir.join(FOLDER));
    }

    /// Deletes its places: nobody wants more.
    pub(crate) fn end(self) {
        let _none = fs::remove_file(&self.path);
    }

    /// What is new since the last batch that was accepted.
    pub(crate) async fn read(
        &mut self,
        context: &Context,
        wanted: impl Fn(&ServiceKey) -> bool,
    ) -> Batch {
        let Ok(here) = context.engine.ask(slots).await else {
            return Batch::default();
        };
        let now = Instant::now();
        let all = here.iter().chain(self.places.keys());
        let is_due = |slot: &&SlotId| self.turns.get(*slot).is_none_or(|(at, _)| *at <= now);
        let due: BTreeSet<SlotId> = all
            .filter(|s| wanted(&s.service))
            .filter(is_due)
            .cloned()
            .collect();
        // Who has waited longest comes first.
        let mut due: Vec<SlotId> = due.into_iter().collect();
        due.sort_by_key(|slot| self.turns.get(slot).map(|(at, _)| *at));
        let (mut batch, mut bytes) = (Batch::default(), 0);
        for some in due.chunks(AT_ONCE) {
            let reads = some.iter().map(|slot| {
                let place = self.places.get(slot).copied();
                step(&context.info.runtimes, slot, place, self.is_new)
            });
            for (slot, (lines, place)) in some.iter().zip(join_all(reads).await) {
                let [shortest, longest] = PAUSES;
                let pause = match (lines.is_empty(), self.turns.get(slot)) {
                    (true, Some((_, pause))) => (*pause * 2).min(longest),
                    _ => shortest,
                };
                self.turns.insert(slot.clone(), (now + pause, pause));
                bytes += lines.iter().map(|line| line.text.len()).sum::<usize>();
                let lines = lines.into_iter().map(|line| (slot.clone(), line));
                batch.lines.extend(lines);
                let is_over = !here.contains(slot) && place.is_none_or(|p| p.attempt.is_none());
                batch
                    .places
                    .push((slot.clone(), place.filter(|_| !is_over)));
            }
            if bytes > MAX_BATCH {
                return batch;
            }
        }
        self.is_new = false;
        batch
    }

    /// The lines of this batch are where they should be.
    pub(crate) async fn accept(&mut self, batch: Batch) {
        for (slot, place) in batch.places {
            let before = match place {
                Some(place) => self.places.insert(slot, place),
                None => {
                    self.turns.remove(&slot);
                    self.places.remove(&slot)
                }
            };
            self.is_saved &= before == place;
        }
        if !self.is_saved && self.saved.elapsed() >= SAVE_EVERY {
            self.save().await;
        }
    }

    /// Writes the places.
    pub(crate) async fn save(&mut self) {
        let (path, places) = (self.path.clone(), self.places.clone());
        let written = tokio::task::spawn_blocking(move || write(&path, &places));
        if let Ok(Err(error)) | Err(error) = written.await.map_err(io::Error::other) {
            tracing::warn!(%error, "lines of logs may be sent again after a restart");
        }
        (self.saved, self.is_saved) = (Instant::now(), true);
    }
}

fn write(path: &Path, places: &BTreeMap<SlotId, Place>) -> io::Result<()> {
    let places: Vec<_> = places.iter().collect();
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    let beside = path.with_extension("new");
    fs::write(&beside, serde_json::to_vec(&places)?)?;
    fs::rename(beside, path)
}

fn slots(engine: &Engine) -> BTreeSet<SlotId> {
    let report = engine.report();
    report.claims.into_iter().map(|claim| claim.slot).collect()
}

/// Reads on at a place. Returns the next one; `None` when nothing is known of the replica.
async fn step(
    runtimes: &RuntimesHandle,
    slot: &SlotId,
    place: Option<Place>,
    is_new: bool,
) -> (Vec<LogLine>, Option<Place>) {
    let Some(place) = place else {
        let query = LogQuery {
            tail: is_new.then_some(0),
            ..LogQuery::new(slot.clone())
        };
        return match runtimes.logs(&query).await {
            Ok(chunk) => after(chunk, Place::default()),
            Err(_not_there_yet) => (Vec::new(), None),
        };
    };
    let query = LogQuery {
        attempt: place.attempt,
        cursor: place.cursor,
        ..LogQuery::new(slot.clone())
    };
    match runtimes.logs(&query).await {
        Ok(chunk) if chunk.eof && chunk.lines.is_empty() && place.attempt.is_some() => {
            let newest = runtimes.logs(&LogQuery::new(slot.clone())).await;
            let newest = newest
                .ok()
                .filter(|new| Some(attempt(new)) != place.attempt);
            newest.map_or((Vec::new(), Some(place)), |chunk| after(chunk, place))
        }
        Ok(chunk) => after(chunk, place),
        Err(_gone) if place.attempt.is_some() => {
            let (lines, place) = gone(runtimes, slot, place).await;
            (lines, Some(place))
        }
        Err(_never_there) => (Vec::new(), Some(place)),
    }
}

/// What attempts have written since that are gone.
async fn gone(runtimes: &RuntimesHandle, slot: &SlotId, place: Place) -> (Vec<LogLine>, Place) {
    let filter = LogFilter {
        since: place.last_at + 1,
        pattern: None,
    };
    let lines = runtimes.kept_lines(slot.service.clone(), filter).await;
    let lines = lines
        .into_iter()
        .filter(|previous| previous.slot == slot.slot);
    let lines: Vec<LogLine> = lines.map(|previous| previous.line).collect();
    let next = Place {
        last_at: lines.last().map_or(place.last_at, |line| line.at),
        ..Place::default()
    };
    (lines, next)
}

fn attempt(chunk: &LogChunk) -> (u64, u32) {
    (chunk.id.epoch, chunk.id.attempt)
}

/// A container serves several attempts, and its log goes on: lines of the one before do not count again.
fn after(chunk: LogChunk, before: Place) -> (Vec<LogLine>, Option<Place>) {
    let attempt = attempt(&chunk);
    let mut lines = chunk.lines;
    if before.cursor.is_none() || before.attempt != Some(attempt) {
        lines.retain(|line| line.at > before.last_at);
    }
    let place = Place {
        attempt: Some(attempt),
        cursor: Some(chunk.next),
        last_at: lines.last().map_or(before.last_at, |line| line.at),
    };
    (lines, Some(place))
}
