//! Builds the parts of a node in dependency order.

mod listeners;
mod tunnel;

use std::net::{SocketAddr, UdpSocket};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_api::DnsStatus;
use dunlin_base::Context;
use dunlin_base::clock::Clock;
use dunlin_base::context::NodeInfo;
use dunlin_base::events::EventLog;
use dunlin_base::gate::GateAuthority;
use dunlin_base::handle::{EngineHandle, Request};
use dunlin_base::identity::Identity;
use dunlin_base::sources::KnownSources;
use dunlin_base::streams::{IncomingStream, Streams};
use dunlin_clients::Transparent;
use dunlin_core::engine::Engine;
use dunlin_core::handover::Task;
use dunlin_core::io::{Effect, RuntimeCommand, RuntimeEvent};
use dunlin_dns::{DnsServer, Suffix};
use dunlin_gossip::net::{
    ControlEvent, Datagram, Net, NetConfig, NetTasks, NodeSeed, TrustEvent, Tunnel,
};
use dunlin_ingress::Traffic;
use dunlin_ingress::carriers::Carriers;
use dunlin_ingress::handover::{self, Handover};
use dunlin_ingress::vips::{Owner, Vips};
use dunlin_lb::publish::Sockets;
use dunlin_members::{Members, rejoin};
use dunlin_monitor::Monitor;
use dunlin_runtime::secrets::{KeyWriter, SecretVault};
use dunlin_runtime::{Runtimes, RuntimesConfig, RuntimesHandle, supervisor};
use dunlin_server::Subjects;
use dunlin_server::listener::ApiServer;
use dunlin_server::peers::{self, PeerRequest};
use dunlin_services::Services;
use dunlin_state::model::NodeId;
use dunlin_state::route::RouteTable;
use dunlin_trust::{SecretKey, Ticket};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::listeners::listeners;
use super::UpError;
use super::closed::ClosedPorts;
use super::connections::Connections;
use super::driver::{Driver, Inbox, Outbox};
use super::joining::Joining;
use super::measuring::Measuring;
use super::naming::{self, Naming};
use super::own::{Own, absolute, found, invitation, of_this_host_only, settle};
use super::proxies::BuiltProxies;
use super::recovery::recover;
use super::trust::{CertificateWriter, TrustManager};
use crate::config::UpConfig;
use crate::store::{Store, Written};

/// Capacity of the runtimes' command queue. A node with thousands of replicas starts them all at once.
const COMMANDS: usize = 8_192;
/// Maximum runtime events that may wait for the engine.
const MAX_EVENTS: usize = 1_024;
/// Maximum disk confirmations that may wait for the engine.
const WRITTEN: usize = 1_024;
/// Time for the leave message to go out before the sockets close.
pub(super) const GOODBYE: Duration = Duration::from_millis(500);

/// Maximum incoming streams that await handling.
const STREAMS: usize = 16;

/// The work that the driver passes to the subjects.
pub(super) struct Queues {
    pub(super) questions: mpsc::Receiver<PeerRequest>,
    pub(super) streams: mpsc::Receiver<IncomingStream>,
    pub(super) moves: mpsc::Receiver<Task>,
}

/// A node, built and not started.
pub(super) struct BuiltNode {
    pub(super) subjects: Arc<Subjects>,
    pub(super) api: ApiServer,
    pub(super) driver: Driver,
    pub(super) first: Vec<Effect>,
    pub(super) runtimes: Runtimes,
    pub(super) commands: mpsc::Receiver<RuntimeCommand>,
    pub(super) events: mpsc::Sender<RuntimeEvent>,
    pub(super) queues: Queues,
    pub(super) joining: Joining,
    pub(super) writer: CertificateWriter,
    pub(super) key_writer: KeyWriter,
    pub(super) measuring: Measuring,
    /// The DNS suffix, and whether any service asks for an identity.
    pub(super) identities: (String, watch::Receiver<bool>),
    pub(super) net: NetTasks,
    pub(super) routes: watch::Receiver<Arc<RouteTable>>,
    pub(super) dns: Option<(DnsServer, Suffix)>,
    pub(super) proxies: BuiltProxies,
    pub(super) vips: Vips,
    pub(super) handover: Arc<Handover>,
    pub(super) identity: Identity,
    pub(super) refusal: watch::Receiver<Option<String>>,
}

