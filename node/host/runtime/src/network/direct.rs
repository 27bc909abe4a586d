//! Keeps the kernel's direct paths in step with the route table.
//!
//! A bridge that shares its segment with hosts of the private network gets a VXLAN device beside its TAP device. While
//! the probes to a peer return, static entries steer frames for that peer's containers to the VXLAN device. Without
//! entries they reach the TAP device, and QUIC. Devices, entries and filter stay when the daemon ends.

mod devices;
mod filter;
mod plan;
mod prober;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_clients::{DirectPaths, DirectTargets};
use dunlin_state::model::route::RouteTable;
use dunlin_state::model::{DirectState, NodeId, PrivateReport, Segment};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use self::devices::{Device, Kernel};
use self::plan::{Plan, Planner, Probing, Reach, proxy_address};
use self::prober::Prober;
use super::flushes::Flushes;

/// Lets a burst of route changes cost one look.
const PAUSE: Duration = Duration::from_millis(10);
const TICK: Duration = Duration::from_millis(250);
/// A bridge is made just before its first container.
const RETRY: Duration = Duration::from_secs(1);
/// Firewalls and network managers remove what they do not know.
const RECHECK: Duration = Duration::from_secs(5);
/// How long the paths of the previous daemon stay as they are while the route table lacks some of their containers.
const ADOPTION: Duration = Duration::from_secs(5);

type Routes = watch::Receiver<Arc<RouteTable>>;

/// What only the container engine knows.
pub(crate) trait Containers {
    fn answers(&self) -> bool;

    /// The hardware addresses that do not follow from their containers' addresses; `None` without an answer.
    async fn macs(&self) -> Option<BTreeMap<Ipv4Addr, String>>;

    /// The device of each segment's bridge.
    async fn bridges(&self) -> BTreeMap<Segment, String>;
}

/// Runs until the route table ends. `report` gets each change of this node's report.
pub(crate) async fn carry(
    engine: &impl Containers,
    paths: &DirectPaths,
    me: NodeId,
    mut routes: Routes,
    report: impl Fn(Option<PrivateReport>),
) {
    let left = async { Kernel::open()?.steered().await };
    let mut left = left.await.unwrap_or_default();
    if left.is_none() {
        paths.set(DirectTargets {
            reached: Some(BTreeMap::new()),
            ..DirectTargets::default()
        });
    }
    let is_declared = |table: &Arc<RouteTable>| !table.private.networks.is_empty();
    while left.is_some() || routes.wait_for(is_declared).await.is_ok() {
        let mut manager = DirectManager {
            engine,
            me,
            paths,
            began: Instant::now(),
            adopted: left.take().unwrap_or_default(),
            planner: Planner::default(),
            probing: Probing::new(getrandom::u64().unwrap_or_default()),
            own: None,
            plan: Plan::new(),
            rules: None,
            macs: BTreeMap::new(),
            devices: BTreeMap::new(),
            prober: None,
            obstacle: None,
            recheck: Instant::now(),
        };
        manager.run(&mut routes, &report).await;
    }
}

/// Removes the devices and the filter.
pub(crate) async fn end() {
    match async { Kernel::open()?.keep_only(&Plan::new()).await }.await {
        Ok(()) => filter::remove().await,
        Err(error) => warn!(%error, "the VXLAN devices cannot be removed"),
    }
}

struct DirectManager<'a, E> {
    engine: &'a E,
    me: NodeId,
    paths: &'a DirectPaths,
    began: Instant,
    /// The remote containers to which the previous daemon has left a direct path.
    adopted: BTreeSet<Ipv4Addr>,
    planner: Planner,
    probing: Probing,
    /// This host's address in a private network.
    own: Option<Ipv4Addr>,
    plan: Plan,
    /// The filter as it was last loaded; empty if it was removed.
    rules: Option<String>,
    /// The unusual hardware addresses of this host's containers, as the engine last listed them.
    macs: BTreeMap<Ipv4Addr, String>,
    devices: BTreeMap<Segment, Device>,
    prober: Option<Prober>,
    obstacle: Option<String>,
    recheck: Instant,
}

