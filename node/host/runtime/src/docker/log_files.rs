//! Reads container logs directly from the files of an engine on this host.
//!
//! Docker's API parses every line from the start of the log, however few lines are requested. In the files, a few seeks
//! find the first requested line, and a search can scan many lines at once.

use std::borrow::Cow;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use bollard::models::ContainerInspectResponse;
use serde::Deserialize;

use super::super::logs::LogStream;
use super::log_driver::LOG_FILES;
use super::read_log::{Piece, SECOND, Taking, line, parse_time};

/// Bytes read at a time. Docker splits lines at 16 KiB, and JSON escaping makes them at most six times as long.
const BLOCK: u64 = 128 * 1024;

/// Maximum number of files in one log.
const MAX_FILES: usize = 100;

/// The path of a container's current log file, if its engine writes such files.
pub(super) fn path(container: &ContainerInspectResponse) -> Option<PathBuf> {
    let config = container.host_config.as_ref()?.log_config.as_ref()?;
    let path = container.log_path.as_ref().filter(|path| !path.is_empty());
    path.filter(|_| config.typ.as_deref() == Some(LOG_FILES))
        .map(PathBuf::from)
}

/// Reads a piece of the log. Blocks.
///
/// # Errors
/// When the files cannot be read, or some are compressed. The log is then still available through the engine.
pub(super) fn read(path: &Path, mut taking: Taking) -> io::Result<Piece> {
    let files = open(path)?;
    let wanted = taking.wanted.clone();
    let since = wanted.as_ref().map_or(0, |wanted| wanted.since / 1_000);
    let since = since.max(taking.reading.since).saturating_mul(SECOND);
    let (first, mut offset) = match taking.reading.tail {
        Some(lines) => last_lines(&files, lines)?,
        None => not_before(&files, since)?,
    };
    let pattern = wanted.as_ref().and_then(|wanted| wanted.pattern.as_ref());
    for file in &files[first..] {
        loop {
            let block = whole_lines(file, offset)?;
            if block.is_empty() {
                break;
            }
            offset += block.len() as u64;
            let mut lines = block.split(|byte| *byte == b'\n');
            if pattern.is_some_and(|pattern| !pattern.may_match_json(&block)) {
                taking.pass(lines.rev().find_map(time).unwrap_or(0));
                if taking.is_late() {
                    return Ok(taking.end(false));
                }
            } else if !lines.all(|line| take(line, since, &mut taking)) {
                return Ok(taking.end(false));
            }
        }
        offset = 0;
    }
    Ok(taking.end(true))
}

/// The files, the oldest first: `log`, and before it `log.1`, `log.2` and so on.
fn open(path: &Path) -> io::Result<Vec<File>> {
    let newest = File::open(path)?;
    let mut inodes = vec![newest.metadata()?.ino()];
    let mut files = vec![newest];
    for number in 1..MAX_FILES {
        let mut older = path.as_os_str().to_owned();
        older.push(format!(".{number}"));
        let file = match File::open(&older) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                older.push(".gz");
                match Path::new(&older).exists() {
                    true => return Err(io::Error::other("some of it is compressed")),
                    false => break,
                }
            }
            opened => opened?,
        };
        // The previous file may have been rotated to this name in the meantime.
        let inode = file.metadata()?.ino();
        if !inodes.contains(&inode) {
            inodes.push(inode);
            files.push(file);
        }
    }
    files.reverse();
    Ok(files)
}

/// Finds a file and a line offset in it, such that all earlier lines are older than `time`. Some later lines may be
/// older too.
fn not_before(files: &[File], time: u64) -> io::Result<(usize, u64)> {
    let is_older = |at: Option<(u64, u64)>| at.filter(|(_, at)| *at < time);
    let mut file = files.len().saturating_sub(1);
    while file > 0 && is_older(first_after(&files[file], 0)?).is_none() {
        file -= 1;
    }
    let (mut low, mut high) = (0, files[file].metadata()?.len());
    while high.saturating_sub(low) > BLOCK {
        let middle = low + (high - low) / 2;
        match is_older(first_after(&files[file], middle)?) {
            Some((begin, _)) => low = begin,
            None => high = middle,
        }
    }
    Ok((file, low))
}

/// The offset and time of the first line that begins after `offset`, or at the start of the file if `offset` is 0.
fn first_after(file: &File, offset: u64) -> io::Result<Option<(u64, u64)>> {
    let block = whole_lines(file, offset)?;
    let begin = match offset {
        0 => 0,
        _ => block
            .iter()
            .position(|byte| *byte == b'\n')
            .map_or(block.len(), |end| end + 1),
    };
    let at = block[begin..].split(|byte| *byte == b'\n').find_map(time);
    Ok(at.map(|at| (offset + begin as u64, at)))
}

/// The file and offset at which the last `lines` lines begin.
fn last_lines(files: &[File], lines: u32) -> io::Result<(usize, u64)> {
    let mut wanted = lines;
    for (index, file) in files.iter().enumerate().rev() {
        let mut end = file.metadata()?.len();
        while end > 0 {
            let begin = end.saturating_sub(BLOCK);
            let mut block = bytes(file, begin)?;
            block.truncate(usize::try_from(end - begin).unwrap_or(usize::MAX));
            let ends = block.iter().enumerate().rev();
            for (at, _) in ends.filter(|(_, byte)| **byte == b'\n') {
                // This newline ends the line before the requested ones.
                if wanted == 0 {
                    return Ok((index, begin + at as u64 + 1));
                }
                wanted -= 1;
            }
            end = begin;
        }
        if wanted == 0 {
            return Ok((index, 0));
        }
    }
    Ok((0, 0))
}