pub(super) async fn build(mut config: UpConfig, started: Instant) -> Result<BuiltNode, UpError> {
    config.data_dir = absolute(config.data_dir)?;
    let clock = Clock::start();
    let invitation = invitation(config.join.as_deref())?;
    let returns = rejoin::returns(&config.data_dir, invitation.is_some());
    let address = found(&config, invitation.as_ref()).await;
    let (me, membership) = settle(&config, invitation.as_ref(), address)?;
    let usual = config.data_dir.join("api.sock");
    let api_path = config.api.clone().unwrap_or(usual);
    let authority = Arc::new(GateAuthority::new(SecretKey::from_seed(me.seed)));
    let api = ApiServer::bind(&api_path, config.api_group.as_deref())?;
    let mut api = api_for_others(api, &config, &authority).await?;
    let (vips, mut succession) = succeed(&config, &me).await?;
    let mut notes: Vec<String> = vips.note.clone().into_iter().collect();
    let naming = naming::bind(&config, vips.range, &mut succession.inherited, &mut notes).await?;
    if let Some(naming) = &naming {
        succession.handover.keep(naming.sockets());
    }
    let docker = bind_docker(&mut api, &config, &mut succession);
    let (written_tx, written) = mpsc::channel(WRITTEN);
    let (vault, key_writer) = vault(&config, &me);
    let transparent = Transparent::new(vips.range);
    let (runtimes, runtimes_handle) = Runtimes::open(RuntimesConfig {
        // Only one daemon per host can own the rules for transparent proxying.
        transparent: vips.has_routes().then(|| transparent.clone()),
        vault: Some(Arc::clone(&vault)),
        resolver: naming.as_ref().and_then(Naming::resolver),
        names: naming.as_ref().and_then(Naming::for_processes),
        ..runtimes_config(&config, &me)
    })
    .await?;
    if let Some(paths) = docker {
        runtimes_handle.set_docker_sockets(paths);
    }
    let (store, engine, first, mended) = recover(
        (&config, returns),
        &me,
        &runtimes_handle,
        vips.range,
        written_tx,
        clock,
    )?;
    let net = start_net(&config, &me, membership)?;
    authority.open(net.trust.clone());
    announce(&me, &api_path, invitation.is_some());
    notes.extend(mended);
    let info = NodeInfo {
        notes,
        dns: naming.as_ref().map(dns_status),
        asked: asked(&engine, invitation.as_ref(), me.member.address),
        ..info(&config, &me, api_path, started, &net)
    };
    let built = Built {
        me,
        clock,
        api,
        naming,
        runtimes: (runtimes, runtimes_handle),
        store,
        engine: (engine, first),
        written,
        net,
        vips,
        secrets: (vault, key_writer),
        authority,
        succession,
        transparent,
    };
    assemble(built, &config, info, invitation.as_ref())
}

/// A node works without Docker's API, so a failure does not stop it.
fn bind_docker(
    api: &mut ApiServer,
    config: &UpConfig,
    succession: &mut Succession,
) -> Option<[PathBuf; 2]> {
    let sockets = api.and_docker(&mut succession.inherited);
    let sockets = sockets
        .inspect_err(|error| tracing::warn!(%error, "Docker's API is not served"))
        .ok()?;
    if config.runtime != dunlin_state::model::RuntimeKind::Process {
        succession.handover.keep(sockets.duplicates());
    }
    Some(sockets.paths.clone())
}

fn start_net(config: &UpConfig, me: &Own, membership: UdpSocket) -> Result<Net, UpError> {
    let gatekeeper = me.belonging.gatekeeper();
    Ok(Net::start(NetConfig {
        seed: NodeSeed(me.seed),
        boot: me.member.boot,
        gatekeeper: gatekeeper.ok_or(UpError::NoIdentity)?,
        membership,
        mdns: config.mdns && !of_this_host_only(config),
        tunnel: tunnel::for_net(config, &me.seed),
    })?)
}

