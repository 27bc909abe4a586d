//! Wires one node as the daemon does.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_base::clock::wall_millis;
use dunlin_base::context::NodeInfo;
use dunlin_base::events::EventLog;
use dunlin_base::gate::GateAuthority;
use dunlin_base::handle::{EngineHandle, Request};
use dunlin_base::streams::{IncomingStream, StreamRequest, Streams, admit};
use dunlin_base::{Context, host};
use dunlin_core::engine::Engine;
use dunlin_core::io::{Effect, NodeConfig, Recovered};
use dunlin_data::{adoption, backup, moves, project, standby, volume};
use dunlin_docker::Docker;
use dunlin_gossip::membership::{MemberId, Profile};
use dunlin_gossip::net::{Net, NetConfig, NodeSeed};
use dunlin_ingress::Traffic;
use dunlin_ingress::carriers::Carriers;
use dunlin_ingress::http_proxy::{Certificates, Setup};
use dunlin_lb::proxy::node_link::{NodeLink, NodeLinkConfig};
use dunlin_members::{HostOptions, Members, upgrade};
use dunlin_monitor::Monitor;
use dunlin_runtime::{Runtimes, RuntimesConfig, SecretVault};
use dunlin_server::Subjects;
use dunlin_server::listener::ApiServer;
use dunlin_services::Services;
use dunlin_services::projects::automatic;
use dunlin_state::Now;
use dunlin_state::desired::{Command, Rules, TrustCommand};
use dunlin_state::model::{Facts, LEAF_LABEL, NodeId, RuntimeKind};
use dunlin_state::observed::SharedSecret;
use dunlin_storage::VolumeRoot;
use dunlin_storage::archive::Exchange;
use dunlin_trust::{Admission, ClusterId, Credential, Founding, Gatekeeper, SecretKey};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::docker_engine;
use super::host::Host;
use super::world::World;
use crate::cluster::{LEAF, NODES};

/// The parts that need sockets. The operations hold them, but no traffic of a sequence passes them.
pub(crate) struct Unused {
    net: Net,
    traffic: Traffic,
    cluster: ClusterId,
    /// Each node's key and certificates. All but the leaf are admins.
    members: [(SecretKey, Rules); 4],
    /// The records of the admins' roles.
    pub(super) roles: Vec<Command>,
}

/// The fronts of one daemon.
#[derive(Clone)]
pub(super) struct Daemon {
    pub(super) services: Services,
    pub(super) docker: Docker,
    pub(super) members: Members,
    pub(super) life: CancellationToken,
    monitor: Monitor,
}

fn certify(cluster: u8, key: &SecretKey) -> Founding {
    Founding::new(
        [100 + 10 * cluster; 32],
        [101; 32],
        key.public(),
        wall_millis() / 1_000,
    )
}

impl Unused {
    /// Clusters with different numbers share no key.
    pub(crate) fn new(number: u8) -> Self {
        let (seed, socket) = ([102; 32], || {
            UdpSocket::bind("127.0.0.1:0").expect("a port is free")
        });
        let key = SecretKey::from_seed(seed);
        let founding = certify(number, &key);
        let root = founding.root.public();
        let start = |_| {
            let admission = Admission::Member {
                root,
                chain: founding.node.clone(),
                keyring: founding.keyring.clone(),
            };
            let gatekeeper = Gatekeeper::new(key.clone(), ClusterId::of(&root), admission);
            Net::start(NetConfig {
                seed: NodeSeed(seed),
                boot: 1,
                gatekeeper,
                membership: socket(),
                mdns: false,
                tunnel: Default::default(),
            })
            .ok()
        };
        let net = (0..20)
            .find_map(start)
            .expect("two ports in a row are free");
        let routes = watch::channel(Arc::default()).1;
        let config = NodeLinkConfig {
            node: net.node,
            seed,
            socket: socket(),
            tunnel: None,
        };
        let (node_link, _) = NodeLink::new(config, routes.clone(), Arc::new(Semaphore::new(1)))
            .expect("the link starts");
        let mut roles = Vec::new();
        let members = std::array::from_fn(|index| {
            let key = SecretKey::from_seed([10 * number + 1 + index as u8; 32]);
            let Founding { admin, node, .. } = certify(number, &key);
            roles.extend((index != LEAF).then(|| {
                let chain = data_encoding::BASE64.encode(&admin.encode());
                Command::Trust(TrustCommand::Role {
                    key: key.public().to_string(),
                    role: "admin".to_owned(),
                    chain,
                    has_root: false,
                })
            }));
            let chains = [admin, node].into_iter().skip(usize::from(index == LEAF));
            let credentials = chains
                .map(|chain| {
                    Credential::new(key.clone(), chain, &root).expect("the chain is valid")
                })
                .collect();
            (key, Rules::new(Some(root), credentials))
        });
        Self {
            net,
            cluster: ClusterId::of(&root),
            members,
            roles,
            traffic: Traffic {
                routes,
                proxies: Default::default(),
                node_link,
                names: None,
                http_proxy: None,
            },
        }
    }

