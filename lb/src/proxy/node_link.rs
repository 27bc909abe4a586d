//! The node link reaches replicas on other nodes: one QUIC connection between two nodes, with one stream per TCP
//! connection.
//!
//! Either side may open the connection, and both use it. If both open one at once, the one from the smaller node id is
//! kept, and the other closes when its existing streams have ended. A node accepts streams only for its own ready
//! replicas, according to its own route table. A request names a slot and an epoch, never an address, so a peer cannot
//! use the node as an open relay.

mod acceptor;
mod link;
mod places;
mod restart;
mod serve;
mod session;
mod tls;
mod tunnel;
mod used;
mod wire;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_clients::Transparent;
use dunlin_model::route::RouteTable;
use dunlin_model::{NodeId, Protocol, SlotId};
use quinn::{ConnectionError, Endpoint, TokioRuntime, VarInt};
use rustix::net::sockopt::{
    set_socket_recv_buffer_size, set_socket_recv_buffer_size_force, set_socket_send_buffer_size,
};
use thiserror::Error;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use self::acceptor::Acceptor;
pub(crate) use self::link::Inbox;
pub(crate) use self::link::Link;
use self::places::Places;
pub use self::restart::endpoint as lasting_endpoint;
use self::serve::Server;
pub(crate) use self::session::{FarSink, FarStream, far};
use self::tls::Credentials;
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

/// Flow control window of a stream, in bytes. It fills one gigabit at 8 ms; two hosts in one data centre need a tenth.
/// Data for a slow replica is buffered here and nowhere else.
const STREAM_WINDOW: u32 = 1 << 20;

/// Flow control window of a connection, in bytes. It takes 256 stalled streams to block the others.
const CONNECTION_WINDOW: u32 = 256 << 20;

/// Bytes that may be sent and not acknowledged on a connection.
const SEND_WINDOW: u64 = 8 << 20;

/// Streams of one peer at a time. Further ones wait at the peer.
const STREAMS: u32 = 8_192;

/// Bytes of datagrams that wait to be sent or read; further ones replace the oldest.
const DATAGRAMS: usize = 1 << 20;

/// Interval of keep-alive packets, so that middleboxes keep an idle connection.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Idle timeout of a connection. Membership detects a dead node much sooner; this covers a blocked port, which
/// membership cannot see.
const IDLE: Duration = Duration::from_secs(30);

/// Bytes of the socket's buffers: bursts of a fast connection fit in (measured: without, a third of
/// the throughput on loopback).
const SOCKET_BUFFER: usize = 4 << 20;

/// The largest packets that are tried, on networks with jumbo frames. quinn passes up to ten packets to the kernel as
/// one datagram. With all headers that must stay below 64 kB, or the kernel splits it early instead of leaving that to
/// the network device. Above 65,507 bytes the kernel drops all ten.
const MAX_MTU: u16 = 6_540;

/// The initial congestion window, in bytes. It holds an MTU probe and another packet: quinn sends no acknowledgements
/// while the window is full, so a probe whose acknowledgement was lost would stall the peer's transfer.
const INITIAL_WINDOW: u64 = 3 * MAX_MTU as u64;

/// After a failed dial, further dials to that node fail immediately for this long. Otherwise each would delay a client
/// for its whole timeout.
const FAILED_PAUSE: Duration = Duration::from_millis(300);

/// Capacity of the queues for new connections and for unreachable nodes.
const NEW_LINKS: usize = 64;

/// A node that has not answered within this time, several round trips, may not accept incoming connections.
const ANSWER_SOON: Duration = Duration::from_millis(300);

/// Time for an unreachable node to connect to this one instead.
const CALL_TIME: Duration = Duration::from_secs(2);
const LOOK_FOR_CALL: Duration = Duration::from_millis(20);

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
    endpoint: Endpoint,
    tunnel: Option<Tunnel>,
    credentials: Credentials,
    routes: watch::Receiver<Arc<RouteTable>>,
    peers: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    served: Arc<Counters>,
    used: Arc<Used>,
    opened: mpsc::Sender<Arc<Link>>,
    /// Nodes that are to be asked to connect to this one.
    unreached: mpsc::Sender<NodeId>,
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

enum Reached {
    ByUs(quinn::Connection),
    ByThem(Arc<Link>),
}

