//! Keeps TCP calls between containers in the kernel: on this host, and to hosts of its private network.
//!
//! Each caller's network namespace has a table of nftables that translates virtual addresses to the own addresses of
//! ready replicas. The packets then cross a bridge like any call of an own address, and meet the same checks. The
//! tables stay while no daemon runs. A call without a rule reaches the proxy.

mod namespace;
mod netfilter;
mod pass;
mod plan;
mod proofs;
mod remote;
mod script;
mod tally;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_clients::{DirectPaths, RemoteReplica};
use dunlin_state::model::{NodeId, SlotId};
use dunlin_state::route::RouteTable;
use futures::future::OptionFuture;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

use self::namespace::Namespace;
pub(crate) use self::plan::Container;
pub use self::plan::{Detour, ServicePort};
use self::plan::{Remotes, Rules, Target};
use self::proofs::Proofs;
pub use self::tally::{KernelCalls, KernelPorts};

/// Tables that are loaded, or ports that are tested, at the same time.
const AT_ONCE: usize = 8;

/// A burst of changes costs one pass.
const PAUSE: Duration = Duration::from_millis(10);

/// The pause after a failed load.
const RETRY: Duration = Duration::from_secs(10);

/// How long a stop or a start waits for the removal of rules. That takes some milliseconds for each caller.
const PATIENCE: Duration = Duration::from_secs(3);

/// The time in which other hosts learn that a replica has left the routes, and remove their rules.
const SPREAD: Duration = Duration::from_millis(500);

/// How long the tables of an earlier daemon stay as they are, while this one learns which replicas are ready and where
/// they listen. A daemon that ended meanwhile would otherwise leave callers without rules.
const INHERITANCE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Translation {
    /// Exists once a container may have a table, so that the next daemon replaces them only then.
    mark: PathBuf,
    /// By container id.
    known: Mutex<BTreeMap<String, Known>>,
    /// Locked while counters are read or replaced.
    totals: tokio::sync::Mutex<KernelPorts>,
    /// Set when the first such table is found.
    inherited_until: Mutex<Option<Instant>>,
    changed: Notify,
}

/// A running container, as its engine describes it.
pub(crate) struct Started {
    pub(crate) id: String,
    pub(crate) pid: i64,
    pub(crate) container: Container,
    pub(crate) manages_its_network: bool,
}

#[derive(Debug)]
struct Known {
    container: Container,
    namespace: Namespace,
    /// `None` for a container that may change its own packet filter, as a VPN client does. It calls the proxy.
    caller: Option<Caller>,
    /// Whether a rule leads to it, or has led to connections that may still be open.
    is_called: bool,
    /// Whether the routes let other hosts translate calls to it, and when they last ceased to.
    is_offered: bool,
    withdrawn_at: Option<Instant>,
}

#[derive(Debug, Clone)]
struct Caller {
    namespace: Namespace,
    /// `None` while it may have the rules of an earlier daemon.
    loaded: Option<Arc<Rules>>,
    has_table: bool,
    /// When and why the last load has failed.
    failure: Option<(Instant, String)>,
    /// The replicas of other hosts that its rules lead to, or have led to connections that may still be open.
    remotes: Arc<BTreeMap<Ipv4Addr, RemoteReplica>>,
}

impl Caller {
    fn targets(&self) -> impl Iterator<Item = &Target> {
        let rules = self.loaded.iter().flat_map(|rules| rules.values());
        rules.flat_map(|rule| &rule.targets)
    }
}

impl Translation {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self {
            mark: data_dir.join("calls-translated"),
            known: Mutex::default(),
            totals: tokio::sync::Mutex::default(),
            inherited_until: Mutex::default(),
            changed: Notify::new(),
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn inherited_until(&self) -> MutexGuard<'_, Option<Instant>> {
        (self.inherited_until.lock()).unwrap_or_else(PoisonError::into_inner)
    }

    /// Has a pass made at once that replaces inherited tables too, because a replica comes or goes.
    fn hurry(&self) {
        if let Some(until) = &mut *self.inherited_until() {
            *until = Instant::now().min(*until);
        }
        self.changed.notify_one();
    }

    fn containers(&self) -> BTreeMap<String, Container> {
        let known = self.known();
        let all = known
            .iter()
            .map(|(id, one)| (id.clone(), one.container.clone()));
        all.collect()
    }

    fn callers(&self) -> BTreeMap<String, Caller> {
        let known = self.known();
        let all = known
            .iter()
            .filter_map(|(id, one)| Some((id.clone(), one.caller.clone()?)));
        all.collect()
    }

