//! The I/O layer: sockets, the current name index and client admission.
//!
//! This module does not use hickory's server, which spawns a task per datagram, accepts unlimited TCP connections from
//! any client, and logs each answer at the level of this program's own messages. Here one task per address answers
//! datagrams in sequence, since an answer takes less than a microsecond and never waits. Excess queries stay in the
//! socket buffer, and the kernel drops them when it is full. Queries that need an upstream are handed off immediately.
//!
//! Another task rebuilds the index when the route table changes. Readers hold an [`Arc`] of the last index and take a
//! lock only when there is a newer one.

mod admission;
mod current;
mod tcp;
mod udp;

use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener as StdTcpListener, UdpSocket as StdUdpSocket};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::route::RouteTable;
use thiserror::Error;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::forward::{Permits, Upstreams, forwarder};
use crate::suffix::Suffix;
use crate::tally::Counters;
use crate::zone::Zone;

pub use admission::Allow;
use admission::ClientFilter;
pub(crate) use admission::is_of_this_host;
pub use current::Guests;
use current::{Current, keep_current};
pub(crate) use udp::Datagrams;

/// Attempts to find a port that is free for both UDP and TCP, when the system chooses the port.
const PORT_TRIES: u32 = 16;

/// How long a new server waits to hear of the replicas of other nodes. Resolvers give up after 5 s.
const START_PATIENCE: Duration = Duration::from_secs(3);

/// A bound server that does not answer yet.
pub struct DnsServer {
    listeners: Vec<Listener>,
    allow: Option<Allow>,
    guests: Option<Guests>,
    permits: Option<Arc<dyn Permits>>,
    upstreams: Option<Upstreams>,
    counters: Counters,
}

struct Listener {
    udp: Datagrams,
    tcp: TcpListener,
    address: SocketAddr,
}

/// The sockets of one address, which a server can hand over to its successor.
#[derive(Debug)]
pub struct Bound {
    pub udp: OwnedFd,
    pub tcp: OwnedFd,
}

#[derive(Debug, Error)]
#[error("cannot answer DNS queries on {address} over {transport}: {source}; {hint}", hint = hint(source))]
pub struct BindError {
    pub address: SocketAddr,
    /// `UDP` or `TCP`.
    pub transport: &'static str,
    pub source: io::Error,
}

#[derive(Debug, Error)]
pub enum ServeError {
    #[error("the DNS socket on {address} is broken: {source}; restart the daemon")]
    Socket {
        address: SocketAddr,
        source: io::Error,
    },
    /// A task panicked: a bug.
    #[error("a task of the DNS server failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}

impl DnsServer {
    /// Binds an address for UDP and TCP. With port 0 the system chooses the port.
    pub async fn bind(address: SocketAddr) -> Result<Self, BindError> {
        let listener = Listener::bind(address).await?;
        Ok(Self {
            listeners: vec![listener],
            allow: None,
            guests: None,
            permits: None,
            upstreams: None,
            counters: Counters::default(),
        })
    }

    /// Uses sockets that are already bound to this address. Queries queued in them are answered too.
    ///
    /// # Errors
    /// The sockets are of the wrong kind or bound to another address.
    pub fn on(address: SocketAddr, bound: Bound) -> io::Result<Self> {
        Ok(Self {
            listeners: vec![Listener::on(address, bound)?],
            allow: None,
            guests: None,
            permits: None,
            upstreams: None,
            counters: Counters::default(),
        })
    }

    /// Duplicates of the sockets, by address. Queries keep queueing while a duplicate is open.
    pub fn bound(&self) -> io::Result<Vec<(SocketAddr, Bound)>> {
        let listeners = self.listeners.iter();
        listeners.map(|l| Ok((l.address, l.bound()?))).collect()
    }

    /// Also serves the clients that `allow` accepts. By default only clients on this host are served.
    #[must_use]
    pub fn allow(mut self, allow: Allow) -> Self {
        self.allow = Some(allow);
        self
    }

    /// Also answers names outside the suffix if they name a service in one of the client's namespaces.
    #[must_use]
    pub fn guests(mut self, guests: Guests) -> Self {
        self.guests = Some(guests);
        self
    }

    /// Holds back forwarded answers until their clients may call the addresses.
    #[must_use]
    pub fn permits(mut self, permits: Arc<dyn Permits>) -> Self {
        self.permits = Some(permits);
        self
    }

