//! Opens an SMTP session over a connection of `dunlin_outbound`, which limits the addresses and verifies certificates.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll};
use std::{fmt, io};

use dunlin_api::Url;
use dunlin_outbound::{Connection, Reach, secure, secure_unverified};
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::commands::Starttls;
use lettre::transport::smtp::extension::ClientId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::undelivered;
use crate::post::Undelivered;

/// Connects, encrypts if the server can, and logs in.
pub(super) async fn open(reach: &Reach, url: &Url) -> Result<AsyncSmtpConnection, Undelivered> {
    let mut is_encrypted = url.scheme == "smtps";
    let host = url.host();
    let port = url.port().unwrap_or(if is_encrypted { 465 } else { 587 });
    let lost = |error| Undelivered::unreachable(&format!("{host}:{port}"), &error);
    let broken = |error: io::Error| lost(error.into());
    let failed = |error| undelivered(host, &error);
    let socket = reach.connect(host, port).await.map_err(lost)?;
    let peer = socket.peer_addr().map_err(broken)?;
    let name = own_name(url, socket.local_addr().map_err(broken)?.ip());
    // A forged DNS answer must not turn the verification off, so the address itself has to name this host.
    let is_local = peer.ip().to_canonical().is_loopback();
    let is_unverified = url.query("tls").is_some()
        || (is_local && (host == "localhost" || host.parse::<IpAddr>().is_ok()));
    let name = &name;
    let begin = |socket: TcpStream, encrypts: bool, greeting: &'static [u8]| async move {
        let stream: Box<dyn Connection> = match (encrypts, is_unverified) {
            (false, _) => Box::new(socket),
            (true, false) => secure(host, Box::new(socket)).await.map_err(lost)?,
            (true, true) => secure_unverified(host, Box::new(socket))
                .await
                .map_err(lost)?,
        };
        let transport = Box::new(Transport {
            greeting,
            stream: Mutex::new(stream),
            peer,
        });
        AsyncSmtpConnection::connect_with_transport(transport, name)
            .await
            .map_err(failed)
    };
    let same = socket.as_fd().try_clone_to_owned().map_err(broken)?;
    let mut server = begin(socket, is_encrypted, b"").await?;
    if !is_encrypted && server.can_starttls() {
        server.command(Starttls).await.map_err(failed)?;
        // Plaintext that follows the reply is dropped with the session. A server does not greet again after the
        // handshake, but a new session waits for that.
        drop(server);
        let socket = TcpStream::from_std(same.into()).map_err(broken)?;
        is_encrypted = true;
        server = begin(socket, is_encrypted, b"220 encrypted\r\n").await?;
    }
    if let Some((user, password)) = url.login() {
        if !is_encrypted && !is_local {
            let reason = format!("{host} offers no encryption, so that its password is not sent");
            return Err(Undelivered::permanent(reason));
        }
        let login = Credentials::new(user, password);
        server
            .auth(DEFAULT_MECHANISMS, &login).await.map_err(|error| match error.to_string() {
// Microsoft 365's code for a login by password that the tenant has turned off.
said if said.contains("5.7.139") || said.contains("5.7.30 ") => Undelivered::permanent(format!("{host} takes no passwords, and Dunlin has no OAuth for mail; send through a relay, such as a connector of the tenant or Azure Communication Services ({said})")),
_ => failed(error) })?;
    }
    Ok(server)
}

/// The name in the greeting. A host without a full name gives its address (RFC 5321, 4.1.4).
fn own_name(url: &Url, own: IpAddr) -> ClientId {
    let system = rustix::system::uname();
    let host = system.nodename().to_str().unwrap_or_default();
    let is_full = host
        .rsplit_once('.')
        .is_some_and(|(_, top)| !top.starts_with("local"));
    match (url.query("helo"), own) {
        (Some(name), _) => ClientId::Domain(name),
        _ if is_full => ClientId::Domain(host.to_owned()),
        (None, IpAddr::V4(own)) => ClientId::Ipv4(own),
        (None, IpAddr::V6(own)) => ClientId::Ipv6(own),
    }
}

struct Transport {
    /// Read before the stream.
    greeting: &'static [u8],
    /// Never locked: lettre only asks for `Sync`.
    stream: Mutex<Box<dyn Connection>>,
    peer: SocketAddr,
}

impl Transport {
    fn stream(&mut self) -> Pin<&mut Box<dyn Connection>> {
        Pin::new(
            self.stream
                .get_mut()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transport({})", self.peer)
    }
}

impl AsyncTokioStream for Transport {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.peer)
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.greeting.is_empty() {
            true => self.stream().poll_read(cx, into),
            false => Pin::new(&mut self.greeting).poll_read(cx, into),
        }
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}
