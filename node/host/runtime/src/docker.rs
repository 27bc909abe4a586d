//! Runs replicas as containers of Docker (20.10 or newer) or Podman, through the Docker API.
//!
//! The container engine is the source of truth: each container has labels for its cluster, node and attempt, so this
//! runtime stores nothing itself. It only touches containers that have both this cluster's and this node's label. The
//! engine restarts nothing (restart policy `no`), because Dunlin decides when and where to restart.
//!
//! The runtime learns of exits from the engine's event stream. After losing the stream, it opens a new one and lists
//! all containers again, so that no exit is missed. While the engine does not respond, the runtime draws no
//! conclusions, because containers may keep running without it.
//!
//! A replica gets `DUNLIN_PORT_<port>` as in the process runtime (here the values are the specification's own ports),
//! and its volumes at the specified paths. Networks are bridges ([`bridges`]), and a connection's source address
//! identifies the replica ([`sources`]).
//!
//! Data that a replica writes is not lost: its later attempts reuse its container ([`previous`]), and volumes are
//! directories that Dunlin manages ([`volumes`]), including volumes that only the image declares ([`image_volumes`]).

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerInspectResponse, ContainerSummary};
use bollard::query_parameters::ListContainersOptions;
use dunlin_state::model::{self, ServiceKey, ServiceSpec, SlotId};
use dunlin_workloads::{Workload, WorkloadId};
use futures::future::{BoxFuture, FutureExt as _};
use tokio::sync::{Mutex, Notify, Semaphore, broadcast, watch};

use super::exec::{ExecOrder, ExecStdio};
use super::execute::{Executed, NoResult};
use super::files::Files;
use super::logs::{LogChunk, LogError, LogQuery};
use super::ooms::OomKills;
use super::outputs::OutputFiles;
use super::select::Choice;
use super::usage::Usage;
use super::{Found, Live, Resolver, Runtime, RuntimesConfig, StartContext, StartError, VolumeRoot};
use crate::deadline::Deadline;
use crate::network::translation::Translation;
use crate::network::{marks, rules};
use crate::supervisor::freezer::Target;

mod adopt;
mod attach;
mod bridges;
mod certain;
mod clients;
mod connect;
mod copy;
mod create;
mod direct;
mod drivers;
mod exec;
mod execute;
mod fence;
mod filters;
mod follow;
mod foreign;
mod freeze;
mod front;
mod gateway_dns;
mod gateways;
mod given_names;
mod gpus;
mod guard;
mod health;
mod hooks;
mod image_volumes;
pub(super) mod images;
mod join;
mod keeper;
mod kept;
pub(super) mod listening;
mod log_driver;
mod log_files;
mod log_frames;
mod lost;
mod migration;
mod mount_test;
mod mounted_file;
mod naming;
mod networks;
mod oom;
mod options;
mod outside_stop;
mod pod;
mod podman;
mod prepare;
mod previous;
mod reach;
mod read_log;
mod resize;
mod resolv;
mod restarted;
mod segments;
mod selinux;
mod setting;
mod sources;
pub(crate) mod stale_mounts;
mod start;
mod stop;
mod streams;
mod subnets;
mod translation;
mod trial;
mod usage;
mod volumes;
mod waiters;

use bridges::Bridges;
use clients::Clients;
use connect::Places;
use fence::Fences;
pub use filters::WeakRuntimes;
use health::ImageChecks;
use images::Images;
use lost::LostRules;
pub use lost::RoutingRules;
pub use mount_test::HIDDEN_ADVICE;
use mount_test::MountTest;
use naming::Owner;
use networks::Networks;
use reach::Reach;
use restarted::Restarted;
use sources::Sources;
pub use subnets::MemberAddresses;
use waiters::Waiters;

/// Number of containers that are created and started concurrently, per CPU and in total. A start keeps a CPU busy for
/// about 0.1 s, and occasionally waits for a kernel lock. On a 2-core host, 30 containers took equally long at a
/// concurrency of 5, 8 and 16, and a fifth longer all at once. Three engines sharing that host were 4 % faster at 5
/// than at 10.
const STARTS_PER_CPU: usize = 2;
/// Even on a single slow CPU, one hung start must not block all others.
const MIN_PARALLEL_STARTS: usize = 4;
const MAX_PARALLEL_STARTS: usize = 16;

/// Retry interval for a container that is between two states. Podman takes a fraction of a second to clean up after a
/// container.
const BETWEEN_STATES: Duration = Duration::from_millis(100);
/// Number of tries for a container that is between two states, before the request fails.
const BETWEEN_STATES_TRIES: usize = 50;

