//! The composition root: builds a node in dependency order, binds before it serves, and stops the node in reverse
//! order.
//!
//! All checks that can fail run before anything is started, and their errors say what to do. After that, every task is
//! owned here, and a task that exits by itself stops the node.

mod asleep;
mod call_limiter;
mod closed;
mod connections;
mod direct;
mod driver;
mod finisher;
mod joining;
mod kernel_calls;
mod measuring;
mod memory;
mod naming;
mod own;
mod proxies;
mod proxy_threads;
mod publishing;
mod recovery;
mod roles;
mod setup;
mod trust;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_base::events::record_event;
use dunlin_base::host;
use dunlin_base::host::data_disk::{self, DiskError};
use dunlin_base::identity::{Identity, IdentityError};
use dunlin_core::hosts::lan::Consent;
use dunlin_core::io::{Effect, Event};
use dunlin_dns::{DnsServer, Suffix};
use dunlin_gossip::net::{NetError, NetTasks};
use dunlin_ingress::handover::Handover;
use dunlin_ingress::vips::Vips;
use dunlin_members::cluster::{Belonging, ClusterError};
use dunlin_members::upgrade::{Mode, probation};
use dunlin_members::{clones, rejoin};
use dunlin_monitor::{Monitor, alerts};
use dunlin_plugins::offers;
use dunlin_runtime::ooms::Kill;
use dunlin_runtime::secrets::{KeyWriter, SecretVault};
use dunlin_runtime::{OpenError, RuntimesError};
use dunlin_server::listener::{ApiServer, BindError};
use dunlin_server::remote::TlsError;
use dunlin_server::{Subjects, peers};
use dunlin_services::tags;
use dunlin_state::route::RouteTable;
use dunlin_trust::BadTicket;
use thiserror::Error;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use self::asleep::SleepersPorts;
use self::driver::Driver;
use self::joining::Joining;
use self::measuring::Measuring;
use self::proxies::Proxies;
use self::setup::BuiltNode;
use self::trust::CertificateWriter;
use crate::config::UpConfig;
use crate::store::{Store, StoreError};

pub use driver::DriverError;
pub use finisher::OpenConnections;

/// Timeout for stopping the node's parts. Workloads keep running and are adopted at the next start.
const SHUTDOWN: Duration = Duration::from_secs(5);

