//! Connections to replicas that keep the client's source address, so that a program logs, counts and blocks the client
//! and not this host.
//!
//! A socket may bind a non-local address (`IP_TRANSPARENT`) if the daemon may change the network. The replica answers
//! to that address, and only a route on this host brings the answer back to the socket. The owner of those routes
//! reports here which replicas have one; all other replicas see this host's address.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use dunlin_model::{Cidr, NodeId, Protocol, VipRange};
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_quickack};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

mod session;

use crate::DirectPaths;
use session::Claims;
pub use session::SessionSocket;

/// Timeout for the answer that proves the return route. The answer comes from this host.
const PROOF: Duration = Duration::from_millis(500);

/// How long a connection waits for a replica that may be found again after a restart of the daemon.
const ADOPTION: Duration = Duration::from_secs(1);

/// Idle time before TCP keep-alive probes to a client or replica. With the kernel's default, vanished peers would hold
/// their connection permits for two hours.
pub const KEEP_ALIVE: Duration = Duration::from_secs(120);

/// An address that no client has (RFC 5737).
const TEST_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// The same for IPv6 (RFC 3849).
const TEST_CLIENT_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0xffff, 0, 0, 0, 1));

/// When a replica gets the last packet of the TCP handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handshake {
    Complete,
    /// With the first data, which saves a packet. The caller writes the data that it has and then turns `TCP_QUICKACK`
    /// on. Otherwise the replica waits for up to 200 ms.
    WithData,
}

/// Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Transparent {
    /// Each replica's subnet, which it answers directly and not through this host.
    replicas: Arc<RwLock<BTreeMap<(Protocol, SocketAddr), Cidr>>>,
    /// The IPv6 address of each replica that has one, by the address under which the proxy knows the replica.
    ipv6: Arc<RwLock<BTreeMap<IpAddr, Ipv6Addr>>>,
    /// Whether more replicas of the previous daemon may still be found.
    adopting: Arc<watch::Sender<bool>>,
    sessions: Claims,
    virtual_addresses: VipRange,
    direct: DirectPaths,
}

impl Transparent {
    /// Connections to virtual addresses are between services, and come from this host.
    pub fn new(virtual_addresses: VipRange) -> Self {
        Self {
            virtual_addresses,
            ..Self::default()
        }
    }

    pub fn virtual_addresses(&self) -> VipRange {
        self.virtual_addresses
    }

    pub fn direct(&self) -> &DirectPaths {
        &self.direct
    }

    /// The address from which a connection to `server` can reach a replica of another node directly. Clients of
    /// published ports cannot: only the replica's node can show it their address.
    pub fn direct_source(
        &self,
        node: NodeId,
        replica: SocketAddr,
        server: SocketAddr,
    ) -> Option<IpAddr> {
        let is_virtual = self.virtual_addresses.contains(server.ip().to_canonical());
        self.direct.source(node, replica).filter(|_| is_virtual)
    }

    /// The handshake ends [with the first data](Handshake::WithData).
    pub async fn connect_directly(
        &self,
        source: IpAddr,
        replica: SocketAddr,
    ) -> io::Result<TcpStream> {
        tuned(connect_from(Some(source), replica, Handshake::WithData).await?)
    }

    /// While the daemon looks for the containers of its previous run, connections to them wait, because a UDP session
    /// keeps its initial source address.
    pub fn set_adopting(&self, adopting: bool) {
        self.adopting.send_replace(adopting);
    }

    /// From now on the replica sees its clients' addresses, except for clients in its own subnet.
    pub fn allow(&self, protocol: Protocol, replica: SocketAddr, subnet: Cidr) {
        let mut replicas = self
            .replicas
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        replicas.insert((protocol, replica), subnet);
        drop(replicas);
        self.adopting.send_modify(|_changed| {});
    }

    /// From now on the proxy calls the replica at this address for IPv6 clients, on the ports that are allowed there.
    pub fn add_ipv6(&self, replica: IpAddr, address: Ipv6Addr) {
        let mut all = self.ipv6.write().unwrap_or_else(PoisonError::into_inner);
        all.insert(replica, address);
    }

