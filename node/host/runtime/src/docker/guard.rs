//! Enforces the guards of the route table on this host's containers, by the packet filter and token buckets.
//!
//! The kernel keeps both while no daemon runs. Each pass computes the whole filter from the containers that run or are
//! starting, and loads it in one transaction if it has changed. A cluster without guards costs no pass.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bollard::models::ContainerInspectResponse;
use dunlin_state::model::rules::Guard;
use dunlin_state::model::{Cidr, ServiceKey};
use dunlin_state::route::RouteTable;
use futures::future::{BoxFuture, FutureExt as _, OptionFuture};
use tokio::sync::{Notify, watch};
use tracing::warn;

use super::follow::is_alive;
use super::{DockerRuntime, Engine, Inner, gateway_dns, segments};
use crate::network::flushes::Flushes;
use crate::network::guard::{Depth, Filter, Guest, KernelRules, NameServer, Names, links};
use crate::network::tools;
use crate::rules::{Digests, Routes};

/// Interval at which the kernel's state is compared with the filter. The deletion of a table is noticed at once.
const REVIEW: Duration = Duration::from_secs(5);

/// A burst of changes of the route table costs one pass.
const PAUSE: Duration = Duration::from_millis(20);

/// How long a container may run without its present rules. A busy host can fail to load them once.
const GRACE: Duration = Duration::from_secs(30);

pub(super) struct Guarding {
    routes: OnceLock<Routes>,
    /// Exists while the kernel may have rules, so that the next daemon looks for them only then.
    mark: PathBuf,
    /// The containers that are being started, by id.
    starting: Mutex<BTreeMap<String, Guest>>,
    state: tokio::sync::Mutex<State>,
    /// Notified when a container has started or ended.
    changed: Notify,
    names: Names,
    /// The last route table whose rules the kernel has got.
    applied: Mutex<Option<Arc<RouteTable>>>,
    /// The digests of that table's rules.
    digests: watch::Sender<Digests>,
}

struct State {
    /// The running containers by id.
    guests: BTreeMap<String, Guest>,
    is_listed: bool,
    kernel: KernelRules,
}

impl Guarding {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self {
            routes: OnceLock::new(),
            mark: data_dir.join("rules-loaded"),
            starting: Mutex::default(),
            state: tokio::sync::Mutex::new(State {
                guests: BTreeMap::new(),
                is_listed: false,
                kernel: KernelRules::new(data_dir),
            }),
            applied: Mutex::default(),
            digests: watch::Sender::default(),
            changed: Notify::new(),
            names: Names::default(),
        }
    }

    pub(super) fn container_ended(&self) {
        self.changed.notify_one();
    }

    /// Waits a moment for the rules of an earlier daemon. After a flush, their interlocks drop even test packets.
    pub(super) async fn restored(&self) {
        let until = Instant::now() + Duration::from_secs(3);
        while self.mark.exists() && self.applied().is_none() && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn starting(&self) -> MutexGuard<'_, BTreeMap<String, Guest>> {
        self.starting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn applied(&self) -> MutexGuard<'_, Option<Arc<RouteTable>>> {
        self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note_applied(&self, table: Arc<RouteTable>) {
        let guards = table.guards.services.iter();
        let listed = guards.filter(|(_, guard)| !guard.digest.is_empty());
        let digests =
            Digests::from_iter(listed.map(|(key, one)| (key.clone(), one.digest.clone())));
        if *self.digests.borrow() != digests {
            self.digests.send_replace(digests);
        }
        *self.applied() = Some(table);
    }

    /// The ids of the containers that are being started, in a cluster with rules.
    pub(super) fn being_started(&self) -> BTreeSet<String> {
        self.starting().keys().cloned().collect()
    }

    fn has_guards(&self) -> bool {
        (self.routes.get()).is_some_and(|routes| !routes.borrow().guards.services.is_empty())
    }
}

/// Holds the new interfaces of the host to the rules of a starting container, until it is dropped.
pub(super) struct Gate<'a> {
    guarding: &'a Guarding,
    container: String,
}

impl Drop for Gate<'_> {
    fn drop(&mut self) {
        self.guarding.starting().remove(&self.container);
        self.guarding.changed.notify_one();
    }
}

