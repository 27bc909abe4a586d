//! Opens and closes the listeners of all services according to the route table: on their virtual addresses and on
//! published ports.
//!
//! Every node has all listeners, whether or not it runs a replica. A listener that cannot be opened is reported in an
//! event and retried for as long as it is wanted.

mod bind;
mod bpf;
pub mod plan;
mod ports;
mod steering;
mod views;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dunlin_clients::{Origins, Transparent};
use dunlin_model::route::RouteTable;
use dunlin_model::{NodeId, ServiceKey};
use rustix::process::{Resource, getrlimit};
use thiserror::Error;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

pub use self::plan::Place;
use self::plan::{Refusal, Site};
use self::ports::Ports;
pub use self::views::{ListenerView, Listeners, Views};
use crate::proxy::node_link::NodeLink;
use crate::proxy::{Limits, Shared};

/// Most listeners per node, since each takes a file descriptor and a task. That is fewer than four per service in a
/// cluster with the maximum number of services.
const MAX_LISTENERS: usize = 16_384;

/// Most listeners for ports that no specification declares. Programs open such ports at will, and must not crowd out
/// other listeners.
const MAX_LEARNED: usize = 4_096;

const RESERVED_DESCRIPTORS: u64 = 1_024;

/// Most connections and UDP sessions of one node, whatever the system allows.
const MAX_PLACES: u64 = 262_144;

/// A listener event for the user, shown through `Display`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PublishEvent {
    Opened {
        service: ServiceKey,
        place: Place,
    },
    /// A published port was closed because it is no longer wanted.
    Closed {
        service: ServiceKey,
        place: Place,
    },
    /// A warning: the address could not be bound. The publisher retries.
    Failed {
        service: ServiceKey,
        place: Place,
        reason: String,
    },
    /// A warning: the port will not be published on this node as it is specified.
    Refused(Refusal),
}

impl fmt::Display for PublishEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Opened { service, place } => write!(f, "{service} is published on {place}"),
            Self::Closed { service, place } => {
                write!(f, "{service} is no longer published on {place}")
            }
            Self::Failed {
                service,
                place,
                reason,
            } => write!(
                f,
                "{service} cannot be reached at {place}: {reason}; it is tried again until the \
                 address is free or the port is another one"
            ),
            Self::Refused(refusal) => write!(
                f,
                "port {} of {} is not published: {}",
                refusal.published, refusal.service, refusal.reason
            ),
        }
    }
}

#[derive(Debug, Error)]
pub enum PublishError {
    /// A defect: the task of a port panicked, and its port is closed.
    #[error("the proxy of a port failed: {0}; restart the daemon and report this")]
    Proxy(#[source] JoinError),
}

/// Sockets that one daemon hands over to the next, by name.
pub type Sockets = BTreeMap<String, OwnedFd>;

type Heir = Box<dyn FnOnce(Sockets) + Send + Sync>;

pub struct Publisher {
    site: Site,
    limits: Limits,
    node: Option<NodeId>,
    node_link: Option<Arc<NodeLink>>,
    places: Arc<Semaphore>,
    origins: Option<Arc<dyn Origins>>,
    transparent: Transparent,
    inherited: Sockets,
    heir: Option<Heir>,
    views: Views,
    notify: Box<dyn Fn(PublishEvent) + Send + Sync>,
}

/// Most listeners for single replicas: half of what there may be of all kinds, or an eighth of the
/// descriptors.
pub fn replica_listeners() -> usize {
    within_descriptors(MAX_LISTENERS / 2)
}

fn within_descriptors(most: usize) -> usize {
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(descriptors / 8).map_or(most, |eighth| eighth.min(most))
}

/// Expands `0.0.0.0` to all addresses of this host, including IPv6 if the host has it.
fn all_families(bind_ip: IpAddr) -> Vec<IpAddr> {
    let v6 = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    let has_v6 = || UdpSocket::bind((v6, 0)).is_ok();
    let also = (bind_ip == IpAddr::V4(Ipv4Addr::UNSPECIFIED) && has_v6()).then_some(v6);
    [bind_ip].into_iter().chain(also).collect()
}

/// The connection limit of this process. Each connection takes two of the file descriptors that listeners leave.
pub fn room() -> Arc<Semaphore> {
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let listeners = (descriptors / 4).min(MAX_LISTENERS as u64);
    let half = descriptors.saturating_sub(RESERVED_DESCRIPTORS + listeners) / 2;
    let places = half.clamp(64, MAX_PLACES);
    Arc::new(Semaphore::new(usize::try_from(places).unwrap_or(64)))
}

impl Publisher {
    /// Publishes ports without a host address on `bind_ip`. `0.0.0.0` and `::` mean all addresses, including IPv6 if
    /// this host has it. `notify` gets the events and must not block.
    pub fn new(bind_ip: IpAddr, notify: impl Fn(PublishEvent) + Send + Sync + 'static) -> Self {
        Self {
            site: Site {
                publish_on: all_families(bind_ip),
                max_learned: within_descriptors(MAX_LEARNED),
            },
            limits: Limits::default(),
            node: None,
            node_link: None,
            places: room(),
            origins: None,
            transparent: Transparent::default(),
            inherited: Sockets::new(),
            heir: None,
            views: Views::default(),
            notify: Box::new(notify),
        }
    }

    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Reaches replicas on nodes other than `node` through a node link. `places` is the connection limit that the
    /// publisher and the node link share.
    #[must_use]
    pub fn node_link(
        mut self,
        node: NodeId,
        node_link: Arc<NodeLink>,
        places: Arc<Semaphore>,
    ) -> Self {
        self.node = Some(node);
        self.node_link = Some(node_link);
        self.places = places;
        self
    }

