//! TCP on port 443 for members that cannot use UDP. ALPN tells their connections from those of browsers.
//!
//! TLS is here only so that firewalls let the connection pass. Neither side checks a certificate: everything inside is
//! encrypted and authenticated with the keys of the nodes.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::tls::provider;
use dunlin_gossip::net::{Dialer, Duplex, Tunnel};
use dunlin_lb::unverified;
use futures::FutureExt as _;
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::server::ClientHello;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_rustls::{StartHandshake, TlsConnector};

const PORT: u16 = 443;
const PROTOCOL: &[u8] = b"dunlin-carrier/1";

/// Longest time for which a ticket keeps the port open. Another program may want it.
const FOR_TICKET: Duration = Duration::from_secs(24 * 3_600);

/// An empty file that says that a member has needed the port. After a restart that member cannot say so again
/// unless the port is open.
const NEEDED: &str = "tcp-members";
const REMEMBERED: Duration = Duration::from_secs(30 * 24 * 3_600);

/// Accepts carriers, and says when the HTTPS port must be open for them.
pub struct Carriers {
    tunnel: Tunnel,
    needed: PathBuf,
    until: watch::Sender<Instant>,
}

impl Carriers {
    pub fn new(tunnel: Tunnel, data_dir: &Path) -> Arc<Self> {
        let needed = data_dir.join(NEEDED);
        let written = needed.metadata().and_then(|file| file.modified());
        let age = written.map_or(REMEMBERED, |at| at.elapsed().unwrap_or_default());
        let until = watch::Sender::new(Instant::now() + REMEMBERED.saturating_sub(age));
        Arc::new(Self {
            tunnel,
            needed,
            until,
        })
    }

    /// Keeps the port open for a host that may join with a ticket.
    pub fn invite(&self, ttl: Duration) {
        self.extend(ttl.min(FOR_TICKET));
    }

    fn extend(&self, time: Duration) {
        let end = Instant::now() + time;
        self.until.send_modify(|until| *until = end.max(*until));
    }

    /// Until when the port must be open.
    pub(crate) fn wanted(&self) -> watch::Receiver<Instant> {
        self.until.subscribe()
    }

    /// Keeps the port open while members need it. Never returns.
    pub(crate) async fn remember_members(&self) {
        loop {
            self.tunnel.tcp_needed().await;
            self.extend(REMEMBERED);
            if let Err(error) = tokio::fs::write(&self.needed, b"").await {
                tracing::warn!(%error, "members without UDP may not find this node after its restart");
            }
            tokio::time::sleep(FOR_TICKET).await;
        }
    }

    pub(crate) fn is_asked(hello: &ClientHello<'_>) -> bool {
        hello
            .alpn()
            .is_some_and(|mut all| all.any(|name| name == PROTOCOL))
    }

    pub async fn accept(&self, start: StartHandshake<TcpStream>) -> io::Result<()> {
        let stream = start.into_stream(Arc::new(server()?)).await?;
        let from = stream.get_ref().0.peer_addr()?.ip().to_canonical();
        self.tunnel.accept(Box::new(stream), from);
        Ok(())
    }
}

fn server() -> io::Result<ServerConfig> {
    let made = rcgen::generate_simple_self_signed([]).map_err(io::Error::other)?;
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .and_then(|config| {
            let config = config.with_no_client_auth();
            config.with_single_cert(vec![made.cert.der().clone()], key.into())
        });
    let mut config = config.map_err(io::Error::other)?;
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(config)
}

pub fn dialer() -> Dialer {
    Arc::new(|host| dial(host).boxed())
}

async fn dial(host: IpAddr) -> io::Result<Box<dyn Duplex>> {
    let config = unverified::client(PROTOCOL).ok_or(io::ErrorKind::Unsupported)?;
    let stream = TcpStream::connect((host, PORT)).await?;
    stream.set_nodelay(true)?;
    let connector = TlsConnector::from(config);
    let stream = connector.connect(host.into(), stream).await?;
    match stream.get_ref().1.alpn_protocol() {
        Some(PROTOCOL) => Ok(Box::new(stream)),
        _ => Err(io::Error::other("another server answers on port 443")),
    }
}
