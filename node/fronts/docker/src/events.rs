//! `/events`: this node's engine, the replicas of all nodes, and changes of the cluster. Other nodes are followed only
//! while a client listens.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_base::events::line;
use dunlin_base::{Answer, Caller};
use dunlin_state::model::NodeId;
use dunlin_swarm::{Filters, Json, Observer, is_managed};
use futures::stream::{self, BoxStream, SelectAll};
use futures::{FutureExt, StreamExt};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::Docker;
use crate::engine::{self, encode, filtered};
use crate::exchange::{Exchange, Reply, Sink, produce, streamed};

const LOOK: Duration = Duration::from_millis(250);
/// Milliseconds until a node whose events have ended is asked again.
const RETRY_MS: u64 = 2_000;
/// How long an event waits for the cluster's state to catch up.
const EARLY_MS: u64 = 2_000;
const MAX_EVENT: usize = 256 * 1024;
const NANOS_PER_MS: u64 = 1_000_000;

/// The events of Dunlin's containers in this node's engine.
pub(crate) async fn of_replicas(front: &Docker, since: &str, until: &str) -> Answer<Reply> {
    let filters = json!({"type": ["container"], "label": [format!("io.dunlin.node={}", front.services.node)]});
    front
        .open(
            "GET",
            &filtered(
                &format!("/events?since={}&until={}&", encode(since), encode(until)),
                &filters,
            ),
            None,
        )
        .await
}

pub(crate) fn parse(reply: Reply) -> BoxStream<'static, Value> {
    let lines = stream::unfold(
        (reply.into_body(), Vec::new()),
        async |(mut body, mut buffer)| {
            loop {
                if let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                    let event = serde_json::from_slice(buffer.drain(..=end).as_slice()).ok()?;
                    return Some((event, (body, buffer)));
                }
                let frame = body
                    .frame()
                    .await?
                    .ok()
                    .filter(|_| buffer.len() < MAX_EVENT)?;
                buffer.extend_from_slice(frame.data_ref()?);
            }
        },
    );
    Box::pin(lines)
}

/// The source of an event is a node with replicas, or else this node's engine. No event marks the end of a source.
type Arrival = (Option<NodeId>, Option<Value>);

struct Listener {
    front: Docker,
    caller: Caller,
    filters: Filters,
    observer: Observer,
    only: Option<NodeId>,
    since: u64,
    until: Option<u64>,
    sources: SelectAll<BoxStream<'static, Arrival>>,
    /// For each node, the nanosecond to go on from, and when to ask again.
    cursors: BTreeMap<NodeId, (u64, u64)>,
}

pub(crate) async fn follow(exchange: &mut Exchange) -> Answer<Reply> {
    let (cluster, only) = (exchange.look().await?, exchange.only());
    let until = exchange.time("until")?;
    let mut listener = Listener {
        front: exchange.front.clone(),
        caller: exchange.access.caller.clone(),
        filters: exchange.filters()?,
        since: exchange
            .time("since")?
            .unwrap_or(until.map_or(cluster.now, |_| 1)),
        observer: Observer::new(cluster, only),
        only,
        until,
        sources: SelectAll::new(),
        cursors: BTreeMap::new(),
    };
    if exchange.has_engine().await {
        let reply = exchange.pass().await?;
        if !reply.status().is_success() {
            return Ok(reply);
        }
        listener.add(None, parse(reply));
    }
    streamed("application/json", produce(|sink| listener.run(sink)))
}

impl Listener {
    fn add(&mut self, node: Option<NodeId>, events: BoxStream<'static, Value>) {
        self.sources.push(Box::pin(
            events
                .map(Some)
                .chain(stream::iter([None]))
                .map(move |event| (node, event)),
        ));
    }