    /// Call this when a replica or its return route is gone.
    pub fn forget(&self, replica: IpAddr) {
        let ipv6 = self
            .ipv6
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&replica)
            .map(IpAddr::V6);
        let mut replicas = self
            .replicas
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        replicas.retain(|(_, address), _| address.ip() != replica && Some(address.ip()) != ipv6);
    }

    /// Whether the return route works for TCP. Any answer from the replica proves it, even a refusal.
    pub async fn works(replica: SocketAddr) -> bool {
        let client = if replica.is_ipv4() {
            TEST_CLIENT
        } else {
            TEST_CLIENT_V6
        };
        let connecting = connect_from(Some(client), replica, Handshake::Complete);
        match timeout(PROOF, connecting).await {
            Ok(Ok(_connected)) => true,
            Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
            Err(_no_answer) => false,
        }
    }

    /// The source address for a client's connection to the replica. `None` means this host's address.
    async fn source(
        &self,
        protocol: Protocol,
        replica: SocketAddr,
        client: SocketAddr,
        server: SocketAddr,
    ) -> Option<IpAddr> {
        let client = client.ip().to_canonical();
        let server = server.ip().to_canonical();
        let is_published = !server.is_loopback() && !self.virtual_addresses.contains(server);
        let fits = client.is_ipv4() == replica.is_ipv4() && !client.is_loopback();
        if !fits || !is_published {
            return None;
        }
        let subnet = self.subnet(protocol, replica).await?;
        (!subnet.contains(client)).then_some(client)
    }

    async fn subnet(&self, protocol: Protocol, replica: SocketAddr) -> Option<Cidr> {
        let find = || {
            let replicas = self.replicas.read().unwrap_or_else(PoisonError::into_inner);
            replicas.get(&(protocol, replica)).copied()
        };
        let found = find();
        if found.is_some() || !*self.adopting.borrow() || is_own(replica.ip()) {
            return found;
        }
        let mut changes = self.adopting.subscribe();
        let known = changes.wait_for(|adopting| !adopting || find().is_some());
        let _known_or_late = timeout(ADOPTION, known).await;
        find()
    }

    /// Connects to a replica for a client that has connected to `server`.
    pub async fn connect(
        &self,
        replica: SocketAddr,
        (client, server): (SocketAddr, SocketAddr),
        handshake: Handshake,
    ) -> io::Result<TcpStream> {
        let from_client = match self.source(Protocol::Tcp, replica, client, server).await {
            Some(source) => Some(connect_from(Some(source), replica, handshake).await),
            None => self
                .connect_by_ipv6(replica, (client, server), handshake)
                .await
                .map(Ok),
        };
        let stream = match from_client {
            // The address may be one that this host cannot send from.
            Some(Err(error)) if !is_of_address(&error) => return Err(error),
            Some(Ok(stream)) => stream,
            Some(Err(_)) | None => connect_from(None, replica, handshake).await?,
        };
        tuned(stream)
    }

    /// Gives `None` after any failure, since many programs listen on IPv4 alone.
    async fn connect_by_ipv6(
        &self,
        replica: SocketAddr,
        (client, server): (SocketAddr, SocketAddr),
        handshake: Handshake,
    ) -> Option<TcpStream> {
        // The replica would answer a link-local address on its own link.
        if !matches!(client.ip().to_canonical(), IpAddr::V6(ip) if !ip.is_unicast_link_local()) {
            return None;
        }
        let address = *self
            .ipv6
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&replica.ip())?;
        let replica = SocketAddr::new(address.into(), replica.port());
        let source = self.source(Protocol::Tcp, replica, client, server).await?;
        timeout(PROOF, connect_from(Some(source), replica, handshake))
            .await
            .ok()?
            .ok()
    }
}

fn tuned(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    set_socket_keepalive(&stream, true)?;
    set_tcp_keepidle(&stream, KEEP_ALIVE)?;
    Ok(stream)
}

/// Whether an address is this host's, so that a process and not a container listens there.
fn is_own(address: IpAddr) -> bool {
    std::net::UdpSocket::bind((address, 0)).is_ok()
}

fn is_of_address(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::AddrNotAvailable | Kind::AddrInUse | Kind::InvalidInput | Kind::PermissionDenied
    )
}

