//! The listener for clients on other hosts: TLS 1.3 with mutual authentication.
//!
//! Any client may connect. A client without a cluster certificate gets only the health probe and is disconnected after
//! a few seconds; its requests are answered before any of the body is read. Connections are limited per address, so
//! that one address cannot crowd out the others. A connected client is disconnected when its certificate expires or its
//! key is revoked.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dunlin_api::tls::{ClientCheck, Presented, Proof, certified, provider};
use dunlin_base::Caller;
use dunlin_base::authority::{Authority, identify};
use dunlin_base::clock::wall_millis;
use dunlin_base::host::listen;
use dunlin_state::limit::{Limiter, network};
use dunlin_state::model::RateLimit;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::listener::{BindError, DRAIN, converse};

/// Maximum concurrent clients: the dashboards and scripts of a few hundred users.
const MAX_CONNECTIONS: usize = 512;
/// Maximum concurrent clients per address (or IPv6 /64): an office behind one router.
const MAX_PER_ADDRESS: usize = 64;
/// Connection rate limit per address. Each request of `dunlin` opens one connection.
const RATE: RateLimit = RateLimit {
    per_second: 20,
    burst: 256,
};
/// Handshake timeout: two round trips, even on a bad path and a slow host.
const HANDSHAKE: Duration = Duration::from_secs(5);
/// How long a client without a certificate may stay connected: enough for a probe or to redeem a ticket.
const ANONYMOUS: Duration = Duration::from_secs(10);
/// Interval at which a connected client's certificate is rechecked.
const RECHECK: Duration = Duration::from_secs(1);
/// Delay after a failed `accept`, which keeps failing while all file descriptors are in use.
const PAUSE: Duration = Duration::from_millis(50);

/// A bound port, not served yet.
#[derive(Debug)]
pub(crate) struct RemoteApi {
    listener: TcpListener,
}

#[derive(Debug, thiserror::Error)]
#[error("the API cannot be served over TLS: {0}")]
pub struct TlsError(#[from] rustls::Error);

#[derive(Clone)]
struct TlsServer {
    acceptor: TlsAcceptor,
    router: axum::Router,
    authority: Arc<dyn Authority>,
    stop: CancellationToken,
}

impl RemoteApi {
    pub(crate) async fn bind(address: SocketAddr) -> Result<Self, BindError> {
        let bound = listen::tcp(address).await;
        let listener = bound.map_err(|source| BindError::Remote { address, source })?;
        Ok(Self { listener })
    }

    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `stop` is cancelled, then lets answers in flight finish.
    pub(crate) async fn serve(
        self,
        router: axum::Router,
        authority: Arc<dyn Authority>,
        stop: CancellationToken,
    ) -> Result<(), TlsError> {
        let server = TlsServer {
            acceptor: TlsAcceptor::from(Arc::new(config(Arc::clone(&authority))?)),
            router,
            authority,
            stop: stop.clone(),
        };
        let mut connections: JoinSet<IpAddr> = JoinSet::new();
        let (mut shares, began) = (Shares::new(), Instant::now());
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Some(ended) = connections.join_next() => match ended {
                    Ok(address) => shares.release(address),
                    Err(error) => tracing::warn!(%error, "an API connection failed"),
                },
                accepted = self.listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                    match accepted {
                        Ok((stream, from)) if shares.reserve(from.ip(), began.elapsed()) => {
                            let server = server.clone();
                            connections.spawn(async move {
                                server.attend(stream, from).await;
                                from.ip()
                            });
                        }
                        Ok((_too_many, from)) => {
                            tracing::debug!(%from, "has opened too many API connections");
                        }
                        Err(error) => {
                            tracing::warn!(%error, "cannot accept an API connection");
                            tokio::time::sleep(PAUSE).await;
                        }
                    }
                }
            }
        }
        let drained = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN, drained).await.is_err() {
            connections.shutdown().await;
        }
        Ok(())
    }
}

