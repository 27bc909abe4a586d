//! Logs of replicas that no longer exist.

use std::collections::{BTreeMap, VecDeque};

use dunlin_api::{LogRecord, LogStream, NodeState};
use dunlin_base::nodes::members;
use dunlin_base::questions::Question;
use dunlin_base::streams::Destination;
use dunlin_runtime::RuntimesHandle;
use dunlin_state::model::{ServiceKey, Slot};
use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::{Line, PEER_DEADLINE, Reader, at, filter};

/// Nodes queried concurrently.
const AT_ONCE: usize = 32;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeptQuery {
    pub service: ServiceKey,
    #[serde(default)]
    grep: Option<String>,
    #[serde(default)]
    since: u64,
}

pub(super) type KeptLines = Vec<(Slot, Line)>;

pub async fn read_kept(runtimes: &RuntimesHandle, query: KeptQuery) -> Result<KeptLines, String> {
    let wanted = filter(query.grep.as_deref(), query.since)?;
    let lines = runtimes.kept_lines(query.service, wanted).await;
    let lines = lines.into_iter();
    Ok(lines
        .map(|previous| (previous.slot, Line::from(previous.line)))
        .collect())
}

impl Reader {
    /// The lines from all nodes, ordered by time.
    pub(super) async fn previous(&self) -> VecDeque<LogRecord> {
        let all = self.context.engine.ask(members).await.unwrap_or_default();
        let query = KeptQuery {
            service: self.source.clone(),
            grep: self.asked.grep.clone(),
            since: self.asked.since.unwrap_or(0),
        };
        let alive = all
            .into_iter()
            .filter(|(_, state)| *state != NodeState::Down);
        let asks = alive.map(|(to, _)| {
            let query = query.clone();
            async move {
                let lines = self.ask_kept(&to, query).await;
                (to, lines)
            }
        });
        let asks: Vec<_> = asks.collect();
        let mut answers = stream::iter(asks).buffer_unordered(AT_ONCE);
        let mut records = Vec::new();
        while let Some((from, lines)) = answers.next().await {
            match lines {
                Ok(lines) => records.extend(lines.into_iter().map(|line| record(&from, line))),
                Err(reason) => records.push(LogRecord::Unreachable {
                    node: from.node,
                    node_name: from.name,
                    reason,
                }),
            }
        }
        let slot = self.asked.slot.as_deref();
        records.retain(|record| match record {
            LogRecord::Line { slot: of, .. } => slot.is_none_or(|slot| of.to_string() == slot),
            LogRecord::Unreachable { .. } | LogRecord::Skipped { .. } => true,
        });
        records.sort_by_key(at);
        records.into()
    }

    async fn ask_kept(&self, to: &Destination, query: KeptQuery) -> Result<KeptLines, String> {
        if to.node == self.context.node {
            return read_kept(&self.context.runtimes, query).await;
        }
        let asked = self.context.streams.ask(
            to.node,
            to.address,
            Question::KeptLogs,
            &query,
            PEER_DEADLINE,
        );
        Ok(asked.await?)
    }
}

fn record(from: &Destination, (slot, line): (Slot, Line)) -> LogRecord {
    LogRecord::Line {
        slot,
        node: from.node,
        node_name: from.name.clone(),
        stream: match line.error {
            true => LogStream::Stderr,
            false => LogStream::Stdout,
        },
        at: line.at,
        text: line.text,
    }
}

/// Keeps this many lines of each slot, over all its attempts.
pub(super) fn keep_last(records: &mut Vec<LogRecord>, tail: u32) {
    let mut counts = BTreeMap::new();
    records.reverse();
    records.retain(|record| match record {
        LogRecord::Line { slot, .. } => {
            *counts
                .entry(*slot)
                .and_modify(|count| *count += 1)
                .or_insert(1)
                <= tail
        }
        LogRecord::Unreachable { .. } | LogRecord::Skipped { .. } => true,
    });
    records.reverse();
}
