//! The task that owns the engine: it feeds the engine inputs and performs its effects.
//!
//! It never waits for anything slow. Disk, runtimes, peers and probes have their own tasks behind bounded queues, and
//! their results come back as inputs.

mod discovery;
mod perform;
mod proposals;
mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_base::clock::{Clock, wall_millis};
use dunlin_base::events::{EventLog, record_event};
use dunlin_base::gate::GateAuthority;
use dunlin_base::handle::Request;
use dunlin_base::host;
use dunlin_base::sources::KnownSources;
use dunlin_base::streams::IncomingStream;
use dunlin_base::twins::Twins;
use dunlin_core::alerts::Message;
use dunlin_core::engine::Engine;
use dunlin_core::handover;
use dunlin_core::io::{Effect, Event, Input, RuntimeCommand, RuntimeEvent};
use dunlin_core::secrets::Order;
use dunlin_gossip::membership;
use dunlin_gossip::net::{Control, ControlEvent, Datagram, DatagramSender, Reaches, TrustEvent};
use dunlin_gossip::paths::Reach;
use dunlin_gossip::replication::PersistId;
use dunlin_plugins::offers::Numbered;
use dunlin_runtime::Offer;
use dunlin_runtime::secrets::SecretVault;
use dunlin_server::peers::PeerRequest;
use dunlin_state::model::{ContainerOptions, NodeId, SlotId};
use dunlin_state::route::{LastingPorts, ReplicaNumbers, RouteTable, SavedPorts};
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use self::discovery::Elsewhere;
use self::sources::Sources;
use super::call_limiter::CallLimiter;
use super::closed::ClosedPorts;
use super::connections::Connections;
use super::measuring::Followed;
use super::trust::{TrustAction, TrustManager};
use crate::store::{Store, Written};

/// Interval for checking devices, and for retrying a disk that has failed a write.
const DISK_TICK: Duration = Duration::from_secs(5);
/// Maximum time between engine wake-ups, so that a lost timer cannot stall a node.
const LONGEST_SLEEP: Duration = Duration::from_secs(1);
/// Interval of the periodic check of certificates and keyrings.
const TRUST_TICK: Duration = Duration::from_secs(1);
/// Maximum members asked for the keyring at the same time.
const MAX_CONTACTS: usize = 4;
/// Maximum discovered local addresses that a joining node remembers until it is admitted.
const MAX_DISCOVERED: usize = 32;
/// The id of a write that only tests the disk. The engine never uses this id.
const DISK_CHECK: PersistId = PersistId(u64::MAX);

/// Why the driver stopped by itself. The node cannot run without it.
#[derive(Debug, Error)]
pub enum DriverError {
    #[error("{0} has ended unexpectedly")]
    Ended(&'static str),
    #[error(
        "a later start of this node (number {0}) was seen in the cluster: make sure that no copy of its data directory runs elsewhere, then start this daemon again"
    )]
    Superseded(u64),
    #[error("the runtimes are stuck: {0} commands are waiting")]
    Stuck(usize),
}

#[derive(Debug)]
pub(crate) struct Inbox {
    pub(crate) requests: mpsc::Receiver<Request>,
    pub(crate) datagrams: mpsc::Receiver<Datagram>,
    pub(crate) control: mpsc::Receiver<ControlEvent>,
    pub(crate) gate: mpsc::Receiver<TrustEvent>,
    pub(crate) runtime: mpsc::Receiver<RuntimeEvent>,
    pub(crate) written: mpsc::Receiver<Written>,
    pub(crate) offer: watch::Receiver<Offer>,
    pub(crate) reaches: watch::Receiver<Reaches>,
    pub(crate) connections: Connections,
    pub(crate) closed_ports: ClosedPorts,
}

