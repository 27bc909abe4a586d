//! One port of one service on this node: its balancer, its rules and its counters.
//!
//! All listeners for the port (virtual addresses, published ports) share one pool, so that a replica's failure on one
//! connection is known to all.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_model::limit::{Limiter, network};
use dunlin_model::route::{Backend, NodeRoute, RouteTable, ServiceRoute};
use dunlin_model::{Networks, NodeId, PortSpec, Protocol, ServiceKey, Slot, TrafficPolicy};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::counters::{Counters, Open, Tally, add};
use super::versions::HttpVersions;
use crate::balance::{self, Ask, Balancer, Candidate, Distance, Pick, Rules, Target, TargetView};

/// How long a connection may wait for the first replica of a service that scales from zero. It covers a decision, an
/// auction, an image of usual size and a slow start. Most clients give up earlier.
pub(crate) const WAKE_PATIENCE: Duration = Duration::from_secs(60);

/// How long a connection may wait for a replica that is being updated or restarted. Slow hosts need more than the usual
/// timeout, and most clients would rather wait than fail.
const COMING_PATIENCE: Duration = Duration::from_secs(20);

/// A predecessor with a long drain time keeps clients waiting for longer, but not for more than this.
const LONGEST_PATIENCE: Duration = Duration::from_secs(120);

/// Default limit of connections that wait for such a replica, per node and port. Each takes a file descriptor, and
/// clients that wake a service must not be able to take them all.
const MAX_WAKING: u32 = 1_024;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortKey {
    pub service: ServiceKey,
    pub target: u16,
    pub protocol: Protocol,
}

impl PortKey {
    pub(crate) fn is(&self, port: &PortSpec) -> bool {
        (self.target, self.protocol) == (port.target, port.protocol)
    }
}

impl fmt::Display for PortKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}/{}", self.service, self.target, self.protocol)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TurnedAway {
    Denied,
    Limited,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortView {
    pub port: PortKey,
    /// Its replicas, also those that have left and still have connections.
    pub targets: Vec<TargetView>,
    pub pending: u32,
    /// Whether connections wait for the first replica of a service that scales from zero.
    pub waits: bool,
    /// The current time in milliseconds, on the clock that ejection deadlines use.
    pub now: u64,
    pub tally: Tally,
}

#[derive(Debug)]
pub(crate) struct Pool {
    pub(crate) key: PortKey,
    pub(crate) counters: Counters,
    start: Instant,
    inner: Mutex<Inner>,
    /// Wakes waiting connections so that they try to get a replica again.
    changed: Notify,
    /// Notified when a connection starts to wait while there is no replica.
    bell: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Inner {
    balancer: Balancer,
    policy: Arc<TrafficPolicy>,
    /// Whether the first connection starts a replica (scale from zero).
    wakes: bool,
    /// Whether a replica is being started.
    coming: bool,
    networks: Arc<Networks>,
    limiter: Option<Limiter<IpAddr>>,
    /// For a traffic split, the percentage and the pool of the other service.
    aside: Option<(u8, Arc<Pool>)>,
    /// Ends the connections of a target.
    cuts: BTreeMap<Target, Cut>,
}

#[derive(Debug, Default)]
struct Cut {
    ends: Arc<TargetEnds>,
    /// When to cut the connections; set once the target has left.
    due: Option<Instant>,
}

/// What the connections to a replica share: the notice of its end, and what is known of it.
#[derive(Debug)]
pub(crate) struct TargetEnds {
    /// Cancelled when the replica has left and the drain time is over.
    pub(crate) cut: CancellationToken,
    /// Cancelled with `cut`, or as soon as the replica's node may have died. Requests that can be retried elsewhere
    /// should then be retried.
    pub(crate) lost: CancellationToken,
    /// Whether the replica has left because of an update, a move or a lower scale.
    is_retired: AtomicBool,
    pub(crate) versions: HttpVersions,
}

impl Default for TargetEnds {
    fn default() -> Self {
        Self::of(CancellationToken::new())
    }
}

impl TargetEnds {
    pub(crate) fn of(cut: CancellationToken) -> Self {
        let lost = cut.child_token();
        Self {
            cut,
            lost,
            is_retired: AtomicBool::new(false),
            versions: HttpVersions::default(),
        }
    }

    /// Whether a broken connection is explained by the cluster retiring the replica, or losing its node.
    pub(crate) fn has_other_cause(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
            || self.lost.is_cancelled() && !self.cut.is_cancelled()
    }
}

impl Cut {
    fn judge(&mut self, lost: bool) {
        if lost {
            self.ends.lost.cancel();
        } else if self.ends.lost.is_cancelled() && !self.ends.cut.is_cancelled() {
            self.ends = Arc::new(TargetEnds::of(self.ends.cut.clone()));
        }
    }
}

impl Pool {
    pub(crate) fn new(key: PortKey, bell: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self {
            key,
            counters: Counters::default(),
            start: Instant::now(),
            inner: Mutex::default(),
            changed: Notify::new(),
            bell,
        })
    }