#[derive(Debug, Clone)]
struct Engine {
    client: Docker,
    /// Address of the engine's socket.
    place: String,
    /// Such as `20.10.24`.
    version: String,
    /// Whether containers have no address that this host can reach.
    rootless: bool,
    is_podman: bool,
    limits_memory: bool,
    has_selinux: bool,
    /// Whether the engine may be on another host, with a different file system.
    remote: bool,
    /// Its `default-address-pools`.
    pools: Vec<model::Cidr>,
    default_log: log_driver::DefaultLog,
    given_names: given_names::GivenNames,
}

/// The Docker runtime of a node. The engine itself may stop and start at any time.
pub(super) struct DockerRuntime {
    inner: Arc<Inner>,
}

struct Inner {
    owner: Owner,
    places: Places,
    host_address: IpAddr,
    resolver: Option<Resolver>,
    files: Files,
    outputs: OutputFiles,
    volumes: VolumeRoot,
    networks: Networks,
    image_checks: ImageChecks,
    sources: Sources,
    clients: Clients,
    reach: Reach,
    mount_test: MountTest,
    lost: LostRules,
    bridges: Bridges,
    engine: watch::Sender<Option<Engine>>,
    waiters: Waiters,
    /// Notified when there may be containers that the daemon does not know of.
    strays: Notify,
    /// Notified when the engine failed to report a container's end.
    doubts: Notify,
    /// Notified when a container was removed, because it may have been the last one in its networks.
    removals: Notify,
    starts: Semaphore,
    images: Images,
    restarted: Restarted,
    given_names: given_names::GivenNames,
    filters: filters::Filters,
    oom_kills: OomKills,
    fences: Fences,
    pods: pod::Pods,
    partners: join::Partners,
    /// Announces containers that are being stopped because one that they have joined has ended.
    detached: broadcast::Sender<String>,
    front: front::Front,
    /// Held while GPUs are chosen for a container.
    gpus: Mutex<()>,
    guarding: guard::Guarding,
    translation: Translation,
}

impl Engine {
    /// Inspects a container. While a container stops, Podman reports states that Docker does not have and the response
    /// cannot be parsed. That error is transient.
    async fn inspect(&self, container: &str) -> Result<ContainerInspectResponse, Error> {
        patiently(|| self.client.inspect_container(container, None)).await
    }

    /// Lists all containers with these labels, running or not. Those with [given names](given_names) have their attempts'.
    async fn list(
        &self,
        filters: &HashMap<String, Vec<String>>,
    ) -> Result<Vec<ContainerSummary>, Error> {
        let options = ListContainersOptions {
            all: true,
            filters: Some(filters.clone()),
            ..ListContainersOptions::default()
        };
        let mut list = patiently(|| self.client.list_containers(Some(options.clone()))).await?;
        for container in &mut list {
            let id = container.id.as_deref().unwrap_or_default();
            if let Some(name) = self.given_names.attempt_of(id) {
                container.names = Some(vec![name]);
            }
        }
        Ok(list)
    }
}

async fn patiently<T, F>(ask: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    for _ in 1..BETWEEN_STATES_TRIES {
        match ask().await {
            Err(Error::JsonDataError { .. }) => {
                tokio::time::sleep(BETWEEN_STATES).await;
            }
            answer => return answer,
        }
    }
    ask().await
}

fn parallel_starts() -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
    (STARTS_PER_CPU * cpus + 1).clamp(MIN_PARALLEL_STARTS, MAX_PARALLEL_STARTS)
}

impl DockerRuntime {
    /// Looks for an engine once.
    pub(super) async fn open(config: &RuntimesConfig, files: Files) -> Self {
        let places = Places::new(config);
        let engine = places.connect(connect::AT_START, false).await;
        let opened = Self {
            inner: Arc::new(Inner {
                owner: Owner::new(&config.cluster, config.node),
                given_names: places.given_names.clone(),
                filters: filters::Filters::default(),
                places,
                host_address: config.bound.reached_at(),
                resolver: config.resolver.clone(),
                pods: pod::Pods::new(&config.data_dir, &files),
                partners: join::Partners::default(),
                detached: broadcast::Sender::new(256),
                files,
                outputs: OutputFiles::below(&config.data_dir),
                volumes: VolumeRoot::below(&config.data_dir),
                networks: Networks::default(),
                image_checks: ImageChecks::default(),
                sources: Sources::default(),
                clients: Clients::new(config.transparent.clone()),
                reach: Reach::default(),
                mount_test: MountTest::default(),
                lost: LostRules::default(),
                bridges: Bridges::default(),
                engine: watch::Sender::new(engine),
                waiters: Waiters::default(),
                strays: Notify::new(),
                doubts: Notify::new(),
                removals: Notify::new(),
                starts: Semaphore::new(parallel_starts()),
                images: Images::new(config),
                restarted: Restarted::read(&config.data_dir),
                oom_kills: OomKills::default(),
                fences: Fences::new(&config.supervisor_command, &config.data_dir),
                front: front::Front::default(),
                gpus: Mutex::default(),
                guarding: guard::Guarding::new(&config.data_dir),
                translation: Translation::new(&config.data_dir),
            }),
        };
        // Load the networks before any container connects, so that its source address can be identified.
        if let Some(engine) = opened.inner.client() {
            opened.inner.networks.list(&engine).await;
            opened.inner.open_firewall(&engine).await;
            opened.inner.read_filters().await;
        }
        opened
    }