impl DockerRuntime {
    pub(crate) fn follow_rules(&self, routes: Routes) {
        let _set_before = self.inner.guarding.routes.set(routes);
    }

    /// Why this node cannot enforce rules.
    pub(crate) fn rules_obstacle(&self) -> Option<String> {
        self.inner.rules_obstacle(&self.inner.client()?)
    }

    /// Whether the kernel has the rules that the route table gives the service.
    pub(crate) fn enforces(&self, service: &ServiceKey) -> bool {
        let guarding = &self.inner.guarding;
        let guard = |table: &RouteTable| table.guards.services.get(service).cloned();
        let wanted = (guarding.routes.get()).and_then(|routes| guard(&routes.borrow()));
        wanted.is_some() && wanted == guarding.applied().as_deref().and_then(guard)
    }

    pub(crate) fn enforced_digests(&self) -> watch::Receiver<Digests> {
        self.inner.guarding.digests.subscribe()
    }

    pub(crate) fn calls_names(&self, client: IpAddr) -> bool {
        self.inner.guarding.names.has_patterns(client)
    }

    pub(crate) fn permit_name(
        &self,
        client: IpAddr,
        name: &str,
        addresses: &[IpAddr],
    ) -> Option<BoxFuture<'static, ()>> {
        let names = &self.inner.guarding.names;
        if names.missing(client, name, addresses).is_empty() {
            return None;
        }
        let place = names.enqueue()?;
        let (inner, name, addresses) = (self.inner.clone(), name.to_owned(), addresses.to_vec());
        let permitting = async move {
            let (_place, state) = (place, inner.guarding.state.lock().await);
            let names = &inner.guarding.names;
            names.open(&state.kernel, client, &name, &addresses).await;
        };
        Some(permitting.boxed())
    }

    /// Keeps the kernel's rules current, forever.
    pub(crate) fn guard(&self) -> impl Future<Output = ()> + Send + 'static {
        let inner = self.inner.clone();
        async move {
            if let Some(routes) = inner.guarding.routes.get() {
                inner.keep_guarding(routes.clone()).await;
            }
            std::future::pending().await
        }
    }
}

impl Inner {
    fn rules_obstacle(&self, engine: &Engine) -> Option<String> {
        self.host_obstacle(engine).or_else(tools::missing)
    }

    pub(super) fn host_obstacle(&self, engine: &Engine) -> Option<String> {
        if engine.rootless || engine.remote {
            return Some("its container engine is rootless or remote".to_owned());
        }
        let is_unprivileged = self.clients.range().is_none();
        is_unprivileged.then(|| "its daemon does not manage the host's routes".to_owned())
    }

    async fn keep_guarding(&self, mut routes: Routes) {
        let guarding = &self.guarding;
        let (mut depth, mut is_used) = (Depth::Kernel, guarding.mark.exists());
        let mut review = tokio::time::interval(REVIEW);
        review.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut flushes = None;
        loop {
            if is_used || guarding.has_guards() {
                flushes.get_or_insert_with(Flushes::watch);
                let mut state = guarding.state.lock().await;
                match self.pass(&mut state, depth).await {
                    Ok(()) => state.kernel.failing_since = None,
                    Err(why) => self.fail(&mut state, &why).await,
                }
                is_used = guarding.has_guards() || guarding.mark.exists();
                // Starts and ends go unnoticed from now on.
                state.is_listed &= is_used;
                drop(state);
                if !is_used {
                    (flushes, *guarding.applied()) = (None, None);
                }
                tokio::time::sleep(PAUSE).await;
            }
            depth = tokio::select! {
                changed = routes.changed() => match changed {
                    Ok(()) => Depth::Table,
                    Err(_shutdown) => return,
                },
                () = guarding.changed.notified() => Depth::Containers,
                Some(()) = OptionFuture::from(flushes.as_mut().map(Flushes::next)) => Depth::Kernel,
                _ = review.tick(), if is_used => Depth::Kernel,
            };
        }
    }

