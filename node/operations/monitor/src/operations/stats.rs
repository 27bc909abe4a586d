//! Resource usage of replicas on all nodes. Each node is sampled twice, and the difference gives the rates.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{NodeState, StatsQuery, StatsRecord, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::events::line;
use dunlin_base::handle::EngineHandle;
use dunlin_base::nodes::members;
use dunlin_base::questions::Question;
use dunlin_base::streams::Destination;
use dunlin_base::{Answer, ByteStream, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_runtime::{RuntimesHandle, Usage};
use dunlin_state::model::rules::Bandwidth;
use dunlin_state::model::{NodeId, Phase, SlotId};
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use crate::Monitor;
use crate::history::{PastQuery, PastUsage, Used as UsedBefore};

const PEER_DEADLINE: Duration = Duration::from_secs(5);
/// Sampling interval: short enough for a live view, long enough for a meaningful rate.
const EVERY: Duration = Duration::from_secs(1);
/// Maximum replicas in one query to a node, so that their names fit into the request.
const MAX_SLOTS: usize = 200;
/// Nodes queried concurrently for past usage.
const NODES_AT_ONCE: usize = 32;
/// Concurrent usage reads of this node's replicas.
const AT_ONCE: usize = 8;

#[derive(Debug, Serialize, Deserialize)]
pub struct UsageQuery {
    pub(crate) slots: Vec<SlotId>,
}

/// Usage of the replicas that run on the asked node.
pub type Used = Vec<(SlotId, Result<Usage, String>)>;

pub async fn read_here(
    runtimes: &RuntimesHandle,
    engine: &EngineHandle,
    mut query: UsageQuery,
) -> Used {
    query.slots.truncate(MAX_SLOTS);
    let find = move |engine: &Engine| {
        let slots = query.slots.into_iter();
        let found = slots.filter_map(|slot| engine.running(&slot));
        found.collect::<Vec<_>>()
    };
    let running = engine.ask(find).await.unwrap_or_default();
    let mut used = Vec::new();
    for some in running.chunks(AT_ONCE) {
        let read = some.iter().map(|id| runtimes.usage(id));
        let read = join_all(read).await;
        used.extend(some.iter().map(|id| id.slot.clone()).zip(read));
    }
    used
}

/// Past resource usage of this node and its replicas.
pub async fn look_back(context: &Monitor, query: PastQuery) -> Result<PastUsage, String> {
    let history = context.history.clone();
    let read = move || history.look_back(&query, wall_millis());
    let read = tokio::task::spawn_blocking(read).await;
    read.map_err(|error| error.to_string())
}

/// Resource usage of all nodes since `since`.
async fn past(context: &Monitor, caller: &Caller, query: &StatsQuery, since: u64) -> Bytes {
    let nodes = context.engine.ask(members).await.unwrap_or_default();
    let asks = nodes.into_iter().map(|(to, state)| {
        let query = PastQuery {
            since,
            namespace: query.namespace.clone(),
            service: query.service.clone(),
        };
        async move {
            let used = match state {
                NodeState::Down => Err("it is down".to_owned()),
                _ => ask_past(context, &to, query).await,
            };
            (to, used)
        }
    });
    let asks: Vec<_> = asks.collect();
    let mut answers = stream::iter(asks).buffer_unordered(NODES_AT_ONCE);
    let mut records = Vec::new();
    while let Some((to, used)) = answers.next().await {
        match used {
            Ok(used) => records.extend(past_records(&to, &used, caller)),
            Err(reason) => records.push(StatsRecord::Unreachable {
                node: to.node,
                node_name: to.name,
                reason,
            }),
        }
    }
    records.push(StatsRecord::End);
    records.iter().flat_map(|r| line(r).to_vec()).collect()
}

async fn ask_past(
    context: &Monitor,
    to: &Destination,
    query: PastQuery,
) -> Result<PastUsage, String> {
    if to.node == context.node {
        return look_back(context, query).await;
    }
    let asked = context
        .streams
        .ask(to.node, to.address, Question::Past, &query, PEER_DEADLINE);
    Ok(asked.await?)
}

fn past_records(from: &Destination, used: &PastUsage, caller: &Caller) -> Vec<StatsRecord> {
    let (node, name) = (from.node, &from.name);
    let seen = used.replicas.iter();
    let seen = seen.filter(|(slot, _)| caller.sees(slot.service.namespace()));
    let mut records: Vec<StatsRecord> = seen
        .map(
            |(
                slot,
                UsedBefore {
                    totals,
                    trend,
                    volumes,
                },
            )| StatsRecord::Past {
                slot: slot.clone(),
                node,
                node_name: name.clone(),
                cpu_millis: totals.cpu(),
                cpu_peak: totals.cpu_peak,
                memory: totals.memory(),
                memory_peak: totals.memory_peak << 10,
                received: totals.received << 10,
                sent: totals.sent << 10,
                trend: trend.clone(),
                disk: volumes.unwrap_or_default().1,
                disk_before: volumes.unwrap_or_default().0,
            },
        )
        .collect();
    let requests = used.requests.iter();
    let requests = requests.filter(|(service, _)| caller.sees(service.namespace()));
    records.extend(requests.map(|(service, count)| StatsRecord::Requests {
        service: service.clone(),
        node,
        node_name: name.clone(),
        count: *count,
    }));
    if caller.confined().is_none() {
        let (host, disk) = (&used.host.totals, &used.disk);
        records.push(StatsRecord::Host {
            node,
            node_name: name.clone(),
            cpu_millis: host.cpu(),
            cpu_peak: host.cpu_peak,
            memory: host.memory(),
            memory_peak: host.memory_peak << 10,
            trend: used.host.trend.clone(),
            disk: disk.size,
            disk_used: disk.used,
            disk_full_in: disk.full_in,
        });
    }
    records
}

pub async fn stream(context: &Monitor, call: Call<op::Stats>) -> Answer<ByteStream> {
    let (caller, query) = (call.caller, call.query);
    let named = query.service.as_ref().map(|service| service.namespace());
    for namespace in query.namespace.as_deref().into_iter().chain(named) {
        caller.may_read(namespace)?;
    }
    if let Some(service) = query.service.clone() {
        let key = service.clone();
        let known = move |engine: &Engine| engine.desired().services.contains_key(&key);
        if !context.engine.ask(known).await? {
            return Err(Failure::no_such_service(&service));
        }
    }
    if let Some(since) = query.since {
        let records = past(context, &caller, &query, since).await;
        return Ok(Box::pin(stream::iter([Ok(records)])));
    }
    let follow = query.follow;
    let watch = Watch {
        context: context.clone(),
        caller,
        query,
        before: BTreeMap::new(),
        due: None,
    };
    let body = stream::unfold(Some(watch), move |watch| async move {
        let mut watch = watch?;
        let lines = watch.next().await;
        Some((Ok(lines), follow.then_some(watch)))
    });
    Ok(Box::pin(body))
}

#[derive(Debug, Clone)]
struct Asked {
    slot: SlotId,
    limit: Option<u64>,
    bandwidth: Option<Bandwidth>,
}

struct Watch {
    context: Monitor,
    caller: Caller,
    query: StatsQuery,
    before: BTreeMap<(NodeId, SlotId), (Instant, Usage)>,
    due: Option<Instant>,
}

impl Watch {
    /// Waits for the next interval and returns the usage as JSON lines.
    async fn next(&mut self) -> Bytes {
        if self.due.is_none() {
            // A rate needs two samples.
            self.look().await;
        }
        if let Some(due) = self.due {
            sleep_until(due).await;
        }
        let mut records = self.look().await;
        records.push(StatsRecord::End);
        records.iter().flat_map(|r| line(r).to_vec()).collect()
    }

    async fn look(&mut self) -> Vec<StatsRecord> {
        self.due = Some(Instant::now() + EVERY);
        let targets = self.targets().await;
        let asks = targets.into_iter().map(|(to, asked)| async {
            let used = ask(&self.context, &to, &asked).await;
            (to, asked, used, Instant::now())
        });
        let answers = join_all(asks).await;
        let mut records = Vec::new();
        let mut seen = BTreeSet::new();
        for (to, asked, used, at) in answers {
            match used {
                Ok(used) => {
                    for (slot, usage) in used {
                        let asked = asked.iter().find(|a| a.slot == slot);
                        seen.insert((to.node, slot.clone()));
                        records.push(self.record(&to, slot, asked, usage, at));
                    }
                }
                Err(reason) => records.push(StatsRecord::Unreachable {
                    node: to.node,
                    node_name: to.name,
                    reason,
                }),
            }
        }
        self.before.retain(|key, _| seen.contains(key));
        records
    }

    fn record(
        &mut self,
        to: &Destination,
        slot: SlotId,
        asked: Option<&Asked>,
        usage: Result<Usage, String>,
        at: Instant,
    ) -> StatsRecord {
        let usage = match usage {
            Ok(usage) => usage,
            Err(reason) => {
                return StatsRecord::Unknown {
                    slot,
                    node: to.node,
                    node_name: to.name.clone(),
                    reason,
                };
            }
        };
        let key = (to.node, slot.clone());
        let before = self.before.insert(key, (at, usage));
        StatsRecord::Replica {
            slot,
            node: to.node,
            node_name: to.name.clone(),
            cpu_millis: before
                .and_then(|(then, before)| usage.cpu_millis_since(&before, at - then)),
            memory: usage.memory,
            memory_limit: asked.and_then(|asked| asked.limit),
            bandwidth: asked.and_then(|asked| asked.bandwidth),
            processes: usage.processes,
            received: usage.network.map(|(received, _)| received),
            sent: usage.network.map(|(_, sent)| sent),
        }
    }

    async fn targets(&self) -> Vec<(Destination, Vec<Asked>)> {
        let (query, caller) = (self.query.clone(), self.caller.clone());
        let find = move |engine: &Engine| targets(engine, &query, &caller);
        self.context.engine.ask(find).await.unwrap_or_default()
    }
}

fn targets(engine: &Engine, query: &StatsQuery, caller: &Caller) -> Vec<(Destination, Vec<Asked>)> {
    let mut targets = Vec::new();
    for register in engine.observed() {
        let claims = register.report.claims.iter();
        let wanted = claims.filter(|claim| {
            let service = &claim.slot.service;
            let in_namespace = |namespace: &String| namespace == service.namespace();
            claim.phase == Phase::Running
                && query.service.as_ref().is_none_or(|only| only == service)
                && query.namespace.as_ref().is_none_or(in_namespace)
                && caller.sees(service.namespace())
        });
        let is_enforced =
            !register.report.problems.iter().any(|problem| {
                problem.alert.split('/').next() == Some(crate::alerts::LIMIT_IGNORED)
            });
        let asked: Vec<Asked> = wanted
            .map(|claim| {
                let service = engine.desired().services.get(&claim.slot.service);
                let limit = service.map_or(0, |service| service.spec.limit.memory);
                let rules = engine.desired().rules_in_force(&claim.slot.service);
                Asked {
                    bandwidth: rules
                        .map(|rules| rules.bandwidth)
                        .filter(|limits| !limits.is_unlimited()),
                    slot: claim.slot.clone(),
                    limit: (limit > 0 && is_enforced).then_some(limit),
                }
            })
            .collect();
        let to = Destination::of(register);
        targets.extend(
            asked
                .chunks(MAX_SLOTS)
                .map(|some| (to.clone(), some.to_vec())),
        );
    }
    targets
}

async fn ask(context: &Monitor, to: &Destination, asked: &[Asked]) -> Result<Used, String> {
    let slots = asked.iter().map(|asked| asked.slot.clone()).collect();
    let query = UsageQuery { slots };

    if to.node == context.node {
        return Ok(read_here(&context.runtimes, &context.engine, query).await);
    }
    let asked = context
        .streams
        .ask(to.node, to.address, Question::Usage, &query, PEER_DEADLINE);
    Ok(asked.await?)
}
