//! Reads a container's log through the engine.
//!
//! The engine has no log positions, only timestamps: Docker's are in nanoseconds, Podman's in whole seconds, and a
//! request can only start at a whole second. A line's position is its timestamp, or the previous position plus one if
//! that is greater. Counted from the start of a second, positions are the same on every read, so a cursor can point
//! between two lines with the same timestamp.
//!
//! A container serves several attempts ([`super::previous`]), and their lines follow each other in one log. A query
//! that names no attempt gets all lines, as from `docker logs`. An attempt's own lines begin at its start time.
//!
//! Where possible, Docker's log files are read directly ([`super::log_files`]).

use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use bollard::container::LogOutput;
use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::LogsOptions;
use chrono::DateTime;
use dunlin_state::model::ServiceKey;
use dunlin_workloads::WorkloadId;
use futures::{Stream, StreamExt as _};

use super::super::logs::{LogChunk, LogError, LogFilter, LogLine, LogQuery, LogStream, SEARCH};
use super::naming::Labelled;
use super::previous::PreviousContainer;
use super::{Engine, Inner, follow, log_files, log_frames};

/// Nanoseconds per second.
pub(super) const SECOND: u64 = 1_000_000_000;
/// Nanoseconds per millisecond.
const MILLI: u64 = 1_000_000;
/// An engine records the start time slightly later than the first line. The gap between two attempts is longer than
/// this slack.
const START_SLACK: u64 = 250 * MILLI;

impl Inner {
    /// Reads a piece of the log. Returns `None` if the slot has no such container on this node.
    pub(super) async fn read_log(
        self: Arc<Self>,
        query: &LogQuery,
    ) -> Result<Option<LogChunk>, LogError> {
        let Some(engine) = self.client() else {
            return Ok(None);
        };
        let unreadable = |error: bollard::errors::Error| LogError::Unreadable {
            slot: query.slot.clone(),
            reason: error.to_string(),
        };
        let found = self.find(&engine, query).await.map_err(unreadable)?;
        let Some(PreviousContainer {
            container,
            labelled,
            runs,
            ..
        }) = found
        else {
            return Ok(None);
        };
        // A container gets the name of its next attempt before it starts. That attempt must not count as ended.
        let is_starting = self.waiters.is_starting(&self.owner.name(&labelled.id));
        let known = engine.inspect(&container).await.map_err(unreadable)?;
        let has_ended =
            !runs && !is_starting && known.state.as_ref().and_then(follow::ending).is_some();
        let all = query.attempt.is_none() || labelled.id == labelled.made_for;
        let begun = if all { 0 } else { begun(&known) };
        // Podman's lines have whole seconds, and its `json-file` is no JSON.
        let begun = if engine.is_podman {
            (begun / SECOND * SECOND).saturating_sub(1)
        } else {
            begun
        };
        let files = log_files::path(&known).filter(|_| !engine.remote && !engine.is_podman);
        if super::attach::is_attended(&known) {
            return Ok(Some(LogChunk {
                id: labelled.id,
                lines: Vec::new(),
                next: query.cursor.unwrap_or_default(),
                eof: has_ended,
                at_end: true,
            }));
        }
        let piece = match in_files(files, query, begun).await {
            Some(piece) => piece,
            None => {
                let piece = read_piece(&engine, &container, query, begun);
                piece.await.map_err(unreadable)?
            }
        };
        Ok(Some(LogChunk {
            id: labelled.id,
            lines: piece.lines,
            next: piece.next,
            eof: piece.at_end && has_ended,
            at_end: piece.at_end,
        }))
    }

    /// All attempts of a service that have their own container, except the newest of each slot.
    pub(super) async fn replaced(&self, service: &ServiceKey) -> Vec<WorkloadId> {
        let Some(engine) = self.client() else {
            return Vec::new();
        };
        let list = engine.list(&self.owner.filter_service(service)).await;
        let all = list.unwrap_or_default().into_iter();
        let all = all.filter_map(|container| PreviousContainer::of(&self.owner, container));
        let started = all.filter(|previous| !previous.is_new);
        let mut ids: Vec<WorkloadId> = started.map(|previous| previous.labelled.id).collect();
        ids.sort_by_key(|id| (id.slot.slot, id.epoch, id.attempt));
        let newer = ids.iter().skip(1).map(|id| Some(id.slot.slot));
        let newer: Vec<_> = newer.chain([None]).collect();
        let replaced = ids.into_iter().zip(newer);
        let replaced = replaced.filter(|(id, next)| *next == Some(id.slot.slot));
        replaced.map(|(id, _)| id).collect()
    }

