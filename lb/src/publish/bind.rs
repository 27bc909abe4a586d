//! Binds the addresses of listeners.
//!
//! Linux refuses listeners on both `0.0.0.0:80` and `10.0.0.1:80` unless both sockets set `SO_REUSEPORT`. This node
//! needs both: a published port often equals a service's port on its virtual address, and the more specific address
//! correctly wins. But with that option, a second daemon on the host would silently share the first daemon's ports. So
//! it is set only next to one of this daemon's own listeners, and a [`Guard`] keeps daemons apart.

use std::io;
use std::net::{SocketAddr, TcpListener as StdTcpListener, UdpSocket as StdUdpSocket};
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::sockopt::{set_ip_freebind, set_ipv6_v6only, set_socket_reuseport};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketType, bind, socket};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

use super::Sockets;
use super::plan::Place;
use crate::proxy::set_client_options;

/// Listen backlog, which holds connections while the connection limit is reached. Linux's default maximum is 4096.
const BACKLOG: u32 = 4_096;

#[derive(Debug, Clone, Copy)]
pub(super) struct How {
    /// Whether an IPv6 listener accepts no IPv4 connections.
    pub(super) only_v6: bool,
    /// Whether no interface may have the address: a virtual address of IPv6, or a floating one.
    pub(super) may_be_absent: bool,
    /// Whether another listener of this daemon has the same port on another address.
    pub(super) beside: bool,
}

/// Reserves an address against other daemons on this host. It is an abstract Unix socket, which is scoped to the
/// network namespace like the address, and is released when the process exits. Virtual addresses need no guard, since
/// their range is reserved as a whole.
#[derive(Debug)]
pub(super) struct Guard {
    socket: OwnedFd,
}

impl Guard {
    /// Reuses the previous daemon's guard, or creates one.
    pub(super) fn take(place: Place, inherited: &mut Sockets) -> io::Result<Self> {
        let name = format!("dunlin/listen/{}/{}", place.protocol, place.address);
        if let Some(socket) = inherited.remove(&guard_name(place)) {
            return Ok(Self { socket });
        }
        let address = SocketAddrUnix::new_abstract_name(name.as_bytes())?;
        let holder = socket(AddressFamily::UNIX, SocketType::DGRAM, None)?;
        bind(&holder, &address)?;
        Ok(Self { socket: holder })
    }

    pub(super) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.socket.try_clone()
    }
}

pub(super) fn guard_name(place: Place) -> String {
    format!("guard {} {}", place.protocol, place.address)
}

/// The name under which a listener is handed over. Listeners with different options get different names.
pub(super) fn listener_name(place: Place, only_v6: bool) -> String {
    let how = if only_v6 { "v6only" } else { "all" };
    format!("listener {} {} {how}", place.protocol, place.address)
}

/// The handover name of a listener that gets its connections by eBPF steering.
pub(super) fn led_name(place: Place) -> String {
    format!("led {} {}", place.protocol, place.address)
}

/// Adopts a TCP listener of the previous daemon.
pub(super) fn taken_tcp(socket: OwnedFd) -> io::Result<TcpListener> {
    let listener = StdTcpListener::from(socket);
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Accepts the clients queued on a listener of the previous daemon, then closes that listener.
pub(super) fn queued(socket: OwnedFd) -> Vec<(TcpStream, SocketAddr)> {
    let listener = StdTcpListener::from(socket);
    if listener.set_nonblocking(true).is_err() {
        return Vec::new();
    }
    let accepted = std::iter::from_fn(|| listener.accept().ok());
    let clients = accepted.filter_map(|(client, from)| {
        client.set_nonblocking(true).ok()?;
        Some((TcpStream::from_std(client).ok()?, from))
    });
    clients.collect()
}

/// Adopts a UDP socket of the previous daemon.
pub(super) fn taken_udp(socket: OwnedFd) -> io::Result<UdpSocket> {
    let socket = StdUdpSocket::from(socket);
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// Listens for TCP. The address can be bound again right after a close, even while old connections linger in the
/// kernel. Accepted connections inherit these options.
pub(super) fn tcp(address: SocketAddr, how: How) -> io::Result<TcpListener> {
    let attempt = |shared: bool| -> io::Result<TcpListener> {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => {
                let socket = TcpSocket::new_v6()?;
                set_ipv6_v6only(&socket, how.only_v6)?;
                socket
            }
        };
        set_ip_freebind(&socket, how.may_be_absent)?;
        socket.set_reuseaddr(true)?;
        set_socket_reuseport(&socket, shared)?;
        set_client_options(&socket)?;
        socket.bind(address)?;
        let listener = socket.listen(BACKLOG)?;
        set_socket_reuseport(&listener, true)?;
        Ok(listener)
    };
    twice(how.beside, attempt)
}

pub(super) fn udp(address: SocketAddr, how: How) -> io::Result<UdpSocket> {
    let attempt = |shared: bool| -> io::Result<UdpSocket> {
        let family = match address {
            SocketAddr::V4(_) => AddressFamily::INET,
            SocketAddr::V6(_) => AddressFamily::INET6,
        };
        let fd = socket(family, SocketType::DGRAM, None)?;
        if address.is_ipv6() {
            set_ipv6_v6only(&fd, how.only_v6)?;
        }
        set_ip_freebind(&fd, how.may_be_absent)?;
        set_socket_reuseport(&fd, shared)?;
        bind(&fd, &address)?;
        set_socket_reuseport(&fd, true)?;
        let socket = StdUdpSocket::from(fd);
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket)
    };
    twice(how.beside, attempt)
}

/// Tries to bind the address exclusively, and shares it with this daemon's other listener only if that fails.
fn twice<T>(beside: bool, attempt: impl Fn(bool) -> io::Result<T>) -> io::Result<T> {
    match attempt(false) {
        Err(error) if beside && error.raw_os_error() == Some(Errno::ADDRINUSE.raw_os_error()) => {
            attempt(true)
        }
        other => other,
    }
}
