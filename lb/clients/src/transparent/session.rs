//! UDP sessions that keep the client's source address and port. Programs such as TURN servers and WireGuard depend on
//! both.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};

use dunlin_model::Protocol;
use rustix::net::sockopt::set_socket_reuseport;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::{PROOF, TEST_CLIENT, Transparent, allow_foreign, is_of_address};

/// A port at which no container listens (`tcpmux`).
const CLOSED: u16 = 1;

/// A client and its replica.
type Ends = (SocketAddr, SocketAddr);

/// The address pairs of sessions that use their client's port. The kernel would let two sessions have the same pair,
/// and deliver all answers to one of them.
#[derive(Debug, Clone, Default)]
pub(super) struct Claims(Arc<Mutex<BTreeSet<Ends>>>);

#[derive(Debug)]
struct Claim {
    all: Claims,
    ends: Ends,
}

impl Claims {
    fn take(&self, ends: Ends) -> Option<Claim> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(ends).then(|| Claim {
            all: self.clone(),
            ends,
        })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut all = self.all.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.remove(&self.ends);
    }
}

/// A connected socket, which receives only from its replica.
#[derive(Debug)]
pub struct SessionSocket {
    // Drop order matters: the address pair is released only after the socket is closed.
    socket: UdpSocket,
    _claim: Option<Claim>,
}

impl Deref for SessionSocket {
    type Target = UdpSocket;

    fn deref(&self) -> &UdpSocket {
        &self.socket
    }
}

impl Transparent {
    /// Whether the return route from a container works for UDP. The ICMP error for a closed port takes the same route.
    pub async fn works_for_udp(container: IpAddr) -> bool {
        let refused = async {
            let socket = socket_from((TEST_CLIENT, 0).into(), (container, CLOSED).into()).await?;
            socket.send(&[]).await?;
            socket.recv(&mut [0]).await
        };
        let refused = timeout(PROOF, refused).await;
        refused.is_ok_and(|r| r.is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused))
    }

    /// Opens a session with a replica for a client that has sent to `server`.
    pub async fn open_session(
        &self,
        replica: SocketAddr,
        client: SocketAddr,
        server: SocketAddr,
    ) -> io::Result<SessionSocket> {
        let source = self.source(Protocol::Udp, replica, client, server).await;
        let Some(source) = source else {
            return plain(replica).await;
        };
        let own = SocketAddr::new(source, client.port());
        if let Some(claim) = self.sessions.take((own, replica)) {
            match socket_from(own, replica).await {
                // The client itself, on this host, already uses the port.
                Err(error) if is_of_address(&error) => {}
                opened => {
                    return Ok(SessionSocket {
                        socket: opened?,
                        _claim: Some(claim),
                    });
                }
            }
        }
        match socket_from((source, 0).into(), replica).await {
            Err(error) if is_of_address(&error) => plain(replica).await,
            opened => Ok(SessionSocket {
                socket: opened?,
                _claim: None,
            }),
        }
    }
}

async fn plain(replica: SocketAddr) -> io::Result<SessionSocket> {
    let any: IpAddr = match replica {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(replica).await?;
    Ok(SessionSocket {
        socket,
        _claim: None,
    })
}

/// Binds a non-local address and shares it with this daemon's other sockets: the listener of a published port with the
/// same number as the client's, and the client's sessions with other replicas.
async fn socket_from(source: SocketAddr, replica: SocketAddr) -> io::Result<UdpSocket> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let fd = socket_with(AddressFamily::INET, SocketType::DGRAM, flags, None)?;
    allow_foreign(&fd)?;
    set_socket_reuseport(&fd, source.port() != 0)?;
    bind(&fd, &source)?;
    let socket = UdpSocket::from_std(fd.into())?;
    socket.connect(replica).await?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_have_ends_of_their_own() {
        let claims = Claims::default();
        let client: SocketAddr = "198.51.100.7:4000".parse().unwrap();
        let [one, other] = ["172.30.0.2:53", "172.30.0.3:53"].map(|r| r.parse().unwrap());
        let first = claims.take((client, one));
        assert!(first.is_some() && claims.take((client, other)).is_some());
        assert!(claims.take((client, one)).is_none());
        drop(first);
        assert!(claims.take((client, one)).is_some());
    }
}
