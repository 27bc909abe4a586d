//! Keeps TCP calls between the containers of this host in the kernel.
//!
//! Each caller's network namespace has a table of nftables that translates virtual addresses to the own addresses of
//! ready replicas. The packets then cross a bridge like any call of an own address, and meet the same checks. The
//! tables stay while no daemon runs. A call without a rule reaches the proxy.

mod namespace;
mod netfilter;
mod pass;
mod plan;
mod proofs;
mod script;
mod tally;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bollard::models::ContainerInspectResponse;
use dunlin_clients::Origin;
use dunlin_state::model::{Networks, NodeId, SlotId};
use futures::future::OptionFuture;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use self::namespace::Namespace;
use self::plan::{Container, Rules, Target};
pub use self::plan::{Detour, ServicePort};
use self::proofs::Proofs;
pub use self::tally::{KernelCalls, KernelPorts};
use super::{DockerRuntime, Engine, Inner, segments};
use crate::rules::Routes;

/// Tables that are loaded, or ports that are tested, at the same time.
const AT_ONCE: usize = 8;

/// A burst of changes costs one pass.
const PAUSE: Duration = Duration::from_millis(10);

/// The pause after a failed load.
const RETRY: Duration = Duration::from_secs(10);

/// How long a stop or a start waits for the removal of rules. That takes some milliseconds for each caller.
const PATIENCE: Duration = Duration::from_secs(3);

