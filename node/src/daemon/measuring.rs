//! Measures the load of autoscaled services: the resource usage of this node's replicas, and the traffic at its
//! proxies.
//!
//! Without such services the task sleeps. Otherwise it measures every three seconds, and also when a connection starts
//! to wait for a service that has no replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dunlin_base::handle::EngineHandle;
use dunlin_core::engine::Engine;
use dunlin_core::io::WorkloadId;
use dunlin_lb::publish::Views;
use dunlin_runtime::{RuntimesHandle, Usage};
use dunlin_state::model::{Load, Metric, Phase, ServiceKey};
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

/// Interval between measurements. Four are averaged before the autoscaler acts on them.
const EVERY: Duration = Duration::from_secs(3);

/// Delay after a waiting connection, so that a flood of connections does not cause a flood of measurements.
const PAUSE: Duration = Duration::from_millis(250);

/// Concurrent usage reads.
const AT_ONCE: usize = 8;

/// Maximum replicas measured: more than a host should run of services that scale on CPU or memory.
const MAX_READ: usize = 512;

/// Autoscaled services, with the metrics to measure for each.
pub(super) type Followed = Arc<BTreeMap<ServiceKey, BTreeSet<Metric>>>;

/// Autoscaled services, and what to measure for each.
pub(super) fn followed(engine: &Engine) -> Followed {
    let services = engine.followed().iter().filter_map(|key| {
        let service = engine.desired().services.get(key)?;
        let autoscale = service.spec.autoscale.as_deref()?;
        Some((key.clone(), autoscale.measured().collect()))
    });
    Arc::new(services.collect())
}

pub(super) struct Measuring {
    engine: EngineHandle,
    runtimes: RuntimesHandle,
    proxies: Views,
    followed: watch::Receiver<Followed>,
    /// Each service's connection and request counters at the last measurement.
    counted: BTreeMap<ServiceKey, [u64; 2]>,
    at: Option<Instant>,
    used: BTreeMap<WorkloadId, (Instant, Usage)>,
    /// The last measurement. A waiting connection changes only one of its fields.
    last: BTreeMap<ServiceKey, Load>,
}

impl Measuring {
    /// Measures nothing until the returned sender lists services.
    pub(super) fn new(
        engine: &EngineHandle,
        runtimes: &RuntimesHandle,
        proxies: &Views,
    ) -> (watch::Sender<Followed>, Self) {
        let (sender, followed) = watch::channel(Followed::default());
        let measuring = Self {
            engine: engine.clone(),
            runtimes: runtimes.clone(),
            proxies: proxies.clone(),
            followed,
            counted: BTreeMap::new(),
            at: None,
            used: BTreeMap::new(),
            last: BTreeMap::new(),
        };
        (sender, measuring)
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        stop.run_until_cancelled(self.measure_for_ever()).await;
        stop.cancelled().await;
    }

    async fn measure_for_ever(&mut self) {
        let bell = self.proxies.bell();
        let mut tick = interval(EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let followed = Arc::clone(&self.followed.borrow_and_update());
            if followed.is_empty() {
                self.forget();
                if self.followed.changed().await.is_err() {
                    return;
                }
                tick.reset_immediately();
                continue;
            }
            tokio::select! {
                _ = tick.tick() => self.measure(&followed).await,
                () = bell.notified() => {
                    self.note_waiting(&followed);
                    sleep(PAUSE).await;
                }
            }
        }
    }

    fn forget(&mut self) {
        self.counted.clear();
        self.used.clear();
        self.last.clear();
        self.at = None;
    }

