//! The node link reaches replicas on other nodes: one QUIC connection between two nodes, with one stream per TCP
//! connection.
//!
//! Either side may open the connection, and both use it. If both open one at once, the one from the smaller node id is
//! kept, and the other closes when its existing streams have ended. A node accepts streams only for its own ready
//! replicas, according to its own route table. A request names a slot and an epoch, never an address, so a peer cannot
//! use the node as an open relay.

mod acceptor;
mod batches;
mod dial;
mod holds;
mod link;
mod packets;
mod places;
mod restart;
mod serve;
mod session;
mod stream;
mod tls;
mod transport;
mod tunnel;
mod used;
mod wire;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_clients::{Bridges, FreeHeap, Transparent};
use dunlin_model::route::RouteTable;
use dunlin_model::{NodeId, Protocol, SlotId};
use quinn::{ConnectionError, Endpoint, Runtime, TokioRuntime, VarInt};
use thiserror::Error;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::acceptor::Acceptor;
pub(crate) use self::holds::Hold;
pub(crate) use self::link::Inbox;
pub(crate) use self::link::Link;
use self::places::Places;
pub use self::restart::endpoint as lasting_endpoint;
use self::serve::Server;
pub(crate) use self::session::{FarSink, FarStream, far};
pub(crate) use self::stream::{RecvStream, SendStream, stop};
use self::tls::Credentials;
use self::transport::{enlarge, transport};
use self::tunnel::Tunnel;
pub use self::tunnel::{Addresses, TunnelConfig};
use self::used::Used;
pub(crate) use self::wire::Answer;
use self::wire::Request;
use super::counters::{Counters, Tally};
use super::pool::PortKey;
use super::relay::Wire;
use crate::balance::Target;

/// Parses a stream's request header as the receiving node does, and encodes it again. `None` if it is refused. For
/// tests with hostile input.
pub fn reread_request(bytes: &[u8]) -> Option<Vec<u8>> {
    let (length, rest) = bytes.split_first_chunk::<2>()?;
    if usize::from(u16::from_be_bytes(*length)) != rest.len() {
        return None;
    }
    Some(Request::decode(rest).ok()?.encode())
}

/// Offset of the data plane's port from the membership port.
pub const PORT_OFFSET: u16 = 2;

/// Capacity of the queues for new connections and for unreachable nodes.
const NEW_LINKS: usize = 64;

const CLOSED: VarInt = VarInt::from_u32(0);