impl<E: Containers> DirectManager<'_, E> {
    /// Returns when no network is private any more, and the kernel has nothing left.
    async fn run(&mut self, routes: &mut Routes, report: &impl Fn(Option<PrivateReport>)) {
        let (mut reported, mut steered, mut seen) = (None, Vec::new(), std::sync::Weak::new());
        let mut flushes = Flushes::watch();
        loop {
            let table = routes.borrow_and_update().clone();
            let is_new = !std::mem::replace(&mut seen, Arc::downgrade(&table)).ptr_eq(&seen);
            let is_due = self.recheck <= Instant::now();
            let has_changed = (is_new || is_due) && self.follow(&table, is_due).await;
            let now = self.now();
            if let Some(prober) = &self.prober {
                prober.exchange(&mut self.probing, (&self.plan, &self.devices), now);
            }
            let states = self.probing.states().map(|(_, state)| state);
            let states: Vec<DirectState> = states.collect();
            if has_changed || states != steered {
                self.steer().await;
                steered = states;
            }
            let current = self.report();
            if current != reported {
                log_changes(&table, reported.as_ref(), current.as_ref());
                report(current.clone());
                reported = current;
            }
            if table.private.networks.is_empty() && self.adopted.is_empty() {
                return;
            }
            let wait = match self.devices.is_empty() {
                true => self.recheck.saturating_duration_since(Instant::now()),
                false => TICK,
            };
            tokio::select! {
                changed = timeout(wait, routes.changed()) => match changed {
                    Ok(Err(_closed)) => return std::future::pending().await,
                    Ok(Ok(())) => sleep(PAUSE).await,
                    Err(_elapsed) => {}
                },
                () = flushes.next() => {
                    // A load of this daemon deletes the tables too.
                    if !self.devices.is_empty() && !filter::is_loaded().await {
                        self.recheck = Instant::now();
                    }
                }
            }
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or_default()
    }

    /// Brings the filter and the devices up to date. Returns whether it has touched them.
    async fn follow(&mut self, table: &RouteTable, is_due: bool) -> bool {
        let (before, now) = (self.own, self.now());
        if is_due || before.is_none_or(|own| table.private.network_of(own).is_none()) {
            let usual = table.nodes.get(&self.me).and_then(|node| node.address);
            let found = async { Kernel::open()?.own_address(&table.private, usual).await };
            self.own = found.await.unwrap_or(before);
        }
        let plan = match self.own {
            Some(own) => self.planner.plan(table, (self.me, own), now),
            None => Plan::new(),
        };
        let peers = plan.values().flat_map(|shared| shared.peers.values());
        let known: BTreeSet<_> = peers
            .flat_map(|peer| peer.containers.keys().copied())
            .collect();
        let is_ready = self.adopted.is_subset(&known) && self.engine.answers();
        if !self.adopted.is_empty() && !is_ready && self.began.elapsed() < ADOPTION {
            self.recheck = Instant::now() + TICK;
            return false;
        }
        if !is_due && (before, &self.plan) == (self.own, &plan) && self.rules.is_some() {
            return false;
        }
        self.plan = plan;
        self.recheck = Instant::now() + RECHECK;
        self.obstacle = self.install(is_due).await.err().map(|error| {
            let mut text = error.to_string();
            while text.len() > PrivateReport::MAX_OBSTACLE {
                text.pop();
            }
            text
        });
        let (adopted, mut pairs) = (std::mem::take(&mut self.adopted), BTreeMap::new());
        for (segment, shared) in &self.plan {
            for (node, peer) in &shared.peers {
                let works = peer.containers.keys().any(|ip| adopted.contains(ip));
                if self.devices.contains_key(segment) {
                    pairs.insert((segment.clone(), *node), works);
                }
            }
        }
        self.probing.follow(pairs);
        true
    }

    /// The filter comes first and goes last, because a VXLAN device without it takes packets from anyone.
    async fn install(&mut self, is_due: bool) -> io::Result<()> {
        let Some(own) = self.own.filter(|_| !self.plan.is_empty()) else {
            self.withdraw().await;
            return Ok(());
        };
        if let Some(macs) = self.engine.macs().await {
            self.macs = macs;
        }
        let rules = filter::rules(own, &self.plan, &self.macs);
        let guarded = async {
            if self.prober.is_none() {
                self.prober = Some(Prober::open()?);
            }
            let has_changed = self.rules.as_ref() != Some(&rules);
            if has_changed || (is_due && !filter::is_loaded().await) {
                filter::load(&rules).await?;
                filter::forbid_forwarding().await;
            }
            io::Result::Ok(())
        };
        if let Err(error) = guarded.await {
            self.withdraw().await;
            return Err(error);
        }
        self.rules = Some(rules);
        let (kernel, mut outcome) = (Kernel::open()?, Ok(()));
        kernel.keep_only(&self.plan).await?;
        // While the engine does not answer, its bridges stay as they are.
        let bridges = self.engine.bridges().await;
        let before = std::mem::take(&mut self.devices);
        for segment in self.plan.keys() {
            let bridge = bridges.get(segment).map(String::as_str);
            match kernel
                .attach(segment, own, bridge, before.get(segment))
                .await
            {
                Ok(Some(device)) => {
                    self.devices.insert(segment.clone(), device);
                }
                Ok(None) => self.recheck = Instant::now() + RETRY,
                Err(error) => {
                    let network = segment.network();
                    let text = format!("it cannot make a VXLAN device for {network}: {error}");
                    outcome = Err(io::Error::other(text));
                }
            }
        }
        outcome
    }

    async fn withdraw(&mut self) {
        if self.rules.as_deref() != Some("") {
            end().await;
        }
        (self.rules, self.prober) = (Some(String::new()), None);
        self.devices.clear();
    }

    /// Sends packets and the proxy's connections to the peers whose probes return.
    async fn steer(&mut self) {
        let states = self.probing.states();
        let working = states.filter(|(_, state)| *state == DirectState::Works);
        let working: BTreeSet<_> = working
            .map(|((segment, node), _)| (segment, node))
            .collect();
        let mut containers = BTreeMap::<NodeId, BTreeSet<Ipv4Addr>>::new();
        let mut reached = BTreeMap::new();
        let mut entries = Vec::new();
        for (segment, shared) in &self.plan {
            let Some(device) = self.devices.get(segment) else {
                continue;
            };
            for (node, peer) in &shared.peers {
                entries.extend(device.to_host(peer.host));
                if !working.contains(&(segment, node)) {
                    continue;
                }
                let proxied = containers.entry(*node).or_default();
                for (ip, reach) in &peer.containers {
                    if *reach != Reach::Nothing {
                        entries.extend(device.to_container(*ip, peer.host));
                        reached.insert(*ip, *node);
                    }
                    proxied.extend((*reach == Reach::PacketsAndProxy).then_some(*ip));
                }
            }
        }
        let devices = self.devices.values();
        if let Err(error) = async { Kernel::open()?.steer(devices, entries).await }.await {
            debug!(%error, "an entry of a VXLAN device is not set; trying again");
            self.recheck = Instant::now() + RETRY;
        }
        self.paths.set(DirectTargets {
            source: self.own.map(proxy_address),
            containers,
            reached: Some(reached),
        });
    }

    fn report(&self) -> Option<PrivateReport> {
        let mut paths = BTreeMap::<NodeId, DirectState>::new();
        for ((_, node), state) in self.probing.states() {
            let worst = paths.entry(*node).or_insert(state);
            *worst = state.max(*worst);
        }
        Some(PrivateReport {
            address: self.own?,
            obstacle: self.obstacle.clone(),
            paths: paths.into_iter().take(PrivateReport::MAX_PATHS).collect(),
        })
    }
}

fn log_changes(table: &RouteTable, old: Option<&PrivateReport>, new: Option<&PrivateReport>) {
    let Some(new) = new else { return };
    if let Some(reason) = &new.obstacle
        && old.is_none_or(|old| old.obstacle != new.obstacle)
    {
        warn!(reason, "this node does not use its private network");
    }
    for (node, state) in &new.paths {
        let node_name = table.nodes.get(node).map(|node| &node.name);
        match state {
            _ if old.and_then(|old| old.paths.get(node)) == Some(state) => {}
            DirectState::Testing => {}
            DirectState::Works => info!(node = node_name, "packets take the direct path"),
            DirectState::SmallMtu | DirectState::NoAnswer => warn!(
                node = node_name,
                "the direct path fails, and packets use QUIC; see `dunlin private-network ls`"
            ),
        }
    }
}
