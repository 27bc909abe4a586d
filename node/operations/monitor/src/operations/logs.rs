//! Logs of a service, merged from its replicas on all nodes.
//!
//! This node pulls the logs: it asks each replica's node for the chunk after a cursor. An unreachable node is reported
//! once in the stream, and the others continue.

mod previous;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{ErrorCode, LogQuery as Asked, LogRecord, LogStream, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::events::line;
use dunlin_base::questions::{PeerError, Question};
use dunlin_base::views::jobs;
use dunlin_base::views::sites::require_instance;
use dunlin_base::{Answer, ByteStream, Call, Failure};
use dunlin_core::engine::Engine;
use dunlin_runtime::{LogChunk, LogFilter, LogLine, LogQuery, LogStream as From, RuntimesHandle};
use dunlin_state::desired::ProgramText;
use dunlin_state::model::{
    CompanionRole, Impact, LogPattern, Mode, NodeId, RunId, ServiceKey, Slot, SlotId, alert_text,
};
use futures::future::join_all;
use futures::stream;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::Monitor;

pub use previous::{KeptQuery, read_kept};

const PEER_DEADLINE: Duration = Duration::from_secs(3);
const FOLLOW_EVERY: Duration = Duration::from_millis(250);
/// Maximum replicas in one stream. More would be unreadable.
const MAX_SOURCES: usize = 256;
/// Bytes of log per request. JSON encoding adds overhead, and a peer's response is capped at 1 MiB.
const PIECE: usize = 64 * 1024;

#[derive(Debug, Serialize, Deserialize)]
pub struct PeerQuery {
    pub slot: SlotId,
    attempt: Option<(u64, u32)>,
    cursor: Option<u64>,
    tail: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    grep: Option<String>,
    #[serde(default)]
    since: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Piece {
    attempt: (u64, u32),
    lines: Vec<Line>,
    next: u64,
    eof: bool,
    /// Whether the read reached the current end of the log.
    at_end: bool,
    /// Time of the read, in milliseconds since the Unix epoch, by the clock that timestamps the lines.
    read_at: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Line {
    at: u64,
    error: bool,
    text: String,
}

pub async fn read_here(runtimes: &RuntimesHandle, query: PeerQuery) -> Result<Piece, String> {
    let wanted = match (&query.grep, query.since) {
        (None, 0) => None,
        (grep, since) => Some(Arc::new(filter(grep.as_deref(), since)?)),
    };
    let query = LogQuery {
        slot: query.slot,
        attempt: query.attempt,
        cursor: query.cursor,
        tail: query.tail,
        max_bytes: PIECE,
        wanted,
    };
    let chunk = runtimes.logs(&query).await;
    chunk.map(Piece::from).map_err(|error| error.to_string())
}

fn filter(grep: Option<&str>, since: u64) -> Result<LogFilter, String> {
    let pattern = grep.map(|grep| {
        let pattern = LogPattern::new(grep);
        pattern.ok_or("the regular expression is invalid or too large")
    });
    let pattern = pattern.transpose()?;
    Ok(LogFilter { since, pattern })
}

impl std::convert::From<LogChunk> for Piece {
    fn from(chunk: LogChunk) -> Self {
        Self {
            attempt: (chunk.id.epoch, chunk.id.attempt),
            lines: chunk.lines.into_iter().map(Line::from).collect(),
            next: chunk.next,
            eof: chunk.eof,
            at_end: chunk.at_end,
            read_at: wall_millis(),
        }
    }
}

impl std::convert::From<LogLine> for Line {
    fn from(line: LogLine) -> Self {
        Self {
            at: line.at,
            error: line.stream == From::Err,
            text: String::from_utf8_lossy(&line.text).into_owned(),
        }
    }
}

async fn read_at(context: &Monitor, holder: &Holder, query: PeerQuery) -> Result<Piece, PeerError> {
    if holder.node == context.node {
        return read_here(&context.runtimes, query)
            .await
            .map_err(PeerError::Refused);
    }
    let asked = context.streams.ask(
        holder.node,
        holder.address,
        Question::Log,
        &query,
        PEER_DEADLINE,
    );
    asked.await
}

/// The last recent lines of one running replica. Standard error wins, since access logs would bury it.
pub(crate) async fn last_lines(context: &Monitor, service: ServiceKey) -> Option<Vec<ProgramText>> {
    const SEARCHED: u32 = 100;
    const RECENT_MS: u64 = 120_000;
    let key = service.clone();
    let living = move |engine: &Engine| {
        holders(engine, &key, None)
            .into_iter()
            .find(|holder| engine.health(holder.node).holds_claims())
    };
    let holder = context.engine.ask(living).await.ok()??;
    let slot = SlotId {
        service,
        slot: holder.slot,
    };
    let query = PeerQuery {
        slot,
        attempt: None,
        cursor: None,
        tail: Some(SEARCHED),
        grep: None,
        since: 0,
    };
    let mut piece = timeout(PEER_DEADLINE, read_at(context, &holder, query))
        .await
        .ok()?
        .ok()?;
    piece.lines.retain(|line| {
        piece.read_at.saturating_sub(line.at) < RECENT_MS && !line.text.trim().is_empty()
    });
    let has_errors = piece.lines.iter().any(|line| line.error);
    piece.lines.retain(|line| line.error == has_errors);
    piece.lines.dedup_by(|one, other| one.text == other.text);
    let last = piece.lines.iter().rev().take(Impact::MAX_LINES).rev();
    Some(
        last.map(|line| ProgramText::line(alert_text(&line.text.replace(char::is_control, " "))))
            .collect(),
    )
}

/// A line's timestamp. Other records sort before all lines.
fn at(record: &LogRecord) -> u64 {
    match record {
        LogRecord::Line { at, .. } => *at,
        LogRecord::Unreachable { .. } | LogRecord::Skipped { .. } => 0,
    }
}

#[derive(Debug, Clone)]
struct Holder {
    slot: Slot,
    node: NodeId,
    name: String,
    address: Option<SocketAddr>,
    /// Whether the node is only a candidate that may have run a replica; the service has none now.
    is_previous: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Position {
    attempt: Option<(u64, u32)>,
    cursor: Option<u64>,
    ended: bool,
    /// Timestamp of the last line read. A container's log continues across attempts, so this prevents lines of the
    /// previous attempt from being sent again.
    last_at: u64,
    /// Time at which the first chunk was read. Without `follow`, later lines are left out, because they might never
    /// end.
    begun: Option<u64>,
}

pub async fn stream(context: &Monitor, call: Call<op::Logs>) -> Answer<ByteStream> {
    let (service, asked) = (call.target, call.query);
    if !context
        .authority
        .directory
        .view()
        .trust
        .may_know(context.node, service.namespace())
    {
        return Err(Failure::new(
            ErrorCode::Forbidden,
            format!(
                "this node is outside the pools of {service}; ask an admin's node for its logs"
            ),
        ));
    }
    let running = move |engine: &Engine| jobs::running(engine, service);
    let service = context.engine.ask(running).await?;
    let mut reader = Reader::new(context.clone(), service, asked)?;
    reader.choose_container().await?;
    reader.check().await?;
    let body = stream::unfold(reader, |mut reader| async move {
        let lines = reader.next().await?;
        Some((Ok(lines), reader))
    });
    Ok(Box::pin(body))
}

struct Reader {
    /// The name under which runtimes keep the log: that of the service, or of a container of its pod.
    source: ServiceKey,
    /// Whether that is among the init containers, which may be gone already.
    is_init: bool,
    /// Follows the reason for a missing log: the containers that may have kept the main one from starting.
    hint: String,
    context: Monitor,
    service: ServiceKey,
    asked: Asked,
    /// Unsent lines of replicas that no longer exist.
    earlier: VecDeque<LogRecord>,
    positions: BTreeMap<(Slot, NodeId), Position>,
    complained: BTreeSet<(Slot, NodeId)>,
}

impl Reader {
    fn new(context: Monitor, service: ServiceKey, asked: Asked) -> Result<Self, Failure> {
        filter(asked.grep.as_deref(), 0).map_err(|reason| {
            let text = format!("cannot search for this: {reason}");
            Failure::new(ErrorCode::BadRequest, text)
        })?;
        Ok(Self {
            source: service.clone(),
            is_init: false,
            hint: String::new(),
            context,
            service,
            asked,
            earlier: VecDeque::new(),
            positions: BTreeMap::new(),
            complained: BTreeSet::new(),
        })
    }

    async fn choose_container(&mut self) -> Result<(), Failure> {
        let key = self.service.clone();
        let spec = self
            .context
            .engine
            .ask(move |engine| Some(Arc::clone(&engine.desired().services.get(&key)?.spec)))
            .await?;
        let Some(name) = &self.asked.container else {
            let early = spec
                .iter()
                .flat_map(|spec| spec.companions())
                .filter(|one| one.role != CompanionRole::Sidecar);
            let flags =
                Vec::from_iter(early.map(|one| format!("`-c {}`", one.spec.container_name())));
            if !flags.is_empty() {
                self.hint = format!("; {} shows what runs before it", flags.join(" or "));
            }
            return Ok(());
        };
        let spec = spec.ok_or_else(|| Failure::no_such_service(&self.service))?;
        if let Some(one) = spec
            .companion(&self.service, name)
            .map_err(|text| Failure::new(ErrorCode::BadRequest, text))?
        {
            self.source = self.service.of_companion(name);
            self.is_init = one.role != CompanionRole::Sidecar;
            self.asked.previous |= self.is_init;
        }
        Ok(())
    }

    /// Refuses requests that can never succeed, before the response stream starts.
    async fn check(&mut self) -> Result<(), Failure> {
        let service = self.service.clone();
        let look = move |engine: &Engine| {
            let services = &engine.desired().services;
            let job = RunId::of_service(&service)
                .and_then(|(job, run)| Some(services.get(&job)?.jobs.state(&run).is_some()));
            require_instance(engine, &service)
                .map(|()| (services.contains_key(&service), job == Some(true)))
        };
        let (known, is_past_run) = self.context.engine.ask(look).await??;
        if !known {
            // The logs of a removed service may still exist, and so may those of a run after its `ttl`.
            self.asked.follow = false;
            if std::mem::take(&mut self.asked.previous) || is_past_run {
                let mut records = Vec::from(self.previous().await);
                if let Some(tail) = self.asked.tail.filter(|_| is_past_run) {
                    previous::keep_last(&mut records, tail);
                }
                self.earlier = records.into();
            }
            let is_line = |record: &LogRecord| matches!(record, LogRecord::Line { .. });
            return match is_past_run || self.earlier.iter().any(is_line) {
                true => Ok(()),
                false => Err(Failure::no_such_service(&self.service)),
            };
        }
        let holders = self.holders().await;
        match (&self.asked.slot, holders.is_empty()) {
            (Some(slot), true) => {
                let slot: String = slot.chars().take(80).collect();
                let text = format!("{} has no replica {slot}", self.service);
                Err(Failure::new(ErrorCode::NoSuchSlot, text))
            }
            (Some(_) | None, _) => Ok(()),
        }
    }

    /// The next lines, ordered by time; `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            let adds_previous = std::mem::take(&mut self.asked.previous);
            if adds_previous {
                self.earlier = self.previous().await;
            }
            let (mut records, more) = self.round().await;
            self.add_earlier(&mut records, more);
            if let Some(tail) = self.asked.tail.filter(|_| adds_previous && self.is_init) {
                previous::keep_last(&mut records, tail);
            }
            if !records.is_empty() {
                return Some(records.iter().flat_map(|r| line(r).to_vec()).collect());
            }
            if !more && !self.asked.follow {
                return None;
            }
            if !more {
                sleep(FOLLOW_EVERY).await;
            }
        }
    }

    /// Reads a chunk from every replica. Also returns whether any replica has more.
    async fn round(&mut self) -> (Vec<LogRecord>, bool) {
        let holders = self.holders().await;
        let reads = holders.iter().map(|holder| {
            let position = self.positions.get(&(holder.slot, holder.node)).copied();
            self.read(holder, position.unwrap_or_default())
        });
        let pieces = join_all(reads).await;
        let mut records = Vec::new();
        let mut more = false;
        for (holder, piece) in holders.iter().zip(pieces) {
            match piece {
                None => {}
                Some(Ok(piece)) => more |= self.take(holder, piece, &mut records),
                Some(Err(unread)) => records.extend(self.complain(holder, unread)),
            }
        }
        records.sort_by_key(at);
        (records, more)
    }

    /// Merges the lines of previous replicas into `records`, up to the time that `records` has reached.
    fn add_earlier(&mut self, records: &mut Vec<LogRecord>, more: bool) {
        let until = match more {
            true => records.last().map_or(0, at),
            false => u64::MAX,
        };
        let due = self.earlier.partition_point(|record| at(record) <= until);
        if due > 0 {
            records.extend(self.earlier.drain(..due));
            records.sort_by_key(at);
        }
    }

    async fn read(&self, holder: &Holder, position: Position) -> Option<Result<Piece, PeerError>> {
        let was_asked = self.complained.contains(&(holder.slot, holder.node));
        if (position.ended && !self.asked.follow) || (holder.is_previous && was_asked) {
            return None;
        }
        let slot = SlotId {
            service: self.source.clone(),
            slot: holder.slot,
        };
        // When an attempt has ended, ask for the next attempt.
        let (attempt, cursor) = if position.ended {
            (None, None)
        } else {
            (position.attempt, position.cursor)
        };
        let tail = if position.attempt.is_none() {
            self.asked.tail
        } else {
            None
        };
        let query = PeerQuery {
            slot,
            attempt,
            cursor,
            tail,
            grep: self.asked.grep.clone(),
            since: self.asked.since.unwrap_or(0),
        };
        Some(read_at(&self.context, holder, query).await)
    }

    fn take(&mut self, holder: &Holder, piece: Piece, records: &mut Vec<LogRecord>) -> bool {
        let key = (holder.slot, holder.node);
        self.complained.remove(&key);
        let position = self.positions.entry(key).or_default();
        if position.ended && position.attempt == Some(piece.attempt) {
            return false;
        }
        let advanced = position.cursor != Some(piece.next);
        let begun = *position.begun.get_or_insert(piece.read_at);
        let until = if self.asked.follow { u64::MAX } else { begun };
        let late = piece.lines.last().is_some_and(|line| line.at > until);
        let unseen = match position.attempt == Some(piece.attempt) {
            true => 0,
            false => position.last_at + 1,
        };
        let last = piece.lines.last();
        let last_at = last.map_or(position.last_at, |line| line.at.max(position.last_at));
        *position = Position {
            attempt: Some(piece.attempt),
            cursor: Some(piece.next),
            // The attempt has only ended for us once all its lines have been read.
            ended: late || piece.eof && (piece.lines.is_empty() || !advanced),
            last_at,
            begun: Some(begun),
        };
        // A search continues even if this chunk had no matches.
        let searches = self.asked.grep.is_some() || self.asked.since.is_some();
        let goes_on = match searches {
            true => !piece.at_end && !piece.eof,
            false => !piece.lines.is_empty(),
        };
        let more = advanced && goes_on && !late;
        let wanted = self.asked.since.unwrap_or(0).max(unseen)..=until;
        let lines = piece.lines.into_iter().filter(|l| wanted.contains(&l.at));
        records.extend(lines.map(|l| LogRecord::Line {
            slot: holder.slot,
            node: holder.node,
            node_name: holder.name.clone(),
            stream: if l.error {
                LogStream::Stderr
            } else {
                LogStream::Stdout
            },
            at: l.at,
            text: l.text,
        }));
        more
    }

    /// Reports once that a replica's log is unavailable.
    fn complain(&mut self, holder: &Holder, unread: PeerError) -> Option<LogRecord> {
        let is_new = self.complained.insert((holder.slot, holder.node));
        let had_none =
            (holder.is_previous || self.is_init) && matches!(unread, PeerError::Refused(_));
        if !is_new || had_none {
            return None;
        }
        let (node, node_name) = (holder.node, holder.name.clone());
        Some(match unread {
            PeerError::Unreachable(reason) => LogRecord::Unreachable {
                node,
                node_name,
                reason,
            },
            PeerError::Refused(reason) => LogRecord::Skipped {
                slot: holder.slot,
                node,
                reason: reason + &self.hint,
            },
        })
    }

    async fn holders(&self) -> Vec<Holder> {
        let (service, slot) = (self.service.clone(), self.asked.slot.clone());
        let ask = move |engine: &Engine| holders(engine, &service, slot.as_deref());
        self.context.engine.ask(ask).await.unwrap_or_default()
    }
}

fn holders(engine: &Engine, service: &ServiceKey, slot: Option<&str>) -> Vec<Holder> {
    let mut holders = Vec::new();
    for register in engine.observed() {
        let claims = register
            .report
            .claims
            .iter()
            .filter(|c| c.slot.service == *service);
        for claim in claims {
            let text = claim.slot.slot.to_string();
            if slot.is_none_or(|wanted| wanted == text || wanted == register.report.name) {
                holders.push(Holder {
                    slot: claim.slot.slot,
                    node: register.node,
                    name: register.report.name.clone(),
                    address: register.report.address,
                    is_previous: false,
                });
            }
        }
    }
    if holders.is_empty() {
        holders = previous(engine, service, slot);
    }
    holders.sort_by_key(|h| (h.slot, h.node));
    holders.truncate(MAX_SOURCES);
    holders
}

/// The nodes that may have logs of a stopped service's last replicas. Only each node knows whether it has any.
fn previous(engine: &Engine, service: &ServiceKey, slot: Option<&str>) -> Vec<Holder> {
    let desired = engine.desired();
    let Some(known) = desired.services.get(service).filter(|s| !s.running) else {
        return Vec::new();
    };
    let mut holders = Vec::new();
    for register in engine.observed() {
        if !engine.health(register.node).holds_claims() {
            continue;
        }
        let slots: Vec<Slot> = match known.spec.mode {
            Mode::Replicated => (0..known.replicas).map(Slot::Replica).collect(),
            Mode::Global => vec![Slot::Node(register.node)],
        };
        let name = &register.report.name;
        let is_wanted = |at: &Slot| slot.is_none_or(|text| text == at.to_string() || text == name);
        holders.extend(
            slots
                .into_iter()
                .filter(is_wanted)
                .take(MAX_SOURCES)
                .map(|slot| Holder {
                    slot,
                    node: register.node,
                    name: name.clone(),
                    address: register.report.address,
                    is_previous: true,
                }),
        );
    }
    holders
}