    fn subscribe(&mut self) {
        let is_of_compose = self
            .filters
            .get("label")
            .iter()
            .any(|label| label.starts_with("com.docker.compose."));
        if is_of_compose || !self.filters.is("type", "container") {
            return;
        }
        let cluster = &self.observer.cluster;
        let stamp = |nanos: u64| format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000);
        let mut opened = Vec::new();
        for (&node, member) in cluster
            .members
            .iter()
            .filter(|(node, _)| self.only.is_none_or(|only| only == **node))
        {
            let (next, due) = self
                .cursors
                .entry(node)
                .or_insert((self.since.saturating_mul(NANOS_PER_MS), 0));
            if *due > cluster.now
                || !member.is_up()
                || member.register.report.facts.engine.is_none()
            {
                continue;
            }
            *due = u64::MAX;
            let (since, until) = (
                stamp(*next),
                self.until
                    .map(|at| stamp(at.saturating_mul(NANOS_PER_MS)))
                    .unwrap_or_default(),
            );
            let (front, member) = (self.front.clone(), member.clone());
            let reply = async move {
                if node == front.services.node {
                    return of_replicas(&front, &since, &until).await;
                }
                let request = engine::request(
                    "GET",
                    &format!("/dunlin/events?since={since}&until={until}"),
                    None,
                )?;
                engine::send(front.link_to(&member).await?, request).await
            };
            opened.push((
                node,
                reply.into_stream().flat_map(stream::iter).flat_map(parse),
            ));
        }
        opened
            .into_iter()
            .for_each(|(node, events)| self.add(Some(node), Box::pin(events)));
    }

    async fn send(&mut self, sink: &Sink, events: Vec<Value>) {
        for event in events {
            if self.filters.passes(&event)
                && self
                    .until
                    .is_none_or(|until| event["timeNano"].number() / NANOS_PER_MS <= until)
            {
                sink.send(line(&event)).await;
            }
        }
    }

    async fn advance(&mut self) -> Answer<Vec<Value>> {
        let cluster = self.front.look(&self.caller).await?;
        Ok(self.observer.advance(cluster))
    }

    async fn run(mut self, sink: Sink) -> Answer<()> {
        let past = self.observer.past(self.since);
        self.send(&sink, past).await;
        self.subscribe();
        let mut ticks = interval(LOOK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_over = self
                .until
                .is_some_and(|until| until <= self.observer.cluster.now);
            if is_over && self.sources.is_empty() {
                return Ok(());
            }
            let arrival = tokio::select! {
                Some(arrival) = self.sources.next() => arrival,
                _ = ticks.tick() => {
                    let events = self.advance().await?;
                    self.send(&sink, events).await;
                    if !is_over {
                        self.subscribe();
                    }
                    continue;
                }
            };
            match arrival {
                // Clients list everything again when the engine has restarted.
                (None, None) if self.until.is_none() => return Ok(()),
                (None, Some(event)) if is_plain(&event) => sink.send(line(&event)).await,
                (None, _) => {}
                (Some(node), None) => {
                    self.cursors.entry(node).or_default().1 = self.observer.cluster.now + RETRY_MS
                }
                (Some(node), Some(event)) => self.take(&sink, node, event).await?,
            }
        }
    }

    async fn take(&mut self, sink: &Sink, node: NodeId, event: Value) -> Answer<()> {
        let (at, (next, _)) = (
            event["timeNano"].number(),
            self.cursors.entry(node).or_default(),
        );
        *next = at.saturating_add(1).max(*next);
        let (limit, mut later) = (
            (at / NANOS_PER_MS).min(self.observer.cluster.now) + EARLY_MS,
            Vec::new(),
        );
        while self.observer.is_early(&event) && self.observer.cluster.now < limit {
            sleep(LOOK / 10).await;
            later.extend(self.advance().await?);
        }
        let events = self
            .observer
            .of_replica(event)
            .into_iter()
            .chain(later)
            .collect();
        self.send(sink, events).await;
        Ok(())
    }
}

fn is_plain(event: &Value) -> bool {
    let actor = &event["Actor"];
    // Events of bridges and volumes have no labels.
    let name = match event["Type"].text() {
        "network" => actor["Attributes"]["name"]
            .text()
            .trim_start_matches("internal-"),
        "volume" => actor["ID"].text(),
        _ => "",
    };
    !is_managed(&actor["Attributes"]) && event["scope"] != "swarm" && !name.starts_with("dunlin-")
}