    /// Applies the route table. `aside` is the pool of the other service in a traffic split.
    pub(crate) fn follow(&self, table: &RouteTable, me: Option<NodeId>, aside: Option<Arc<Self>>) {
        let mut inner = self.lock();
        // The last connections of a removed service drain under its previous rules.
        let gone = ServiceRoute {
            traffic: TrafficPolicy::clone(&inner.policy),
            networks: Networks::clone(&inner.networks),
            ..ServiceRoute::default()
        };
        let route = table.services.get(&self.key.service).unwrap_or(&gone);
        let traffic = &route.traffic;
        let own = me.and_then(|me| table.nodes.get(&me));
        inner.balancer.set_rules(Rules {
            policy: traffic.balance,
            prefer: traffic.locality(own.is_some_and(|own| own.zone.is_some())),
            max_connections: traffic.max_connections,
            max_pending: traffic.max_pending.or(route.wakes.then_some(MAX_WAKING)),
        });
        inner.wakes = route.wakes;
        inner.coming = route.coming;
        inner.balancer.update(self.candidates(table, route, me));
        if inner.limiter.as_ref().map(Limiter::rate) != traffic.rate_limit {
            inner.limiter = traffic.rate_limit.map(Limiter::new);
        }
        let percent = traffic.split.as_ref().map(|s| s.percent);
        // Requests that were routed to a removed service a moment ago still find the other side of its split.
        let exists = |pool: &Self| table.services.contains_key(&pool.key.service);
        inner.aside = match exists(self) {
            true => percent.zip(aside),
            false => inner.aside.take().filter(|(_, pool)| exists(pool)),
        };
        if *inner.policy != *traffic {
            inner.policy = Arc::new(traffic.clone());
        }
        let callers = table.callers_of(&self.key.service, (self.key.protocol, self.key.target));
        let networks = callers.as_ref().unwrap_or(&route.networks);
        if *inner.networks != *networks {
            inner.networks = Arc::new(networks.clone());
        }
        // A program may close an undeclared port and keep serving connected clients.
        let declared = route.declared().iter().any(|port| self.key.is(port));
        let is_there = |target: &Target| !declared && is_among(target, &route.backends);
        let serves = |target: &Target| table.nodes.get(&target.node).is_some_and(|n| n.serving);
        inner.note_departures(is_there, serves);
        inner.note_retirements(&route.retiring);
        drop(inner);
        self.changed.notify_waiters();
    }

