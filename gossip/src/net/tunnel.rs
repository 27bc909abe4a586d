//! The tunnel carries QUIC packets to members that are not reachable at their addresses.
//!
//! To QUIC it is a socket on which each member has one fixed address. Below that, every packet takes the path that
//! [`Paths`] has chosen, from the membership socket or over a carrier. So connections survive a change of path, and a
//! relay sees only encrypted packets.

mod carrier;
pub(super) mod packet;
mod socket;
mod wires;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use dunlin_state::model::NodeId;
use dunlin_trust::SecretKey;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

pub(super) use self::carrier::{Came, Carriers, Order};
use self::packet::Keys;
pub(super) use self::packet::Lane;
use self::socket::LaneSocket;
pub(super) use self::socket::{Batch, MAX_SEGMENTS};
pub(super) use self::wires::Udp;
use super::counters::Counters;
use crate::paths::{Carrier, Effect, Obstacle, Path, Paths, Reach, short};

/// Size of QUIC packets in the tunnel: the least that QUIC allows, which fits every path with the tunnel's header.
pub const TUNNEL_MTU: u16 = 1_200;

/// Keep-alive and idle timeout of connections in the tunnel. They can be long, which spares metered links, because the
/// paths keep routers open and notice a loss.
pub const TUNNEL_KEEP_ALIVE: Duration = Duration::from_secs(240);
pub const TUNNEL_IDLE: Duration = Duration::from_secs(600);

/// The default of [`TunnelConfig::relay_limit`]: 1 Gbit/s.
pub const RELAY_LIMIT: u64 = 125_000_000;

/// Time after which a connection that is not answered at a public address points to a firewall.
const INSIST: Duration = Duration::from_secs(3);

/// Time for a plain connection, before a member without any known path is searched through relays.
const SEEK: Duration = Duration::from_millis(500);

/// Batches that may wait for a QUIC endpoint: 10 MB at most.
const BATCHES: usize = 512;

/// Carriers that may wait to be taken over or opened.
const ORDERS: usize = 64;

/// The ports of the tunnel's addresses, which say whether the address stands for a member or for a carrier.
const MEMBER: u16 = 1;
const CARRIER: u16 = 2;

pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Connects to the port on which a host accepts carriers.
pub type Dialer =
    Arc<dyn Fn(IpAddr) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> + Send + Sync>;

#[derive(Clone)]
pub struct TunnelConfig {
    /// Bytes a second that this node passes on for other members; 0 relays nothing.
    pub relay_limit: u64,
    /// Without one, this node opens no carriers.
    pub dialer: Option<Dialer>,
    /// For the control plane's endpoint in the tunnel.
    pub endpoint: quinn::EndpointConfig,
}

impl Default for TunnelConfig {
    fn default() -> Self {
        Self {
            relay_limit: RELAY_LIMIT,
            dialer: None,
            endpoint: quinn::EndpointConfig::default(),
        }
    }
}

/// The members that are not [`Reach::Plain`].
pub type Reaches = BTreeMap<NodeId, Reach>;

/// Help that the tunnel needs from the rest of the node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Needs {
    pub(super) mapping: bool,
    pub(super) tcp: bool,
}

/// A shared handle to the tunnel.
#[derive(Clone)]
pub struct Tunnel(pub(super) Arc<Shared>);

pub(super) struct Shared {
    me: u64,
    began: Instant,
    /// The task owns the socket, so that the port is free once the task has ended.
    udp: Weak<Udp>,
    state: Mutex<State>,
    /// Notifies the task of effects, or of an earlier timer.
    pub(super) wake: Notify,
    pub(super) reaches: watch::Sender<Reaches>,
    pub(super) needs: watch::Sender<Needs>,
    lanes: [mpsc::Sender<Batch>; 2],
    orders: mpsc::Sender<Order>,
    counters: Arc<Counters>,
}

pub(super) struct State {
    pub(super) paths: Paths,
    pub(super) keys: Keys,
    carriers: BTreeMap<Carrier, carrier::Queue>,
    /// When the task wakes by itself.
    pub(super) alarm: Option<u64>,
    /// Effects that the task has yet to perform.
    pub(super) effects: Vec<Effect>,
}

/// The tunnel's sockets for the two QUIC endpoints.
pub(super) struct Sockets {
    pub(super) control: Arc<dyn quinn::AsyncUdpSocket>,
    pub(super) services: Arc<dyn quinn::AsyncUdpSocket>,
}

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tunnel").finish_non_exhaustive()
    }
}

impl Tunnel {
    pub(super) fn new(
        key: SecretKey,
        udp: &Arc<Udp>,
        relay_limit: u64,
        counters: Arc<Counters>,
    ) -> (Self, Sockets, mpsc::Receiver<Order>) {
        let node = NodeId::from_bytes(key.public().0);
        let (control, for_control) = mpsc::channel(BATCHES);
        let (services, for_services) = mpsc::channel(BATCHES);
        let (orders, ordered) = mpsc::channel(ORDERS);
        let seed = getrandom::u64().unwrap_or_else(|_no_entropy| short(&node));
        let tunnel = Self(Arc::new(Shared {
            me: short(&node),
            began: Instant::now(),
            udp: Arc::downgrade(udp),
            state: Mutex::new(State {
                paths: Paths::new(node, relay_limit, seed),
                keys: Keys::new(key),
                carriers: BTreeMap::new(),
                alarm: None,
                effects: Vec::new(),
            }),
            wake: Notify::new(),
            reaches: watch::Sender::default(),
            needs: watch::Sender::default(),
            lanes: [control, services],
            orders,
            counters,
        }));
        let sockets = Sockets {
            control: LaneSocket::open(&tunnel, Lane::Control, for_control),
            services: LaneSocket::open(&tunnel, Lane::Services, for_services),
        };
        (tunnel, sockets, ordered)
    }

