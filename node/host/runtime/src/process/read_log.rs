//! Reads the log of an attempt. See [`crate::supervisor`] for how it is written.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Instant;

use dunlin_workloads::WorkloadId;

use super::super::logs::{LogChunk, LogFilter, LogLine, LogQuery, SEARCH};
use super::Inner;
use super::adopt::has_ended;
use crate::supervisor::log_files;

/// Bytes of a log that are searched at a time. The value is small because many logs are searched concurrently.
const SEARCHED_AT_ONCE: usize = 256 * 1024;

impl Inner {
    /// Reads a piece of the log. Returns `None` if the slot has no such attempt on this node.
    pub(super) fn read_log(&self, query: &LogQuery) -> io::Result<Option<LogChunk>> {
        let attempts = self.attempts(&query.slot);
        let newest = match query.attempt {
            Some(wanted) => attempts.into_iter().find(|found| *found == wanted),
            None => attempts.last().copied(),
        };
        let Some((epoch, attempt)) = newest else {
            return Ok(None);
        };
        let id = WorkloadId {
            slot: query.slot.clone(),
            epoch,
            attempt,
        };
        let paths = self.paths(&id);
        // Check this before reading, so that anything written after the check is read by the next query.
        let ended = has_ended(&paths);
        let piece = read_piece(paths.directory(), query)?;
        Ok(Some(LogChunk {
            id,
            lines: piece.lines,
            next: piece.next,
            eof: ended && piece.at_end,
            at_end: piece.at_end,
        }))
    }
}

struct Piece {
    lines: Vec<LogLine>,
    next: u64,
    at_end: bool,
}

fn read_piece(directory: &Path, query: &LogQuery) -> io::Result<Piece> {
    let files = log_files(directory)?;
    let first = files.first().map_or(0, |(base, _)| *base);
    let start = match (query.cursor, query.tail) {
        (Some(cursor), _) => cursor.max(first),
        (None, Some(lines)) => tail_start(&files, lines)?,
        (None, None) => first,
    };
    let Some(filter) = &query.wanted else {
        let block = Block::read(&files, start, query.budget())?;
        let mut lines = Vec::new();
        LogFilter::default().scan(&block.records, |line| lines.push(line));
        return Ok(block.with(lines));
    };
    let begun = Instant::now();
    let (mut lines, mut bytes, mut next) = (Vec::new(), 0, start);
    loop {
        let block = Block::read(&files, next, SEARCHED_AT_ONCE)?;
        filter.scan(&block.records, |line| {
            bytes += line.text.len();
            lines.push(line);
        });
        let is_over = block.at_end || block.next == next;
        if is_over || bytes >= query.budget() || begun.elapsed() > SEARCH {
            return Ok(block.with(lines));
        }
        next = block.next;
    }
}

/// Complete records, and the position after them.
struct Block {
    records: Vec<u8>,
    next: u64,
    at_end: bool,
}

impl Block {
    fn read(files: &[(u64, PathBuf)], start: u64, mut budget: usize) -> io::Result<Self> {
        let mut block = Self {
            records: Vec::new(),
            next: start,
            at_end: true,
        };
        for (index, (base, path)) in files.iter().enumerate() {
            let end = files.get(index + 1).map(|(base, _)| *base);
            if end.is_some_and(|end| end <= block.next) {
                continue;
            }
            let mut bytes = read_from(path, block.next.saturating_sub(*base), budget)?;
            let Some(whole) = bytes.iter().rposition(|b| *b == b'\n') else {
                break;
            };
            bytes.truncate(whole + 1);
            block.next = (*base).max(block.next) + bytes.len() as u64;
            budget = budget.saturating_sub(bytes.len());
            match block.records.is_empty() {
                true => block.records = bytes,
                false => block.records.append(&mut bytes),
            }
            // More of this file is left for the next query.
            if end.is_some_and(|end| block.next < end) || budget == 0 {
                block.at_end = false;
                break;
            }
            if end.is_none() {
                block.at_end = block.next >= base + path.metadata()?.len();
            }
        }
        Ok(block)
    }

    fn with(self, lines: Vec<LogLine>) -> Piece {
        Piece {
            lines,
            next: self.next,
            at_end: self.at_end,
        }
    }
}

/// Reads at most `budget` bytes of a file from this position. A file that log rotation has just deleted counts as
/// empty.
fn read_from(path: &PathBuf, position: u64, budget: usize) -> io::Result<Vec<u8>> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let left = file.metadata()?.len().saturating_sub(position);
    let left = left.min(budget as u64);
    let mut bytes = Vec::with_capacity(usize::try_from(left).unwrap_or(0));
    file.seek(SeekFrom::Start(position))?;
    file.take(left).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The position at which the last `lines` records begin. Reads whole files, which have a size limit.