async fn connect_from(
    source: Option<IpAddr>,
    replica: SocketAddr,
    handshake: Handshake,
) -> io::Result<TcpStream> {
    let socket = match replica {
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
    };
    if let Some(source) = source {
        allow_foreign(&socket)?;
        socket.bind((source, 0).into())?;
    }
    if handshake == Handshake::WithData {
        set_tcp_quickack(&socket, false)?;
    }
    socket.connect(replica).await
}

/// Lets a socket bind a non-local address, and defers the choice of port until connect, so that one port can serve many
/// replicas. Both options also apply to IPv6 sockets.
#[allow(unsafe_code)]
fn allow_foreign(socket: &impl std::os::fd::AsFd) -> io::Result<()> {
    let yes: libc::c_int = 1;
    let size = libc::socklen_t::try_from(size_of_val(&yes)).unwrap_or_default();
    let fd = socket.as_fd().as_raw_fd();
    for option in [libc::IP_TRANSPARENT, libc::IP_BIND_ADDRESS_NO_PORT] {
        let value = std::ptr::from_ref(&yes).cast();
        // SAFETY: the kernel only reads the integer, and `size` is its size.
        let set = unsafe { libc::setsockopt(fd, libc::SOL_IP, option, value, size) };
        if set != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn replicas_see_the_clients_of_published_ports_alone() {
        let range = VipRange::new(Some([10, 93, 0, 0].into()), None);
        let known = Transparent::new(range);
        let replica: SocketAddr = "172.30.0.2:80".parse().unwrap();
        let subnet = "172.30.0.0/23".parse().unwrap();
        let source = async |client: &str, server: &str| {
            let (client, server) = (client.parse().unwrap(), server.parse().unwrap());
            let source = known.source(Protocol::Tcp, replica, client, server).await;
            source.map(|source| source.to_string())
        };
        let (client, published) = ("198.51.100.7:4000", "192.0.2.9:8080");
        assert_eq!(
            source(client, published).await,
            None,
            "nothing leads back yet"
        );
        known.allow(Protocol::Udp, replica, subnet);
        assert_eq!(
            source(client, published).await,
            None,
            "nothing leads TCP back"
        );
        known.allow(Protocol::Tcp, replica, subnet);
        assert_eq!(
            source(client, published).await.as_deref(),
            Some("198.51.100.7")
        );
        let mapped = "[::ffff:198.51.100.7]:4000";
        assert_eq!(
            source(mapped, published).await.as_deref(),
            Some("198.51.100.7")
        );
        for (client, server) in [
            (client, "10.93.0.7:80"),
            ("172.30.1.9:4000", published),
            ("127.0.0.1:4000", published),
            ("[2001:db8::1]:4000", published),
        ] {
            assert_eq!(source(client, server).await, None, "{client} {server}");
        }
        known.forget(replica.ip());
        assert_eq!(source(client, published).await, None);
    }

    #[tokio::test]
    async fn replicas_without_a_known_route_back_see_this_host() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let replica = listener.local_addr().unwrap();
        let client = "198.51.100.7:4000".parse().unwrap();
        let server = "192.0.2.9:8080".parse().unwrap();
        let known = Transparent::default();
        let stream = known.connect(replica, (client, server), Handshake::Complete);
        let stream = stream.await.unwrap();
        let (_, from) = listener.accept().await.unwrap();
        assert_eq!(from, stream.local_addr().unwrap());
    }

    /// As after a restart of the daemon, which takes traffic before it has found all containers.
    #[tokio::test]
    async fn clients_wait_for_a_replica_that_is_looked_for() {
        let known = Transparent::default();
        let replica: SocketAddr = "192.0.2.80:53".parse().unwrap();
        let client: SocketAddr = "198.51.100.7:4000".parse().unwrap();
        let source = || known.source(Protocol::Udp, replica, client, replica);
        known.set_adopting(true);
        let found = async {
            tokio::task::yield_now().await;
            known.allow(Protocol::Udp, replica, "192.0.2.80/30".parse().unwrap());
        };
        let (seen, ()) = tokio::join!(source(), found);
        assert_eq!(seen, Some(client.ip()));
        known.forget(replica.ip());
        let none_found = async {
            tokio::task::yield_now().await;
            known.set_adopting(false);
        };
        let (seen, ()) = tokio::join!(source(), none_found);
        assert_eq!(seen, None);
    }
}
