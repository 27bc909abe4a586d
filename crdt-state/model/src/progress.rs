//! Proves that a node's disk continues what other nodes have seen of it.
//!
//! A node counts, on the disk of its volumes, each time that it reads them for a standby copy or a backup. The copy
//! records the count. A disk that was reverted to a snapshot lacks the later counts. It never gets them back by
//! counting on, because each start of the daemon counts in a run of its own.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

const MAX_RUNS: usize = 16;

/// One count of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Greater for each later run of one disk.
    pub run: u64,
    pub count: u64,
}

/// All counts that a disk has made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Progress {
    /// The last count of each run, the newest first.
    runs: Vec<Position>,
    /// Nothing is known of the runs up to this one, so they are no evidence of a revert.
    forgotten: u64,
}

impl Progress {
    /// The progress of a disk whose record cannot be read. `wall` is the time in milliseconds since the Unix epoch.
    pub fn unreadable(wall: u64) -> Self {
        Self {
            runs: Vec::new(),
            forgotten: wall,
        }
    }

    pub fn position(&self) -> Option<Position> {
        self.runs.first().copied()
    }

    pub fn contains(&self, other: Position) -> bool {
        let has = |own: &Position| own.run == other.run && own.count >= other.count;
        other.run <= self.forgotten || self.runs.iter().any(has)
    }

    /// Makes the first count of a new run.
    pub fn begin_run(&mut self, wall: u64) {
        let last = self.position().map_or(self.forgotten, |last| last.run);
        let run = wall.max(last.saturating_add(1));
        self.runs.insert(0, Position { run, count: 1 });
        if self.runs.len() > MAX_RUNS {
            self.forgotten = self.runs.pop().map_or(0, |oldest| oldest.run);
        }
    }

    /// Makes a further count in the run that this process has begun.
    pub fn advance(&mut self) {
        if let Some(last) = self.runs.first_mut() {
            last.count = last.count.saturating_add(1);
        }
    }
}

/// One word without commas, so that it also serves as a tag of restic.
impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.forgotten)?;
        let mut runs = self.runs.iter();
        runs.try_for_each(|Position { run, count }| write!(f, ".{run:x}@{count:x}"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("this is not the progress of a disk")]
pub struct BadProgress;

impl FromStr for Progress {
    type Err = BadProgress;

    fn from_str(text: &str) -> Result<Self, BadProgress> {
        let number = |text| u64::from_str_radix(text, 16).or(Err(BadProgress));
        let mut parts = text.split('.');
        let forgotten = number(parts.next().ok_or(BadProgress)?)?;
        let runs = parts.take(MAX_RUNS).map(|part| {
            let (run, count) = part.split_once('@').ok_or(BadProgress)?;
            let (run, count) = (number(run)?, number(count)?);
            Ok(Position { run, count })
        });
        Ok(Self {
            runs: runs.collect::<Result<_, _>>()?,
            forgotten,
        })
    }
}

impl TryFrom<String> for Progress {
    type Error = BadProgress;

    fn try_from(text: String) -> Result<Self, BadProgress> {
        text.parse()
    }
}

impl From<Progress> for String {
    fn from(progress: Progress) -> Self {
        progress.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begun(wall: u64) -> Progress {
        let mut progress = Progress::default();
        progress.begin_run(wall);
        progress
    }

    #[test]
    fn a_reverted_disk_never_catches_up() {
        let mut disk = begun(1_000);
        let (mut snapshot, before) = (disk.clone(), disk.position().unwrap());
        disk.advance();
        let after = disk.position().unwrap();
        // Its clock has gone back with it.
        snapshot.begin_run(1_000);
        (0..10).for_each(|_| snapshot.advance());
        assert!(snapshot.contains(before) && !snapshot.contains(after));
        assert!(disk.contains(before) && disk.contains(after));
        assert!(!disk.contains(snapshot.position().unwrap()));
        assert!(!Progress::default().contains(before));
    }

    #[test]
    fn many_restarts_and_an_unreadable_record_are_no_evidence() {
        let mut disk = begun(1_000);
        let first = disk.position().unwrap();
        for wall in 0..100 {
            disk.begin_run(wall);
            assert!(disk.contains(first));
        }
        assert_eq!(disk.runs.len(), MAX_RUNS);
        assert_eq!(disk.to_string().parse(), Ok(disk));
        assert!(Progress::unreadable(2_000).contains(first));
    }

    #[test]
    fn other_text_is_refused() {
        for text in ["", "x", "0.", "0.1", "0.1@", "0.@1", "0.1@1@1"] {
            assert_eq!(text.parse::<Progress>(), Err(BadProgress), "{text}");
        }
    }
}