/// How long the tables of an earlier daemon stay as they are, while this one learns which replicas are ready and where
/// they listen. A daemon that ended meanwhile would otherwise leave callers without rules.
const INHERITANCE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Translation {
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

#[derive(Debug)]
struct Known {
    container: Container,
    namespace: Namespace,
    /// `None` for a container that may change its own packet filter, as a VPN client does. It calls the proxy.
    caller: Option<Caller>,
    /// Whether a rule leads to it, or has led to connections that may still be open.
    is_called: bool,
}

#[derive(Debug, Clone)]
struct Caller {
    namespace: Namespace,
    /// `None` while it may have the rules of an earlier daemon.
    loaded: Option<Arc<Rules>>,
    has_table: bool,
    /// When and why the last load has failed.
    failure: Option<(Instant, String)>,
}

impl Caller {
    fn targets(&self) -> impl Iterator<Item = &Target> {
        let rules = self.loaded.iter().flat_map(|rules| rules.values());
        rules.flat_map(|rule| &rule.targets)
    }
}

impl Translation {
    pub(super) fn new(data_dir: &Path) -> Self {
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
    pub(super) fn note(
        &self,
        found: &ContainerInspectResponse,
        (slot, networks): (SlotId, Networks),
        is_adopted: bool,
    ) {
        let addresses = BTreeMap::from_iter(segments::of_running(found).unwrap_or_default());
        let pid = found.state.as_ref().and_then(|state| state.pid);
        let place = pid.zip(addresses.values().next());
        let namespace = place.and_then(|(pid, address)| Namespace::of(pid, *address));
        let Some((id, namespace)) = found.id.clone().zip(namespace) else {
            return;
        };
        let mut known = self.known();
        if known.get(&id).is_some_and(|one| one.namespace == namespace) {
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
        };
        let one = Known {
            container: Container {
                slot,
                origin: Origin::Replica(Arc::new(networks)),
                addresses,
            },
            namespace,
            caller: Some(caller).filter(|_| !manages_its_network(found)),
            is_called: has_table,
        };
        known.insert(id, one);
        self.changed.notify_one();
    }

    pub(super) fn forget(&self, container: &str) {
        if self.known().remove(container).is_some() {
            self.hurry();
        }
    }

    /// Whether a replica may have translated connections. Asking also has them counted again.
    pub(super) fn is_called(&self, slot: &SlotId) -> bool {
        let is_it = |one: &Known| one.is_called && one.container.slot == *slot;
        let is_called = self.known().values().any(is_it);
        if is_called {
            self.hurry();
        }
        is_called
    }

    /// Waits until new calls of a replica reach the proxy, which holds them for its successor.
    pub(super) async fn withdrawn(&self, slot: &SlotId) {
        let containers = self.containers().into_iter();
        let ids = BTreeSet::from_iter(
            containers
                .filter(|(_, c)| c.slot == *slot)
                .map(|(id, _)| id),
        );
        self.without(|target| ids.contains(&target.container)).await;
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
}

fn manages_its_network(found: &ContainerInspectResponse) -> bool {
    found.host_config.as_ref().is_some_and(|host| {
        let mut added = host
            .cap_add
            .iter()
            .flatten()
            .map(|name| name.to_ascii_uppercase());
        host.privileged == Some(true)
            || added.any(|name| name.ends_with("NET_ADMIN") || name == "ALL")
    })
}

impl Inner {
    /// Keeps a container from starting with an address that callers still take for another replica's.
    pub(super) async fn clear_addresses(
        &self,
        engine: &Engine,
        container: &str,
    ) -> Result<(), String> {
        let translation = &self.translation;
        if !translation.callers().values().any(|one| one.has_table) {
            return Ok(());
        }
        let found = engine.inspect(container).await.map_err(|e| e.to_string())?;
        let ends = found.network_settings.and_then(|all| all.networks);
        let own = segments::addresses(ends.iter().flatten());
        let is_stale = |target: &Target| own.iter().any(|(_, ip)| ip == target.address.ip());
        match translation.without(is_stale).await {
            true => Ok(()),
            false => Err("its address is still in use for calls to another replica".to_owned()),
        }
    }

    fn translation_obstacle(&self, may_begin: bool) -> Option<String> {
        if !may_begin && !self.translation.mark.exists() {
            return Some("it is testing an upgrade".to_owned());
        }
        let obstacle = match self.client() {
            Some(engine) => self.host_obstacle(&engine),
            None => (!self.places.was_used()).then(|| "it has no container engine".to_owned()),
        };
        let obstacle = obstacle.or_else(|| super::guard::tools::command("nft", &[]).err());
        obstacle.map(|why| format!("this node cannot translate addresses: {why}"))
    }
}

impl DockerRuntime {
    /// Keeps the tables current until the route table ends. Unless `may_begin`, it only keeps up tables that exist.
    pub(crate) async fn translate(&self, node: NodeId, mut routes: Routes, may_begin: bool) {
        let (translation, mut proofs) = (&self.inner.translation, Proofs::default());
        loop {
            let (table, begun) = (routes.borrow_and_update().clone(), Instant::now());
            if let Some(why) = self.inner.translation_obstacle(may_begin) {
                translation
                    .list_ports(&table, |_| Some(Detour::Host(why.clone())))
                    .await;
                proofs = Proofs::default();
            } else if table.nodes.contains_key(&node) && self.inner.waiters.is_listed() {
                // Rules are withdrawn first, since a test may take a second.
                let tests = translation.pass(&table, node, &proofs).await;
                translation.count_connections().await;
                if proofs.renew(tests).await {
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
                .chain(translation.next_retry(begun))
                .min();
            tokio::select! {
                changed = routes.changed() => if changed.is_err() { return },
                () = translation.changed.notified() => {}
                Some(()) = OptionFuture::from(due.map(sleep_until)) => {}
            }
        }
    }

    /// Withdraws all rules, for a successor that may not know of them.
    pub(crate) async fn end_translation(&self) {
        let translation = &self.inner.translation;
        let callers = translation
            .callers()
            .into_iter()
            .filter(|(_, one)| one.has_table);
        let loads = callers.map(|(id, caller)| (id, caller, Rules::new()));
        translation.load_all(loads.collect()).await;
        let _never_made = std::fs::remove_file(&translation.mark);
    }

    pub(crate) fn is_called(&self, slot: &SlotId) -> bool {
        self.inner.translation.is_called(slot)
    }

    pub(crate) async fn kernel_calls(&self) -> KernelPorts {
        self.inner.translation.tally().await
    }
}