struct Built {
    me: Own,
    clock: Clock,
    api: ApiServer,
    naming: Option<Naming>,
    runtimes: (Runtimes, RuntimesHandle),
    store: Store,
    engine: (Engine, Vec<Effect>),
    written: mpsc::Receiver<Written>,
    net: Net,
    vips: Vips,
    secrets: (Arc<SecretVault>, KeyWriter),
    authority: Arc<GateAuthority>,
    succession: Succession,
    transparent: Transparent,
}

/// The sockets inherited from the previous daemon, and the handover to the next one.
struct Succession {
    inherited: Sockets,
    handover: Arc<Handover>,
}

/// Connects the parts by bounded queues.
#[expect(
    clippy::too_many_lines,
    reason = "the composition root names every part once"
)]
fn assemble(
    built: Built,
    config: &UpConfig,
    info: NodeInfo,
    invitation: Option<&Ticket>,
) -> Result<BuiltNode, UpError> {
    let (me, net, mut succession) = (built.me, built.net, built.succession);
    let host = super::own::host_options(config, &me);
    let ((engine, first), (runtimes, runtimes_handle)) = (built.engine, built.runtimes);
    let (vault, key_writer) = built.secrets;
    let (node, dir) = (me.member.node, info.data_dir.clone());
    let ends = (CancellationToken::new(), succession.handover.left());
    let (barred, refusal) = watch::channel(None);
    let (handle, requests) = handle_that_joins(invitation, me.member.address);
    let (commands_tx, commands) = mpsc::channel(COMMANDS);
    let (events_tx, events) = mpsc::channel(MAX_EVENTS);
    let (routes_tx, routes) = watch::channel(Arc::new(RouteTable::default()));
    let event_log = EventLog::open(&dir);
    let own = (node, me.seed, me.publish_ip);
    let seen = (&event_log, &runtimes_handle, built.naming.as_ref());
    let cluster = me.belonging.name();
    let kept = (&config.http_proxy, cluster, dir.as_path(), &vault);
    let sockets = (me.data_plane, tunnel::for_node_link(&net));
    let places = (sockets, &routes, built.transparent);
    let carriers = Carriers::new(net.tunnel.clone(), &dir);
    let listeners = listeners(own, places, seen, kept, &carriers, &mut succession)?;
    let (mut proxies, traffic) = (listeners.proxies, listeners.traffic);
    let (place, gate) = ((me.belonging, dir.clone()), net.trust.clone());
    let (trust_manager, belonging) = TrustManager::new(place, gate, ends.0.clone(), barred);
    let (followed, measuring) = Measuring::new(&handle, &runtimes_handle, &traffic.proxies);
    let (identities, asks_identity) =
        watch::channel(dunlin_ingress::identities::are_used(engine.desired()));
    let suffix = config
        .dns_suffix
        .as_deref()
        .and_then(|text| text.parse::<Suffix>().ok())
        .unwrap_or_default();
    let (peer_requests, questions) = mpsc::channel(peers::QUEUE);
    let (incoming, streams) = mpsc::channel(STREAMS);
    let (handovers, moves) = mpsc::channel(dunlin_data::moves::QUEUE);
    let heard = (net.received, net.events, net.gate);
    let inputs = (requests, events, built.written);
    let inbox = inbox(
        node,
        heard,
        inputs,
        &runtimes_handle,
        (&traffic, &net.tunnel),
    );
    let outbox = Outbox {
        datagrams: net.datagrams,
        tunnel: net.tunnel.clone(),
        control: net.control.clone(),
        runtime: commands_tx,
        store: built.store,
        peer_requests,
        streams: incoming.clone(),
        routes: routes_tx,
        followed,
        identities,
        events: event_log.clone(),
        vault: Arc::clone(&vault),
        data_dir: dir.clone(),
        sources: info.sources.clone(),
        handovers,
        authority: Arc::clone(&built.authority),
    };
    let (handles, asked) = ((&handle, &event_log), info.asked.clone());
    let joining = Joining::new(handles, &net.control, net.trust, me.follows, asked);
    let maps = config.port_mapping && !of_this_host_only(config);
    let joining = joining.mapping(&net.tunnel, NonZeroU16::new(config.port).filter(|_| maps));
    let dns = (built.naming).map(|n| n.serving(routes.clone(), runtimes_handle.clone()));
    runtimes_handle.follow_rules(&routes);
    handle.read_filters_with(&runtimes_handle);
    runtimes_handle.spare_members(Arc::new(handle.clone()));
    let context = Context {
        node,
        name: me.name,
        info: Arc::new(info),
        streams: Streams {
            node,
            opener: Arc::new(net.control.clone()),
            control: net.control.clone(),
            engine: handle.clone(),
            server: incoming,
        },
        unsaved: Default::default(),
        path_problems: Default::default(),
        engine: handle,
        runtimes: runtimes_handle,
        events: event_log,
        vault,
        authority: built.authority,
        tasks: Default::default(),
        operations: Default::default(),
    };
    let certificates = listeners.certificates;
    certificates.connect(context.streams.clone());
    certificates.ask_about_members(Arc::clone(&context.authority) as _);
    let monitor = Monitor::new(context.clone(), traffic);
    let services = Services::new(context);
    Ok(BuiltNode {
        handover: succession.handover,
        subjects: Arc::new(Subjects {
            docker: dunlin_docker::Docker::new(services.clone(), monitor.clone()),
            services,
            members: Members::new(monitor.clone(), carriers, ends.1, ends.0, host),
            monitor,
            certificates,
        }),
        api: built.api,
        driver: Driver::new(engine, built.clock, inbox, outbox, trust_manager),
        first,
        runtimes,
        commands,
        events: events_tx,
        dns,
        queues: Queues {
            questions,
            streams,
            moves,
        },
        joining: joining.asking(proxies.node_link.unreached()),
        writer: CertificateWriter { belonging, dir },
        key_writer,
        measuring,
        identities: (suffix.to_string(), asks_identity),
        net: net.tasks,
        routes,
        proxies,
        vips: built.vips,
        identity: me.identity,
        refusal,
    })
}

