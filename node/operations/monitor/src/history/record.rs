//! Samples resource usage once a minute.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_base::clock::wall_millis;
use dunlin_base::host;
use dunlin_core::engine::Engine;
use dunlin_core::io::{ReportPart, WorkloadId};
use dunlin_core::placement::Sample;
use dunlin_runtime::Usage;
use dunlin_state::model::{Phase, ServiceKey, SlotId, VolumeId};
use dunlin_storage::{VolumeRoot, disk_usage};
use futures::future::join_all;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::hour::{Hour, Minute};
use super::{HOUR_MS, History};
use crate::Monitor;

const EVERY: Duration = Duration::from_secs(60);

/// Concurrent usage reads.
const AT_ONCE: usize = 8;

/// The counters at the previous sample. Usage is the difference from these.
#[derive(Default)]
struct Before {
    host: Option<host::CpuTicks>,
    replicas: BTreeMap<WorkloadId, (Instant, Usage)>,
    requests: BTreeMap<ServiceKey, u64>,
    /// The volumes that were measured in this hour, with their sizes in KiB.
    volumes: BTreeMap<VolumeId, u64>,
}

/// Records until `stop` is cancelled, then writes the current hour.
pub(crate) async fn record(context: Monitor, stop: CancellationToken) {
    let history = context.history.clone();
    let recording = async {
        let mut tick = interval(EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut before = Before::default();
        loop {
            tick.tick().await;
            look(&context, &history, &mut before).await;
        }
    };
    stop.run_until_cancelled(recording).await;
    close(&history, Hour::default()).await;
}

/// Replaces the current hour with `next`, and writes the finished hour to disk.
async fn close(history: &History, next: Hour) {
    let over = std::mem::replace(&mut *history.hour(), next);
    let history = history.clone();
    let written = tokio::task::spawn_blocking(move || history.write(&over));
    if let Ok(Err(error)) | Err(error) = written.await.map_err(std::io::Error::other) {
        tracing::warn!(%error, "the last hour's usage figures could not be saved");
    }
}

async fn look(context: &Monitor, history: &History, before: &mut Before) {
    let now = wall_millis();
    let number = history.hour().number;
    if number != now / HOUR_MS {
        close(history, Hour::at(now)).await;
        before.volumes.clear();
    }
    let used = replicas(context, before).await;
    let samples = used.iter().map(|(id, used)| {
        let network = used.received.max(used.sent) / EVERY.as_secs();
        (
            id.clone(),
            Sample {
                cpu_millis: used.cpu_millis,
                memory: used.memory,
                network,
            },
        )
    });
    // A busy engine misses one minute of an hour's mean.
    let _busy = context.engine.report(ReportPart::Used(samples.collect()));
    let ticks = host::cpu_ticks();
    let cpu_millis = ticks
        .zip(before.host)
        .map(|(now, then)| now.millis_since(&then));
    before.host = ticks;
    let requests = requests(context, before);
    let volumes = volumes(context, before).await;
    let mut hour = history.hour();
    hour.volumes = volumes.into_iter().collect();
    // The first sample has no predecessor to compare with.
    if let Some(cpu_millis) = cpu_millis {
        let (_, memory) = host::memory_size_and_use();
        let used = Minute {
            cpu_millis,
            memory,
            ..Minute::default()
        };
        let disk = host::disk(&context.info.data_dir).unwrap_or_default();
        hour.add_host(now, used, (disk.0, disk.0.saturating_sub(disk.1)));
    }
    for (id, used) in used {
        hour.add_replica(now, &id.slot, used);
    }
    for (service, count) in requests {
        hour.add_requests(now, &service, count);
    }
}

async fn replicas(context: &Monitor, before: &mut Before) -> Vec<(WorkloadId, Minute)> {
    let running = context.engine.ask(running).await.unwrap_or_default();
    let mut fresh = BTreeMap::new();
    let mut all = Vec::with_capacity(running.len());
    for some in running.chunks(AT_ONCE) {
        let read = some.iter().map(|id| context.runtimes.usage(id));
        let read = join_all(read).await;
        let now = Instant::now();
        for (id, usage) in some.iter().zip(read) {
            let Ok(usage) = usage else { continue };
            if let Some((then, known)) = before.replicas.get(id) {
                let traffic = |usage: &Usage| usage.network.unwrap_or_default();
                let ((received, sent), (had, gave)) = (traffic(&usage), traffic(known));
                let used = Minute {
                    cpu_millis: usage.cpu_millis_since(known, now - *then).unwrap_or(0),
                    memory: usage.memory.unwrap_or(0),
                    received: received.saturating_sub(had),
                    sent: sent.saturating_sub(gave),
                };
                all.push((id.clone(), used));
            }
            fresh.insert(id.clone(), (now, usage));
        }
    }
    before.replicas = fresh;
    all
}

/// KiB in each replica's volumes; a shared volume counts for its first user. Each volume is measured once an hour,
/// since that walks all of its directories.
async fn volumes(context: &Monitor, before: &mut Before) -> BTreeMap<SlotId, u64> {
    let used = context.engine.ask(|engine| {
        let held = engine.report().volumes.into_iter();
        let used = held.filter_map(|held| {
            Some((
                engine.volume_users(&held.volume).into_iter().min()?,
                held.volume,
            ))
        });
        used.collect::<Vec<_>>()
    });
    let mut sizes = BTreeMap::new();
    for (slot, volume) in used.await.unwrap_or_default() {
        let size = match before.volumes.get(&volume) {
            Some(size) => *size,
            None => {
                let path = VolumeRoot::below(&context.info.data_dir).path(&volume);
                let size = tokio::task::spawn_blocking(move || disk_usage(&path)).await;
                *before
                    .volumes
                    .entry(volume)
                    .or_insert(size.unwrap_or(0) >> 10)
            }
        };
        *sizes.entry(slot).or_default() += size;
    }
    sizes
}

fn running(engine: &Engine) -> Vec<WorkloadId> {
    let report = engine.report();
    let claims = report
        .claims
        .iter()
        .filter(|claim| claim.phase == Phase::Running);
    claims
        .filter_map(|claim| engine.running(&claim.slot))
        .collect()
}

fn requests(context: &Monitor, before: &mut Before) -> BTreeMap<ServiceKey, u64> {
    let mut totals: BTreeMap<ServiceKey, u64> = BTreeMap::new();
    for port in context.traffic.proxies.ports(None) {
        *totals.entry(port.port.service.clone()).or_default() += port.tally.requests;
    }
    let known = std::mem::replace(&mut before.requests, totals.clone());
    for (service, count) in &mut totals {
        *count = count.saturating_sub(known.get(service).copied().unwrap_or(0));
    }
    totals
}
