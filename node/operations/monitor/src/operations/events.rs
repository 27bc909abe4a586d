//! Merges the events of all nodes into one stream. For a following client, each node is polled repeatedly.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{EventQuery, EventRecord, NodeState, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::events::{Cursor, Past, PastQuery, line};
use dunlin_base::nodes::members;
use dunlin_base::questions::Question;
use dunlin_base::streams::Destination;
use dunlin_base::{Answer, ByteStream, Call, Caller};
use dunlin_core::data::with_short_names;
use dunlin_state::model::{NodeId, Phrase, VolumeId};
use futures::StreamExt as _;
use futures::stream::{iter, unfold};
use tokio::time::sleep;

use crate::Monitor;

const PEER_DEADLINE: Duration = Duration::from_secs(3);

/// Nodes queried concurrently: half the limit of a node's on-demand connections.
const AT_ONCE: usize = 32;

/// Poll interval per [`AT_ONCE`] nodes, so that in a large cluster a following client does not make this node reconnect
/// to all others constantly.
const FOLLOW_EVERY: Duration = Duration::from_millis(500);

/// Maximum events in one response, from all nodes together; the newest are kept. Users do not read more, and the full
/// logs of a thousand nodes would be hundreds of megabytes.
const MAX_MERGED: usize = 4_096;

#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn stream(context: &Monitor, call: Call<op::Events>) -> Answer<ByteStream> {
    let (caller, query) = (call.caller, call.query);
    let watch = Watch {
        context: context.clone(),
        caller,
        query,
        read: BTreeMap::new(),
        missing: BTreeSet::new(),
        pause: None,
        seen: BTreeMap::new(),
    };
    let body = unfold(watch, |mut watch| async move {
        let lines = watch.next().await?;
        Some((Ok(lines), watch))
    });
    Ok(Box::pin(body))
}

struct Watch {
    context: Monitor,
    caller: Caller,
    query: EventQuery,
    read: BTreeMap<NodeId, Cursor>,
    /// Nodes already reported to the client as unreachable.
    missing: BTreeSet<NodeId>,
    /// For each node, the last events about it that other nodes saw.
    seen: Shown,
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
        let nodes = self.context.engine.ask(members).await.unwrap_or_default();
        let rounds = u32::try_from(nodes.len().div_ceil(AT_ONCE)).unwrap_or(u32::MAX);
        self.pause = Some(FOLLOW_EVERY.saturating_mul(rounds.max(1)));
        let names: BTreeMap<_, _> = nodes
            .iter()
            .map(|(to, _)| (to.node, to.name.clone()))
            .collect();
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
        merged.retain_mut(|record| is_first(record, &names, &mut self.seen));
        for record in merged
            .iter_mut()
            .filter(|record| VolumeId::is_mentioned_in(&record.text))
        {
            let text = record.text.clone();
            if let Ok(short) = context
                .engine
                .ask(|engine| with_short_names(engine, text))
                .await
            {
                record.text = short;
            }
        }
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

/// By node and text: when the event was first shown, and which nodes have seen it since.
type Shown = BTreeMap<(NodeId, String), (u64, BTreeSet<String>)>;

/// Every node sees another node come and go. Keeps the first of these events, and names the node if its observer could
/// not yet.
fn is_first(record: &mut EventRecord, names: &BTreeMap<NodeId, String>, seen: &mut Shown) -> bool {
    const SAME_MS: u64 = 30_000;
    let Some(node) = record
        .node
        .filter(|_| Phrase::NodeEvent.is_in(&record.text) && !record.missing)
    else {
        return true;
    };
    if let Some(name) = names.get(&node).filter(|name| !name.is_empty()) {
        record.text = record.text.replacen(&node.short(), name, 1);
    }
    seen.retain(|_, (at, _)| at.abs_diff(record.at) < SAME_MS);
    let (at, observers) = seen.entry((node, record.text.clone())).or_default();
    // An observer that says it twice has seen it twice.
    let is_first = observers.is_empty() || !observers.insert(record.seen_by.clone());
    if is_first {
        (*at, *observers) = (record.at, BTreeSet::from([record.seen_by.clone()]));
    }
    is_first
}

/// Sorts the events by time and keeps the newest `MAX_MERGED`.
pub(crate) fn keep_newest(records: &mut Vec<EventRecord>) {
    records.sort_by_key(|record| record.at);
    let surplus = records.len().saturating_sub(MAX_MERGED);
    records.drain(..surplus);
}

async fn ask(
    context: &Monitor,
    to: &Destination,
    state: NodeState,
    query: PastQuery,
) -> Result<Past, String> {
    if to.node == context.node {
        return Ok(context.events.read(query).await);
    }
    if state == NodeState::Down {
        return Err("it is down".to_owned());
    }
    let asked = context
        .streams
        .ask(to.node, to.address, Question::Events, &query, PEER_DEADLINE);
    Ok(asked.await?)
}

/// Whether the caller may see an event. An event without a service may still name one in its text, so it requires read
/// access to all namespaces.
pub(crate) fn is_for(caller: &Caller, record: &EventRecord) -> bool {
    match &record.service {
        Some(service) => caller.sees(service.namespace()),
        None => caller.confined().is_none(),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::ServiceKey;
    use dunlin_trust::SecretKey;

    use super::*;

    #[test]
    fn of_many_nodes_the_newest_events_are_shown_in_the_order_of_their_time() {
        let mut merged: Vec<EventRecord> = (0..5_000)
            .rev()
            .map(|at| EventRecord {
                at,
                ..EventRecord::default()
            })
            .collect();
        keep_newest(&mut merged);
        assert!(merged.is_sorted_by_key(|record| record.at));
        assert_eq!(merged.last().map(|record| record.at), Some(4_999));
        assert!(merged.len() < 5_000);
    }

    #[test]
    fn an_event_that_all_nodes_see_is_shown_once_and_by_name() {
        let node = NodeId::from_bytes([1; 32]);
        let (names, mut seen) = ([(node, "c".to_owned())].into(), Shown::new());
        let shown = [
            ("a", node.short()),
            ("b", "c".into()),
            ("b", "c".into()),
            ("a", "c".into()),
        ]
        .map(|(by, name)| {
            let mut record = EventRecord {
                text: format!("node {name} is alive"),
                node: Some(node),
                seen_by: by.to_owned(),
                ..EventRecord::default()
            };
            is_first(&mut record, &names, &mut seen).then_some(record.text)
        });
        let alive = || Some("node c is alive".to_owned());
        assert_eq!(shown, [alive(), None, alive(), None]);
    }

    #[test]
    fn events_of_other_namespaces_are_hidden() {
        let key = SecretKey::from_seed([1; 32]).public();
        let caller = |role: &str| Caller::certified(key, role.parse().unwrap());
        let of = |namespace: Option<&str>| EventRecord {
            service: namespace.map(|namespace| ServiceKey::new(namespace, "web").unwrap()),
            ..EventRecord::default()
        };
        let theirs = caller("operator:ab");
        assert!(is_for(&theirs, &of(Some("ab"))));
        assert!(!is_for(&theirs, &of(Some("a"))));
        assert!(!is_for(&theirs, &of(None)));
        assert!(is_for(&caller("viewer"), &of(Some("a"))));
        assert!(is_for(&caller("viewer"), &of(None)));
    }
}