    fn candidates<'t>(
        &self,
        table: &'t RouteTable,
        route: &'t ServiceRoute,
        me: Option<NodeId>,
    ) -> impl Iterator<Item = Candidate> + use<'t> {
        let (target, protocol) = (self.key.target, self.key.protocol);
        let own_zone = me.and_then(|me| table.nodes.get(&me)?.zone.as_ref());
        route.backends.iter().flat_map(move |backend| {
            let node = table.nodes.get(&backend.node);
            let zone = node.and_then(|n: &NodeRoute| n.zone.as_ref());
            let distance = match () {
                () if me == Some(backend.node) => Distance::Node,
                () if zone.is_some() && zone == own_zone => Distance::Zone,
                () => Distance::Far,
            };
            let ends = backend.endpoints.iter();
            ends.filter_map(move |end| end.at(protocol, target))
                .map(move |address| Candidate {
                    target: Target {
                        slot: backend.slot,
                        node: backend.node,
                        epoch: backend.epoch,
                        address,
                    },
                    weight: node.map_or(1, |n| n.weight),
                    distance,
                })
        })
    }

    /// Whether a source may connect now; if so it is counted.
    pub(crate) fn admit(&self, source: IpAddr) -> Result<(), TurnedAway> {
        let mut inner = self.lock();
        if !balance::admits(&inner.policy.allow, &inner.policy.deny, source) {
            add(&self.counters.denied, 1);
            return Err(TurnedAway::Denied);
        }
        let within = match &mut inner.limiter {
            Some(limiter) => limiter.admit(network(source), self.start.elapsed()),
            None => true,
        };
        if !within {
            add(&self.counters.limited, 1);
            return Err(TurnedAway::Limited);
        }
        Ok(())
    }

    pub(crate) fn networks(&self) -> Arc<Networks> {
        Arc::clone(&self.lock().networks)
    }

    /// The pool for a new connection: this one, or the other pool of a split. A side without replicas gets no share.
    pub(crate) fn share(self: &Arc<Self>, entropy: u64) -> Arc<Self> {
        let inner = self.lock();
        let is_empty = || !inner.wakes && !inner.balancer.has_targets();
        let aside = match &inner.aside {
            Some((percent @ 1.., pool)) if balance::goes_aside(*percent, entropy) || is_empty() => {
                Arc::clone(pool)
            }
            Some(_) | None => return Arc::clone(self),
        };
        drop(inner);
        match aside.has_targets() {
            true => aside,
            false => Arc::clone(self),
        }
    }

    pub(crate) fn has_targets(&self) -> bool {
        self.lock().balancer.has_targets()
    }

    /// Whether the service has no ready replica, and none is on its way.
    pub(crate) fn is_down(&self) -> bool {
        let inner = self.lock();
        !inner.wakes && !inner.coming && !inner.balancer.has_targets()
    }

    /// One target of each ready replica that has none among `tried`.
    pub(crate) fn others(&self, tried: &BTreeSet<Target>) -> Vec<Target> {
        let views: Vec<TargetView> = self.lock().balancer.views(self.now()).collect();
        let listed = views.iter().filter(|view| view.listed);
        let mut others: Vec<Target> = listed.map(|view| view.target).collect();
        let replica = |target: &Target| (target.slot, target.node, target.epoch);
        others.retain(|other| tried.iter().all(|one| replica(one) != replica(other)));
        others.dedup_by_key(|target| replica(target));
        others
    }

    pub(crate) fn policy(&self) -> Arc<TrafficPolicy> {
        Arc::clone(&self.lock().policy)
    }

    /// Whether replicas identify clients by the PROXY protocol. If so, clients cannot share a connection.
    pub(crate) fn names_client(&self) -> bool {
        self.lock().policy.proxy_protocol.is_some()
    }

    /// How long the connections of a removed replica may continue.
    pub(crate) fn drain(&self) -> Duration {
        Duration::from_millis(self.policy().drain_ms())
    }

    pub(crate) fn pick(
        self: &Arc<Self>,
        tried: &BTreeSet<Target>,
        (only, source): (Option<Slot>, u64),
    ) -> Result<Lease, Pick> {
        let ask = Ask {
            tried,
            only,
            entropy: rand::random(),
            source,
            now: self.now(),
        };
        let mut inner = self.lock();
        match inner.balancer.pick(&ask) {
            Pick::Chosen(target) => {
                let ends = Arc::clone(&inner.cuts.entry(target).or_default().ends);
                let pool = Arc::clone(self);
                Ok(Lease { pool, target, ends })
            }
            other @ (Pick::Full | Pick::NoBackend) => Err(other),
        }
    }

    /// Counts a waiting connection; returns `None` when too many wait.
    pub(crate) fn queue(self: &Arc<Self>) -> Option<Queued> {
        let may = self.lock().balancer.wait();
        if !may {
            add(&self.counters.overflowed, 1);
        } else if self.lock().waits() {
            self.bell.notify_one();
        }
        may.then(|| Queued(Arc::clone(self)))
    }

    /// How long a connection may wait for a replica: longer than `usual` while a replica is being woken or started.
    pub(crate) fn patience(&self, usual: Duration) -> Duration {
        let inner = self.lock();
        match (inner.wakes, inner.coming) {
            (true, _) => usual.max(WAKE_PATIENCE),
            (false, true) => {
                let longer = inner
                    .policy
                    .drain_ms()
                    .saturating_sub(TrafficPolicy::DEFAULT_DRAIN_MS);
                let patience = COMING_PATIENCE.saturating_add(Duration::from_millis(longer));
                usual.max(patience.min(LONGEST_PATIENCE))
            }
            (false, false) => usual,
        }
    }

    /// Awaits `found` for as long as [`Self::patience`] allows, which may change meanwhile. The error holds the timeout
    /// that expired. The caller pins `found`, which would otherwise be stored twice.
    pub(crate) async fn wait<T>(
        &self,
        usual: Duration,
        mut found: impl Future<Output = T> + Unpin,
    ) -> Result<T, Duration> {
        let began = Instant::now();
        loop {
            let patience = self.patience(usual);
            let left = patience.saturating_sub(began.elapsed());
            match timeout(left, &mut found).await {
                Ok(found) => return Ok(found),
                Err(_elapsed) if self.patience(usual) > began.elapsed() => {}
                Err(_elapsed) => return Err(patience),
            }
        }
    }

    /// Call this before looking for a replica, and await it if none was found.
    pub(crate) fn changed(&self) -> tokio::sync::futures::Notified<'_> {
        self.changed.notified()
    }

    /// Cuts connections at the end of their drain time. Returns when to call it again.
    pub(crate) fn reap(&self, now: Instant) -> Option<Instant> {
        let mut inner = self.lock();
        let Inner { balancer, cuts, .. } = &mut *inner;
        cuts.retain(|target, cut| {
            let over = cut.due.is_some_and(|due| due <= now);
            if over {
                cut.ends.cut.cancel();
            }
            !over && (balancer.is_listed(target) || balancer.open(target) > 0)
        });
        cuts.values().filter_map(|cut| cut.due).min()
    }

    pub(crate) fn is_used(&self) -> bool {
        self.counters.active.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn view(&self) -> PortView {
        let (inner, now) = (self.lock(), self.now());
        PortView {
            port: self.key.clone(),
            now,
            targets: inner.balancer.views(now).collect(),
            pending: inner.balancer.pending(),
            waits: inner.waits(),
            tally: Tally {
                ejections: inner.balancer.ejections(),
                ..self.counters.tally()
            },
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Nothing panics while it holds this lock, and a count that is off by one would do no harm.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn waits(&self) -> bool {
        self.wakes && self.balancer.pending() > 0 && !self.balancer.has_targets()
    }

    /// Starts the drain time for targets that have left, and cancels it for those that are present or have returned.
    fn note_departures(
        &mut self,
        is_there: impl Fn(&Target) -> bool,
        serves: impl Fn(&Target) -> bool,
    ) {
        let drain = Duration::from_millis(self.policy.drain_ms());
        let now = Instant::now();
        let balancer = &self.balancer;
        for (target, cut) in &mut self.cuts {
            cut.judge(!balancer.is_listed(target) && !serves(target));
            match balancer.is_listed(target) || is_there(target) {
                true => cut.due = None,
                false => cut.due = cut.due.or(Some(now + drain)),
            }
        }
    }

    /// The mark outlasts the replica's claim, since its connections may break a moment later.
    fn note_retirements(&self, retiring: &[Backend]) {
        for (target, cut) in &self.cuts {
            let retires = is_among(target, retiring);
            if retires || self.balancer.is_listed(target) {
                cut.ends.is_retired.store(retires, Ordering::Relaxed);
            }
        }
    }
}

fn is_among(target: &Target, backends: &[Backend]) -> bool {
    backends.iter().any(|backend| {
        backend.slot == target.slot && backend.node == target.node && backend.epoch == target.epoch
    })
}

/// A connection counted for a replica; dropping it ends the count, whatever happens to its task.
#[derive(Debug)]
pub(crate) struct Lease {
    pool: Arc<Pool>,
    pub(crate) target: Target,
    pub(crate) ends: Arc<TargetEnds>,
}

impl Lease {
    pub(crate) fn connected(&self, took: Duration) {
        self.pool.counters.connect_took(took);
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        let now = self.pool.now();
        let mut inner = self.pool.lock();
        inner.balancer.connected(&self.target, micros, now);
    }

    pub(crate) fn failed(self) -> Target {
        self.eject();
        self.target
    }

    pub(crate) fn eject(&self) {
        add(&self.pool.counters.retries, 1);
        let now = self.pool.now();
        let mut inner = self.pool.lock();
        inner.balancer.failed(&self.target, rand::random(), now);
    }

    pub(crate) fn is_listed(&self) -> bool {
        self.pool.lock().balancer.is_listed(&self.target)
    }

    /// Reports an HTTP request to the balancer, and counts it as open while the result lives.
    pub(crate) fn asked<'p>(&self, pool: &'p Pool) -> Open<'p> {
        let now = pool.now();
        pool.lock().balancer.asked(&self.target, now);
        Open::count(&pool.counters.active)
    }

    pub(crate) fn answered(&self, status: hyper::StatusCode) {
        let mut inner = self.pool.lock();
        inner
            .balancer
            .answered(&self.target, !status.is_server_error());
    }

    /// Reports to the balancer whether the replica answered.
    pub(crate) fn judged(&self, answered: bool) {
        // Only an ejection needs them.
        let (entropy, now) = match answered {
            true => (0, 0),
            false => (rand::random(), self.pool.now()),
        };
        let mut inner = self.pool.lock();
        inner.balancer.judged(&self.target, answered, entropy, now);
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut inner = self.pool.lock();
        if !inner.balancer.closed(&self.target) {
            inner.cuts.remove(&self.target);
        }
        let waiting = inner.balancer.pending() > 0;
        drop(inner);
        if waiting {
            self.pool.changed.notify_waiters();
        }
    }
}

#[derive(Debug)]
pub(crate) struct Queued(Arc<Pool>);

impl Drop for Queued {
    fn drop(&mut self) {
        self.0.lock().balancer.waited();
    }
}