    /// Records a container that has started, or that an earlier daemon has started.
    pub(crate) fn note(&self, started: Started, is_adopted: bool) {
        let address = started.container.addresses.values().next();
        let Some(namespace) = address.and_then(|ip| Namespace::of(started.pid, *ip)) else {
            return;
        };
        let mut known = self.known();
        if known
            .get(&started.id)
            .is_some_and(|one| one.namespace == namespace)
        {
            return;
        }
        let has_table = is_adopted && self.mark.exists();
        if has_table {
            (self.inherited_until()).get_or_insert_with(|| Instant::now() + INHERITANCE);
        }
        let caller = Caller {
            namespace,
            loaded: (!has_table).then(Arc::default),
            has_table,
            failure: None,
            remotes: Arc::default(),
        };
        let one = Known {
            container: started.container,
            namespace,
            caller: (!started.manages_its_network).then_some(caller),
            is_called: has_table,
            is_offered: false,
            withdrawn_at: None,
        };
        known.insert(started.id, one);
        self.changed.notify_one();
    }

    pub(crate) fn forget(&self, container: &str) {
        if self.known().remove(container).is_some() {
            self.hurry();
        }
    }

    /// Whether a replica may have translated connections. Asking also has them counted again.
    pub(crate) fn is_called(&self, slot: &SlotId) -> bool {
        let is_it = |one: &Known| one.is_called && one.container.slot == *slot;
        let is_called = self.known().values().any(is_it);
        if is_called {
            self.hurry();
        }
        is_called
    }

    /// Waits until new calls of a replica reach the proxy, which holds them for its successor.
    pub(crate) async fn withdrawn(&self, slot: &SlotId) {
        let containers = self.containers().into_iter();
        let ids = BTreeSet::from_iter(
            containers
                .filter(|(_, c)| c.slot == *slot)
                .map(|(id, _)| id),
        );
        self.without(|target| target.container().is_some_and(|id| ids.contains(id)))
            .await;
    }

    /// Waits until no rule has such a target. Returns false if one still has.
    async fn without(&self, is_meant: impl Fn(&Target) -> bool) -> bool {
        let until = Instant::now() + PATIENCE;
        loop {
            let mut callers = self.callers();
            callers.retain(|_, one| one.loaded.is_none() || one.targets().any(&is_meant));
            callers.retain(|_, one| one.namespace.exists());
            if callers.is_empty() || Instant::now() >= until {
                return callers.values().all(|one| one.loaded.is_none());
            }
            self.hurry();
            sleep(PAUSE).await;
        }
    }

    /// When a pass that began at `since` has to be repeated.
    fn next_retry(&self, since: Instant) -> Option<Instant> {
        let failures = self.callers().into_values().filter_map(|one| one.failure);
        let due = failures
            .map(|(at, _)| at + RETRY)
            .chain(*self.inherited_until());
        due.filter(|at| *at > since).min()
    }

    /// Whether this daemon or an earlier one may have given a container a table.
    pub(crate) fn has_begun(&self) -> bool {
        self.mark.exists()
    }

    pub(crate) fn has_tables(&self) -> bool {
        self.callers().values().any(|one| one.has_table)
    }

    /// Waits until no rule leads to these addresses. Returns false if one still does.
    pub(crate) async fn release(&self, addresses: &[Ipv4Addr]) -> bool {
        self.without(|target| addresses.contains(target.address.ip()))
            .await
    }

    /// Keeps the tables current until the route table ends. `obstacle` says why this host cannot translate now, and
    /// `is_listed` whether all running containers have been noted.
    pub(crate) async fn run(
        &self,
        node: NodeId,
        (mut routes, paths): (watch::Receiver<Arc<RouteTable>>, &DirectPaths),
        obstacle: impl Fn() -> Option<String>,
        is_listed: impl Fn() -> bool,
    ) {
        let (mut proofs, mut direct) = (Proofs::default(), paths.targets());
        loop {
            let (table, begun) = (routes.borrow_and_update().clone(), Instant::now());
            let remotes = Remotes::of(&table, direct.borrow_and_update().reached.as_ref());
            self.note_offers(&table, node, remotes.is_any_reached());
            let mut next_look = None;
            if let Some(why) = obstacle() {
                self.list_ports(&table, |_| Some(Detour::Host(why.clone())))
                    .await;
                proofs = Proofs::default();
            } else if table.nodes.contains_key(&node) && is_listed() {
                // Rules are withdrawn first, since a test may take a second.
                let tests = self.pass((&table, &remotes), node, &proofs).await;
                self.count_connections().await;
                next_look = self.follow_remotes(&remotes, paths).await;
                let is_outdated = || routes.has_changed().unwrap_or(true);
                if proofs.renew(tests, is_outdated).await {
                    continue;
                }
            } else {
                // The previous daemon's rules stay until this one knows its containers.
                proofs = Proofs::default();
                sleep(10 * PAUSE).await;
                continue;
            }
            sleep(PAUSE).await;
            let due = proofs
                .next_due()
                .into_iter()
                .chain(self.next_retry(begun))
                .chain(next_look)
                .min();
            tokio::select! {
                changed = routes.changed() => if changed.is_err() { return },
                _never_closed = direct.changed() => {}
                () = self.changed.notified() => {}
                Some(()) = OptionFuture::from(due.map(sleep_until)) => {}
            }
        }
    }
}