/// The driver's input channels, from the network and from this node.
fn inbox(
    node: NodeId,
    (datagrams, control, gate): (
        mpsc::Receiver<Datagram>,
        mpsc::Receiver<ControlEvent>,
        mpsc::Receiver<TrustEvent>,
    ),
    (requests, runtime, written): (
        mpsc::Receiver<Request>,
        mpsc::Receiver<RuntimeEvent>,
        mpsc::Receiver<Written>,
    ),
    runtimes: &RuntimesHandle,
    (traffic, tunnel): (&Traffic, &Tunnel),
) -> Inbox {
    Inbox {
        requests,
        datagrams,
        control,
        gate,
        runtime,
        written,
        offer: runtimes.watch(),
        reaches: tunnel.reaches(),
        connections: Connections::new(node, &traffic.proxies, &traffic.node_link, runtimes),
        closed_ports: ClosedPorts::new(&traffic.proxies),
    }
}

fn dns_status(naming: &Naming) -> DnsStatus {
    let addresses = naming.addresses();
    DnsStatus {
        addresses: addresses.iter().map(ToString::to_string).collect(),
        suffix: naming.suffix().to_string(),
        for_replicas: naming.resolver().map(|r| r.address.to_string()),
    }
}

/// The addresses at which members are expected: those in the ticket, and those known from before.
fn asked(engine: &Engine, invitation: Option<&Ticket>, own: SocketAddr) -> Vec<SocketAddr> {
    let invited = invitation.iter().flat_map(|t| t.addresses.iter().copied());
    let mut asked: Vec<SocketAddr> = invited.chain(engine.known_addresses()).collect();
    asked.retain(|address| *address != own);
    asked.sort_unstable();
    asked.dedup();
    asked
}

