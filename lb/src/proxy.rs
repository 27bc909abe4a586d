//! Relays each accepted connection to a ready replica.
//!
//! A connection that finds no replica waits for one, up to [`Limits::patience`], so that clients see a slow answer
//! instead of an error while a service's only replica is replaced. The proxy connects directly to replicas on this
//! node, and through the [`node_link`] to those on other nodes.

mod carry;
mod counters;
mod direct;
mod header;
pub mod node_link;
mod pool;
mod relay;
mod udp;
mod versions;

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dunlin_clients::{KEEP_ALIVE, Origins, Peer, Transparent, origin};
use dunlin_model::route::RouteTable;
use dunlin_model::{NodeId, Protocol, ServiceKey, Slot};
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_nodelay};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

pub(crate) use self::carry::{DialError, Path, carry, dial};
pub(crate) use self::counters::add;
pub use self::counters::{LATENCY_BUCKETS, Tally};
use self::node_link::NodeLink;
pub(crate) use self::pool::{Lease, Pool, TargetEnds, TurnedAway};
pub use self::pool::{PortKey, PortView};
pub(crate) use self::relay::{Wire, was_reset, with_shared};
pub(crate) use self::udp::{Listener as UdpListener, serve as serve_udp};
pub(crate) use self::versions::HttpVersions;

/// Default timeout for connecting to one replica. It is longer than a SYN retransmission (1 s), since a loaded replica
/// is not a dead one.
pub const DEFAULT_CONNECT: Duration = Duration::from_millis(1_500);

/// Default idle timeout of a TCP connection: none. Database pools and message queues are silent for hours, and the
/// kernel detects a vanished peer.
pub const DEFAULT_IDLE: Duration = Duration::MAX;

/// Pause after a failed accept. The process is usually out of file descriptors, so an immediate retry would fail too.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A future whose code is compiled in this crate, which is optimised for speed. An `async fn` is compiled in the crate
/// that awaits it, and the daemon is optimised for size.
pub type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Most connections of one listener at once. Further clients wait in the listener's backlog. A
    /// connection takes two descriptors and about 3 kB.
    pub connections: usize,
    /// Timeout for connecting to one replica.
    pub connect: Duration,
    /// Overall timeout for finding a replica for a client, across all attempts. After it the client's connection is
    /// reset. It is longer than replacing a replica takes (p99 4 s).
    pub patience: Duration,
    /// How long open connections may go on after the proxy is asked to stop.
    pub drain: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 16_384,
            connect: DEFAULT_CONNECT,
            patience: Duration::from_secs(6),
            drain: Duration::from_secs(5),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) limits: Limits,
    pub(crate) node: Option<NodeId>,
    pub(crate) node_link: Option<Arc<NodeLink>>,
    /// Limits the connections of this node.
    pub(crate) places: Arc<Semaphore>,
    pub(crate) transparent: Transparent,
}

