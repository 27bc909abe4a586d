//! Binds the sockets on which a daemon listens for other nodes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use rustix::net::sockopt::{set_ip_freebind, set_ipv6_v6only};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};
use tokio::net::{TcpListener, TcpSocket};

const BACKLOG: u32 = 1_024;

/// Binds one address, so that several daemons can share a host. Falls back to all addresses if it is not local, as
/// behind NAT or before the network is up.
pub fn at(address: SocketAddr) -> io::Result<UdpSocket> {
    match UdpSocket::bind(address) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => everywhere(address.port()),
        other => other,
    }
}

/// Binds a port on all current and future addresses, dual-stack if the host has IPv6.
pub fn everywhere(port: u16) -> io::Result<UdpSocket> {
    match both_families(port) {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))
        }
        other => other,
    }
}

/// Listens for TCP on an address that this host may not have yet, because the network may come up after the daemon.
pub async fn tcp(address: SocketAddr) -> io::Result<TcpListener> {
    match TcpListener::bind(address).await {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            tracing::warn!("this host does not have {} yet", address.ip());
            early(address)
        }
        other => other,
    }
}

fn early(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    set_ip_freebind(&socket, true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn both_families(port: u16) -> io::Result<UdpSocket> {
    // Child processes must not inherit the port.
    let flags = SocketFlags::CLOEXEC;
    let both = socket_with(AddressFamily::INET6, SocketType::DGRAM, flags, None)?;
    set_ipv6_v6only(&both, false)?;
    bind(
        &both,
        &SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), port),
    )?;
    Ok(both.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_addresses_are_listened_on_and_a_taken_port_is_said_to_be() {
        let all = everywhere(0).unwrap();
        let port = all.local_addr().unwrap().port();
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        sender.send_to(b"x", ("127.0.0.1", port)).unwrap();
        let (_, from) = all.recv_from(&mut [0; 8]).unwrap();
        assert_eq!(from.ip().to_canonical(), sender.local_addr().unwrap().ip());
        let flags = rustix::io::fcntl_getfd(&all).unwrap();
        assert!(flags.contains(rustix::io::FdFlags::CLOEXEC));
        let again = everywhere(port).unwrap_err();
        assert_eq!(again.kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn an_address_may_come_after_its_listener() {
        let early = tcp(([192, 0, 2, 1], 0).into()).await.unwrap();
        assert_eq!(early.local_addr().unwrap().ip().to_string(), "192.0.2.1");
    }

    #[test]
    fn an_address_of_another_host_means_all_of_this_one() {
        let foreign = at(([192, 0, 2, 1], 0).into()).unwrap();
        assert!(foreign.local_addr().unwrap().ip().is_unspecified());
        let own = at(([127, 0, 0, 1], 0).into()).unwrap();
        assert!(own.local_addr().unwrap().ip().is_loopback());
    }
}