pub struct NodeLinkTask {
    node_link: Arc<NodeLink>,
    opened: mpsc::Receiver<Arc<Link>>,
    unreached: Option<mpsc::Receiver<NodeId>>,
    server: Server,
    /// Cancelled when this node no longer uses the connections.
    users: Option<CancellationToken>,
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
        let endpoint = Endpoint::new(
            restart::endpoint(restart::PLAIN, &seed),
            Some(server),
            socket,
            Arc::new(TokioRuntime),
        )?;
        let tunnel = tunnel.map(|config| Tunnel::new(config, &seed, &credentials));
        let (opened, links) = mpsc::channel(NEW_LINKS);
        let (unreached, asked) = mpsc::channel(NEW_LINKS);
        let node_link = Arc::new(Self {
            node,
            endpoint,
            tunnel: tunnel.transpose()?,
            credentials,
            routes: routes.clone(),
            peers: Mutex::default(),
            served: Arc::default(),
            used: Arc::default(),
            opened,
            unreached,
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
        };
        Ok((node_link, task))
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
        let (mut send, mut recv) = link.connection.open_bi().await?;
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

    /// Returns the connection to a node, and opens one if needed.
    async fn link(&self, node: NodeId) -> Result<Arc<Link>, NodeLinkError> {
        let peer = Arc::clone(self.lock().entry(node).or_default());
        match peer.live() {
            // A plain connection does not survive a change of the path, and the tunnel is slower on one network.
            Some(link) if !self.fits(&link) && (link.dialed || !link.is_tunnelled()) => {
                link.retire()
            }
            Some(link) => return Ok(link),
            None => {}
        }
        let _only_one = peer.dialing.lock().await;
        if let Some(link) = peer.live() {
            return Ok(link);
        }
        let failed = peer.lock().failed;
        if failed.is_some_and(|at| at.elapsed() < FAILED_PAUSE) {
            return Err(NodeLinkError::FailedBefore);
        }
        // Records the failure in advance, so that a dial cancelled by the caller's timeout counts as failed too.
        peer.lock().failed = Some(Instant::now());
        let connection = match self.connect_or_be_called(node, &peer).await? {
            Reached::ByUs(connection) => connection,
            Reached::ByThem(link) => return Ok(link),
        };
        peer.lock().failed = None;
        let link = Link::new(node, connection, true);
        self.register(&link);
        if self.opened.send(Arc::clone(&link)).await.is_err() {
            link.connection.close(CLOSED, b"stopping");
            return Err(NodeLinkError::FailedBefore);
        }
        Ok(link)
    }

    /// Connects to a node. A node behind NAT or a firewall accepts no connections, so if it does not answer soon, it is
    /// asked to connect to this node, and both use that connection.
    async fn connect_or_be_called(
        &self,
        node: NodeId,
        peer: &Peer,
    ) -> Result<Reached, NodeLinkError> {
        let dialing = self.connect(node);
        tokio::pin!(dialing);
        let failed = match timeout(ANSWER_SOON, &mut dialing).await {
            Ok(Ok(connection)) => return Ok(Reached::ByUs(connection)),
            Ok(Err(unknown @ NodeLinkError::UnknownNode)) => return Err(unknown),
            Ok(Err(error)) => Some(error),
            Err(_elapsed) => None,
        };
        if self.tunnelled(node).is_none() {
            // If the queue is full, the node was asked just now.
            let _asked = self.unreached.try_send(node);
        }
        let called = async {
            loop {
                if let Some(link) = peer.live() {
                    return link;
                }
                tokio::time::sleep(LOOK_FOR_CALL).await;
            }
        };
        let called = timeout(CALL_TIME, called);
        let reached = |called: Result<Arc<Link>, _>, error| match called {
            Ok(link) => Ok(Reached::ByThem(link)),
            Err(_elapsed) => Err(error),
        };
        if let Some(error) = failed {
            return reached(called.await, error);
        }
        tokio::pin!(called);
        tokio::select! {
            dialed = &mut dialing => match dialed {
                Ok(connection) => Ok(Reached::ByUs(connection)),
                Err(error) => reached(called.await, error),
            },
            Ok(link) = &mut called => Ok(Reached::ByThem(link)),
        }
    }

    /// Connects to a node that has asked for it, unless there is a connection.
    pub async fn call(&self, node: NodeId) {
        if let Err(error) = self.link(node).await {
            debug!(node = %node.short(), %error, "a node that asked for a connection is not reached");
        }
    }

    /// The node's address in the tunnel, if connections to it must use the tunnel.
    fn tunnelled(&self, node: NodeId) -> Option<SocketAddr> {
        self.tunnel.as_ref()?.addresses.of(node)
    }

    fn fits(&self, link: &Link) -> bool {
        link.is_tunnelled() == self.tunnelled(link.node).is_some()
    }

    /// Connects at the node's address, or through the tunnel as soon as the node turns out to need it.
    async fn connect(&self, node: NodeId) -> Result<quinn::Connection, NodeLinkError> {
        let address = {
            let table = self.routes.borrow();
            table.nodes.get(&node).and_then(|n| n.address)
        };
        let mut address = address.ok_or(NodeLinkError::UnknownNode)?;
        address.set_port(address.port().saturating_add(PORT_OFFSET));
        let plain = self.dial(&self.endpoint, Arc::new(transport()), (node, address));
        let Some(tunnel) = &self.tunnel else {
            return plain.await;
        };
        let address = tokio::select! {
            biased;
            address = tunnel.addresses.found(node) => address,
            dialed = plain => return dialed,
        };
        let transport = Arc::clone(&tunnel.transport);
        self.dial(&tunnel.endpoint, transport, (node, address))
            .await
    }

    async fn dial(
        &self,
        endpoint: &Endpoint,
        transport: Arc<quinn::TransportConfig>,
        (node, address): (NodeId, SocketAddr),
    ) -> Result<quinn::Connection, NodeLinkError> {
        let crypto = self
            .credentials
            .client(node)
            .map_err(NodeLinkError::Connect)?;
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        config.transport_config(transport);
        // The name goes unused: the peer is identified by its key.
        let connecting = endpoint.connect_with(config, address, "node");
        let connecting = connecting.map_err(|error| NodeLinkError::Connect(error.to_string()))?;
        debug!(node = %node.short(), %address, "connecting to a node");
        Ok(connecting.await?)
    }

    /// Uses a new connection for future streams, unless an existing connection takes precedence.
    fn register(&self, link: &Arc<Link>) {
        let peer = Arc::clone(self.lock().entry(link.node).or_default());
        let mut state = peer.lock();
        let rank = |link: &Link| (self.fits(link), link.dialed == (self.node < link.node));
        match &state.link {
            Some(known) if known.is_live() && rank(known) > rank(link) => {
                link.retire();
            }
            Some(known) => {
                known.retire();
                state.link = Some(Arc::clone(link));
            }
            None => state.link = Some(Arc::clone(link)),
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
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Some(incoming) = self.node_link.accept() => {
                    acceptor.meet(incoming, &self.node_link.routes.borrow());
                }
                Some(link) = acceptor.next() => {
                    self.node_link.register(&link);
                    let served = self.server.clone().serve(Arc::clone(&link), stop.clone(), drain);
                    acceptor.took(link.node, tasks.spawn(served).id());
                }
                Some(link) = self.opened.recv() => {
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
        for endpoint in self.node_link.endpoints() {
            endpoint.close(CLOSED, b"stopping");
        }
        for endpoint in self.node_link.endpoints() {
            // Peers that are not notified now detect the close by timeout.
            let _idle = timeout(Duration::from_millis(100), endpoint.wait_idle()).await;
        }
    }
}

/// Requests large buffers: beyond the system's limit if permitted, otherwise up to it. With smaller buffers, bursts
/// lose packets, and each loss delays a stream by tens of milliseconds.
fn enlarge(socket: &UdpSocket) {
    if set_socket_recv_buffer_size_force(socket, SOCKET_BUFFER).is_err() {
        let _granted = set_socket_recv_buffer_size(socket, SOCKET_BUFFER);
    }
    let _granted = set_socket_send_buffer_size(socket, SOCKET_BUFFER);
}

fn transport() -> quinn::TransportConfig {
    let mut config = quinn::TransportConfig::default();
    let idle = quinn::IdleTimeout::try_from(IDLE).ok();
    let mut mtu = quinn::MtuDiscoveryConfig::default();
    mtu.upper_bound(MAX_MTU);
    let mut congestion = quinn::congestion::CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW);
    config
        .congestion_controller_factory(Arc::new(congestion))
        .max_concurrent_bidi_streams(STREAMS.into())
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(STREAM_WINDOW.into())
        .receive_window(CONNECTION_WINDOW.into())
        .send_window(SEND_WINDOW)
        .datagram_receive_buffer_size(Some(DATAGRAMS))
        .datagram_send_buffer_size(DATAGRAMS)
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(idle)
        .mtu_discovery_config(Some(mtu));
    config
}

fn is_stream(protocol: Protocol) -> bool {
    match protocol {
        Protocol::Tcp => true,
        Protocol::Udp => false,
    }
}

#[cfg(test)]
mod tests;