    fn info(&self, folder: &Path, asked: Vec<SocketAddr>) -> NodeInfo {
        NodeInfo {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: self.cluster,
            api: folder.join("api.sock"),
            profile: "lan".to_owned(),
            data_dir: folder.to_owned(),
            started: Instant::now(),
            asked,
            notes: Vec::new(),
            dns: None,
            sources: Default::default(),
            tunnel: self.net.tunnel.clone(),
            net: Arc::clone(&self.net.counters),
            relay_limit: 0,
            metrics_labels: Vec::new(),
        }
    }
}

fn name(index: usize) -> &'static str {
    NODES.get(index).unwrap_or(&"shop")
}

fn engine(
    node: NodeId,
    (seed, index): (u64, usize),
    (boot, recovered): (u64, Recovered),
    now: Now,
) -> (Engine, Vec<Effect>) {
    let facts = Facts {
        os: "linux".to_owned(),
        arch: "amd64".to_owned(),
        cpus: 4,
        memory: 8 << 30,
        disk: 100 << 30,
        engine: Some("28.0.0".to_owned()),
        devices: host::devices([].into_iter()),
        ..Facts::default()
    };
    let config = NodeConfig {
        may_rename: false,
        token: None,
        member: MemberId {
            node,
            boot,
            address: SocketAddr::from(([127, 0, 0, 2 + index as u8], 7946)),
        },
        name: name(index).to_owned(),
        profile: Profile::Lan,
        seed: seed * 3 + index as u64,
        labels: [(LEAF_LABEL, "true"), ("zone", name(LEAF))]
            .into_iter()
            .filter(|_| index == LEAF)
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect(),
        capacity: host::capacity(&facts),
        facts,
        runtimes: vec!["process".to_owned(), "docker".to_owned()],
        dunlin_version: env!("CARGO_PKG_VERSION").to_owned(),
        vips: Default::default(),
    };
    Engine::new(
        config,
        Arc::new(SharedSecret::new(node, [0; 32])),
        recovered,
        now,
    )
    .expect("the saved state is valid")
}

/// A stopped service's file is saved in a snapshot too, which has nothing to freeze.
const FREEZER: &str = r#"read order; echo '"frozen"'; cat; echo '{"thawed": 0}'"#;

fn runtimes(node: NodeId, folder: &Path) -> RuntimesConfig {
    RuntimesConfig {
        node,
        cluster: "model".to_owned(),
        data_dir: folder.to_owned(),
        bound: dunlin_runtime::BoundIp::LOOPBACK,
        supervisor_command: ["sh", "-c", FREEZER].map(Into::into).to_vec(),
        allowed: RuntimeKind::Docker,
        resolver: None,
        names: None,
        vault: None,
        docker_socket: Some(docker_engine::serve(folder)),
        keep_logs: Duration::ZERO,
        images: Default::default(),
        transparent: None,
    }
}

/// Starts a node's daemon, with what an earlier one has saved. With `catches_up`, its interrupted operations wait for the
/// other nodes, which takes real time.
pub(super) async fn start(
    world: &World,
    (seed, index): (u64, usize),
    folder: &Path,
    unused: &Unused,
    catches_up: bool,
) -> Daemon {
    let folder = &folder.join(name(index));
    std::fs::create_dir_all(folder).expect("the folder is made");
    let (key, rules) = unused.members[index].clone();
    let (boot, mut recovered) = match world.lock().nodes.get_mut(index) {
        Some(Host { lasting, .. }) => (lasting.disk.next_boot() + 1, lasting.disk.recover()),
        None => (1, Recovered::default()),
    };
    recovered.rules = Some(rules);
    Exchange::recover(VolumeRoot::below(folder).root(), &recovered.volumes)
        .expect("an exchange is undone");
    recovered.note_data(|volume| {
        std::fs::read_dir(VolumeRoot::below(folder).path(volume))
            .is_ok_and(|mut files| files.next().is_some())
    });
    let asked = if catches_up {
        recovered.peers.clone()
    } else {
        Vec::new()
    };
    let node = NodeId::from_bytes(key.public().0);
    let (_, runtimes) = Runtimes::open(runtimes(node, folder))
        .await
        .expect("the runtimes open");
    let (handle, requests) = EngineHandle::new();
    let ((server, streams), (handovers, moves)) = (mpsc::channel(16), mpsc::channel(moves::QUEUE));
    let context = Context {
        node,
        name: name(index).to_owned(),
        info: Arc::new(unused.info(folder, asked)),
        streams: Streams {
            node,
            control: unused.net.control.clone(),
            opener: world.opener(node),
            engine: handle.clone(),
            server,
        },
        unsaved: Default::default(),
        path_problems: Default::default(),
        engine: handle,
        runtimes,
        events: EventLog::open(folder),
        vault: SecretVault::open(key.clone(), folder).0,
        authority: Arc::new(GateAuthority::new(key)),
        tasks: Default::default(),
        operations: Default::default(),
    };
    context.authority.open(unused.net.trust.clone());
    let (engine, first) = engine(node, (seed, index), (boot, recovered), world.lock().now);
    context.vault.set_desired(engine.desired());
    let daemon = Daemon::new(&context, unused);
    let host = Host {
        engine,
        context,
        handovers,
        life: daemon.life.clone(),
        lasting: Default::default(),
    };
    world.lock().put(index, host, first);
    let data = Arc::clone(&daemon.services.data);
    daemon.spawn(async move { data.run(moves, CancellationToken::new()).await });
    let services = daemon.services.clone();
    daemon.spawn(async move { automatic::roll_back(&services).await });
    tokio::spawn(
        daemon
            .clone()
            .answer(world.clone(), index, requests, streams),
    );
    daemon
}

