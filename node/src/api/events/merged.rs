//! Merges the events of all nodes into one stream. For a following client, each node is polled repeatedly.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use dunlin_api::{EventQuery, EventRecord, NodeState};
use dunlin_core::engine::Engine;
use dunlin_state::model::NodeId;
use futures::StreamExt as _;
use futures::stream::{iter, unfold};
use tokio::time::sleep;

use super::super::asked::PeerQuestion;
use super::super::failure::Query;
use super::super::{Caller, Context, views};
use super::{Cursor, Past, PastQuery, line};
use crate::daemon::clock::wall_millis;
use crate::streams::Destination;

const PEER_DEADLINE: Duration = Duration::from_secs(3);

/// Nodes queried concurrently: half the limit of a node's on-demand connections.
const AT_ONCE: usize = 32;

/// Poll interval per [`AT_ONCE`] nodes, so that in a large cluster a following client does not make this node reconnect
/// to all others constantly.
const FOLLOW_EVERY: Duration = Duration::from_millis(500);

/// Maximum events in one response, from all nodes together; the newest are kept. Users do not read more, and the full
/// logs of a thousand nodes would be hundreds of megabytes.
const MAX_MERGED: usize = 4_096;

pub(in crate::api) async fn stream(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    query: Query<EventQuery>,
) -> Response {
    let watch = Watch {
        context,
        caller,
        query: query.0,
        read: BTreeMap::new(),
        missing: BTreeSet::new(),
        pause: None,
    };
    let body = unfold(watch, |mut watch| async move {
        let lines = watch.next().await?;
        Some((Ok::<_, Infallible>(lines), watch))
    });
    let kind = [(header::CONTENT_TYPE, "application/x-ndjson")];
    (kind, Body::from_stream(body)).into_response()
}

struct Watch {
    context: Context,
    caller: Caller,
    query: EventQuery,
    read: BTreeMap<NodeId, Cursor>,
    /// Nodes already reported to the client as unreachable.
    missing: BTreeSet<NodeId>,
    /// Time to wait before the next poll; `None` before the first.
    pause: Option<Duration>,
}

impl Watch {
    /// The next events, ordered by time; `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            match self.pause {
                None => {}
                Some(_) if !self.query.follow => return None,
                Some(pause) => sleep(pause).await,
            }
            let records = self.look().await;
            if !records.is_empty() {
                return Some(records.iter().flat_map(|r| line(r).to_vec()).collect());
            }
        }
    }

    /// Asks every node for new events.
    async fn look(&mut self) -> Vec<EventRecord> {
        let nodes = self.context.engine.ask(nodes).await.unwrap_or_default();
        let rounds = u32::try_from(nodes.len().div_ceil(AT_ONCE)).unwrap_or(u32::MAX);
        self.pause = Some(FOLLOW_EVERY.saturating_mul(rounds.max(1)));
        let context = self.context.clone();
        let asks = nodes.into_iter().map(|(to, state)| {
            let query = PastQuery {
                after: self.read.get(&to.node).copied(),
                since: self.query.since.unwrap_or(0),
            };
            let context = &context;
            async move {
                let past = ask(context, &to, state, query).await;
                (to, past)
            }
        });
        let asks: Vec<_> = asks.collect();
        let mut answers = iter(asks).buffer_unordered(AT_ONCE);
        let mut merged = Vec::new();
        while let Some((to, past)) = answers.next().await {
            match past {
                Ok(past) => merged.extend(self.take(to, past)),
                Err(reason) => merged.extend(self.miss(to, reason)),
            }
            if merged.len() > 2 * MAX_MERGED {
                keep_newest(&mut merged);
            }
        }
        keep_newest(&mut merged);
        merged
    }

    fn take(&mut self, from: Destination, past: Past) -> Vec<EventRecord> {
        self.missing.remove(&from.node);
        self.read.insert(from.node, past.read);
        let mut records = past.records;
        records.retain(|record| is_for(&self.caller, record));
        for record in &mut records {
            record.seen_by.clone_from(&from.name);
        }
        records
    }

    /// Reports, once per node, that its events are missing.
    fn miss(&mut self, from: Destination, reason: String) -> Option<EventRecord> {
        self.missing.insert(from.node).then(|| EventRecord {
            at: wall_millis(),
            warning: true,
            text: reason,
            node: Some(from.node),
            seen_by: from.name,
            missing: true,
            ..EventRecord::default()
        })
    }
}

/// Sorts the events by time and keeps the newest `MAX_MERGED`.
pub(super) fn keep_newest(records: &mut Vec<EventRecord>) {
    records.sort_by_key(|record| record.at);
    let surplus = records.len().saturating_sub(MAX_MERGED);
    records.drain(..surplus);
}

/// All nodes that have not left the cluster.
pub(in crate::api) fn nodes(engine: &Engine) -> Vec<(Destination, NodeState)> {
    let states = views::states(engine);
    let registers = engine.observed();
    registers
        .map(|register| {
            let state = states.get(&register.node).copied();
            let to = Destination {
                node: register.node,
                name: register.report.name.clone(),
                address: register.report.address,
            };
            (to, state.unwrap_or(NodeState::Down))
        })
        .filter(|(_, state)| *state != NodeState::Left)
        .collect()
}

async fn ask(
    context: &Context,
    to: &Destination,
    state: NodeState,
    query: PastQuery,
) -> Result<Past, String> {
    let logs = &context.logs;
    if to.node == logs.node {
        return Ok(context.events.read(query).await);
    }
    if state == NodeState::Down {
        return Err("it is down".to_owned());
    }
    let address = to.address.ok_or("its address is not known")?;
    let question = line(&PeerQuestion::Events(query));
    let answer = logs
        .control
        .rpc(to.node, address, question, PEER_DEADLINE)
        .await
        .map_err(|error| error.to_string())?;
    serde_json::from_slice::<Result<Past, String>>(&answer)
        .map_err(|error| format!("its answer is not understood: {error}"))?
}

/// Whether the caller may see an event. An event without a service may still name one in its text, so it requires read
/// access to all namespaces.
pub(super) fn is_for(caller: &Caller, record: &EventRecord) -> bool {
    match &record.service {
        Some(service) => caller.sees(service.namespace()),
        None => caller.confined().is_none(),
    }
}