    /// Stops the containers that run without their rules. Their next start is refused, with the reason.
    async fn fail(&self, state: &mut State, why: &str) {
        if state.kernel.failing_since.is_none() {
            warn!(why, "the rules of containers cannot be loaded");
        }
        let since = *state.kernel.failing_since.get_or_insert_with(Instant::now);
        if since.elapsed() < GRACE {
            return;
        }
        for (container, guest) in &state.guests {
            let has_rules = guest.guard != Guard::default();
            if has_rules && !state.kernel.enforced.contains_key(container) {
                warn!(service = %guest.service, why, "stopping a container that runs without its rules");
                let _goes_on =
                    tokio::time::timeout(GRACE, self.stop_surely(container, 10_000)).await;
            }
        }
    }

    /// Loads the rules of a container that is about to start.
    pub(super) async fn open_gate(
        &self,
        engine: &Engine,
        container: &str,
    ) -> Result<Option<Gate<'_>>, String> {
        let guarding = &self.guarding;
        let Some(routes) = guarding.routes.get().filter(|_| guarding.has_guards()) else {
            return Ok(None);
        };
        let found = engine.inspect(container).await.map_err(|e| e.to_string())?;
        let Some(mut guest) = self.guest(engine, &found) else {
            return Ok(None);
        };
        guest.follow(&routes.borrow());
        let has_rules = guest.guard != Guard::default();
        if self.rules_obstacle(engine).is_some() && !has_rules {
            return Ok(None);
        }
        let mut state = guarding.state.lock().await;
        guest.starts_above = Some(links::of_host().await?.highest());
        let container = found.id.unwrap_or_default();
        // A container that starts again gets other interfaces.
        state.guests.remove(&container);
        guarding.starting().insert(container.clone(), guest);
        let gate = Gate {
            guarding,
            container,
        };
        // The filter may have been flushed since the last review.
        let depth = match has_rules {
            true => Depth::Kernel,
            false => Depth::Containers,
        };
        match self.pass(&mut state, depth).await {
            Err(why) if has_rules => Err(why),
            _ => Ok(Some(gate)),
        }
    }

    /// Ties the rules of a started container to its interfaces. After an error the caller stops the container.
    pub(super) async fn close_gate(&self, gate: Gate<'_>) -> Result<(), String> {
        let mut state = self.guarding.state.lock().await;
        let guest = self.guarding.starting().remove(&gate.container);
        match self.pass(&mut state, Depth::Containers).await {
            Err(why) if guest.is_some_and(|guest| guest.guard != Guard::default()) => Err(why),
            _ => Ok(()),
        }
    }

    /// Ties the rules of a container that another program has started to its new interfaces.
    pub(super) async fn guard_again(&self, container: &str) {
        if self.guarding.routes.get().is_none() || !self.guarding.has_guards() {
            return;
        }
        let mut state = self.guarding.state.lock().await;
        state.guests.remove(container);
        if let Err(why) = self.pass(&mut state, Depth::Kernel).await {
            self.fail(&mut state, &why).await;
        }
    }

    async fn pass(&self, state: &mut State, depth: Depth) -> Result<(), String> {
        let guarding = &self.guarding;
        let table = guarding.routes.get().map(|routes| routes.borrow().clone());
        // Containers may outlive their engine, and their callers' addresses go on changing.
        let engine = self.client();
        let knows_guests = engine.is_some() || !state.kernel.enforced.is_empty();
        // Otherwise the rules of the previous daemon are the best there are.
        let Some(table) = table.filter(|table| !table.nodes.is_empty() && knows_guests) else {
            return Ok(());
        };
        let obstacle = engine.as_ref().and_then(|one| self.host_obstacle(one));
        if depth == Depth::Kernel && obstacle.is_none() {
            // A user may have restarted a container at the engine.
            let host = links::of_host().await?;
            (state.guests).retain(|_, guest| guest.ports.iter().all(|port| host.has(port)));
        }
        if let Some(engine) = &engine
            && (depth >= Depth::Containers || !state.is_listed)
        {
            self.list_guests(engine, state, obstacle.is_none()).await?;
        }
        for (container, guest) in &mut state.guests {
            guest.follow(&table);
            if state.kernel.enforced.get(container) != Some(&guest.guard) {
                state.kernel.enforced.remove(container);
            }
        }
        obstacle.map_or(Ok(()), Err)?;
        let mut guests = BTreeMap::new();
        for (container, guest) in guarding.starting().iter_mut() {
            guest.follow(&table);
            guests.insert(container.clone(), guest.clone());
        }
        guests.extend(state.guests.clone());
        let filter = Filter::of(&guests, &table);
        let is_needed = !filter.is_empty() || guests.values().any(|g| g.guard != Guard::default());
        let is_marked = guarding.mark.exists();
        if !is_needed && !is_marked {
            guarding.note_applied(table);
            return Ok(());
        }
        if !is_marked {
            std::fs::write(&guarding.mark, "").map_err(|error| error.to_string())?;
        }
        state
            .kernel
            .install(&guarding.names, filter, (&guests, &table), depth)
            .await?;
        guarding.note_applied(table);
        let enforced = guests.into_iter();
        state.kernel.enforced = enforced.map(|(id, guest)| (id, guest.guard)).collect();
        if !is_needed {
            let _tried_again = std::fs::remove_file(&guarding.mark);
        }
        Ok(())
    }

    async fn list_guests(
        &self,
        engine: &Engine,
        state: &mut State,
        sees_links: bool,
    ) -> Result<(), String> {
        let list = engine.list(&self.owner.filter()).await;
        let mut alive = BTreeSet::new();
        for container in list.map_err(|error| error.to_string())? {
            let ends = container.network_settings.and_then(|all| all.networks);
            let id = container.id.unwrap_or_default();
            if ends.is_none_or(|ends| ends.is_empty()) || !container.state.is_some_and(is_alive) {
                continue;
            }
            alive.insert(id.clone());
            if state.guests.contains_key(&id) || self.guarding.starting().contains_key(&id) {
                continue;
            }
            let found = match engine.inspect(&id).await {
                Err(error) if super::start::status(&error) == Some(404) => continue,
                found => found.map_err(|error| error.to_string())?,
            };
            let Some(mut guest) = self.guest(engine, &found) else {
                continue;
            };
            let pid = found.state.and_then(|state| state.pid).unwrap_or(0);
            if sees_links {
                match links::of_container(pid, &guest.addresses).await {
                    Ok(ports) => guest.ports = ports,
                    Err(why) if self.goes_on(&id).await => return Err(why),
                    Err(_ended) => continue,
                }
            }
            state.guests.insert(id, guest);
        }
        state.guests.retain(|id, _| alive.contains(id));
        state.is_listed = true;
        Ok(())
    }

    /// `None` for a container in the network of the host or of another container.
    fn guest(&self, engine: &Engine, found: &ContainerInspectResponse) -> Option<Guest> {
        let labels = found.config.as_ref()?.labels.as_ref()?;
        let labelled = self.owner.read(labels, None)?;
        let mode = found.host_config.as_ref()?.network_mode.as_deref()?;
        if matches!(mode, "host" | "none") || mode.starts_with("container:") {
            return None;
        }
        let ends = found.network_settings.as_ref()?.networks.as_ref();
        let own = segments::addresses(ends.into_iter().flatten()).into_iter();
        let mut addresses = BTreeMap::from_iter(own.map(|(segment, ip)| (ip, segment.subnet)));
        addresses.extend(ends.into_iter().flatten().filter_map(|(_, end)| {
            let ip: Ipv4Addr = end.ip_address.as_ref()?.parse().ok()?;
            let prefix = end.ip_prefix_len?.try_into().ok()?;
            Some((ip, Cidr::new(ip.into(), prefix)?))
        }));
        let ipv6 = ends.into_iter().flatten().filter_map(|(_, end)| {
            let ip: Ipv6Addr = end.global_ipv6_address.as_ref()?.parse().ok()?;
            let prefix = end.global_ipv6_prefix_len?.try_into().ok()?;
            Some((ip, Cidr::new(ip.into(), prefix)?))
        });
        Some(Guest {
            service: labelled.service,
            networks: labelled.networks,
            addresses,
            ipv6: ipv6.collect(),
            ports: Vec::new(),
            starts_above: None,
            name_server: self.resolver.as_ref().map(|resolver| NameServer {
                address: resolver.address,
                // Podman starts each container with its gateway as the name server, and a program may keep that one.
                is_asked_at_gateway: engine.is_podman || labels.contains_key(gateway_dns::LABEL),
            }),
            guard: Guard::default(),
        })
    }
}
