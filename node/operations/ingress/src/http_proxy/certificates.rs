//! The HTTP proxy's certificates, replicated on every node.
//!
//! One node obtains a certificate ([`plan`] decides which). The others fetch it from that node and keep it in memory,
//! and on disk sealed with their own key ([`store`]). So every node can serve every host, and one node is enough to
//! restore the certificates on all. None of this is in the desired state, which ordinary nodes may not write.
//!
//! A host's certificate comes from one of these sources:
//!
//! - a secret in its service's namespace,
//! - a public certificate authority, through ACME ([`acme`]),
//! - the cluster's own authority ([`internal`]), for names that no public authority can certify.

mod account;
mod acme;
mod alpn;
mod authority;
mod bundle;
mod faults;
mod internal;
mod manager;
mod members;
mod obtain;
mod peers;
mod plan;
mod renewal;
mod setting;
mod show;
mod store;
mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;
use std::{fmt, io};

use dunlin_api::tls::provider;
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::Streams;
use dunlin_lb::http::{Proof, Tls};
use dunlin_runtime::secrets::SecretVault;
use dunlin_state::model::{AcmeSetting, NodeId};
use dunlin_state::route::RouteTable;
use dunlin_trust::SecretKey;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::server::{Acceptor, ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use self::bundle::Ready;
use self::plan::OrderState;
use self::store::Bundles;
use self::wanted::Needs;
use super::AcmeConfig;
use crate::carriers::Carriers;

pub use self::faults::CertificateFault;
pub(crate) use self::manager::CertificateManager;
pub(crate) use self::members::{Members, Membership};
pub use self::peers::serve;
pub use self::store::forget;

/// Timeout of a client's TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// A failed renewal matters once the certificate expires within this many seconds.
const LASTS: u64 = 14 * 86_400;

/// Maximum concurrent challenge lookups on other nodes. Further ones wait: an authority validates each name from several
/// places at once.
const MAX_LOOKUPS: usize = 32;

pub struct Setup {
    pub own: SecretKey,
    pub dir: PathBuf,
    pub cluster: String,
    pub acme: Option<AcmeConfig>,
    pub acme_dns: Option<PathBuf>,
    pub vault: Arc<SecretVault>,
    pub routes: watch::Receiver<Arc<RouteTable>>,
}

pub struct Certificates {
    setup: Setup,
    opened: Instant,
    /// Zero while HTTPS is not served.
    port: AtomicU16,
    http: AtomicBool,
    state: RwLock<State>,
    config: Arc<ServerConfig>,
    /// The TLS configuration for HTTP/3.
    quic: Arc<ServerConfig>,
    /// Set once this node can open streams to others.
    streams: OnceLock<Streams>,
    /// Set together with `streams`.
    records: OnceLock<Arc<dyn Members>>,
    /// Limits queries to other nodes that outside clients can trigger.
    asking: Semaphore,
    /// Held while this node looks for the ACME account, or registers it.
    registering: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// Certificates that are also saved on disk.
    bundles: Bundles,
    /// When each certificate is due for renewal, in seconds since 1970.
    renewals: BTreeMap<String, u64>,
    /// Counts changes of `bundles`.
    edition: u64,
    /// Certificates to present, by host; `*.example.org` covers its subdomains.
    shown: BTreeMap<String, Shown>,
    fallback: Option<Arc<CertifiedKey>>,
    /// Pending ACME challenges: the response for each token.
    challenges: BTreeMap<String, String>,
    /// Whether this node is about to register an ACME account.
    is_registering: bool,
    /// The status of names that have no certificate yet, or one that is due for renewal.
    troubles: BTreeMap<String, Trouble>,
    /// The cluster's setting, and the configuration that this node has made of it.
    setting: Option<(AcmeSetting, AcmeConfig)>,
    /// Public names that neither this node nor the nodes that it has asked can order.
    unorderable: BTreeSet<String>,
    /// Public names whose certificate is from an authority that the nodes no longer order from.
    superseded: BTreeSet<String>,
    /// By host: why clients refuse its public certificate, or the one in its secret.
    unusable: BTreeMap<String, String>,
    /// Hosts that services name.
    needs: Arc<Needs>,
    membership: Membership,
    /// When this node learned of the latest node removal, in seconds since 1970.
    removal_heard: u64,
}

#[derive(Debug, Clone)]
pub struct Shown {
    ready: Ready,
    /// The issuer, such as `acme` or `internal`.
    pub by: String,
    /// Whether clients are redirected to HTTPS. They are not if most would get a certificate warning.
    trusted: bool,
}

impl Shown {
    /// Expiry time, in seconds since 1970.
    pub fn until(&self) -> u64 {
        self.ready.until
    }
}

/// Why a name has no new certificate.
#[derive(Debug, Clone, Default)]
struct Trouble {
    order: OrderState,
    /// Time of the next attempt, in seconds since 1970.
    again: u64,
    /// After this node's order has failed, no node orders before this time.
    barred: u64,
    reason: Option<String>,
    /// How often the node that should obtain the certificate has not answered.
    unanswered: u32,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificates(port {:?})", self.port)
    }
}