    /// Sets the source of the cluster members' addresses, which no local network may overlap.
    pub(super) fn spare_members(&self, members: Arc<dyn MemberAddresses>) {
        // Set only once, at startup.
        let _set = self.inner.bridges.members.set(members);
    }

    pub(super) async fn rules(&self) -> RoutingRules {
        self.inner.rules().await
    }

    /// Whether containers may run that the last adoption could not list.
    pub(super) fn may_hide_containers(&self) -> bool {
        self.inner.places.was_used() && !self.inner.waiters.is_listed()
    }

    pub(super) fn ignores_memory_limits(&self) -> bool {
        self.inner
            .client()
            .is_some_and(|engine| !engine.limits_memory)
    }

    pub(super) fn version(&self) -> Option<String> {
        let engine = self.inner.engine.borrow();
        engine.as_ref().map(|engine| engine.version.clone())
    }

    /// The replicas that have survived out-of-memory kills since the last call, with the number of killed processes.
    /// For replicas that exited, the exit event reports the cause.
    pub(super) async fn oom_kills(&self) -> BTreeMap<SlotId, u64> {
        let mut reported = BTreeMap::new();
        for (container, (slot, count)) in self.inner.oom_kills.take() {
            if self.inner.waiters.has(&container) && self.inner.goes_on(&container).await {
                reported.insert(slot, count);
            }
        }
        reported
    }

    /// Whether an address belongs to a container on this host.
    pub(super) fn has_container(&self, address: IpAddr) -> bool {
        self.inner.networks.contain(address)
    }

    /// Whether the engine answers, but has not listed its networks yet. Any address may then be a container's.
    pub(super) fn lacks_networks(&self) -> bool {
        !self.inner.networks.are_known() && self.inner.engine.borrow().is_some()
    }

    /// The networks of the replica with this container address, if the address is recorded.
    pub(super) fn source(&self, address: IpAddr) -> Option<Arc<model::Networks>> {
        self.inner.sources.get(address)
    }

    /// Like `source`, but also looks up a container address that is not recorded yet.
    pub(super) fn find_source(
        &self,
        address: IpAddr,
    ) -> BoxFuture<'_, Option<Arc<model::Networks>>> {
        self.inner.source(address).boxed()
    }

    /// Like `find_source`, for a service with `callers`, which refuses an address that is not found.
    pub(super) fn find_caller(
        &self,
        address: IpAddr,
    ) -> BoxFuture<'_, Option<Arc<model::Networks>>> {
        self.inner.caller(address).boxed()
    }

    /// Completes when an engine has appeared or disappeared, or the host uses other subnets or filters.
    pub(super) fn changes(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut engine = self.inner.engine.subscribe();
        let mut taken = self.inner.networks.taken.subscribe();
        let mut filters = self.inner.filters.found.subscribe();
        async move {
            // The senders live as long as the runtime.
            tokio::select! {
                _ = engine.changed() => {}
                _ = taken.changed() => {}
                _ = filters.changed() => {}
            }
        }
    }

    /// Marks this attempt's container for removal, so that no later start reuses it.
    pub(super) fn doom(&self, id: &WorkloadId) {
        let name = self.inner.owner.name(id);
        self.inner.waiters.set_doomed(&name, true);
    }

    /// Completes when the containers from an earlier run of the daemon must be listed again: an engine that was
    /// unavailable at startup has appeared, or there are containers that no attempt is watching.
    pub(super) fn strays(&self) -> impl Future<Output = ()> + Send + 'static {
        let inner = Arc::clone(&self.inner);
        async move { inner.strays.notified().await }
    }

    /// Signals that a container has exited without an event from the engine, which may be hung.
    pub(super) fn doubt(&self) {
        self.inner.doubts.notify_one();
    }

    /// Completes when the engine should have reported an exit that has just happened.
    pub(super) fn silence(&self) -> BoxFuture<'static, ()> {
        let inner = Arc::clone(&self.inner);
        async move { inner.silence().await }.boxed()
    }

    /// Follows the engine forever: its events, its outages and its recoveries.
    pub(super) fn follow(&self) -> impl Future<Output = ()> + Send + 'static {
        self.inner.clone().follow()
    }
}

pub use connect::engines_of_users;

