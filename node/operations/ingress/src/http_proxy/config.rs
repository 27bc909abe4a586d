//! Configuration of the HTTP proxy by `dunlin up`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use dunlin_state::model::Cidr;

#[derive(Debug, Clone, Default)]
pub struct HttpProxyConfig {
    /// Address for HTTP; opened once a service names a host.
    pub http: ListenOn,
    pub https: ListenOn,
    /// Proxies in front of this host that are trusted to report the client's address.
    pub trusted: Vec<Cidr>,
    /// Authority for public certificates. On this node it overrides the cluster's setting.
    pub acme: Option<AcmeConfig>,
    /// The program for [`AcmeConfig::dns`]. The cluster's setting has none, since it runs with the daemon's rights.
    pub acme_dns: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ListenOn {
    /// The default port, on the address that publishes service ports.
    #[default]
    Usual,
    /// This port, on the address that publishes service ports.
    Port(u16),
    Off,
    At(SocketAddr),
}

impl ListenOn {
    pub(super) fn address(self, publish_ip: IpAddr, usual: u16) -> Option<SocketAddr> {
        match self {
            Self::Usual => Some(SocketAddr::new(publish_ip, usual)),
            Self::Port(port) => Some(SocketAddr::new(publish_ip, port)),
            Self::Off => None,
            Self::At(address) => Some(address),
        }
    }
}

/// A certificate authority that speaks ACME (RFC 8555).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeConfig {
    /// URL of its ACME directory.
    pub directory: String,
    /// Email address for the authority; setting it accepts the authority's terms.
    pub contact: Option<String>,
    /// A program that changes DNS records, for names that are validated through DNS.
    pub dns: Option<PathBuf>,
    /// A file with the root certificate of the authority's HTTPS server; the system's roots when absent.
    pub root: Option<PathBuf>,
    /// External account binding, for authorities that require it (RFC 8555, 7.3.4).
    pub binding: Option<AccountBinding>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct AccountBinding {
    pub id: String,
    pub key: Vec<u8>,
}

impl fmt::Debug for AccountBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AccountBinding({})", self.id)
    }
}