    /// The member's address on the tunnel's sockets, if connections to it must use the tunnel.
    pub fn address(&self, node: NodeId) -> Option<SocketAddr> {
        let reach = self.0.reaches.borrow().get(&node).copied();
        is_tunnelled(reach).then(|| member_address(short(&node)))
    }

    /// Waits until connections to the member must use the tunnel. For a member on the same network that is never.
    pub async fn found(&self, node: NodeId) -> SocketAddr {
        let mut reaches = self.reaches();
        self.0.with(|state, now| state.paths.want(node, now));
        let is_found = |all: &Reaches| is_tunnelled(all.get(&node).copied());
        // The waits fail only without a sender, which `self` holds.
        if timeout(SEEK, reaches.wait_for(is_found)).await.is_err() {
            self.0.with(|state, now| state.paths.seek(node, now));
        }
        let mut wait = INSIST.saturating_sub(SEEK);
        while timeout(wait, reaches.wait_for(is_found)).await.is_err() {
            wait = INSIST;
            self.0.with(|state, now| state.paths.insist(node, now));
        }
        member_address(short(&node))
    }

    /// See [`Paths::hail`].
    pub fn hail(&self, own: SocketAddr, uplink: (NodeId, SocketAddr)) {
        self.0.with(|state, now| state.paths.hail(own, uplink, now));
    }

    pub fn reaches(&self) -> watch::Receiver<Reaches> {
        self.0.reaches.subscribe()
    }

    fn needs(&self) -> watch::Receiver<Needs> {
        self.0.needs.subscribe()
    }

    /// Waits until a member says that it cannot use UDP. Such members repeat that every ten minutes.
    pub async fn tcp_needed(&self) {
        // Fails only without a sender, which `self` holds.
        let _needed = self.needs().wait_for(|needs| needs.tcp).await.is_ok();
        self.0.needs.send_modify(|needs| needs.tcp = false);
    }

    /// Waits until a port mapping might replace a relay.
    pub async fn mapping_needed(&self) {
        let _needed = self.needs().wait_for(|needs| needs.mapping).await.is_ok();
    }

    /// The path to a member in the tunnel, and why there is no better one.
    pub fn view(&self, node: NodeId) -> Option<(Path, Option<Obstacle>)> {
        self.0.lock().paths.view(node, self.0.now())
    }

    /// The host at the other end of a carrier.
    pub fn host(&self, carrier: Carrier) -> Option<IpAddr> {
        self.0.lock().carriers.get(&carrier).map(|queue| queue.host)
    }

    /// Sets the port that the router forwards to the membership socket.
    pub fn set_mapping(&self, port: Option<u16>) {
        self.0.with(|state, now| state.paths.set_mapping(port, now));
    }

    /// Takes over a connection that a client has opened as a carrier. Drops it if too many wait.
    pub fn accept(&self, stream: Box<dyn Duplex>, from: IpAddr) {
        let _busy = self.0.orders.try_send(Order::Accept(stream, from));
    }

    /// Opens a carrier for a node that is no member yet. Returns its address on the control plane's socket.
    pub(super) async fn knock(&self, host: IpAddr) -> Option<SocketAddr> {
        let (reply, opened) = oneshot::channel();
        self.0.orders.try_send(Order::Knock(host, reply)).ok()?;
        Some(address(opened.await.ok()?, CARRIER))
    }

    /// Like [`Self::host`], for an address on the tunnel's sockets; `None` for that of a member.
    pub(super) fn host_of(&self, address: SocketAddr) -> Option<IpAddr> {
        self.host(number(address))
            .filter(|_| address.port() == CARRIER)
    }
}

impl Shared {
    pub(super) fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn instant(&self, mono: u64) -> Instant {
        self.began + Duration::from_millis(mono)
    }

    /// Nothing panics while it holds this lock.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state from outside the task, and wakes the task if it has something to do sooner.
    fn with<T>(&self, change: impl FnOnce(&mut State, u64) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state, self.now());
        let mut effects = state.paths.effects();
        let due = state.paths.poll_timeout();
        let is_sooner = due.is_some_and(|due| state.alarm.is_none_or(|alarm| due < alarm));
        if is_sooner {
            state.alarm = due;
        }
        if is_sooner || !effects.is_empty() {
            state.effects.append(&mut effects);
            self.wake.notify_one();
        }
        result
    }
}

fn is_tunnelled(reach: Option<Reach>) -> bool {
    matches!(reach, Some(Reach::Local | Reach::Remote))
}

pub(super) fn member_address(short: u64) -> SocketAddr {
    address(short, MEMBER)
}

/// The number fills the network part, so that limits for each IPv6 network hold for each member.
fn address(number: u64, kind: u16) -> SocketAddr {
    let ip = Ipv6Addr::from_bits(u128::from(number) << 64 | 1);
    SocketAddr::new(ip.into(), kind)
}

fn number(address: SocketAddr) -> u64 {
    match address.ip() {
        IpAddr::V6(ip) => (ip.to_bits() >> 64) as u64,
        IpAddr::V4(_) => 0,
    }
}