    /// Forwards names outside the cluster to these upstreams. By default such names are refused.
    #[must_use]
    pub fn upstreams(mut self, upstreams: Upstreams) -> Self {
        self.upstreams = Some(upstreams);
        self
    }

    pub fn counters(&self) -> Counters {
        self.counters.clone()
    }

    /// The bound addresses with their ports. The first is the address given to [`DnsServer::bind`].
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().map(|l| l.address).collect()
    }

    /// Answers from the newest route table until `stop` is cancelled. When this returns, the ports
    /// are free and no task is left.
    pub async fn serve(
        self,
        mut routes: watch::Receiver<Arc<RouteTable>>,
        suffix: Suffix,
        stop: CancellationToken,
    ) -> Result<(), ServeError> {
        // Queries wait in the sockets meanwhile. Programs such as Sentinel store an empty answer.
        let whole = tokio::time::timeout(
            START_PATIENCE,
            routes.wait_for(|table| !table.lacks_replicas),
        );
        drop(stop.run_until_cancelled(whole).await);
        let own = self.addresses();
        let first = routes.borrow_and_update().clone();
        let (newest, zones) = watch::channel(Arc::new(Zone::new(&suffix, &first)));
        let mut tasks: JoinSet<Result<(), ServeError>> = JoinSet::new();
        let forwarder = self.upstreams.map(|upstreams| {
            let (mut forwarder, asking) = forwarder(upstreams, own);
            forwarder.permits = self.permits;
            tasks.spawn(async move {
                asking.run().await;
                Ok(())
            });
            forwarder
        });
        tasks.spawn(async move {
            keep_current(first, routes, newest).await;
            Ok(())
        });
        for Listener { udp, tcp, address } in self.listeners {
            let current = Current::new(
                zones.clone(),
                forwarder.clone(),
                self.guests.clone(),
                self.counters.clone(),
            );
            let admission = || ClientFilter::new(address.ip(), self.allow.clone());
            let served = tcp::serve(tcp, admission(), current.clone());
            tasks.spawn(async move {
                served.await;
                Ok(())
            });
            let served = udp::serve(Arc::new(udp), admission(), current);
            let fault = move |source| ServeError::Socket { address, source };
            tasks.spawn(async move { served.await.map_err(fault) });
        }
        let result = tokio::select! {
            () = stop.cancelled() => Ok(()),
            Some(ended) = tasks.join_next() => ended.map_err(ServeError::from).flatten(),
        };
        tasks.shutdown().await;
        result
    }
}

impl Listener {
    async fn bind(address: SocketAddr) -> Result<Self, BindError> {
        let mut tries = 1;
        loop {
            match Self::try_bind(address).await {
                Err(_taken) if address.port() == 0 && tries < PORT_TRIES => tries += 1,
                result => return result,
            }
        }
    }

    async fn try_bind(address: SocketAddr) -> Result<Self, BindError> {
        let fault = |transport| {
            move |source| BindError {
                address,
                transport,
                source,
            }
        };
        let tcp = TcpListener::bind(address).await.map_err(fault("TCP"))?;
        let bound = tcp.local_addr().map_err(fault("TCP"))?;
        let udp = UdpSocket::bind(bound).await.map_err(fault("UDP"))?;
        Ok(Self {
            udp: Datagrams::new(udp).map_err(fault("UDP"))?,
            tcp,
            address: bound,
        })
    }
}

impl Listener {
    fn on(address: SocketAddr, bound: Bound) -> io::Result<Self> {
        let udp = StdUdpSocket::from(bound.udp);
        let tcp = StdTcpListener::from(bound.tcp);
        if udp.local_addr()? != address || tcp.local_addr()? != address {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Self {
            udp: Datagrams::new(UdpSocket::from_std(udp)?)?,
            tcp: TcpListener::from_std(tcp)?,
            address,
        })
    }

    fn bound(&self) -> io::Result<Bound> {
        Ok(Bound {
            udp: self.udp.as_fd().try_clone_to_owned()?,
            tcp: self.tcp.as_fd().try_clone_to_owned()?,
        })
    }
}

impl fmt::Debug for DnsServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DnsServer({:?})", self.addresses())
    }
}

fn hint(source: &io::Error) -> &'static str {
    match source.kind() {
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 need root or CAP_NET_BIND_SERVICE, so choose a higher one"
        }
        io::ErrorKind::AddrInUse => "stop the resolver that has it, or choose another port",
        io::ErrorKind::AddrNotAvailable => "choose an address of this host",
        _other => "choose another address",
    }
}

#[cfg(test)]
mod tests;