impl Daemon {
    fn new(context: &Context, unused: &Unused) -> Self {
        let (services, monitor) = (
            Services::new(context.clone()),
            Monitor::new(context.clone(), unused.traffic.clone()),
        );
        let host = HostOptions {
            lan: false,
            consent: Default::default(),
            invite: None,
            may_rename: false,
            publish_ip: Ipv4Addr::LOCALHOST.into(),
            upgrades: upgrade::Mode::Decline,
        };
        let carriers = Carriers::new(unused.net.tunnel.clone(), &context.info.data_dir);
        Self {
            docker: Docker::new(services.clone(), monitor.clone()),
            members: Members::new(
                monitor.clone(),
                carriers,
                CancellationToken::new(),
                CancellationToken::new(),
                host,
            ),
            services,
            monitor,
            life: CancellationToken::new(),
        }
    }

    /// Answers the real command line at this socket.
    pub(super) fn serve_api(&self, socket: &Path) {
        let certificates = Certificates::open(Setup {
            own: SecretKey::from_seed([103; 32]),
            dir: self.services.info.data_dir.clone(),
            cluster: "model".to_owned(),
            acme: None,
            acme_dns: None,
            vault: Arc::clone(&self.services.vault),
            routes: self.monitor.traffic.routes.clone(),
        });
        let subjects = Subjects {
            services: self.services.clone(),
            members: self.members.clone(),
            docker: self.docker.clone(),
            monitor: self.monitor.clone(),
            certificates: certificates.expect("a certificate is made"),
        };
        let server = ApiServer::bind(socket, None).expect("the socket is free");
        self.spawn(server.serve(Arc::new(subjects), CancellationToken::new()));
    }

    pub(super) fn spawn(&self, work: impl Future<Output: Send> + Send + 'static) {
        tokio::spawn(self.life.clone().run_until_cancelled_owned(Box::pin(work)));
    }

    async fn answer(
        self,
        world: World,
        index: usize,
        mut requests: mpsc::Receiver<Request>,
        mut streams: mpsc::Receiver<IncomingStream>,
    ) {
        loop {
            tokio::select! {
                biased;
                // The requests stay open and unanswered.
                () = self.life.cancelled() => std::future::pending().await,
                Some(request) = requests.recv() => world.lock().request(index, request),
                Some(incoming) = streams.recv() => self.spawn(serve(self.clone(), incoming)),
            }
        }
    }
}

async fn serve(
    Daemon {
        services, docker, ..
    }: Daemon,
    incoming: IncomingStream,
) {
    let Some(admitted) = admit(&services, incoming).await else {
        return;
    };
    let (data, stream, stop) = (&services.data, admitted.stream, CancellationToken::new());
    let (from, author) = (admitted.from.unwrap_or(data.node), admitted.caller.author());
    match admitted.request {
        StreamRequest::Volume { volume, act } => {
            volume::serve(
                data,
                stream,
                volume::Order {
                    volume,
                    act,
                    author,
                },
                stop,
            )
            .await
        }
        StreamRequest::Paths { namespace } => {
            dunlin_data::paths::serve(data, stream, &admitted.caller, &namespace).await
        }
        StreamRequest::EngineVolumes(names) => adoption::describe(data, stream, &names).await,
        StreamRequest::Backup(request) => {
            backup::serve(data, stream, request, (admitted.caller, &NoNetwork), stop).await
        }
        StreamRequest::Move { volume, to, limit } => {
            moves::serve(
                data,
                stream,
                moves::Request::new((volume, to), limit, author),
                stop,
            )
            .await
        }
        StreamRequest::Copy { volume, act } => {
            standby::serve(data, stream, standby::Order { from, volume, act }, stop).await
        }
        StreamRequest::Pause { volumes, work } => {
            dunlin_data::join_pause(data, stream, from, &volumes, work).await
        }
        StreamRequest::ProjectData {
            namespace,
            parts,
            act,
        } => {
            let order = project::Order {
                from,
                namespace,
                parts,
                act,
            };
            Box::pin(project::serve(data, stream, order)).await
        }
        StreamRequest::Docker => dunlin_docker::links::serve(docker, from, stream, stop),
        _ => {}
    }
}

struct NoNetwork;

impl backup::Addresses for NoNetwork {
    fn add<'a>(
        &'a self,
        _: &'a dunlin_base::Caller,
        _: std::net::IpAddr,
    ) -> futures::future::BoxFuture<'a, dunlin_base::Answer<dunlin_api::ChangeResponse>> {
        unreachable!("no sequence has a floating address")
    }
}
