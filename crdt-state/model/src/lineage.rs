//! The origin of every copy of a volume: active data, standby copies, removed data and backups.
//!
//! A *line* is the time in which one node writes to one directory. Moves, promotions, restores and rollbacks begin a new
//! line, which names the copy that it began with. Times of one line come from one clock, so they order its copies.

mod choice;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{NodeId, VolumeId};
pub use choice::{Choice, CopyKind, DataCopy, MAX_AHEAD_MS, Wanted};

/// Every node stores every lineage. Beyond this many ancestors, users choose among copies by id.
const MAX_ANCESTORS: usize = 6;

/// The default stands for a copy without a record.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Lineage {
    /// New when the volume begins empty or from an archive. Zero if its creation was not recorded.
    pub identity: u32,
    /// Zero if unknown.
    pub line: u32,
    pub generation: u64,
    /// When the line began, in milliseconds since the Unix epoch.
    pub since: u64,
    pub cause: Cause,
    /// The parent first.
    pub ancestors: Vec<Fork>,
}

/// The part of an earlier line that a later one has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fork {
    pub line: u32,
    /// The time of the copy; `None` if it was the line's own directory, with all writes.
    pub at: Option<u64>,
}

/// Why a line began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    #[default]
    Unknown,
    Create,
    Import,
    Move,
    Promote,
    Failover,
    Restore,
    Rollback,
    /// The data is still in the volume of the container engine that it was taken over from.
    Adopt,
}

impl Cause {
    const NAMES: [(Self, &str); 8] = [
        (Self::Adopt, "adopt"),
        (Self::Create, "create"),
        (Self::Import, "import"),
        (Self::Move, "move"),
        (Self::Promote, "promote"),
        (Self::Failover, "failover"),
        (Self::Restore, "restore"),
        (Self::Rollback, "rollback"),
    ];

    pub fn name(self) -> &'static str {
        let found = Self::NAMES.iter().find(|(cause, _)| *cause == self);
        found.map_or("unknown", |(_, name)| name)
    }
}

impl Lineage {
    /// The first line of a volume.
    pub fn begin(
        volume: &VolumeId,
        node: NodeId,
        generation: u64,
        since: u64,
        cause: Cause,
    ) -> Self {
        let line = digest(&format!("{volume} {node} {generation} {since}")).max(1);
        Self {
            identity: if cause == Cause::Unknown { 0 } else { line },
            line,
            generation,
            since,
            cause,
            ancestors: Vec::new(),
        }
    }

    /// Makes this line continue a copy of `parent`; see [`Fork::at`].
    #[must_use]
    pub fn after(mut self, parent: &Self, at: Option<u64>) -> Self {
        let (line, earlier) = (parent.line, parent.ancestors.iter().copied());
        let all = std::iter::once(Fork { line, at }).chain(earlier);
        self.ancestors = all.take(MAX_ANCESTORS).collect();
        self.identity = parent.identity;
        self
    }

    pub fn is_unknown(&self) -> bool {
        self.line == 0
    }

    /// How many lines ago this one had all that a copy of `other` had at that time. `None` if it never did.
    pub fn distance(&self, other: &Self, at: u64) -> Option<usize> {
        if self.line == other.line {
            return Some(0);
        }
        match self
            .ancestors
            .iter()
            .position(|fork| fork.line == other.line)
        {
            Some(index) => (at <= self.ancestors[index].at.unwrap_or(at)).then_some(index + 1),
            None => (self.identity == 0 && other.is_unknown()).then_some(MAX_ANCESTORS + 1),
        }
    }

    pub fn descends_from(&self, other: &Self) -> bool {
        self.distance(other, 0).is_some_and(|lines| lines > 0)
    }

    /// The id by which users name a copy of this line on a node. Refreshing a standby copy does not change it.
    pub fn copy_id(&self, volume: &VolumeId, node: NodeId) -> String {
        let (line, generation, since) = (self.line, self.generation, self.since);
        format!(
            "{:08x}",
            digest(&format!("{volume} {node} {line} {generation} {since}"))
        )
    }
}

fn digest(text: &str) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(text.as_bytes()).as_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// One word without commas, so that it also serves as a tag of restic.
impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:x}.{:x}.{:x}",
            self.identity, self.line, self.generation
        )?;
        write!(f, ".{:x}.{}", self.since, self.cause.name())?;
        self.ancestors.iter().try_for_each(|fork| match fork.at {
            Some(at) => write!(f, ".{:x}@{at:x}", fork.line),
            None => write!(f, ".{:x}", fork.line),
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("this is not the lineage of a volume")]
pub struct BadLineage;

impl FromStr for Lineage {
    type Err = BadLineage;

    fn from_str(text: &str) -> Result<Self, BadLineage> {
        let short = |text| u32::from_str_radix(text, 16).or(Err(BadLineage));
        let long = |text| u64::from_str_radix(text, 16).or(Err(BadLineage));
        let parts: Vec<&str> = text.split('.').take(5 + MAX_ANCESTORS).collect();
        let [identity, line, generation, since, cause, ref forks @ ..] = parts[..] else {
            return Err(BadLineage);
        };
        let ancestors = forks.iter().map(|fork| {
            let (line, at) = fork.split_once('@').unzip();
            let (line, at) = (short(line.unwrap_or(fork))?, at.map(long).transpose()?);
            Ok(Fork { line, at })
        });
        let cause = Cause::NAMES.iter().find(|(_, name)| *name == cause);
        Ok(Self {
            identity: short(identity)?,
            line: short(line)?,
            generation: long(generation)?,
            since: long(since)?,
            cause: cause.map_or(Cause::Unknown, |(cause, _)| *cause),
            ancestors: ancestors.collect::<Result<_, _>>()?,
        })
    }
}

impl TryFrom<String> for Lineage {
    type Error = BadLineage;

    fn try_from(text: String) -> Result<Self, BadLineage> {
        text.parse()
    }
}

impl From<Lineage> for String {
    fn from(lineage: Lineage) -> Self {
        lineage.to_string()
    }
}
