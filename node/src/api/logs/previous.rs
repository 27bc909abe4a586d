//! Logs of replicas that no longer exist.

use std::collections::VecDeque;

use dunlin_api::{LogRecord, LogStream, NodeState};
use dunlin_runtime::RuntimesHandle;
use dunlin_state::model::{ServiceKey, Slot};
use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::super::asked::PeerQuestion;
use super::super::events::{line, nodes};
use super::{Line, PEER_DEADLINE, Reader, at, filter};
use crate::streams::Destination;

/// Nodes queried concurrently.
const AT_ONCE: usize = 32;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::api) struct KeptQuery {
    service: ServiceKey,
    #[serde(default)]
    grep: Option<String>,
    #[serde(default)]
    since: u64,
}

type KeptLines = Vec<(Slot, Line)>;

pub(in crate::api) async fn read_kept(
    runtimes: &RuntimesHandle,
    query: KeptQuery,
) -> Result<KeptLines, String> {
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
        let all = self.context.engine.ask(nodes).await.unwrap_or_default();
        let query = KeptQuery {
            service: self.service.clone(),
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
        let logs = &self.context.logs;
        if to.node == logs.node {
            return read_kept(&logs.runtimes, query).await;
        }
        let address = to.address.ok_or("its address is not known")?;
        let question = line(&PeerQuestion::KeptLogs(query));
        let answer = logs
            .control
            .rpc(to.node, address, question, PEER_DEADLINE)
            .await;
        let answer = answer.map_err(|error| error.to_string())?;
        serde_json::from_slice::<Result<KeptLines, String>>(&answer)
            .map_err(|error| format!("its answer is not understood: {error}"))?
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
