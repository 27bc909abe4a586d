//! Reads each log line of this node's replicas once, even across daemon restarts.
//!
//! The logs on disk are the buffer: a consumer that cannot continue keeps its positions and resumes from them later.
//! The last lines of a removed replica come from the retained logs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use dunlin_core::engine::Engine;
use dunlin_runtime::{LogChunk, LogError, LogFilter, LogLine, LogQuery, RuntimesHandle};
use dunlin_state::model::{ServiceKey, SlotId};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::Monitor;

const FOLDER: &str = "followed-logs";

/// Replicas read concurrently.
const AT_ONCE: usize = 8;

/// Bytes of text after which a batch is full. The remaining replicas wait for the next batch.
const MAX_BATCH: usize = 1024 * 1024;

/// Minimum and maximum poll interval. The interval grows while a replica is quiet.
const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(4)];

/// Interval between saves of the positions. After a crash, the lines since the last save are read again.
const SAVE_EVERY: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Follower {
    /// Where the positions are saved, if they are.
    path: Option<PathBuf>,
    places: BTreeMap<SlotId, Place>,
    /// The replica that each container belongs to.
    replicas: BTreeMap<SlotId, SlotId>,
    turns: BTreeMap<SlotId, (Instant, Duration)>,
    /// Whether there are no saved positions. Existing lines are then skipped.
    is_new: bool,
    saved: Instant,
    is_saved: bool,
}

/// The read position in a replica's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Place {
    attempt: Option<(u64, u32)>,
    cursor: Option<u64>,
    last_at: u64,
    /// Whether the log is being read again, up to the line at `last_at`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    repeats: bool,
    /// Whether the log has more lines already.
    #[serde(skip)]
    is_behind: bool,
}

/// Lines that were read. The positions advance only when [`Follower::accept`] gets the batch.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) lines: Vec<(SlotId, LogLine)>,
    places: Vec<(SlotId, Option<Place>)>,
}

impl Follower {
    /// Resumes from the positions that an earlier run saved under this name.
    pub(crate) fn open(data_dir: &Path, name: &str) -> Self {
        let path = data_dir.join(FOLDER).join(name);
        let text = fs::read(&path).ok();
        let places = text.and_then(|text| serde_json::from_slice::<Vec<_>>(&text).ok());
        Self {
            path: Some(path),
            is_new: places.is_none(),
            places: places.unwrap_or_default().into_iter().collect(),
            ..Self::from_now()
        }
    }

    /// Skips the existing lines, and saves nothing.
    pub(crate) fn from_now() -> Self {
        Self {
            path: None,
            is_new: true,
            places: BTreeMap::new(),
            turns: BTreeMap::new(),
            replicas: BTreeMap::new(),
            saved: Instant::now(),
            is_saved: true,
        }
    }

    /// Deletes the positions of all followers when the node has left its cluster.
    pub(crate) fn forget(data_dir: &Path) {
        // The folder does not exist if no logs are followed.
        let _none = fs::remove_dir_all(data_dir.join(FOLDER));
    }

    /// Deletes this follower's positions when it is no longer needed.
    pub(crate) fn end(self) {
        let _none = self.path.map(fs::remove_file);
    }