#[derive(Debug, Error)]
pub enum NodeLinkSetupError {
    #[error("the node's key cannot be used for connections between nodes: {0}")]
    Key(String),
    #[error("cannot carry connections between nodes: {0}")]
    Socket(#[from] io::Error),
}

#[derive(Debug, Error)]
pub(crate) enum NodeLinkError {
    #[error("its node is not known here")]
    UnknownNode,
    #[error("its node could not be reached just now")]
    FailedBefore,
    #[error("its node cannot be reached: {0}")]
    Connect(String),
    #[error("the connection to its node broke: {0}")]
    Link(#[from] ConnectionError),
    #[error("its node broke the stream")]
    Stream,
    #[error("its node answered {0:?}")]
    Answer(Answer),
}

#[derive(Debug)]
pub struct NodeLinkConfig {
    pub node: NodeId,
    /// The seed of its ed25519 key.
    pub seed: [u8; 32],
    /// Bound to the node's own address, [`PORT_OFFSET`] after the membership port.
    pub socket: UdpSocket,
    pub tunnel: Option<TunnelConfig>,
}

/// Connects to replicas on other nodes.
pub struct NodeLink {
    node: NodeId,
    /// Drives the endpoints and all their connections, whichever task has opened them.
    runtime: Handle,
    endpoint: Endpoint,
    tunnel: Option<Tunnel>,
    credentials: Credentials,
    routes: watch::Receiver<Arc<RouteTable>>,
    peers: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    served: Arc<Counters>,
    used: Arc<Used>,
    holds: holds::Holds,
    opened: mpsc::Sender<Arc<Link>>,
    /// Nodes that are to be asked to connect to this one.
    unreached: mpsc::Sender<NodeId>,
    _free_heap: FreeHeap,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeLinkView {
    /// The nodes with an open connection, ordered.
    pub links: Vec<NodeId>,
    /// Counters of traffic from peers to this node's replicas: connections, TCP bytes, unserved and broken connections.
    pub served: Tally,
}

#[derive(Default)]
struct Peer {
    state: Mutex<PeerState>,
    /// Held while dialing, so that only one dial runs at a time.
    dialing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct PeerState {
    link: Option<Arc<Link>>,
    failed: Option<Instant>,
}

pub struct NodeLinkTask {
    node_link: Arc<NodeLink>,
    opened: mpsc::Receiver<Arc<Link>>,
    unreached: Option<mpsc::Receiver<NodeId>>,
    server: Server,
    /// Cancelled when this node no longer uses the connections.
    users: Option<CancellationToken>,
    bridges: Option<Arc<dyn Bridges>>,
}

impl NodeLink {
    /// Sets up the node link. It accepts nothing before [`NodeLinkTask::run`]. `places` bounds the streams of all peers
    /// together, and all its permits must still be free.
    ///
    /// # Errors
    /// When the socket or the key cannot be used.
    pub fn new(
        config: NodeLinkConfig,
        routes: watch::Receiver<Arc<RouteTable>>,
        places: Arc<Semaphore>,
    ) -> Result<(Arc<Self>, NodeLinkTask), NodeLinkSetupError> {
        let NodeLinkConfig {
            node,
            seed,
            socket,
            tunnel,
        } = config;
        let credentials = Credentials::new(node, &seed, routes.clone())
            .map_err(|error| NodeLinkSetupError::Key(error.to_string()))?;
        enlarge(&socket);
        socket.set_nonblocking(true)?;
        let crypto = credentials.server().map_err(NodeLinkSetupError::Key)?;
        let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
        server.transport_config(Arc::new(transport()));
        let socket = TokioRuntime.wrap_udp_socket(socket)?;
        let socket = Arc::new(batches::BatchingSocket::new(socket));
        let endpoint = Endpoint::new_with_abstract_socket(
            restart::endpoint(restart::PLAIN, &seed),
            Some(server),
            socket,
            Arc::new(TokioRuntime),
        )?;
        let tunnel = tunnel.map(|config| Tunnel::new(config, &seed, &credentials));
        let (opened, links) = mpsc::channel(NEW_LINKS);
        let (unreached, asked) = mpsc::channel(NEW_LINKS);
        let node_link = Arc::new(Self {
            runtime: Handle::current(),
            node,
            endpoint,
            tunnel: tunnel.transpose()?,
            credentials,
            routes: routes.clone(),
            peers: Mutex::default(),
            served: Arc::default(),
            used: Arc::default(),
            holds: holds::Holds::default(),
            opened,
            unreached,
            _free_heap: FreeHeap::keep(transport::FREE_HEAP),
        });
        let task = NodeLinkTask {
            node_link: Arc::clone(&node_link),
            opened: links,
            unreached: Some(asked),
            server: Server {
                node,
                routes,
                places: Places::new(places),
                counters: Arc::clone(&node_link.served),
                used: Arc::clone(&node_link.used),
                transparent: Transparent::default(),
            },
            users: None,
            bridges: None,
        };
        Ok((node_link, task))
    }

    /// The runtime in which it was set up.
    #[must_use]
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Current connections and totals, for display.
    pub fn view(&self) -> NodeLinkView {
        let peers = self.lock();
        let live = peers.iter().filter(|(_, peer)| peer.live().is_some());
        NodeLinkView {
            links: live.map(|(node, _)| *node).collect(),
            served: self.served.tally(),
        }
    }

    /// Whether peers have TCP connections to a replica of this node.
    pub fn is_used(&self, slot: &SlotId) -> bool {
        self.used.contains(slot)
    }

    /// Opens a stream to a replica and waits until the replica has accepted the connection. The caller sets the
    /// timeout.
    pub(crate) async fn open(
        &self,
        target: &Target,
        port: &PortKey,
        client: SocketAddr,
        server: SocketAddr,
    ) -> Result<(Arc<Link>, Wire), NodeLinkError> {
        let link = self.link(target.node).await?;
        let (send, recv) = link.connection.open_bi().await?;
        let (mut send, mut recv) = link.stream(send, recv);
        let request = Request {
            protocol: port.protocol,
            service: port.service.clone(),
            slot: target.slot,
            epoch: target.epoch,
            target: port.target,
            client,
            server,
        };
        let broken = |_reason| NodeLinkError::Stream;
        send.write_all(&request.encode())
            .await
            .map_err(|_reason| NodeLinkError::Stream)?;
        let mut answer = [0; 1];
        recv.read_exact(&mut answer).await.map_err(broken)?;
        match Answer::read(answer[0]) {
            Some(Answer::Ready) => Ok((link, Wire::NodeLink(send, recv))),
            Some(other) => Err(NodeLinkError::Answer(other)),
            None => Err(NodeLinkError::Stream),
        }
    }

    /// The next handshake on either endpoint.
    async fn accept(&self) -> Option<quinn::Incoming> {
        let tunnelled = async { self.tunnel.as_ref()?.endpoint.accept().await };
        tokio::select! {
            incoming = self.endpoint.accept() => incoming,
            Some(incoming) = tunnelled => Some(incoming),
        }
    }

    fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        let tunnelled = self.tunnel.iter().map(|tunnel| &tunnel.endpoint);
        tunnelled.chain([&self.endpoint])
    }

    /// Forgets nodes that are no longer members. The tasks that serve their connections close them.
    fn forget_non_members(&self) {
        let table = self.routes.borrow().clone();
        self.lock().retain(|node, _| table.nodes.contains_key(node));
    }

    /// Nothing panics while it holds this lock.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Peer>>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for NodeLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NodeLink({})", self.node.short())
    }
}

impl std::fmt::Debug for NodeLinkTask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NodeLinkTask({})", self.node_link.node.short())
    }
}

impl Peer {
    fn live(&self) -> Option<Arc<Link>> {
        let state = self.lock();
        state.link.as_ref().filter(|link| link.is_live()).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, PeerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NodeLinkTask {
    #[must_use]
    pub fn transparent(mut self, transparent: Transparent) -> Self {
        self.server.transparent = transparent;
        self
    }

    /// Carries the packets of the containers in these bridges too.
    #[must_use]
    pub fn bridges(mut self, bridges: Option<Arc<dyn Bridges>>) -> Self {
        self.bridges = bridges;
        self
    }

    /// Yields a node each time that this node needs a connection and cannot dial it. The receiver asks that node to
    /// connect back.
    pub fn unreached(&mut self) -> Option<mpsc::Receiver<NodeId>> {
        self.unreached.take()
    }

    /// After a stop, keeps connections open until `users` is cancelled, at most for the drain time. By then this node's
    /// own proxies have finished.
    #[must_use]
    pub fn used_until(mut self, users: CancellationToken) -> Self {
        self.users = Some(users);
        self
    }

    /// Serves all connections until `stop` is cancelled. It then accepts no new streams, and open streams may continue
    /// for `drain`.
    pub async fn run(mut self, stop: CancellationToken, drain: Duration) {
        let mut routes = self.node_link.routes.clone();
        let (mut acceptor, mut tasks) = (Acceptor::default(), JoinSet::new());
        let mut alive = true;
        // These go on while streams drain, so that a restart interrupts packets only for a moment.
        let (ports, mut datagrams) = (packets::Ports::default(), JoinSet::new());
        datagrams.spawn(Arc::clone(&self.node_link).release_holds());
        let paths = self.server.transparent.direct().clone();
        datagrams.spawn(Arc::clone(&self.node_link).hold_called(paths));
        if let Some(bridges) = self.bridges.take() {
            datagrams.spawn(packets::carry(
                Arc::clone(&self.node_link),
                bridges,
                ports.clone(),
            ));
        }
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Some(incoming) = self.node_link.accept() => {
                    acceptor.meet(incoming, &self.node_link.routes.borrow());
                }
                Some(link) = acceptor.next() => {
                    self.node_link.register(&link);
                    datagrams.spawn(link.read_datagrams(ports.clone()));
                    datagrams.spawn(link.exchange_reports());
                    let served = self.server.clone().serve(Arc::clone(&link), stop.clone(), drain);
                    acceptor.took(link.node, tasks.spawn(served).id());
                }
                Some(_ended) = datagrams.join_next() => {}
                Some(link) = self.opened.recv() => {
                    datagrams.spawn(link.read_datagrams(ports.clone()));
                    datagrams.spawn(link.exchange_reports());
                    tasks.spawn(self.server.clone().serve(link, stop.clone(), drain));
                }
                changed = routes.changed(), if alive => {
                    alive = changed.is_ok();
                    self.node_link.forget_non_members();
                }
                Some(ended) = tasks.join_next_with_id() => {
                    acceptor.ended(match ended {
                        Ok((id, ())) => id,
                        Err(error) => {
                            warn!(%error, "the task of a connection between nodes failed");
                            error.id()
                        }
                    });
                }
            }
        }
        drop(acceptor);
        let users = self.users;
        let all = async {
            while tasks.join_next().await.is_some() {}
            if let Some(users) = users {
                users.cancelled().await;
            }
        };
        if timeout(drain, all).await.is_err() {
            tasks.shutdown().await;
        }
        datagrams.shutdown().await;
        for endpoint in self.node_link.endpoints() {
            endpoint.close(CLOSED, b"stopping");
        }
        for endpoint in self.node_link.endpoints() {
            // Peers that are not notified now detect the close by timeout.
            let _idle = timeout(Duration::from_millis(100), endpoint.wait_idle()).await;
        }
    }
}

fn is_stream(protocol: Protocol) -> bool {
    match protocol {
        Protocol::Tcp => true,
        Protocol::Udp => false,
    }
}

#[cfg(test)]
mod tests;