#[derive(Debug)]
pub(crate) struct Outbox {
    pub(crate) datagrams: DatagramSender,
    pub(crate) control: Control,
    pub(crate) tunnel: dunlin_gossip::net::Tunnel,
    pub(crate) runtime: mpsc::Sender<RuntimeCommand>,
    pub(crate) store: Store,
    pub(crate) peer_requests: mpsc::Sender<PeerRequest>,
    pub(crate) streams: mpsc::Sender<IncomingStream>,
    pub(crate) routes: watch::Sender<Arc<RouteTable>>,
    pub(crate) followed: watch::Sender<Followed>,
    /// Whether any service asks for an identity.
    pub(crate) identities: watch::Sender<bool>,
    pub(crate) events: EventLog,
    pub(crate) vault: Arc<SecretVault>,
    pub(crate) authority: Arc<GateAuthority>,
    pub(crate) data_dir: PathBuf,
    pub(crate) sources: KnownSources,
    pub(crate) handovers: mpsc::Sender<handover::Task>,
}

/// Runs the engine and connects it to network, disk and runtimes.
pub(crate) struct Driver {
    engine: Engine,
    clock: Clock,
    inbox: Inbox,
    outbox: Outbox,
    proposals: proposals::Proposals,
    probes: JoinSet<(NodeId, bool)>,
    sources: Sources,
    /// The members at other sites, as reported last.
    remote: BTreeSet<NodeId>,
    disk_ok: bool,
    /// The host's devices, as reported last.
    devices: BTreeMap<String, u32>,
    call_limiter: CallLimiter,
    elsewhere: Elsewhere,
    trust_manager: TrustManager,
    /// Addresses discovered on the local network before this node was admitted.
    discovered: BTreeSet<SocketAddr>,
    knocked: Instant,
    /// Whether desired state changed since the trust manager last checked it.
    look: bool,
    numbers: ReplicaNumbers,
    ports: LastingPorts,
    /// The queue of outgoing alert messages.
    alerts: Option<mpsc::Sender<Message>>,
    offers: Option<mpsc::Sender<Numbered>>,
}

impl Driver {
    pub(super) fn new(
        engine: Engine,
        clock: Clock,
        inbox: Inbox,
        outbox: Outbox,
        trust_manager: TrustManager,
    ) -> Self {
        let sources = Sources::new(outbox.sources.clone());
        let mut driver = Self {
            engine,
            clock,
            inbox,
            outbox,
            proposals: proposals::Proposals::default(),
            probes: JoinSet::new(),
            sources,
            remote: BTreeSet::new(),
            disk_ok: true,
            devices: BTreeMap::new(),
            call_limiter: CallLimiter::default(),
            elsewhere: Elsewhere::default(),
            trust_manager,
            discovered: BTreeSet::new(),
            knocked: Instant::now(),
            look: true,
            numbers: ReplicaNumbers::new(dunlin_lb::publish::replica_listeners()),
            ports: LastingPorts::default(),
            alerts: None,
            offers: None,
        };
        // Publish the recovered routes at once: a DNS query may already be waiting for this daemon.
        driver.publish_routes();
        driver
    }

    /// Restores the ports that wake services which are scaled to zero.
    pub(super) fn remember(&mut self, ports: SavedPorts) {
        self.ports = LastingPorts::recovered(ports);
        self.publish_routes();
    }

    pub(super) fn notify_through(
        &mut self,
        alerts: mpsc::Sender<Message>,
        offers: mpsc::Sender<Numbered>,
    ) {
        self.offers = Some(offers);
        self.alerts = Some(alerts);
    }

    fn publish_routes(&mut self) {
        let mut table = self.engine.route_table();
        let now = self.clock.now().mono;
        self.ports.keep(&mut table, self.engine.desired(), now);
        self.numbers.assign(&mut table);
        self.outbox.routes.send_if_modified(|old| {
            let differs = **old != table;
            if differs {
                *old = Arc::new(table);
            }
            differs
        });
    }

    /// Runs until `stop` is cancelled or a part of the node exits. All pending writes are on disk when it returns.
    pub(crate) async fn run(
        mut self,
        first: Vec<Effect>,
        stop: CancellationToken,
    ) -> Result<(), DriverError> {
        let result = self.turn(first, &stop).await;
        self.probes.shutdown().await;
        // Joining the disk thread waits for its last fsync, so do it off the async workers.
        let mut store = self.outbox.store;
        if tokio::task::spawn_blocking(move || store.close())
            .await
            .is_err()
        {
            tracing::error!("closing the store panicked");
        }
        result
    }