    /// Enables network isolation on virtual addresses; `origins` identifies each client. Without it, every client
    /// reaches every service.
    #[must_use]
    pub fn origins(mut self, origins: Arc<dyn Origins>) -> Self {
        self.origins = Some(origins);
        self
    }

    /// Connects to this node's replicas through `transparent`, which keeps the client's address for the replicas that
    /// support it.
    #[must_use]
    pub fn transparent(mut self, transparent: Transparent) -> Self {
        self.transparent = transparent;
        self
    }

    /// Reuses the previous daemon's sockets for the listeners that they match.
    #[must_use]
    pub fn inherit(mut self, sockets: Sockets) -> Self {
        self.inherited = sockets;
        self
    }

    /// On stop, `heir` gets the sockets of all listeners. It may block briefly.
    #[must_use]
    pub fn hand_over(mut self, heir: impl FnOnce(Sockets) + Send + Sync + 'static) -> Self {
        self.heir = Some(Box::new(heir));
        self
    }

    pub(crate) fn shared(&self) -> Shared {
        Shared {
            limits: self.limits,
            node: self.node,
            node_link: self.node_link.clone(),
            places: Arc::clone(&self.places),
            transparent: self.transparent.clone(),
        }
    }

    pub fn views(&self) -> Views {
        self.views.clone()
    }

    /// Follows the table until `stop` is cancelled. Then closes all listeners at once and returns when the connections
    /// have ended, after at most [`Limits::drain`]. Dropping the future closes everything.
    ///
    /// # Errors
    /// When the task of a listener panicked.
    pub fn run(
        self,
        routes: watch::Receiver<Arc<RouteTable>>,
        stop: CancellationToken,
    ) -> impl Future<Output = Result<(), PublishError>> {
        let mut ports = Ports::of(self, stop.clone());
        // The HTTP proxy needs the pools for its first request, which may be waiting already.
        ports.follow_replicas(&routes.borrow());
        Self::follow(ports, routes, stop)
    }

    async fn follow(
        mut ports: Ports,
        mut routes: watch::Receiver<Arc<RouteTable>>,
        stop: CancellationToken,
    ) -> Result<(), PublishError> {
        let mut alive = true;
        let mut followed: Option<Arc<RouteTable>> = None;
        loop {
            let table = routes.borrow_and_update().clone();
            if !followed
                .as_ref()
                .is_some_and(|old| Arc::ptr_eq(old, &table))
            {
                ports.follow_replicas(&table);
                followed = Some(Arc::clone(&table));
            }
            ports.follow_listeners(&table);
            let due = ports.next_due();
            tokio::select! {
                () = stop.cancelled() => break,
                changed = routes.changed(), if alive => alive = changed.is_ok(),
                () = crate::proxy::until(due) => {}
                Some(ended) = ports.proxies.join_next() => ended.map_err(PublishError::Proxy)?,
            }
        }
        ports.hand_over();
        while let Some(ended) = ports.proxies.join_next().await {
            ended.map_err(PublishError::Proxy)?;
        }
        Ok(())
    }
}

impl fmt::Debug for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Publisher({:?})", self.site.publish_on)
    }
}

#[cfg(test)]
mod tests;