/// Creates an engine handle with join requests for the ticket's addresses already queued.
fn handle_that_joins(
    invitation: Option<&Ticket>,
    own: SocketAddr,
) -> (EngineHandle, mpsc::Receiver<Request>) {
    let (engine, requests) = EngineHandle::new();
    let addresses = invitation.iter().flat_map(|t| &t.addresses);
    for address in addresses.filter(|a| **a != own) {
        // The queue is empty and has room for all of a ticket's addresses, so this cannot fail.
        if let Err(error) = engine.join(*address) {
            tracing::warn!(%error, "cannot ask to join");
        }
    }
    (engine, requests)
}

fn announce(me: &Own, api: &Path, joining: bool) {
    tracing::info!(
        node = %me.member.node.short(),
        name = me.name,
        address = %me.member.address,
        cluster = me.belonging.name(),
        api = %api.display(),
        "{}",
        if joining { "up, joining" } else { "up" }
    );
}

fn info(config: &UpConfig, me: &Own, api: PathBuf, started: Instant, net: &Net) -> NodeInfo {
    NodeInfo {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: me.belonging.cluster,
        api,
        profile: format!("{:?}", config.profile).to_lowercase(),
        data_dir: config.data_dir.clone(),
        started,
        notes: Vec::new(),
        asked: Vec::new(),
        dns: None,

        sources: KnownSources::default(),
        tunnel: net.tunnel.clone(),

        net: Arc::clone(&net.counters),
        relay_limit: tunnel::relay_limit(config),
        metrics_labels: config.metrics_labels.clone(),
    }
}

/// Takes over the previous daemon's sockets. Call it only once this daemon has locked the data directory.
async fn succeed(config: &UpConfig, me: &Own) -> Result<(Vips, Succession), UpError> {
    let mut inherited = handover::take(&config.data_dir);
    let vips = settle_vips(config, me, &mut inherited).await?;
    let handover = Arc::new(Handover::new(&config.data_dir, config.hand_over, &vips));
    let succession = Succession {
        inherited,
        handover,
    };
    Ok((vips, succession))
}

async fn settle_vips(
    config: &UpConfig,
    me: &Own,
    inherited: &mut Sockets,
) -> Result<Vips, UpError> {
    let owner = Owner {
        node: me.member.node,
        cluster: me.belonging.cluster.0,
        loopback: of_this_host_only(config),
    };
    let vips = Vips::settle(config.vip_cidr, owner, inherited).await?;
    if let Some(note) = &vips.note {
        tracing::warn!("{note}");
    }
    Ok(vips)
}

async fn api_for_others(
    api: ApiServer,
    config: &UpConfig,
    authority: &Arc<GateAuthority>,
) -> Result<ApiServer, UpError> {
    let api = match config.api_listen {
        Some(address) => api.and_remote(address, authority.clone()).await?,
        None => api,
    };
    match config.metrics {
        Some(address) => Ok(api.and_metrics(address).await?),
        None => Ok(api),
    }
}

fn vault(config: &UpConfig, me: &Own) -> (Arc<SecretVault>, KeyWriter) {
    SecretVault::open(SecretKey::from_seed(me.seed), &config.data_dir)
}

fn runtimes_config(config: &UpConfig, me: &Own) -> RuntimesConfig {
    // The fallback works even if the executable was deleted by an upgrade in progress.
    let own = std::env::current_exe().unwrap_or_else(|_gone| PathBuf::from("/proc/self/exe"));
    RuntimesConfig {
        node: me.member.node,
        cluster: me.belonging.name(),
        data_dir: config.data_dir.clone(),
        bound: me.bound,
        supervisor_command: vec![own.into_os_string(), supervisor::SUBCOMMAND.into()],
        allowed: config.runtime,
        resolver: None,
        names: None,
        vault: None,
        docker_socket: None,
        transparent: None,
        keep_logs: config.keep_logs,
        images: config.images,
    }
}