impl Shared {
    /// The node link, if replicas on `node` are reached through it. Without a node link, every replica is assumed to be
    /// reachable at its address.
    pub(crate) fn link_to(&self, node: NodeId) -> Option<&NodeLink> {
        let node_link = self.node_link.as_deref()?;
        (self.node != Some(node)).then_some(node_link)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Entrance {
    pub(crate) pool: Arc<Pool>,
    /// Identifies clients for network isolation. Published ports are open to all.
    pub(crate) origins: Option<Arc<dyn Origins>>,
    /// Restricts connections to the replica in this slot. `None` allows any replica.
    pub(crate) only: Option<Slot>,
    pub(crate) is_virtual: bool,
}

impl Entrance {
    /// The pool for a new connection. A traffic split may send it to another service.
    fn share(&self) -> Arc<Pool> {
        match self.only {
            Some(_) => Arc::clone(&self.pool),
            None => self.pool.share(rand::random()),
        }
    }

    /// How long connections may drain after the listener closes. Connections to a virtual address end only with their
    /// replica, since a program may close its port and keep serving connected clients.
    fn drain(&self) -> Option<Duration> {
        (!self.is_virtual).then(|| self.pool.drain())
    }

    async fn is_open_to(&self, peer: Peer, patience: Duration) -> bool {
        let Some(origins) = self.origins.as_deref() else {
            return true;
        };
        let networks = self.pool.networks();
        // A client that is not identified in time is refused, since it could belong to any network.
        let found = timeout(patience, origin(origins, peer, &networks)).await;
        let open = found.is_ok_and(|origin| origin.reaches(&networks));
        if !open {
            add(&self.pool.counters.isolated, 1);
        }
        open
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Ends {
    /// Closes this listener; `stop` cancels it too.
    pub(crate) close: CancellationToken,
    pub(crate) stop: CancellationToken,
}

impl Ends {
    /// Waits for the drain time of a closed listener: its service's while the proxy runs, or `on_stop` once the proxy
    /// stops.
    async fn time_is_over(&self, drain: Option<Duration>, on_stop: Duration) {
        let drained = async {
            match drain {
                Some(drain) => sleep(drain).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.stop.cancelled() => sleep(on_stop).await,
            () = drained => {}
        }
    }
}

/// Sets the options that connections inherit from their listener.
pub(crate) fn set_client_options(listener: &impl AsFd) -> io::Result<()> {
    set_socket_keepalive(listener, true)?;
    set_tcp_keepidle(listener, KEEP_ALIVE)?;
    // Programs that want to batch small writes do so themselves. Data from another node may arrive in two pieces, and
    // the second would wait for the client's delayed ACK (40 ms).
    Ok(set_tcp_nodelay(listener, true)?)
}

/// Accepts and relays connections until the listener must close, and then closes it at once. Returns when the open
/// connections have ended or their drain time is over. Remaining connections are reset, as they are when this future is
/// dropped.
pub(crate) async fn serve_tcp(
    listener: Arc<TcpListener>,
    entrance: Entrance,
    shared: Arc<Shared>,
    ends: Ends,
) {
    let stop = &ends.close;
    let places = Arc::new(Semaphore::new(shared.limits.connections));
    let mut carried = JoinSet::new();
    loop {
        let place = tokio::select! {
            () = stop.cancelled() => break,
            place = Arc::clone(&places).acquire_owned() => place,
        };
        let room = tokio::select! {
            () = stop.cancelled() => break,
            room = Arc::clone(&shared.places).acquire_owned() => room,
        };
        tokio::select! {
            () = stop.cancelled() => break,
            accepted = listener.accept() => match accepted {
                Ok((client, from)) => {
                    let (entrance, shared) = (entrance.clone(), Arc::clone(&shared));
                    // Boxed, because the future has kilobytes and the runtime would copy it several times.
                    let carrying = Box::pin(carry(client, from, entrance, shared));
                    carried.spawn(async move {
                        carrying.await;
                        drop((place, room));
                    });
                }
                Err(error) => {
                    warn!(%error, port = %entrance.pool.key, "no connection could be accepted; trying again");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(ended) = carried.join_next() => report(ended),
        }
    }
    drop(listener);
    let all = async {
        while let Some(ended) = carried.join_next().await {
            report(ended);
        }
    };
    tokio::select! {
        () = all => {}
        () = ends.time_is_over(entrance.drain(), shared.limits.drain) => carried.shutdown().await,
    }
}

fn report(ended: Result<(), JoinError>) {
    if let Err(error) = ended {
        warn!(%error, "the task of a connection failed");
    }
}

/// A standalone proxy from one listener to one port of one service. [`crate::Publisher`] does this for all listeners of
/// a node.
#[derive(Debug)]
pub struct Proxy {
    pool: Arc<Pool>,
    shared: Shared,
}

impl Proxy {
    /// `target` is the TCP port in the service's specification.
    pub fn new(service: ServiceKey, target: u16) -> Self {
        let limits = Limits::default();
        Self {
            pool: Pool::new(
                PortKey {
                    service,
                    target,
                    protocol: Protocol::Tcp,
                },
                Arc::default(),
            ),
            shared: Shared {
                limits,
                node: None,
                node_link: None,
                places: Arc::new(Semaphore::new(limits.connections)),
                transparent: Transparent::default(),
            },
        }
    }

    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.shared.limits = limits;
        self
    }

    /// Reaches replicas on nodes other than `node` through `node_link`.
    #[must_use]
    pub fn node_link(mut self, node: NodeId, node_link: Arc<NodeLink>) -> Self {
        self.shared.node = Some(node);
        self.shared.node_link = Some(node_link);
        self
    }

    /// Accepts and carries connections until `stop` is cancelled. The listener is closed at once
    /// then; this returns when the open connections have ended or [`Limits::drain`] has passed.
    /// When it is dropped instead, all connections end.
    pub async fn run(
        self,
        listener: TcpListener,
        mut routes: watch::Receiver<Arc<RouteTable>>,
        stop: CancellationToken,
    ) {
        if let Err(error) = set_client_options(&listener) {
            warn!(%error, "the options of a listener could not be set");
        }
        let (pool, node) = (self.pool, self.shared.node);
        let close = stop.clone();
        let ends = Ends { close, stop };
        let entrance = Entrance {
            pool: Arc::clone(&pool),
            origins: None,
            only: None,
            is_virtual: false,
        };
        let serving = serve_tcp(Arc::new(listener), entrance, Arc::new(self.shared), ends);
        let mut serving = std::pin::pin!(serving);
        let mut alive = true;
        loop {
            let table = routes.borrow_and_update().clone();
            pool.follow(&table, node, None);
            let due = pool.reap(Instant::now());
            tokio::select! {
                () = &mut serving => return,
                changed = routes.changed(), if alive => alive = changed.is_ok(),
                () = until(due) => {}
            }
        }
    }
}

/// Waits forever when `time` is `None`.
pub(crate) async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