/// Removes the host rules that serve this daemon's proxies. Called when the daemon shuts down.
pub async fn forget_rules() {
    reach::close_firewall().await;
    marks::keep(&std::collections::BTreeSet::new()).await;
    if let Err(error) = rules::keep_returns(&std::collections::BTreeSet::new()).await {
        tracing::debug!(%error, "rules for the answers of replicas are left");
    }
}

impl Inner {
    fn client(&self) -> Option<Engine> {
        self.engine.borrow().clone()
    }

    /// Waits until an engine answers.
    async fn any_engine(&self) -> Option<Engine> {
        let mut engine = self.engine.subscribe();
        let there = engine.wait_for(Option::is_some).await;
        // The sender lives as long as `self`.
        there.ok()?.clone()
    }
}

impl Runtime for DockerRuntime {
    fn choice(&self) -> Choice {
        Choice::Docker
    }

    fn adopt(&self) -> BoxFuture<'_, Vec<Found>> {
        self.inner.clone().adopt().boxed()
    }

    fn fetch<'a>(
        &'a self,
        workload: &'a Workload,
        context: StartContext<'a>,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        match workload.spec.pod {
            Some(_) => self.inner.bring_pod(workload, context).boxed(),
            None => self.inner.bring(workload, context).boxed(),
        }
    }

    fn expect<'a>(
        &'a self,
        workload: &'a Workload,
        context: StartContext<'a>,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        self.inner.expect(workload, context).boxed()
    }

    fn make<'a>(
        &'a self,
        workload: &'a Workload,
        context: StartContext<'a>,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        self.inner.make_ready(workload, context).boxed()
    }

    fn start<'a>(
        &'a self,
        workload: &'a Workload,
        context: StartContext<'a>,
    ) -> BoxFuture<'a, Result<Live, StartError>> {
        let started = match workload.spec.pod {
            Some(_) => self.inner.start_pod(workload, context).boxed(),
            None => self.inner.clone().start(workload, context).boxed(),
        };
        Box::pin(async {
            match started.await {
                Err(error) => Err(self.inner.explain(error).await),
                live => live,
            }
        })
    }

    fn stop<'a>(
        &'a self,
        id: &'a WorkloadId,
        signal: Option<String>,
        grace_ms: u64,
    ) -> BoxFuture<'a, ()> {
        self.inner.pods.note_stop(id, grace_ms);
        self.inner.clone().stop(id, signal, grace_ms).boxed()
    }

    fn extend<'a>(&'a self, id: &'a WorkloadId, dead_by: Deadline) -> BoxFuture<'a, ()> {
        self.inner.fence(id, dead_by).boxed()
    }

    fn resize<'a>(
        &'a self,
        id: &'a WorkloadId,
        revision: &'a str,
        spec: &'a ServiceSpec,
    ) -> BoxFuture<'a, Result<(), String>> {
        self.inner.resize(id, revision, spec).boxed()
    }

    fn notify<'a>(&'a self, id: &'a WorkloadId, signal: &'a str) -> BoxFuture<'a, ()> {
        self.inner.notify(id, signal).boxed()
    }

    fn remove<'a>(&'a self, id: &'a WorkloadId) -> BoxFuture<'a, ()> {
        self.inner.clone().remove(id).boxed()
    }

    fn target<'a>(&'a self, id: &'a WorkloadId) -> BoxFuture<'a, Option<Result<Target, String>>> {
        self.inner.target(id).boxed()
    }

    fn execute<'a>(
        &'a self,
        id: &'a WorkloadId,
        command: &'a [String],
        limit: Duration,
    ) -> BoxFuture<'a, Option<Result<Executed, NoResult>>> {
        self.inner.execute(id, command, limit).boxed()
    }

    fn forget_volume<'a>(&'a self, volume: &'a model::VolumeId) -> BoxFuture<'a, ()> {
        self.inner.forget_volume(volume).boxed()
    }

    fn exec<'a>(
        &'a self,
        id: &'a WorkloadId,
        order: &'a ExecOrder,
        stdio: &'a mut ExecStdio,
    ) -> BoxFuture<'a, Option<Result<i32, String>>> {
        self.inner.exec(id, order, stdio).boxed()
    }

    fn usage<'a>(&'a self, id: &'a WorkloadId) -> BoxFuture<'a, Option<Result<Usage, String>>> {
        self.inner.usage(id).boxed()
    }

    fn replaced<'a>(&'a self, service: &'a ServiceKey) -> BoxFuture<'a, Vec<WorkloadId>> {
        self.inner.replaced(service).boxed()
    }

    fn logs<'a>(
        &'a self,
        query: &'a LogQuery,
    ) -> BoxFuture<'a, Result<Option<LogChunk>, LogError>> {
        self.inner.clone().read_log(query).boxed()
    }
}