fn tail_start(files: &[(u64, PathBuf)], lines: u32) -> io::Result<u64> {
    let mut wanted = lines as usize;
    let mut start = 0;
    for (index, (base, path)) in files.iter().enumerate().rev() {
        let bytes = read_from(path, 0, usize::MAX)?;
        if index + 1 == files.len() {
            start = base + bytes.len() as u64;
        }
        let ends = bytes
            .iter()
            .rposition(|b| *b == b'\n')
            .map_or(0, |at| at + 1);
        let mut position = ends;
        while wanted > 0 && position > 0 {
            let before = bytes[..position - 1].iter().rposition(|b| *b == b'\n');
            position = before.map_or(0, |at| at + 1);
            wanted -= 1;
        }
        if position < ends || index + 1 == files.len() {
            start = base + position as u64;
        }
        if wanted == 0 {
            break;
        }
    }
    Ok(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten records of 11 bytes over two files, the first starting at position 100.
    fn log() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let records = |from: u32, to: u32| -> String {
            (from..to).map(|n| format!("{n} o line {n}\n")).collect()
        };
        std::fs::write(dir.path().join("log.100"), records(0, 5)).unwrap();
        std::fs::write(dir.path().join("log.155"), records(5, 10)).unwrap();
        dir
    }

    fn query(cursor: Option<u64>, tail: Option<u32>) -> LogQuery {
        let slot = dunlin_state::model::SlotId {
            service: "web".parse().unwrap(),
            slot: dunlin_state::model::Slot::Replica(0),
        };
        LogQuery {
            cursor,
            tail,
            ..LogQuery::new(slot)
        }
    }

    fn numbers(piece: &Piece) -> Vec<u64> {
        piece.lines.iter().map(|line| line.at).collect()
    }

    #[test]
    fn a_log_is_read_over_its_files_and_on_from_any_cursor() {
        let dir = log();
        let all = read_piece(dir.path(), &query(None, None)).unwrap();
        assert_eq!(numbers(&all), (0..10).collect::<Vec<_>>());
        assert_eq!((all.next, all.at_end), (210, true));
        assert_eq!(all.lines[3].text, b"line 3");
        let rest = read_piece(dir.path(), &query(Some(144), None)).unwrap();
        assert_eq!(numbers(&rest), [4, 5, 6, 7, 8, 9]);
        let nothing = read_piece(dir.path(), &query(Some(210), None)).unwrap();
        assert_eq!((nothing.lines.len(), nothing.next), (0, 210));
        // That part was deleted, so reading continues with the oldest remaining record.
        let gone = read_piece(dir.path(), &query(Some(3), None)).unwrap();
        assert_eq!(numbers(&gone), (0..10).collect::<Vec<_>>());
    }

    #[test]
    fn a_search_goes_through_all_files() {
        let dir = log();
        let pattern = dunlin_state::model::LogPattern::new("line [28]");
        let wanted = LogFilter { since: 0, pattern };
        let search = LogQuery {
            wanted: Some(wanted.into()),
            ..query(None, None)
        };
        let found = read_piece(dir.path(), &search).unwrap();
        assert_eq!(numbers(&found), [2, 8]);
        assert_eq!((found.next, found.at_end), (210, true));
    }

    #[test]
    fn the_tail_reaches_back_over_files() {
        let dir = log();
        for tail in 0..12_u32 {
            let piece = read_piece(dir.path(), &query(None, Some(tail))).unwrap();
            let first = 10_u64.saturating_sub(tail.into());
            assert_eq!(numbers(&piece), (first..10).collect::<Vec<_>>(), "{tail}");
            assert_eq!(piece.next, 210, "{tail}");
        }
    }

    #[test]
    fn a_record_that_is_being_written_waits_for_its_end() {
        let dir = log();
        std::fs::write(dir.path().join("log.210"), "10 o hal").unwrap();
        let piece = read_piece(dir.path(), &query(Some(199), None)).unwrap();
        assert_eq!(numbers(&piece), [9]);
        assert_eq!(piece.next, 210);
    }

    #[test]
    fn an_attempt_without_output_has_an_empty_log() {
        let dir = tempfile::tempdir().unwrap();
        let piece = read_piece(dir.path(), &query(None, Some(5))).unwrap();
        assert_eq!((piece.lines.len(), piece.next, piece.at_end), (0, 0, true));
    }
}