/// Why a node failed to start, or stopped by itself.
#[derive(Debug, Error)]
pub enum UpError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(
        "another host runs with this node's key, so this one stays out: empty its data directory to make it a node of its own; if the other host is off for good, remove {0}"
    )]
    Cloned(PathBuf),
    #[error(transparent)]
    Probation(#[from] probation::ProbationError),
    #[error("the cluster does not let this host in: {0}")]
    NotLetIn(String),
    #[error("cannot read the ticket from {path}: {source}")]
    TicketFile {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("this node neither belongs to a cluster nor has a ticket: join with a new ticket")]
    NoIdentity,
    /// The argument of `--join` is neither a ticket nor a file.
    #[error(
        "--join: there is no file {0}, and it is not a ticket either: a ticket starts with 'dunlin2-'; `dunlin ticket` on a member prints one"
    )]
    NoTicketFile(PathBuf),
    #[error(
        "--join: this ticket logs a user in and admits no host: `dunlin ticket` prints one for a host"
    )]
    TicketOfUser,
    #[error("--join: {0}")]
    Ticket(#[from] BadTicket),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Name(#[from] dunlin_state::model::BadName),
    #[error("cannot listen on UDP {address}: {source}; choose another --port or --advertise")]
    Bind {
        address: std::net::SocketAddr,
        source: std::io::Error,
    },
    #[error(transparent)]
    Api(#[from] BindError),
    #[error(transparent)]
    ApiTls(#[from] TlsError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The state file is intact, but its content is invalid.
    #[error(transparent)]
    State(#[from] dunlin_core::engine::StartError),
    #[error(transparent)]
    Runtimes(#[from] OpenError),
    #[error(transparent)]
    Net(#[from] NetError),
    #[error("--dns-suffix: {0}")]
    Suffix(#[from] dunlin_dns::BadSuffix),
    #[error(transparent)]
    Dns(#[from] dunlin_dns::BindError),
    #[error(transparent)]
    DnsServe(#[from] dunlin_dns::ServeError),
    #[error("cannot set up TLS for the HTTP proxy: {0}")]
    Certificates(String),
    #[error(transparent)]
    Vips(#[from] dunlin_ingress::vips::VipError),
    #[error(
        "cannot listen on UDP {address} for connections to replicas: {source}; choose another --port"
    )]
    BindNodeLink {
        address: std::net::SocketAddr,
        source: std::io::Error,
    },
    #[error(transparent)]
    NodeLink(#[from] dunlin_lb::proxy::node_link::NodeLinkSetupError),
    #[error(transparent)]
    Publish(#[from] dunlin_lb::PublishError),
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    RuntimeTask(#[from] RuntimesError),
    #[error("{0}")]
    Task(String),
    #[error("cannot listen for signals: {0}")]
    Signals(#[source] std::io::Error),
}

/// Runs a node until SIGTERM or SIGINT, or until it has left its cluster. Workloads keep running and are adopted at the
/// next start, except after leaving. Also returns the connections that may go on without the node.
pub async fn run(mut config: UpConfig) -> Result<(End, Option<OpenConnections>), UpError> {
    data_disk::check(&config.data_dir)?;
    if config.upgrades == Mode::OnTrial {
        probation::check_installed(&config.data_dir).await?;
    }
    let inherited = clones::separate(&config.data_dir)?.filter(|_| config.consent == Consent::None);
    let data_dir = config.data_dir.clone();
    let ticket = rejoin::prepare(&data_dir)?;
    let on_trial = ticket.is_some();
    if !on_trial && own::has_outdated_ticket(&config) {
        tracing::info!("the ticket is ignored: this node has joined with another one since");
        // Any ticket says that other members can supply a damaged state.
        (config.join, config.recover) = (None, true);
    }
    config.join = ticket.or(config.join).or(inherited);
    let ended = live(config, on_trial).await;
    let is_planned = rejoin::is_planned(&data_dir);
    match ended {
        Err(error @ UpError::Disk(_)) => Err(error),
        Ok((End::Left, _)) if is_planned => Ok((End::Restart, None)),
        Err(error) if on_trial && is_planned => {
            rejoin::go_back(&data_dir, &error)?;
            Ok((End::Restart, None))
        }
        ended => ended,
    }
}

pub enum End {
    Asked,
    Left,
    /// The caller must start the daemon again, for another cluster or name. That needs `exec`: connections that were
    /// being set up keep the ports of this process for seconds.
    Restart,
    /// The caller must run the trial of the new program.
    Upgrade,
}

/// Runs the node until it stops or leaves its cluster.
async fn live(config: UpConfig, on_trial: bool) -> Result<(End, Option<OpenConnections>), UpError> {
    let started = Instant::now();
    host::raise_descriptors();
    host::protect_from_oom();
    let mut terminate = signal(SignalKind::terminate()).map_err(UpError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(UpError::Signals)?;
    let data_dir = config.data_dir.clone();
    let disk_replaced = data_disk::replaced(data_dir.clone());
    let parts = setup::build(config, started).await?;
    let refusal = parts.refusal.clone();
    let belonging = parts.writer.belonging.clone();
    let mut node = Node::start(parts, &data_dir);
    let members = &node.subjects.members;
    let [left, renamed, upgrading] =
        [&members.left, &members.renamed, &members.upgrading].map(Clone::clone);
    let result = tokio::select! {
        _ = terminate.recv() => Ok((End::Asked, "stop requested; workloads go on running")),
        _ = interrupt.recv() => Ok((End::Asked, "interrupted; workloads go on running")),
        () = left.cancelled() => Ok((End::Left, "left the cluster")),
        () = renamed.cancelled() => Ok((End::Restart, "the node takes another name")),
        () = upgrading.cancelled() => Ok((End::Upgrade, "upgrading; workloads go on running")),
        error = probation::outdated_members(members.clone()) => Err(error.into()),
        reason = refused(refusal) => Err(UpError::NotLetIn(reason)),
        reason = rejoin::in_vain(on_trial, data_dir.clone(), belonging) => Err(UpError::NotLetIn(reason)),
        // An orderly stop would write this node's files among those of the other disk.
        error = disk_replaced => return Err(error.into()),
        never = node.vips.keep() => match never {},
        error = node.failed() => Err(error),
    };
    match &result {
        Ok((_, reason)) => tracing::info!("stopping: {reason}"),
        // The CLI prints this error.
        Err(UpError::NotLetIn(_)) => {}
        Err(error) => tracing::error!(%error, "stopping"),
    }
    let engine = &node.subjects.members.engine;
    if result.is_ok()
        && engine
            .ask(|engine| engine.is_halting())
            .await
            .unwrap_or(false)
    {
        node.handover.forgo();
    }
    let open = node.shutdown().await;
    let has_left = left.is_cancelled();
    // When switching clusters, keep the old state in case the new cluster refuses the node.
    if has_left && !rejoin::is_planned(&data_dir) {
        // Nothing of this cluster may leak into the next one that this node joins.
        Store::forget(&data_dir)?;
        Belonging::forget(&data_dir)?;
        SecretVault::forget(&data_dir).map_err(IdentityError::from)?;
        dunlin_ingress::http_proxy::forget(&data_dir)?;
        Monitor::forget(&data_dir);
        dunlin_runtime::forget_logs(&data_dir);
        SleepersPorts::forget(&data_dir);
    }
    result.map(|(end, _)| (if has_left { End::Left } else { end }, open))
}

/// Waits until this node's ticket has been definitively refused.
async fn refused(mut refusal: watch::Receiver<Option<String>>) -> String {
    let known = refusal.wait_for(Option::is_some).await;
    match known.ok().and_then(|known| known.clone()) {
        Some(reason) => reason,
        // The sender is gone, so the node is already stopping.
        None => std::future::pending().await,
    }
}

/// The result of a task: its name, or the error that ended it.
type Part = Result<&'static str, UpError>;

struct Node {
    subjects: Arc<Subjects>,
    /// The tasks that serve users, applications and other nodes.
    tasks: JoinSet<Part>,
    proxies: Proxies,
    /// The tasks of the engine and the runtimes.
    engine: JoinSet<Part>,
    net: NetTasks,
    stop_api: CancellationToken,
    stop_driver: CancellationToken,
    stop_rest: CancellationToken,
    vips: Vips,
    handover: Arc<Handover>,
    /// Keeps other daemons out of the data directory.
    identity: Identity,
}

fn spawn_dns(
    tasks: &mut JoinSet<Part>,
    dns: Option<(DnsServer, Suffix)>,
    routes: &watch::Receiver<Arc<RouteTable>>,
    stop: &CancellationToken,
) {
    if let Some((server, suffix)) = dns {
        let (routes, stop) = (routes.clone(), stop.clone());
        tasks.spawn(async move {
            server.serve(routes, suffix, stop).await?;
            Ok("the DNS server")
        });
    }
}

fn spawn_engine(
    driver: Driver,
    first: Vec<Effect>,
    runtimes: impl Future<Output = Result<(), RuntimesError>> + Send + 'static,
    routes: watch::Receiver<Arc<RouteTable>>,
    stop: CancellationToken,
) -> JoinSet<Part> {
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        // Keep a receiver, so that the channel stays open while the table has no other reader.
        let _routes = routes;
        driver.run(first, stop).await?;
        Ok("the engine")
    });
    // Ends when the engine drops its end of the commands.
    tasks.spawn(async move {
        runtimes.await?;
        Ok("the runtimes")
    });
    tasks
}

/// Gives the driver the saved ports of sleeping services, and returns the task that keeps them on disk.
fn keep_ports(
    data_dir: &Path,
    driver: &mut Driver,
    routes: &watch::Receiver<Arc<RouteTable>>,
    stop: &CancellationToken,
) -> impl Future<Output = ()> + use<> {
    let sleepers = SleepersPorts::open(data_dir);
    driver.remember(sleepers.saved().clone());
    sleepers.run(routes.clone(), stop.clone())
}

/// Returns the background work that records events and resource usage, and sends alerts and offers.
fn notify(
    context: &Monitor,
    driver: &mut Driver,
    stop: &CancellationToken,
) -> impl Future<Output = ()> + use<> {
    let (alerts, messages) = mpsc::channel(alerts::QUEUE);
    let (to_schedulers, offers) = mpsc::channel(offers::QUEUE);
    driver.notify_through(alerts, to_schedulers);
    let (context, stop) = (context.clone(), stop.clone());
    async move {
        let sending = alerts::send_all(context.clone(), messages, stop.clone());
        let offering = stop
            .clone()
            .run_until_cancelled_owned(offers::send_all(&context.plugins, offers));
        tokio::join!(sending, offering, context.run(stop));
    }
}

/// Gets and renews the certificates of services until `stop` is cancelled.
fn keep_identities(
    context: &dunlin_base::Context,
    (suffix, used): (String, watch::Receiver<bool>),
    stop: &CancellationToken,
) -> impl Future<Output = Option<()>> + use<> {
    let task = dunlin_ingress::identities::run(context.clone(), suffix, used);
    stop.clone().run_until_cancelled_owned(Box::pin(task))
}

/// Runs the node's background tasks until `stop` is cancelled.
async fn watch_and_keep(
    (joining, measuring): (Joining, Measuring),
    (writer, key_writer): (CertificateWriter, KeyWriter),
    notifying: impl Future<Output = ()>,
    ports: impl Future<Output = ()>,
    stop: CancellationToken,
) {
    tokio::join!(
        joining.run(stop.clone()),
        measuring.run(stop.clone()),
        writer.run(stop.clone()),
        key_writer.run(stop.clone()),
        notifying,
        ports,
        memory::give_back(stop),
    );
}

/// The work that changes what the whole cluster runs, which a leaf knows only in part.
async fn serve_cluster(subjects: &Subjects, stop: &CancellationToken) {
    let services = &subjects.services;
    if !services.engine.is_leaf().await {
        tokio::join!(
            stop.run_until_cancelled(Box::pin(dunlin_docker::migration::run(&subjects.docker))),
            tags::follow(services.clone(), stop.clone()),
            dunlin_services::git::follow(services.clone(), stop.clone()),
            stop.run_until_cancelled(Box::pin(dunlin_services::projects::automatic::roll_back(
                services
            ))),
            stop.run_until_cancelled(Box::pin(dunlin_services::helpers::renew(services))),
            stop.run_until_cancelled(Box::pin(dunlin_services::one_off::leftovers::remove(
                services
            ))),
            stop.run_until_cancelled(Box::pin(dunlin_services::projects::merger::run(services))),
        );
    }
}

fn run_subjects(
    subjects: Arc<Subjects>,
    queues: setup::Queues,
    stop: CancellationToken,
) -> impl Future<Output = Part> {
    let resumed = subjects.services.resume();
    async move {
        let services = &subjects.services;
        tokio::join!(
            stop.clone().run_until_cancelled_owned(resumed),
            services.data.run(queues.moves, stop.clone()),
            services.images.run(stop.clone()),
            Box::pin(subjects.members.run(stop.clone())),
            Box::pin(serve_cluster(&subjects, &stop)),
            peers::serve(
                Arc::clone(&subjects),
                queues.questions,
                queues.streams,
                stop.clone()
            )
        );
        Ok("the server for peers' requests")
    }
}

impl Node {
    fn start(parts: BuiltNode, data_dir: &Path) -> Self {
        let BuiltNode {
            subjects,
            api,
            mut driver,
            first,
            runtimes,
            commands,
            events,
            queues,
            joining,
            writer,
            key_writer,
            measuring,
            identities,
            net,
            routes,
            dns,
            proxies,
            vips,
            handover,
            identity,
            refusal: _,
        } = parts;
        let [stop_api, stop_driver, stop_rest] = std::array::from_fn(|_| CancellationToken::new());
        let mut tasks = JoinSet::new();
        spawn_dns(&mut tasks, dns, &routes, &stop_rest);
        let ports = keep_ports(data_dir, &mut driver, &routes, &stop_rest);
        let context = &subjects.monitor;
        let notifying = notify(context, &mut driver, &stop_rest);
        let (events_shown, stop) = (context.events.clone(), stop_rest.clone());
        let record = move |kill| record_event(&events_shown, warning_of(kill));
        let (handle, told) = (context.runtimes.clone(), events.downgrade());
        let ooms = dunlin_runtime::ooms::watch(data_dir.to_owned(), handle, record, told, stop);
        let own = (context.node, &context.traffic);
        let proxies = Proxies::start(proxies, own, &mut tasks, &stop_rest);
        tasks.spawn(kernel_calls::run(&subjects, &routes, &stop_rest));
        tasks.spawn(direct::run(&subjects, &routes, &stop_rest));
        let runtimes = async move { runtimes.run(commands, events).await };
        let engine = spawn_engine(driver, first, runtimes, routes, stop_driver.clone());
        let running = run_subjects(Arc::clone(&subjects), queues, stop_rest.clone());
        tasks.spawn(running);
        let identities = keep_identities(context, identities, &stop_rest);
        let stop = stop_rest.clone();
        tasks.spawn(async move {
            let writers = (writer, key_writer);
            let kept = watch_and_keep((joining, measuring), writers, notifying, ports, stop);
            tokio::join!(kept, ooms, identities);
            Ok("the watcher of members or load, or a manager of certificates, keys or memory")
        });
        let (stop, served) = (stop_api.clone(), Arc::clone(&subjects));
        tasks.spawn(async move {
            ApiServer::serve(api, served, stop).await?;
            Ok("the API")
        });
        Self {
            subjects,
            tasks,
            proxies,
            engine,
            net,
            stop_api,
            stop_driver,
            stop_rest,
            vips,
            handover,
            identity,
        }
    }

    /// Waits until a task fails; none ends normally while the node runs.
    async fn failed(&mut self) -> UpError {
        let ended = tokio::select! {
            ended = self.tasks.join_next() => ended,
            ended = self.proxies.tasks.join_next() => ended,
            ended = self.engine.join_next() => ended,
            ended = self.net.ended() => return match ended {
                Ok(part) => UpError::Task(format!("the {part} ended unexpectedly")),
                Err(panic) => UpError::Task(format!("a network task failed: {panic}")),
            },
        };
        match ended {
            // Other tasks end with the engine, and may be noticed before it.
            Some(Ok(Ok(part))) => {
                match tokio::time::timeout(Duration::from_millis(200), self.engine.join_next())
                    .await
                {
                    Ok(Some(Ok(Err(error)))) => error,
                    _ => UpError::Task(format!("{part} ended unexpectedly")),
                }
            }
            Some(Ok(Err(error))) => error,
            Some(Err(panic)) => UpError::Task(format!("a task of the node failed: {panic}")),
            None => UpError::Task("all tasks ended unexpectedly".to_owned()),
        }
    }

    /// Stops in order: first new requests, then the engine once everything is on disk, then the network.
    async fn shutdown(mut self) -> Option<OpenConnections> {
        self.identity.end();
        self.stop_api.cancel();
        if self.subjects.members.left.is_cancelled() {
            // Give the leave datagrams time to go out. Otherwise peers would have to detect the failure by timeout.
            tokio::time::sleep(setup::GOODBYE).await;
            self.stop_driver.cancel();
        }
        self.stop_rest.cancel();
        let others = end("connections or background tasks", &mut self.tasks);
        tokio::join!(others, self.proxies.drain(&self.handover));
        // Peers reschedule the replicas of a silent node, so the engine keeps running until connections have drained.
        self.stop_driver.cancel();
        end("the engine or the runtimes", &mut self.engine).await;
        self.subjects.monitor.events.flush().await;
        if !self.net.shutdown().await {
            tracing::warn!("the network did not stop in time and was cut off");
        }
        // After a handover the holder cleans up instead, if no new daemon takes over.
        if !self.handover.is_done() {
            // Only one daemon per host owns the routes and the rules that go with them.
            if self.vips.has_routes() {
                dunlin_runtime::forget_rules().await;
            }
            self.vips.release().await;
        }
        self.proxies.rest(&self.handover, self.identity).await
    }
}

async fn end(what: &str, tasks: &mut JoinSet<Part>) {
    let ended = async {
        while let Some(ended) = tasks.join_next().await {
            report(ended);
        }
    };
    if tokio::time::timeout(SHUTDOWN, ended).await.is_err() {
        tracing::warn!("{what} did not stop in time and were cut off");
        tasks.shutdown().await;
    }
}

fn report(ended: Result<Part, JoinError>) {
    match ended {
        Ok(Ok(_part)) => {}
        Ok(Err(error)) => tracing::warn!(%error, "a part failed while it stopped"),
        Err(panic) => tracing::error!("a task of the node failed: {panic}"),
    }
}

fn warning_of(kill: Kill) -> Event {
    Event {
        warning: true,
        text: kill.text,
        slot: Some(kill.slot),
        node: None,
    }
}