    async fn measure(&mut self, followed: &Followed) {
        let used = self.usage(followed).await;
        let now = Instant::now();
        let passed = self.at.replace(now).map(|before| now - before);
        let mut samples = BTreeMap::new();
        let mut counted = BTreeMap::new();
        for (service, metrics) in followed.iter() {
            let mut load = used.get(service).cloned().unwrap_or_default();
            let ports = self.proxies.ports(Some(service));
            let tallies = || ports.iter().map(|port| &port.tally);
            let open: u64 = tallies().map(|t| t.active).sum();
            let totals: [u64; 2] = [
                tallies().map(|t| t.connections).sum(),
                tallies().map(|t| t.requests).sum(),
            ];
            load.waits = ports.iter().any(|port| port.waits);
            let since = passed.zip(self.counted.get(service));
            let [connections, requests] = since.map_or([0; 2], |(passed, before)| {
                let new = [0, 1].map(|i| totals[i].saturating_sub(before[i]));
                new.map(|count| per_thousand_seconds(count, passed))
            });
            counted.insert(service.clone(), totals);
            for (metric, amount) in [
                (Metric::Connections, open),
                (Metric::NewConnections, connections),
                (Metric::Requests, requests),
            ] {
                if metrics.contains(&metric) && amount > 0 {
                    load.amounts.insert(metric, amount);
                }
            }
            samples.insert(service.clone(), load);
        }
        self.counted = counted;
        self.last = samples.clone();
        self.report(samples);
    }

    fn note_waiting(&mut self, followed: &Followed) {
        for service in followed.keys() {
            let ports = self.proxies.ports(Some(service));
            self.last.entry(service.clone()).or_default().waits = ports.iter().any(|p| p.waits);
        }
        self.last
            .retain(|service, _| followed.contains_key(service));
        self.report(self.last.clone());
    }

    fn report(&self, samples: BTreeMap<ServiceKey, Load>) {
        // A busy engine gets the next measurement instead.
        if let Err(error) = self.engine.measured(samples) {
            tracing::debug!(%error, "the measured load is not reported");
        }
    }

    /// Resource usage of this node's ready replicas, for the services that scale on it.
    async fn usage(&mut self, followed: &Followed) -> BTreeMap<ServiceKey, Load> {
        let of_replicas = |metrics: &BTreeSet<Metric>| metrics.iter().any(|m| !m.is_of_proxies());
        let wanted: BTreeSet<ServiceKey> = followed
            .iter()
            .filter(|(_, metrics)| of_replicas(metrics))
            .map(|(service, _)| service.clone())
            .collect();
        if wanted.is_empty() {
            self.used.clear();
            return BTreeMap::new();
        }
        let find = move |engine: &Engine| ready_here(engine, &wanted);
        let running = self.engine.ask(find).await.unwrap_or_default();
        let mut fresh = BTreeMap::new();
        let mut loads: BTreeMap<ServiceKey, Load> = BTreeMap::new();
        for some in running.chunks(AT_ONCE) {
            let read = join_all(some.iter().map(|id| self.runtimes.usage(id))).await;
            let now = Instant::now();
            for (id, usage) in some.iter().zip(read) {
                let Ok(usage) = usage else { continue };
                let before = self.used.get(id);
                fresh.insert(id.clone(), (now, usage));
                let cpu =
                    before.and_then(|(then, before)| usage.cpu_millis_since(before, now - *then));
                let Some(metrics) = followed.get(&id.slot.service) else {
                    continue;
                };
                let load = loads.entry(id.slot.service.clone()).or_default();
                add_usage(load, metrics, cpu, usage.memory);
            }
        }
        self.used = fresh;
        loads
    }
}

/// Adds a replica's usage, but only if all the required metrics are known.
fn add_usage(load: &mut Load, metrics: &BTreeSet<Metric>, cpu: Option<u64>, memory: Option<u64>) {
    let known = [(Metric::Cpu, cpu), (Metric::Memory, memory)];
    let mut wanted = known.into_iter().filter(|(m, _)| metrics.contains(m));
    if wanted.clone().any(|(_, amount)| amount.is_none()) {
        return;
    }
    load.replicas += 1;
    for (metric, amount) in wanted.by_ref() {
        *load.amounts.entry(metric).or_default() += amount.unwrap_or(0);
    }
}

fn ready_here(engine: &Engine, wanted: &BTreeSet<ServiceKey>) -> Vec<WorkloadId> {
    let report = engine.report();
    let claims = report.claims.iter();
    let ready = claims.filter(|c| c.ready && c.phase == Phase::Running);
    let ready = ready.filter(|c| wanted.contains(&c.slot.service));
    let running = ready.filter_map(|c| engine.running(&c.slot));
    running.take(MAX_READ).collect()
}

fn per_thousand_seconds(count: u64, passed: Duration) -> u64 {
    let ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX).max(1);
    count.saturating_mul(1_000_000) / ms
}