/// Reads lines from this offset, without a last line that is still being written.
fn whole_lines(file: &File, offset: u64) -> io::Result<Vec<u8>> {
    let mut block = bytes(file, offset)?;
    let end = block.iter().rposition(|byte| *byte == b'\n');
    block.truncate(end.map_or(0, |end| end + 1));
    Ok(block)
}

fn bytes(file: &File, offset: u64) -> io::Result<Vec<u8>> {
    let left = file.metadata()?.len().saturating_sub(offset).min(BLOCK);
    let mut block = vec![0; usize::try_from(left).unwrap_or(0)];
    file.read_exact_at(&mut block, offset)?;
    Ok(block)
}

/// A line as Docker writes it.
#[derive(Deserialize)]
struct Entry<'a> {
    #[serde(borrow, default)]
    log: Cow<'a, str>,
    #[serde(borrow, default)]
    stream: Cow<'a, str>,
    #[serde(borrow)]
    time: Cow<'a, str>,
}

/// Parses a line and its time in nanoseconds. Returns `None` for a partial line, such as a full disk leaves behind.
fn parse(line: &[u8]) -> Option<(u64, Entry<'_>)> {
    let entry: Entry<'_> = serde_json::from_slice(line).ok()?;
    Some((parse_time(&entry.time)?, entry))
}

fn time(line: &[u8]) -> Option<u64> {
    parse(line).map(|(at, _)| at)
}

fn take(text: &[u8], since: u64, taking: &mut Taking) -> bool {
    let Some((at, entry)) = parse(text).filter(|(at, _)| *at >= since) else {
        return true;
    };
    let stream = match &*entry.stream {
        "stderr" => LogStream::Err,
        _ => LogStream::Out,
    };
    taking.take(at, line(at, stream, entry.log.as_bytes()))
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{LogPattern, Slot, SlotId};

    use super::super::super::logs::{LogFilter, LogQuery};
    use super::super::read_log::Reading;
    use super::*;

    const DAY: u64 = 1_798_070_400;

    /// Writes three lines per second across two files. The first file is larger than one read block.
    fn log(dir: &Path) -> PathBuf {
        let line = |n: u64| {
            let (second, part) = (n / 3, n % 3);
            let time = format!(
                "{:02}:{:02}:{:02}",
                second / 3_600,
                second / 60 % 60,
                second % 60
            );
            format!(
                "{{\"log\":\"line {n} \\u003c\\n\",\"stream\":\"stdout\",\"time\":\"2026-12-24T{time}.{part}Z\"}}\n"
            )
        };
        let lines = |from, to| (from..to).map(line).collect::<String>();
        let path = dir.join("x-json.log");
        std::fs::write(dir.join("x-json.log.1"), lines(0, 8_000)).unwrap();
        std::fs::write(&path, lines(8_000, 8_010) + "{\"log\":\"hal").unwrap();
        path
    }

    fn query() -> LogQuery {
        LogQuery::new(SlotId {
            service: "web".parse().unwrap(),
            slot: Slot::Replica(0),
        })
    }

    fn texts(piece: &Piece) -> Vec<String> {
        let text =
            |line: &super::super::super::LogLine| String::from_utf8(line.text.clone()).unwrap();
        piece.lines.iter().map(text).collect()
    }

    fn piece(path: &Path, query: &LogQuery) -> Piece {
        read(path, Taking::new(Reading::of(query, 0), query)).unwrap()
    }

    #[test]
    fn a_log_is_read_on_from_any_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = log(dir.path());
        let (mut query, mut lines) = (query(), Vec::new());
        loop {
            let piece = piece(&path, &query);
            lines.extend(texts(&piece));
            query.cursor = Some(piece.next);
            if piece.at_end {
                break;
            }
        }
        assert_eq!(lines.len(), 8_010);
        assert_eq!(lines[7_999..8_001], ["line 7999 <", "line 8000 <"]);
        assert_eq!(texts(&piece(&path, &query)), [""; 0]);
    }

    #[test]
    fn the_last_lines_may_be_in_any_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = log(dir.path());
        for tail in [0, 1, 9, 10, 11, 4_000] {
            let query = LogQuery {
                tail: Some(tail),
                max_bytes: 1 << 20,
                ..query()
            };
            let piece = piece(&path, &query);
            assert_eq!(piece.lines.len(), tail as usize);
            let after = LogQuery {
                cursor: Some(piece.next),
                ..query
            };
            assert_eq!(self::piece(&path, &after).lines.len(), 0, "after {tail}");
        }
    }

    #[test]
    fn a_search_finds_what_is_late_enough() {
        let dir = tempfile::tempdir().unwrap();
        let path = log(dir.path());
        let search = |pattern: &str, since: u64| {
            let filter = LogFilter {
                since: (DAY + since) * 1_000,
                pattern: LogPattern::new(pattern),
            };
            let mut query = LogQuery {
                wanted: Some(filter.into()),
                ..query()
            };
            // A search pauses after some time, which a busy machine reaches.
            let mut lines = Vec::new();
            loop {
                let found = piece(&path, &query);
                lines.extend(texts(&found));
                if found.at_end {
                    return lines;
                }
                query.cursor = Some(found.next);
            }
        };
        assert_eq!(search("line 3333", 0), ["line 3333 <"]);
        assert_eq!(search("line 3333", 1_111), ["line 3333 <"]);
        assert_eq!(search("line 3333", 1_112), [""; 0]);
        assert_eq!(
            search("^line 800[89] <$", 0),
            ["line 8008 <", "line 8009 <"]
        );
        assert_eq!(search("stdout", 0), [""; 0], "names of fields are no text");
    }
}
