//! The DNS server's setup: its address, the clients that it serves, and how replicas find it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use dunlin_dns::{
    Allow, BindError, Bound, Counters, DnsServer, Guests, Permits, Permitting, Suffix, Upstreams,
};
use dunlin_lb::publish::Sockets;
use dunlin_runtime::{Names, Resolver, RuntimesHandle};
use dunlin_state::model::VipRange;
use dunlin_state::route::RouteTable;
use tokio::sync::watch;

use super::UpError;
use crate::config::{DnsChoice, UpConfig};

/// The standard DNS port; resolv.conf cannot name another one.
const PORT: u16 = 53;

/// The port to use if the gateway of the virtual address range cannot be bound. It needs no privileges, and nothing
/// else uses it.
const FALLBACK_PORT: u16 = 5300;

/// Name prefixes of the DNS sockets in a handover between daemons.
const UDP: &str = "dns udp ";
const TCP: &str = "dns tcp ";

pub(super) struct Naming {
    server: DnsServer,
    suffix: Suffix,
}

/// Binds the configured address, or reuses the previous daemon's sockets. If no address was configured, a failure to
/// bind only adds a note.
pub(super) async fn bind(
    config: &UpConfig,
    range: VipRange,
    inherited: &mut Sockets,
    notes: &mut Vec<String>,
) -> Result<Option<Naming>, UpError> {
    let mut left = Left::take_from(inherited);
    let suffix = match &config.dns_suffix {
        Some(text) => text.parse()?,
        None => Suffix::default(),
    };
    let server = match config.dns {
        DnsChoice::Off => return Ok(None),
        DnsChoice::At(address) => left.or_bind(address).await?,
        DnsChoice::Auto => match bind_somewhere(range, config.advertise, &mut left).await {
            Ok(server) => server,
            Err(reason) => {
                let note =
                    format!("the DNS server is not running: {reason}; set its address with --dns");
                tracing::warn!("{note}");
                notes.push(note);
                return Ok(None);
            }
        },
    };
    let upstreams = match config.upstream_dns.as_slice() {
        [] => Upstreams::of_host(),
        fixed => Upstreams::Fixed(fixed.to_vec()),
    };
    let server = server.upstreams(upstreams);
    tracing::info!(addresses = ?server.addresses(), %suffix, "the DNS server is running");
    Ok(Some(Naming { server, suffix }))
}

/// Binds the gateway of the virtual address range, which containers can reach too, or else loopback. Daemons that share
/// a host for testing each have their own loopback address.
async fn bind_somewhere(
    range: VipRange,
    advertise: Option<IpAddr>,
    left: &mut Left,
) -> Result<DnsServer, BindError> {
    if let Some(gateway) = range.gateway().addresses().next() {
        match left.or_bind((gateway, PORT).into()).await {
            Ok(server) => return Ok(server),
            Err(error) => tracing::debug!(%error, "no DNS for containers"),
        }
    }
    let own = advertise.filter(IpAddr::is_loopback);
    let address = own.unwrap_or(Ipv4Addr::LOCALHOST.into());
    left.or_bind((address, FALLBACK_PORT).into()).await
}

/// Sockets from the previous daemon. Unclaimed ones are closed on drop.
struct Left(Sockets);

impl Left {
    fn take_from(inherited: &mut Sockets) -> Self {
        Self(
            inherited
                .extract_if(.., |name, _| name.starts_with(UDP) || name.starts_with(TCP))
                .collect(),
        )
    }

    async fn or_bind(&mut self, address: SocketAddr) -> Result<DnsServer, BindError> {
        let udp = self.0.remove(&format!("{UDP}{address}"));
        let tcp = self.0.remove(&format!("{TCP}{address}"));
        if let Some((udp, tcp)) = udp.zip(tcp) {
            match DnsServer::on(address, Bound { udp, tcp }) {
                Ok(server) => return Ok(server),
                Err(error) => {
                    tracing::warn!(%error, %address, "the previous daemon's DNS sockets cannot be used")
                }
            }
        }
        DnsServer::bind(address).await
    }
}

impl Naming {
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.server.addresses()
    }

    /// The server's sockets, to hand over to the next daemon.
    pub(super) fn sockets(&self) -> Sockets {
        let bound = self.server.bound().unwrap_or_else(|error| {
            tracing::warn!(%error, "DNS will not be handed over");
            Vec::new()
        });
        let named = bound.into_iter().flat_map(|(address, bound)| {
            [
                (format!("{UDP}{address}"), bound.udp),
                (format!("{TCP}{address}"), bound.tcp),
            ]
        });
        named.collect()
    }

    pub(super) fn counters(&self) -> Counters {
        self.server.counters()
    }

    pub(super) fn suffix(&self) -> &Suffix {
        &self.suffix
    }

    /// The resolver for replicas: on port 53, at an address that also refers to this host inside a container.
    pub(super) fn resolver(&self) -> Option<Resolver> {
        let reachable =
            |a: &&SocketAddr| a.port() == PORT && !a.ip().is_loopback() && !a.ip().is_unspecified();
        let addresses = self.server.addresses();
        let found = addresses.iter().find(reachable)?;
        Some(Resolver {
            address: found.ip(),
            suffix: self.suffix.to_string(),
        })
    }

    /// The resolver for host processes: on port 53, if the server listens on that port at any address.
    pub(super) fn for_processes(&self) -> Option<Names> {
        let addresses = self.server.addresses();
        let usual = addresses.iter().find(|a| a.port() == PORT);
        let mut server = *usual.or(addresses.first())?;
        if server.ip().is_unspecified() {
            server.set_ip(match server.ip() {
                IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        let suffix = self.suffix.to_string();
        Some(Names { server, suffix })
    }

    /// The server, which answers only members and this host's containers.
    pub(super) fn serving(
        self,
        routes: watch::Receiver<Arc<RouteTable>>,
        runtimes: RuntimesHandle,
    ) -> (DnsServer, Suffix) {
        let replicas = runtimes.clone();
        let server = self.server.permits(Arc::new(Egress(runtimes.clone())));
        let guests: Guests = Arc::new(move |client| replicas.networks_at(client));
        let allow: Allow = Arc::new(move |client: IpAddr| {
            let routes = routes.borrow().clone();
            let addresses = routes.nodes.values().filter_map(|node| node.address);
            addresses
                .map(|a| a.ip().to_canonical())
                .any(|ip| ip == client)
                || runtimes.has_container(client)
        });
        (server.allow(allow).guests(guests), self.suffix)
    }
}

/// The outside names that this host's containers may call.
struct Egress(RuntimesHandle);

impl Permits for Egress {
    fn watches(&self, client: IpAddr) -> bool {
        self.0.calls_names(client)
    }

    fn permit(&self, client: IpAddr, name: &str, addresses: &[IpAddr]) -> Option<Permitting> {
        self.0.permit_name(client, name, addresses)
    }
}
