//! Wires one node as the daemon does.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_base::clock::wall_millis;
use dunlin_base::context::NodeInfo;
use dunlin_base::events::EventLog;
use dunlin_base::gate::GateAuthority;
use dunlin_base::handle::EngineHandle;
use dunlin_base::streams::{IncomingStream, StreamRequest, Streams, admit};
use dunlin_base::{Context, host};
use dunlin_core::engine::Engine;
use dunlin_core::io::{Effect, NodeConfig, Recovered};
use dunlin_data::{adoption, backup, moves, standby, volume};
use dunlin_docker::Docker;
use dunlin_gossip::membership::{MemberId, Profile};
use dunlin_gossip::net::{Net, NetConfig, NodeSeed};
use dunlin_ingress::Traffic;
use dunlin_lb::proxy::node_link::{NodeLink, NodeLinkConfig};
use dunlin_monitor::Monitor;
use dunlin_runtime::{Runtimes, RuntimesConfig, SecretVault};
use dunlin_services::Services;
use dunlin_state::Now;
use dunlin_state::desired::Rules;
use dunlin_state::model::{Facts, NodeId, RuntimeKind};
use dunlin_state::observed::SharedSecret;
use dunlin_trust::{Admission, ClusterId, Credential, Founding, Gatekeeper, SecretKey};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::docker_engine;
use super::world::{Node, World};
use crate::cluster::NODES;

/// The parts that need sockets. The operations hold them, but no traffic of a sequence passes them.
pub(crate) struct Unused {
    net: Net,
    traffic: Traffic,
    cluster: ClusterId,
    /// Each node's key and certificates, all for admins.
    members: [(SecretKey, Rules); 3],
}

fn certify(key: &SecretKey) -> Founding {
    Founding::new([100; 32], [101; 32], key.public(), wall_millis() / 1_000)
}

impl Unused {
    pub(crate) fn new() -> Self {
        let (seed, socket) = ([102; 32], || {
            UdpSocket::bind("127.0.0.1:0").expect("a port is free")
        });
        let key = SecretKey::from_seed(seed);
        let founding = certify(&key);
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
        let members = [1, 2, 3].map(|byte| {
            let key = SecretKey::from_seed([byte; 32]);
            let Founding { admin, node, .. } = certify(&key);
            let credentials = [admin, node].map(|chain| {
                Credential::new(key.clone(), chain, &root).expect("the chain is valid")
            });
            (key, Rules::new(Some(root), credentials.to_vec()))
        });
        Self {
            net,
            cluster: ClusterId::of(&root),
            members,
            traffic: Traffic {
                routes,
                proxies: Default::default(),
                node_link,
                names: None,
                http_proxy: None,
            },
        }
    }

    fn info(&self, folder: &Path) -> NodeInfo {
        NodeInfo {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: self.cluster,
            api: folder.join("api.sock"),
            profile: "lan".to_owned(),
            data_dir: folder.to_owned(),
            started: Instant::now(),
            asked: Vec::new(),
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

fn engine(
    node: NodeId,
    (seed, index): (u64, usize),
    rules: Rules,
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
        member: MemberId {
            node,
            boot: 1,
            address: SocketAddr::from(([127, 0, 0, 2 + index as u8], 7946)),
        },
        name: NODES[index].to_owned(),
        profile: Profile::Lan,
        seed: seed * 3 + index as u64,
        labels: Default::default(),
        capacity: host::capacity(&facts),
        facts,
        runtimes: vec!["process".to_owned(), "docker".to_owned()],
        dunlin_version: env!("CARGO_PKG_VERSION").to_owned(),
        vips: Default::default(),
    };
    Engine::new(
        config,
        Arc::new(SharedSecret::new(node, [0; 32])),
        Recovered {
            rules: Some(rules),
            ..Recovered::default()
        },
        now,
    )
    .expect("an empty state is valid")
}

/// A stopped service's file is saved in a snapshot too, which has nothing to freeze.
const FREEZER: &str = r#"read order; echo '"frozen"'; cat; echo '{"thawed": 0}'"#;

fn runtimes(node: NodeId, folder: &Path) -> RuntimesConfig {
    RuntimesConfig {
        node,
        cluster: "model".to_owned(),
        data_dir: folder.to_owned(),
        advertise: Ipv4Addr::LOCALHOST.into(),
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

pub(super) async fn start(
    world: &World,
    (seed, index): (u64, usize),
    folder: &Path,
    unused: &Unused,
) -> (Services, Docker) {
    std::fs::create_dir(folder).expect("the folder is made");
    let (key, rules) = unused.members[index].clone();
    let node = NodeId::from_bytes(key.public().0);
    let (_, runtimes) = Runtimes::open(runtimes(node, folder))
        .await
        .expect("the runtimes open");
    let (handle, mut requests) = EngineHandle::new();
    let ((server, mut streams), (handovers, moves)) =
        (mpsc::channel(16), mpsc::channel(moves::QUEUE));
    let context = Context {
        node,
        name: NODES[index].to_owned(),
        info: Arc::new(unused.info(folder)),
        streams: Streams {
            node,
            control: unused.net.control.clone(),
            opener: world.opener(node),
            engine: handle.clone(),
            server,
        },
        unsaved: Default::default(),
        engine: handle,
        runtimes,
        events: EventLog::open(folder),
        vault: SecretVault::open(key.clone(), folder).0,
        authority: Arc::new(GateAuthority::new(key)),
        tasks: Default::default(),
    };
    context.authority.open(unused.net.trust.clone());
    let (engine, first) = engine(node, (seed, index), rules, world.lock().now);
    world
        .lock()
        .add(Node::new(engine, &context, handovers), first);
    let services = Services::new(context.clone());
    let fronts = (
        services.clone(),
        Docker::new(
            services.clone(),
            Monitor::new(context, unused.traffic.clone()),
        ),
    );
    let (world, served) = (world.clone(), fronts.clone());
    tokio::spawn(async move { services.data.run(moves, CancellationToken::new()).await });
    tokio::spawn(async move {
        loop {
            tokio::select! {
                Some(request) = requests.recv() => world.lock().request(index, request),
                Some(incoming) = streams.recv() => drop(tokio::spawn(serve(served.clone(), incoming))),
                else => break,
            }
        }
    });
    fronts
}

async fn serve((services, docker): (Services, Docker), incoming: IncomingStream) {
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
        unreachable!("no sequence recovers a cluster")
    }
}
