//! Queries and responses for replica logs.

use std::sync::Arc;
use std::time::Duration;

use dunlin_state::model::{LogPattern, SlotId};
use dunlin_workloads::WorkloadId;
use thiserror::Error;

use crate::supervisor::{Stream, parse_record};

/// Lower bound for [`LogQuery::max_bytes`]: enough for the longest line.
const MIN_CHUNK_BYTES: usize = 64 * 1024;
const MAX_CHUNK_BYTES: usize = 1024 * 1024;

/// Time limit for the search behind one response. It is shorter than the peers' timeout.
pub(super) const SEARCH: Duration = Duration::from_secs(1);

/// A filter for log lines.
#[derive(Debug, Clone, Default)]
pub struct LogFilter {
    /// Only lines written at or after this time, in milliseconds since the Unix epoch.
    pub since: u64,
    /// Only lines that match this pattern.
    pub pattern: Option<LogPattern>,
}

impl LogFilter {
    pub(super) fn wants(&self, at: u64, text: &[u8]) -> bool {
        at >= self.since && self.pattern.as_ref().is_none_or(|p| p.is_match(text))
    }

    /// Finds the matching lines among complete records in the supervisor's format.
    pub(super) fn scan(&self, mut records: &[u8], mut found: impl FnMut(LogLine)) {
        let ends = |byte: &u8| *byte == b'\n';
        while !records.is_empty() {
            let first = self.pattern.as_ref().map_or(Some(0), |p| p.first(records));
            let Some(first) = first else { return };
            let begin = records[..first].iter().rposition(ends);
            let begin = begin.map_or(0, |end| end + 1);
            let end = records[first..].iter().position(ends);
            let end = end.map_or(records.len(), |end| first + end);
            let line = LogLine::read(&records[begin..end], |at, text| self.wants(at, text));
            line.into_iter().for_each(&mut found);
            records = records.get(end + 1..).unwrap_or_default();
        }
    }
}

#[derive(Debug, Clone)]
pub struct LogQuery {
    pub slot: SlotId,
    /// Epoch and attempt; the newest on this node when absent.
    pub attempt: Option<(u64, u32)>,
    /// [`LogChunk::next`] of the previous piece, or `None` to read from the start. If that part has been deleted,
    /// reading continues with the oldest remaining line.
    pub cursor: Option<u64>,
    /// Return only this many last lines; ignored with a cursor.
    pub tail: Option<u32>,
    /// Approximate number of bytes to return, between 64 KiB and 1 MiB.
    pub max_bytes: usize,
    /// Only lines that match this filter, or all if `None`. A slow search returns several pieces, some of which may be
    /// empty.
    pub wanted: Option<Arc<LogFilter>>,
}

impl LogQuery {
    /// The whole log of the newest attempt, from its start.
    pub fn new(slot: SlotId) -> Self {
        Self {
            slot,
            attempt: None,
            cursor: None,
            tail: None,
            max_bytes: MIN_CHUNK_BYTES,
            wanted: None,
        }
    }

    pub(super) fn budget(&self) -> usize {
        self.max_bytes.clamp(MIN_CHUNK_BYTES, MAX_CHUNK_BYTES)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChunk {
    /// The attempt that the chunk is from. A follower that reaches its end asks for the newest attempt again.
    pub id: WorkloadId,
    pub lines: Vec<LogLine>,
    /// Cursor for the next chunk; valid only for this attempt.
    pub next: u64,
    /// Whether the attempt has ended and nothing follows.
    pub eof: bool,
    /// Whether the read reached the current end of the log.
    pub at_end: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// Milliseconds since the Unix epoch, by this node's clock.
    pub at: u64,
    pub stream: LogStream,
    /// The text without its line ending. May contain any bytes.
    pub text: Vec<u8>,
    /// Whether the line was too long and continues in the next line of this stream.
    pub partial: bool,
}

impl LogLine {
    /// Parses a record in the supervisor's format. Returns `None` if it is invalid or not wanted.
    pub(super) fn read(record: &[u8], wanted: impl Fn(u64, &[u8]) -> bool) -> Option<Self> {
        let (at, stream, partial, text) = parse_record(record)?;
        wanted(at, text).then(|| Self {
            at,
            stream: match stream {
                Stream::Out => LogStream::Out,
                Stream::Err => LogStream::Err,
            },
            text: text.to_vec(),
            partial,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogStream {
    Out,
    Err,
}

#[derive(Debug, Error)]
pub enum LogError {
    #[error("this node has no log of {0}")]
    Unknown(SlotId),
    #[error("cannot read the log of {slot}: {reason}")]
    Unreadable { slot: SlotId, reason: String },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_finds_whole_lines_by_their_text_alone() {
        let records = b"10 o one error\n20 e two\n30 o \n40 o error\n50 O 20 o\n60 o end";
        let found = |pattern: &str, since| {
            let pattern = Some(LogPattern::new(pattern).unwrap());
            let mut found = Vec::new();
            LogFilter { since, pattern }.scan(records, |line| found.push(line.at));
            found
        };
        assert_eq!(found("error", 0), [10, 40]);
        assert_eq!(found("error", 11), [40]);
        assert_eq!(found("^error$", 0), [40]);
        assert_eq!(found("20", 0), [50], "times are no text");
        assert_eq!(found(r"two\s", 0), [0; 0], "a match ends with its line");
        assert_eq!(found("d$", 0), [60]);
        assert_eq!(found("x*", 0), [10, 20, 30, 40, 50, 60]);
    }
}