    /// Finds the container that runs the attempt, or that a later attempt has reused. A reader that follows consecutive
    /// attempts thus continues at the same position.
    async fn find(
        &self,
        engine: &Engine,
        query: &LogQuery,
    ) -> Result<Option<PreviousContainer>, bollard::errors::Error> {
        let filters = self.owner.filter_slot(&query.slot);
        let list = engine.list(&filters).await?;
        let all = list
            .into_iter()
            .filter_map(|container| PreviousContainer::of(&self.owner, container));
        let key = |id: &WorkloadId| (id.epoch, id.attempt);
        let is_wanted = |previous: &PreviousContainer| {
            let Labelled { id, made_for, .. } = &previous.labelled;
            let (first, last) = (key(made_for).min(key(id)), key(id));
            let wanted = query.attempt;
            // A container that was only prepared for an update has no log.
            !previous.is_new && wanted.is_none_or(|wanted| (first..=last).contains(&wanted))
        };
        Ok(all
            .filter(is_wanted)
            .max_by_key(|previous| key(&previous.labelled.id)))
    }
}

/// The start time of the container's current or last run, as a log position.
fn begun(container: &ContainerInspectResponse) -> u64 {
    let state = container.state.as_ref();
    let begun = state.and_then(|state| parse_time(state.started_at.as_deref()?));
    begun.unwrap_or(0).saturating_sub(START_SLACK)
}

/// Reads directly from the log files. Returns `None` if only the engine can read them.
async fn in_files(files: Option<PathBuf>, query: &LogQuery, begun: u64) -> Option<Piece> {
    let (path, query) = (files?, query.clone());
    let read = move || {
        let reading = Reading::of(&query, begun);
        log_files::read(&path, Taking::new(reading, &query))
    };
    let read = tokio::task::spawn_blocking(read).await;
    let read = read.map_err(io::Error::other).flatten();
    read.inspect_err(|error| tracing::debug!(%error, "the engine reads a log"))
        .ok()
}

async fn read_piece(
    engine: &Engine,
    container: &str,
    query: &LogQuery,
    begun: u64,
) -> Result<Piece, bollard::errors::Error> {
    let reading = match (query.cursor, query.tail) {
        (None, Some(lines)) => tail(engine, container, lines).await?.not_before(begun),
        _ => Reading::of(query, begun),
    };
    let mut frames = pin!(reading.frames(engine, container));
    let mut taking = Taking::new(reading, query);
    while let Some(frame) = frames.next().await {
        if let Some((at, line)) = parse(&frame?)
            && !taking.take(at, line)
        {
            return Ok(taking.end(false));
        }
    }
    Ok(taking.end(true))
}

pub(super) struct Piece {
    pub(super) lines: Vec<LogLine>,
    pub(super) next: u64,
    pub(super) at_end: bool,
}

/// Collects a piece from the lines of a log, in order.
pub(super) struct Taking {
    pub(super) reading: Reading,
    pub(super) wanted: Option<Arc<LogFilter>>,
    lines: Vec<LogLine>,
    next: u64,
    position: u64,
    seen: usize,
    budget: usize,
    /// When the first line of this piece arrived. An engine may take a long time to reach it.
    begun: Option<Instant>,
}

impl Taking {
    pub(super) fn new(reading: Reading, query: &LogQuery) -> Self {
        Self {
            reading,
            wanted: query.wanted.clone(),
            lines: Vec::new(),
            next: reading.after,
            position: 0,
            seen: 0,
            budget: query.budget(),
            begun: None,
        }
    }

    /// Takes a line written at `at`, in nanoseconds. Returns `false` if it belongs to the next piece.
    pub(super) fn take(&mut self, at: u64, line: LogLine) -> bool {
        let position = at.max(self.position + 1);
        self.position = position;
        self.seen += 1;
        if position <= self.reading.after {
            return true;
        }
        if self.seen > self.reading.skip {
            if self.budget == 0 || self.is_late() {
                return false;
            }
            let wanted = self.wanted.as_ref();
            if wanted.is_none_or(|wanted| wanted.wants(line.at, &line.text)) {
                self.budget = self.budget.saturating_sub(line.text.len().max(1));
                self.lines.push(line);
            }
        }
        self.next = position;
        true
    }

    /// Skips lines that do not match. `at` is the time of the last one.
    pub(super) fn pass(&mut self, at: u64) {
        self.position = self.position.max(at);
        self.next = self.next.max(at);
    }

    /// Whether a search has used up its time. It then returns the lines found so far.
    pub(super) fn is_late(&mut self) -> bool {
        let begun = self.begun.get_or_insert_with(Instant::now);
        self.wanted.is_some() && begun.elapsed() > SEARCH
    }

    pub(super) fn end(self, at_end: bool) -> Piece {
        Piece {
            lines: self.lines,
            next: self.next,
            at_end,
        }
    }
}

/// The starting point of a read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    /// Start time for the engine, in seconds.
    pub(super) since: u64,
    /// Return only lines after this position.
    after: u64,
    skip: usize,
    /// Number of last lines to return, if the engine should count them.
    pub(super) tail: Option<u32>,
}

impl Reading {
    /// For an engine with nanosecond timestamps.
    pub(super) fn of(query: &LogQuery, begun: u64) -> Self {
        match (query.cursor, query.tail) {
            (Some(cursor), _) => Self::after(cursor),
            (None, Some(lines)) => Self::last(lines).not_before(begun),
            (None, None) => Self::after(begun),
        }
    }

    fn after(position: u64) -> Self {
        Self {
            since: position / SECOND,
            after: position,
            skip: 0,
            tail: None,
        }
    }