impl TlsServer {
    async fn attend(self, stream: TcpStream, from: SocketAddr) {
        // Responses are small and latency-sensitive. Without `TCP_NODELAY` each may wait for an acknowledgement.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%from, %error, "no TCP_NODELAY");
        }
        let handshake = tokio::time::timeout(HANDSHAKE, self.acceptor.accept(stream));
        let stream = match handshake.await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                tracing::debug!(%from, %error, "an API connection is not made");
                return;
            }
            Err(_elapsed) => {
                tracing::debug!(%from, "an API connection is not made in time");
                return;
            }
        };
        let (_, session) = stream.get_ref();
        let certificate = session.peer_certificates().and_then(<[_]>::first);
        // An unreadable certificate would already have failed the handshake.
        let client = certificate.and_then(|der| Presented::read(der).ok());
        let caller = self.judge(client.as_ref());
        if caller.is_anonymous() {
            let served = converse(stream, self.router, caller, self.stop);
            if tokio::time::timeout(ANONYMOUS, served).await.is_err() {
                tracing::debug!(%from, "an API connection without a certificate is closed");
            }
            return;
        }
        let converse = converse(
            stream,
            self.router.clone(),
            caller.clone(),
            self.stop.clone(),
        );
        tokio::select! {
            () = converse => {}
            () = self.until_unwelcome(client.as_ref(), &caller) => {
                tracing::info!(%from, "an API connection is closed: its access has ended or changed");
            }
        }
    }

    fn judge(&self, client: Option<&Presented>) -> Caller {
        identify(&*self.authority, client, wall_millis() / 1_000)
    }

    async fn until_unwelcome(&self, client: Option<&Presented>, caller: &Caller) {
        let standing = |caller: &Caller| self.authority.directory().view().standing(caller);
        let first = standing(caller);
        loop {
            tokio::time::sleep(RECHECK).await;
            if standing(&self.judge(client)) != first {
                return;
            }
        }
    }
}

/// Open connections and connection rate of each client address.
struct Shares {
    open: BTreeMap<IpAddr, usize>,
    rates: Limiter<IpAddr>,
}

impl Shares {
    fn new() -> Self {
        Self {
            open: BTreeMap::new(),
            rates: Limiter::new(RATE),
        }
    }

    /// Counts a connection from this address. Returns false if the address exceeds its connection limit or rate limit.
    fn reserve(&mut self, address: IpAddr, now: Duration) -> bool {
        let address = network(address);
        let count = self.open.get(&address).copied().unwrap_or_default();
        if count >= MAX_PER_ADDRESS || !self.rates.admit(address, now) {
            return false;
        }
        self.open.insert(address, count + 1);
        true
    }

    fn release(&mut self, address: IpAddr) {
        let address = network(address);
        if let Some(count) = self.open.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                self.open.remove(&address);
            }
        }
    }
}

fn config(authority: Arc<dyn Authority>) -> Result<ServerConfig, TlsError> {
    let builder = ServerConfig::builder_with_provider(provider());
    let mut config = builder
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(ClientCheck::new()))
        .with_cert_resolver(Arc::new(OwnCertificate {
            authority,
            made: Mutex::default(),
        }));
    // Disable session resumption, so that every connection proves its key.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    Ok(config)
}

/// Provides this node's current certificate, which changes on renewal.
struct OwnCertificate {
    authority: Arc<dyn Authority>,
    made: Mutex<Option<(Proof, Arc<CertifiedKey>)>>,
}

impl std::fmt::Debug for OwnCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OwnCertificate")
    }
}

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let proof = self.authority.proof(wall_millis() / 1_000)?;
        let mut made = self.made.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, key)) = made.as_ref().filter(|(of, _)| *of == proof) {
            return Some(Arc::clone(key));
        }
        match certified(&self.authority.key(), Some(&proof)) {
            Ok(key) => {
                let key = Arc::new(key);
                *made = Some((proof, Arc::clone(&key)));
                Some(key)
            }
            Err(error) => {
                tracing::warn!(%error, "cannot make the API's certificate");
                None
            }
        }
    }
}

#[cfg(test)]
mod tests;