    async fn turn(
        &mut self,
        first: Vec<Effect>,
        stop: &CancellationToken,
    ) -> Result<(), DriverError> {
        self.perform(first)?;
        let mut disk_tick = interval(DISK_TICK);
        disk_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut trust_tick = interval(TRUST_TICK);
        trust_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            while let Some(proposal) = self.proposals.pop(self.engine.desired()) {
                self.input(proposal)?;
            }
            self.look_at_desired()?;
            let due = self.due();
            tokio::select! {
                () = stop.cancelled() => return self.input(Input::Exit),
                request = self.inbox.requests.recv() => {
                    self.request(request.ok_or(DriverError::Ended("the API"))?)?;
                }
                datagram = self.inbox.datagrams.recv() => {
                    self.datagram(datagram.ok_or(DriverError::Ended("the membership socket"))?)?;
                }
                Ok(()) = self.inbox.reaches.changed() => self.paths_changed()?,
                event = self.inbox.control.recv() => {
                    self.control(event.ok_or(DriverError::Ended("the control plane"))?)?;
                }
                event = self.inbox.gate.recv() => {
                    let event = event.ok_or(DriverError::Ended("the gate"))?;
                    let actions = self.trust_manager.at_the_gate(event, wall_millis() / 1_000);
                    self.fulfil(actions)?;
                }
                _ = trust_tick.tick() => {
                    let desired = self.engine.desired();
                    let keyring = self.engine.advice().map(|advice| advice.keyring);
                    let actions = self.trust_manager.tick(desired, keyring, wall_millis() / 1_000);
                    self.fulfil(actions)?;
                    self.call_missed()?;
                    self.knock_again();
                }
                event = self.inbox.runtime.recv() => {
                    self.input(Input::Runtime(event.ok_or(DriverError::Ended("the runtimes"))?))?;
                }
                written = self.inbox.written.recv() => {
                    self.written(written.ok_or(DriverError::Ended("the disk thread"))?)?;
                }
                changed = self.inbox.offer.changed() => {
                    changed.map_err(|_closed| DriverError::Ended("the runtimes"))?;
                    self.host_changed()?;
                }
                Some(probe) = self.probes.join_next() => {
                    if let Ok((node, reachable)) = probe {
                        self.input(Input::ProbeDone { node, reachable })?;
                    }
                }
                _ = disk_tick.tick() => {
                    self.try_disk();
                    self.look_at_devices()?;
                }
                () = tokio::time::sleep_until(due) => self.time_has_passed()?,
            }
        }
    }

    fn datagram(&mut self, datagram: Datagram) -> Result<(), DriverError> {
        // Accept a datagram only if it names its authenticated sender.
        if datagram.is_stale() || membership::sender(&datagram.bytes) != Some(datagram.sender) {
            return Ok(());
        }
        let Datagram { from, bytes, .. } = datagram;
        if !datagram.tunnelled {
            self.sources
                .note(datagram.sender, from, &self.outbox.control);
        }
        self.input(Input::Datagram { from, bytes })
    }

    fn paths_changed(&mut self) -> Result<(), DriverError> {
        let reaches = self.inbox.reaches.borrow_and_update().clone();
        // A member without a path stays at its site.
        self.remote = (reaches.into_iter())
            .filter(|(node, reach)| match reach {
                Reach::Remote => true,
                Reach::Lost => self.remote.contains(node),
                Reach::Plain | Reach::Local => false,
            })
            .map(|(node, _)| node)
            .collect();
        self.input(Input::Remote(self.remote.clone()))
    }

    fn due(&self) -> Instant {
        let longest = Instant::now() + LONGEST_SLEEP;
        self.engine
            .poll_timeout()
            .map_or(longest, |mono| self.clock.instant(mono).min(longest))
    }

    /// Fires the engine's timer. First reports which draining replicas still have connections, so that the engine does
    /// not stop those yet.
    fn time_has_passed(&mut self) -> Result<(), DriverError> {
        let draining: BTreeSet<SlotId> = self.engine.draining().cloned().collect();
        if !draining.is_empty() {
            let in_use = self.inbox.connections.among(draining);
            self.input(Input::InUse(in_use))?;
        }
        self.look_at_ports()?;
        let now = self.clock.now().mono;
        if self.ports.poll_timeout().is_some_and(|due| due <= now) {
            self.publish_routes();
        }
        self.input(Input::Timeout)
    }

    /// Reports published ports that were closed or opened since the last check.
    fn look_at_ports(&mut self) -> Result<(), DriverError> {
        match self.inbox.closed_ports.changed() {
            Some(closed) => self.input(Input::ClosedPorts(closed)),
            None => Ok(()),
        }
    }

    fn request(&mut self, request: Request) -> Result<(), DriverError> {
        match request {
            Request::Propose(proposal) => {
                self.proposals.push(proposal);
                Ok(())
            }
            Request::Ask(question) => {
                self.look_at_ports()?;
                question(&self.engine);
                Ok(())
            }
            Request::Import(registers, reply) => {
                let id = self.proposals.expect(reply);
                self.input(Input::Import { id, registers })
            }
            Request::Unlock(secret, sealed) => {
                let item = self.engine.desired().items.secrets.get(&secret).cloned();
                self.perform(Vec::from_iter(item.map(|item| {
                    Effect::Secret(Order::Open {
                        secret,
                        item,
                        sealed: Some(sealed),
                    })
                })))
            }
            Request::Volume(event) => self.input(Input::Volume(event)),
            Request::Handover(change) => self.input(Input::Handover(change)),
            Request::Report(part) => self.input(Input::Report(part)),
            Request::Copies(copies) => self.input(Input::Copies(copies)),
            Request::Measured(samples) => self.input(Input::Measured(samples)),
            Request::Packets(facts) => self.input(Input::Packets(facts)),
            Request::Problems(problems) => self.input(Input::Problems(problems)),
            Request::Notified { id, delivered } => self.input(Input::Notified { id, delivered }),
            Request::Scheduled(answer) => self.input(Input::Scheduled(answer)),
            Request::Join(address) => self.input(Input::Join(address)),
            Request::Moved(address) => self.input(Input::Moved(address)),
            Request::Leave => self.input(Input::Leave),
            Request::Pause => self.input(Input::Pause),
            Request::Halt => self.input(Input::Halt),
        }
    }

    /// Applies membership changes from desired state.
    fn look_at_desired(&mut self) -> Result<(), DriverError> {
        self.outbox
            .authority
            .directory
            .follow(self.engine.desired());
        while std::mem::take(&mut self.look) {
            let desired = self.engine.desired();
            let actions = self.trust_manager.desired(desired, wall_millis() / 1_000);
            self.fulfil(actions)?;
        }
        Ok(())
    }

    fn fulfil(&mut self, actions: Vec<TrustAction>) -> Result<(), DriverError> {
        for action in actions {
            match action {
                TrustAction::Rules(rules) => self.input(Input::Rules(rules))?,
                TrustAction::Propose(command) => {
                    let id = self.proposals.new_id();
                    self.input(Input::Propose {
                        id,
                        commands: vec![command],
                        author: "dunlin".to_owned(),
                    })?;
                }
                TrustAction::Expel(node) => self.outbox.control.expel(node),
                TrustAction::Refused(node, reason) => self.input(Input::Refused(node, reason))?,
                TrustAction::Joined => {
                    for address in self.trust_manager.invited() {
                        self.input(Input::Admitted(address))?;
                    }
                    for address in std::mem::take(&mut self.discovered) {
                        self.input(Input::Seen(address))?;
                    }
                }
                TrustAction::AskForKeyring => {
                    let mut members = self.engine.members();
                    members.retain(|member| {
                        self.engine
                            .uplink()
                            .is_none_or(|uplink| uplink == member.id.node)
                    });
                    for member in members.iter().take(MAX_CONTACTS) {
                        self.outbox.control.knock(member.id.address);
                    }
                }
                TrustAction::Removed => {
                    self.input(Input::Removed)?;
                }
                TrustAction::Report { warning, text } => {
                    let event = Event {
                        warning,
                        text,
                        slot: None,
                        node: None,
                    };
                    record_event(&self.outbox.events, event);
                }
            }
        }
        Ok(())
    }

    fn control(&mut self, event: ControlEvent) -> Result<(), DriverError> {
        match event {
            ControlEvent::Connected(node) => self.input(Input::Connected(node)),
            ControlEvent::Disconnected(node) => self.input(Input::Disconnected(node)),
            ControlEvent::Unreachable { node, reason } => {
                tracing::debug!(%node, reason, "no connection");
                Ok(())
            }
            ControlEvent::Message { from, bytes, place } => {
                let used = self.input(Input::Message { from, bytes });
                drop(place);
                used
            }
            ControlEvent::RpcRequest { from, bytes, reply } => {
                // A full queue drops the reply sender, which the peer sees as a refusal.
                if self
                    .outbox
                    .peer_requests
                    .try_send(PeerRequest { from, bytes, reply })
                    .is_err()
                {
                    tracing::debug!(%from, "too many requests from peers");
                }
                Ok(())
            }
            ControlEvent::Stream { from, stream } => {
                let incoming = IncomingStream {
                    from: Some(from),
                    stream: Box::new(stream),
                };
                // Dropping the stream notifies the peer that opened it.
                if self.outbox.streams.try_send(incoming).is_err() {
                    tracing::debug!(%from, "too many streams from peers");
                }
                Ok(())
            }
            ControlEvent::Discovered { node, control } => self.discovered(node, control),
        }
    }

    fn written(&mut self, written: Written) -> Result<(), DriverError> {
        let ok = written.result.is_ok();
        if ok != self.disk_ok {
            self.disk_ok = ok;
            self.host_changed()?;
        }
        match (written.id, written.result) {
            (DISK_CHECK, _) => Ok(()),
            (id, Ok(())) => self.input(Input::Persisted(id)),
            (id, Err(reason)) => self.input(Input::PersistFailed { id, reason }),
        }
    }

    fn host_changed(&mut self) -> Result<(), DriverError> {
        let Offer {
            ignores_memory_limits: _,
            runtimes,
            engine,
            packets,
            notes: _,
        } = self.inbox.offer.borrow_and_update().clone();
        // First, since replicas start as soon as there is an engine.
        if let Some(packets) = packets {
            self.input(Input::Packets(packets))?;
        }
        self.input(Input::Host {
            runtimes,
            disk_ok: self.disk_ok,
            engine,
        })
    }

    /// Detects devices that are plugged in while the daemon runs, for services that wait for them.
    fn look_at_devices(&mut self) -> Result<(), DriverError> {
        let services = self.engine.desired().services.values();
        let options = services.filter_map(|service| service.spec.container.as_deref());
        let asked: BTreeSet<&str> = options.flat_map(ContainerOptions::device_paths).collect();
        let devices = host::devices(asked.into_iter());
        if self.devices != devices {
            self.devices.clone_from(&devices);
            self.input(Input::Devices(devices))?;
        }
        Ok(())
    }

    fn try_disk(&self) {
        if !self.disk_ok
            && let Err(reason) = self.outbox.store.persist(DISK_CHECK, Vec::new())
        {
            tracing::warn!(reason, "the disk still refuses writes");
        }
    }

    fn input(&mut self, input: Input) -> Result<(), DriverError> {
        let effects = self.engine.handle(input, self.clock.now());
        match self.engine.superseded() {
            // Drop the effects: they would be attributed to the later boot epoch.
            Some(boot) => {
                let me = self.engine.me();
                if let Some(twins) = Twins::of(&self.outbox.data_dir, me.node) {
                    twins.superseded(me, boot, self.engine.holds_lease(), self.clock.now());
                }
                Err(DriverError::Superseded(boot))
            }
            None => self.perform(effects),
        }
    }
}