/// Seconds since 1970.
fn now() -> u64 {
    wall_millis() / 1_000
}

impl Certificates {
    /// Loads the certificates that this node has stored.
    ///
    /// # Errors
    /// When TLS cannot be set up at all.
    pub fn open(setup: Setup) -> Result<Arc<Self>, String> {
        let bundles = store::Store::new(&setup.dir, &setup.own).read();
        let fallback = authority::fallback(now()).map_err(|error| error.to_string())?;
        let fallback = fallback
            .ready(&provider())
            .map_err(|error| error.to_string())?;
        let mut state = State {
            fallback: Some(fallback.key),
            ..State::default()
        };
        for (name, bundle) in bundles {
            state.put(name, bundle);
        }
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions();
        let builder = builder
            .map_err(|error| error.to_string())?
            .with_no_client_auth();
        Ok(Arc::new_cyclic(|own: &Weak<Self>| {
            let mut config = builder.with_cert_resolver(Arc::new(Resolver(own.clone())));
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            // Session tickets spare returning clients a full handshake, without state on this node.
            if let Ok(tickets) = Ticketer::new() {
                config.ticketer = tickets;
            }
            let mut quic = config.clone();
            quic.alpn_protocols = vec![b"h3".to_vec()];
            Self {
                setup,
                opened: Instant::now(),
                port: AtomicU16::new(0),
                http: AtomicBool::new(false),
                state: RwLock::new(state),
                config: Arc::new(config),
                quic: Arc::new(quic),
                streams: OnceLock::new(),
                records: OnceLock::new(),
                asking: Semaphore::new(MAX_LOOKUPS),
                registering: tokio::sync::Mutex::default(),
            }
        }))
    }

    fn membership(&self) -> Membership {
        self.records
            .get()
            .map_or_else(Membership::default, |all| all.membership())
    }

    fn me(&self) -> NodeId {
        NodeId::from_bytes(self.setup.own.public().0)
    }

    /// The members that have all certificates, and this node.
    fn members(&self) -> impl Iterator<Item = NodeId> + use<> {
        let (me, table) = (self.me(), self.setup.routes.borrow().clone());
        let mut all: BTreeSet<NodeId> = table.nodes.keys().copied().collect();
        let membership = self.membership();
        let is_leaf = |node: &NodeId| table.nodes.get(node).is_some_and(|route| route.is_leaf);
        all.retain(|node| membership.has_all(*node) && (is_leaf(&me) || !is_leaf(node)));
        all.insert(me);
        all.into_iter()
    }