    /// Reads the lines since the last accepted batch.
    pub(crate) async fn read(
        &mut self,
        context: &Monitor,
        wanted: impl Fn(&ServiceKey) -> bool,
    ) -> Batch {
        let Ok(here) = context.engine.ask(slots).await else {
            return Batch::default();
        };
        let now = Instant::now();
        self.replicas
            .retain(|slot, _| self.places.contains_key(slot));
        self.replicas.extend(here.clone());
        let replica = |slot: &SlotId| self.replicas.get(slot).unwrap_or(slot).clone();
        let all = here.keys().chain(self.places.keys());
        let is_due = |slot: &&SlotId| self.turns.get(*slot).is_none_or(|(at, _)| *at <= now);
        let due: BTreeSet<SlotId> = all
            .filter(|s| wanted(&replica(s).service))
            .filter(is_due)
            .cloned()
            .collect();
        // The replica that has waited longest goes first.
        let mut due: Vec<SlotId> = due.into_iter().collect();
        due.sort_by_key(|slot| self.turns.get(slot).map(|(at, _)| *at));
        let (mut batch, mut bytes) = (Batch::default(), 0);
        for some in due.chunks(AT_ONCE) {
            let reads = some.iter().map(|slot| {
                let place = self.places.get(slot).copied();
                step(&context.runtimes, slot, place, self.is_new)
            });
            for (slot, (lines, place)) in some.iter().zip(join_all(reads).await) {
                let [shortest, longest] = PAUSES;
                let pause = match (lines.is_empty(), self.turns.get(slot)) {
                    _ if place.is_some_and(|place| place.is_behind) => Duration::ZERO,
                    (true, Some((_, pause))) => (*pause * 2).clamp(shortest, longest),
                    _ => shortest,
                };
                self.turns.insert(slot.clone(), (now + pause, pause));
                bytes += lines.iter().map(|line| line.text.len()).sum::<usize>();
                let lines = lines.into_iter().map(|line| (replica(slot), line));
                batch.lines.extend(lines);
                let is_over = !here.contains_key(slot) && place.is_none_or(|p| p.attempt.is_none());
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

    /// Advances the positions once the batch has been delivered.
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

    /// Saves the positions.
    pub(crate) async fn save(&mut self) {
        let Some(path) = self.path.clone() else {
            return;
        };
        let places = self.places.clone();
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

fn slots(engine: &Engine) -> BTreeMap<SlotId, SlotId> {
    let mut all = BTreeMap::new();
    for slot in engine.report().claims.into_iter().map(|claim| claim.slot) {
        for one in engine
            .desired()
            .services
            .get(&slot.service)
            .into_iter()
            .flat_map(|service| service.spec.companions())
        {
            let service = slot.service.of_companion(one.spec.container_name());
            all.insert(
                SlotId {
                    service,
                    slot: slot.slot,
                },
                slot.clone(),
            );
        }
        all.insert(slot.clone(), slot);
    }
    all
}

/// Reads from a position and returns the next position; `None` if the replica is unknown.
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
        Err(LogError::Unknown(_)) if place.attempt.is_some() => {
            let (lines, place) = gone(runtimes, slot, place).await;
            (lines, Some(place))
        }
        Err(_not_now) => (
            Vec::new(),
            Some(Place {
                is_behind: false,
                ..place
            }),
        ),
    }
}

/// The lines after this position from attempts that no longer exist.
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

/// A container's log continues across attempts, so this drops the lines that were already read.
fn after(chunk: LogChunk, before: Place) -> (Vec<LogLine>, Option<Place>) {
    let attempt = attempt(&chunk);
    let mut lines = chunk.lines;
    let repeats = before.repeats || before.cursor.is_none() || before.attempt != Some(attempt);
    if repeats {
        lines.retain(|line| line.at > before.last_at);
    }
    let place = Place {
        attempt: Some(attempt),
        cursor: Some(chunk.next),
        last_at: lines.last().map_or(before.last_at, |line| line.at),
        repeats: repeats && lines.is_empty() && !chunk.at_end,
        is_behind: !chunk.at_end && before.cursor != Some(chunk.next),
    };
    (lines, Some(place))
}

#[cfg(test)]
mod tests {
    use dunlin_core::io::WorkloadId;
    use dunlin_state::model::Slot;

    use super::*;

    #[test]
    fn a_log_that_is_read_again_repeats_no_line_and_is_read_without_pauses() {
        let slot = SlotId {
            service: "web".parse().unwrap(),
            slot: Slot::Replica(0),
        };
        let mut place = Place {
            last_at: 5,
            ..Place::default()
        };
        let mut read = Vec::new();
        for (next, times) in [(1, [1, 2]), (2, [3, 4]), (3, [5, 6]), (4, [6, 7])] {
            let chunk = LogChunk {
                id: WorkloadId {
                    slot: slot.clone(),
                    epoch: 1,
                    attempt: 1,
                },
                lines: Vec::from(times.map(|at| LogLine {
                    at,
                    stream: dunlin_runtime::LogStream::Out,
                    text: Vec::new(),
                    partial: false,
                })),
                next,
                eof: false,
                at_end: next == 4,
            };
            let (lines, after) = after(chunk, place);
            place = after.unwrap();
            assert_eq!(place.is_behind, next < 4);
            read.extend(lines.iter().map(|line| line.at));
        }
        assert_eq!(read, [6, 6, 7]);
    }
}