    /// A query for zero lines still needs one line, to get a position to continue from.
    fn last(lines: u32) -> Self {
        Self {
            skip: usize::from(lines == 0),
            tail: Some(lines.max(1)),
            ..Self::after(0)
        }
    }

    fn not_before(self, begun: u64) -> Self {
        Self {
            since: self.since.max(begun / SECOND),
            after: self.after.max(begun),
            ..self
        }
    }

    fn frames(
        self,
        engine: &Engine,
        container: &str,
    ) -> impl Stream<Item = Result<LogOutput, bollard::errors::Error>> {
        let tail = self.tail.map(|lines| lines.to_string());
        let options = LogsOptions {
            stdout: true,
            stderr: true,
            timestamps: true,
            since: i32::try_from(self.since).unwrap_or(i32::MAX),
            tail: tail.unwrap_or_else(|| "all".to_owned()),
            ..LogsOptions::default()
        };
        log_frames::by_line(engine.client.logs(container, Some(options)))
    }
}

/// Finds where the last lines begin. An engine with nanosecond timestamps can count them itself, because two lines
/// rarely have the same time. With whole seconds, the earlier lines of the same second must be counted too, to get the
/// positions right.
async fn tail(
    engine: &Engine,
    container: &str,
    lines: u32,
) -> Result<Reading, bollard::errors::Error> {
    let by_engine = Reading::last(lines);
    let first = pin!(by_engine.frames(engine, container)).next().await;
    let at = match first {
        Some(frame) => parse(&frame?).map(|(at, _)| at),
        None => None,
    };
    let Some(at) = at.filter(|at| at % SECOND == 0) else {
        return Ok(by_engine);
    };
    let second = Reading {
        after: 0,
        ..Reading::after(at)
    };
    let mut frames = pin!(second.frames(engine, container));
    let mut total = 0_usize;
    while let Some(frame) = frames.next().await {
        total += usize::from(parse(&frame?).is_some());
    }
    let wanted = usize::try_from(lines).unwrap_or(usize::MAX);
    Ok(Reading {
        skip: total.saturating_sub(wanted),
        ..second
    })
}

/// Reads a frame: `2026-11-21T07:11:36.370263003Z text`. Returns its time in nanoseconds too.
fn parse(frame: &LogOutput) -> Option<(u64, LogLine)> {
    let (stream, message) = match frame {
        LogOutput::StdOut { message } | LogOutput::Console { message } => (LogStream::Out, message),
        LogOutput::StdErr { message } => (LogStream::Err, message),
        LogOutput::StdIn { .. } => return None,
    };
    let space = message.iter().position(|b| *b == b' ')?;
    let at = parse_time(std::str::from_utf8(&message[..space]).ok()?)?;
    Some((at, line(at, stream, &message[space + 1..])))
}

/// Builds a line from its text. Text without a line ending is a partial line.
pub(super) fn line(at: u64, stream: LogStream, text: &[u8]) -> LogLine {
    let (text, partial) = match text.strip_suffix(b"\n") {
        Some(text) => (text.strip_suffix(b"\r").unwrap_or(text), false),
        None => (text, true),
    };
    LogLine {
        at: at / MILLI,
        stream,
        text: text.to_vec(),
        partial,
    }
}

/// Parses an RFC 3339 time into nanoseconds since the Unix epoch.
pub(super) fn parse_time(text: &str) -> Option<u64> {
    let at = DateTime::parse_from_rfc3339(text).ok()?;
    at.timestamp_nanos_opt()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_to_the_nanosecond() {
        let table = [
            ("1970-01-01T00:00:00Z", Some(0)),
            ("1970-01-01T00:00:01.5Z", Some(1_500_000_000)),
            (
                "2000-02-29T12:00:00.000000001Z",
                Some(951_825_600_000_000_001),
            ),
            ("2000-03-01T00:00:00+01:00", Some(951_865_200_000_000_000)),
            (
                "2026-11-21T07:11:36.370263003Z",
                Some(1_795_245_096_370_263_003),
            ),
            ("2026-11-21", None),
            ("2026-13-21T07:11:36Z", None),
            ("T", None),
            // What an engine reports for a container that has never started.
            ("0001-01-01T00:00:00Z", None),
            ("99999999999999-01-01T00:00:00Z", None),
        ];
        for (text, expected) in table {
            assert_eq!(parse_time(text), expected, "{text}");
        }
    }

    #[test]
    fn frames_become_lines() {
        let frame = |text: &'static [u8]| LogOutput::StdErr {
            message: text.into(),
        };
        let (at, line) = parse(&frame(b"1970-01-01T00:00:02Z a b\n")).unwrap();
        assert_eq!(
            (line.stream, at, line.at),
            (LogStream::Err, 2 * SECOND, 2000)
        );
        assert_eq!((line.text.as_slice(), line.partial), (&b"a b"[..], false));
        let (_, cut) = parse(&frame(b"1970-01-01T00:00:02Z cut")).unwrap();
        assert!(cut.partial);
        assert!(parse(&frame(b"nonsense\n")).is_none());
    }
}