    pub(super) fn for_quic(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.quic)
    }

    pub(super) fn routes(&self) -> watch::Receiver<Arc<RouteTable>> {
        self.setup.routes.clone()
    }

    pub fn connect(&self, streams: Streams) {
        let _once = self.streams.set(streams);
    }

    /// Sets the source that says which nodes are admins and which were removed.
    pub fn ask_about_members(&self, records: Arc<dyn Members>) {
        let _once = self.records.set(records);
    }

    /// Sets the current HTTPS port, if any, and whether HTTP is served.
    pub(super) fn set_ports(&self, https: Option<u16>, http: bool) {
        self.port
            .store(https.unwrap_or_default(), Ordering::Relaxed);
        self.http.store(http, Ordering::Relaxed);
    }

    /// Whether ACME must validate names over TLS, because this node does not serve HTTP.
    fn only_tls(&self) -> bool {
        self.port.load(Ordering::Relaxed) != 0 && !self.http.load(Ordering::Relaxed)
    }

    /// Performs the TLS handshake. Returns `None` if it fails or was only an ACME validation, or if the client is a
    /// member.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
        carriers: Option<&Carriers>,
    ) -> Option<TlsStream<TcpStream>> {
        let accepting = async {
            let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
            if let Some(carriers) = carriers.filter(|_| Carriers::is_asked(&start.client_hello())) {
                return carriers.accept(start).await.map(|()| None);
            }
            let Some(host) = alpn::asked(&start.client_hello()) else {
                let stream = start.into_stream(Arc::clone(&self.config)).await?;
                return Ok(Some(stream));
            };
            let proof = self.proof(&host, &alpn::key(&host)).await;
            if let Some(config) = proof.and_then(|proof| alpn::config(&host, &proof)) {
                // The authority needs only the handshake.
                start.into_stream(config).await?.shutdown().await?;
            }
            Ok::<_, io::Error>(None)
        };
        let accepted = tokio::time::timeout(HANDSHAKE, accepting).await.ok()?;
        accepted
            .inspect_err(|error| tracing::debug!(%error, "a client's handshake failed"))
            .ok()?
    }

    /// The response to a host's ACME challenge, by its token or by [`alpn::key`].
    async fn proof(&self, host: &str, key: &str) -> Option<String> {
        let own = self.with_state(|state| state.challenges.get(key).cloned());
        match own {
            Some(proof) => Some(proof),
            None => self.challenge_elsewhere(host, key).await,
        }
    }

    pub fn shown(&self, host: &str) -> Option<Shown> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        find(&state.shown, host).cloned()
    }

    /// Why a host has no new certificate, if it has a problem.
    pub fn trouble(&self, host: &str) -> Option<String> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let signed = format!("{}{host}", authority::SIGNED);
        let names = [host, &signed, state.authority_of(host)];
        let mut troubles = names.iter().filter_map(|name| state.troubles.get(*name));
        troubles.find_map(|trouble| trouble.reason.clone())
    }

    /// The certificates of the cluster's own authorities, for users to install on their devices. The authority for all
    /// names is left out if no host needs it.
    pub fn authority(&self) -> Option<String> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let first = state.bundles.get(authority::AUTHORITY)?;
        let mut shown = state.shown.iter();
        let is_needed = shown.any(|(host, shown)| {
            shown.by == authority::BY && state.authority_of(host) == authority::WIDE_AUTHORITY
        });
        let wide = state.bundles.get(authority::WIDE_AUTHORITY);
        let wide = wide.filter(|_| is_needed).map(|wide| wide.chain.as_str());
        Some(first.chain.clone() + wide.unwrap_or_default())
    }

    fn edition(&self) -> u64 {
        self.state
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .edition
    }

    fn with_state<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.state.write().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Looks up a host by its exact name, then by the wildcard of its parent domain.
fn find<'a, T>(all: &'a BTreeMap<String, T>, host: &str) -> Option<&'a T> {
    all.get(host).or_else(|| {
        let (_, rest) = host.split_once('.')?;
        all.get(&format!("*.{rest}"))
    })
}

impl Tls for Certificates {
    fn port(&self, host: &str) -> Option<u16> {
        let port = self.port.load(Ordering::Relaxed);
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let has_one = || find(&state.shown, host).is_some_and(|shown| shown.trusted);
        (port != 0 && has_one()).then_some(port)
    }

    fn any_port(&self) -> Option<u16> {
        Some(self.port.load(Ordering::Relaxed)).filter(|port| *port != 0)
    }

    fn challenge(&self, host: &str, token: &str) -> Proof<'_> {
        let (host, token) = (host.to_owned(), token.to_owned());
        Box::pin(async move { self.proof(&host, &token).await })
    }
}

/// Selects the certificate by the host name that the client requests.
struct Resolver(Weak<Certificates>);

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let certificates = self.0.upgrade()?;
        let state = certificates.state.read();
        let state = state.unwrap_or_else(PoisonError::into_inner);
        let name = hello.server_name().map(str::to_ascii_lowercase);
        let shown = name.and_then(|name| find(&state.shown, &name).map(|s| s.ready.key.clone()));
        shown.or_else(|| state.fallback.clone())
    }
}

#[cfg(test)]
mod tests;
