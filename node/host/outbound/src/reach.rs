use std::collections::BTreeSet;
use std::io::ErrorKind::{AddrNotAvailable, NetworkUnreachable};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::ops::RangeInclusive;
use std::sync::Arc;

use tokio::net::{TcpStream, lookup_host};

use crate::Error;

/// The addresses that a connection may go to.
#[derive(Debug, Clone, Default)]
pub enum Reach {
    #[default]
    Anywhere,
    Loopback,
    Filtered(AddressFilter),
}

/// Denies this host's addresses, link-local ones (clouds serve credentials there), and those of no single host.
#[derive(Debug, Clone, Default)]
pub struct AddressFilter {
    /// More addresses to deny, in canonical form.
    pub denied: Vec<RangeInclusive<IpAddr>>,
    /// Exceptions from all rules, in canonical form.
    pub allowed: BTreeSet<SocketAddr>,
    pub ceiling: Option<Ceiling>,
}

type Judge = dyn Fn(&str, SocketAddr) -> bool + Send + Sync;

/// Says whether a namespace may call a host, by its name and one of its addresses.
#[derive(Clone)]
pub struct Ceiling(pub Arc<Judge>);

impl std::fmt::Debug for Ceiling {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Ceiling")
    }
}

impl AddressFilter {
    pub fn allows(&self, to: SocketAddr, is_own: impl Fn(IpAddr) -> bool) -> bool {
        let ip = to.ip().to_canonical();
        let is_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        let is_special = is_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast();
        self.allowed.contains(&SocketAddr::new(ip, to.port()))
            || !(is_special || self.denied.iter().any(|range| range.contains(&ip)) || is_own(ip))
    }
}

/// With `ip_nonlocal_bind` only the `connect` fails, which sends nothing. An unexpected error must not open the filter.
/// Local routes count for IPv4 only.
fn is_own(ip: IpAddr) -> bool {
    let routed = UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect(socket.local_addr()?));
    !routed.is_err_and(|error| matches!(error.kind(), AddrNotAvailable | NetworkUnreachable))
}

impl Reach {
    /// The allowed addresses of `host`, at least one. Connect to these: a second lookup could give others.
    pub async fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, Error> {
        let found = lookup_host((host, port)).await?.filter(|to| match self {
            Self::Anywhere => true,
            Self::Loopback => to.ip().to_canonical().is_loopback(),
            Self::Filtered(filter) => filter.allows(*to, is_own),
        });
        let mut found: Vec<_> = found.collect();
        if found.is_empty() {
            return Err(Error::Forbidden);
        }
        if let Self::Filtered(filter) = self
            && let Some(Ceiling(lets_call)) = &filter.ceiling
        {
            found.retain(|to| filter.allowed.contains(to) || lets_call(host, *to));
        }
        (!found.is_empty())
            .then_some(found)
            .ok_or(Error::AboveCeiling)
    }

    pub async fn connect(&self, host: &str, port: u16) -> Result<TcpStream, Error> {
        Ok(TcpStream::connect(&*self.resolve(host, port).await?).await?)
    }
}
