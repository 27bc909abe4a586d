//! The daemon's configuration for its runtimes.

use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_state::model::{NodeId, RuntimeKind};

use crate::SecretVault;

#[derive(Debug, Clone)]
pub struct RuntimesConfig {
    pub node: NodeId,
    /// The cluster's id. Together with the node id, it labels the containers that this daemon owns.
    pub cluster: String,
    /// Holds `workloads/` and `volumes/`.
    pub data_dir: PathBuf,
    /// Where replicas without their own address listen.
    pub bound: BoundIp,
    /// The command that supervises a process, to which the attempt's directory is appended. Usually the daemon's own
    /// executable and [`crate::supervisor::SUBCOMMAND`]. Its first element is also run when a replica's program name is
    /// `dunlin`.
    pub supervisor_command: Vec<OsString>,
    /// Restricts this node to one runtime. [`RuntimeKind::Auto`] offers all available runtimes.
    pub allowed: RuntimeKind,
    /// DNS server for containers, if they can use it.
    pub resolver: Option<Resolver>,
    /// DNS server for processes on the host, if one runs.
    pub names: Option<Names>,
    /// Holds the secrets and configs of replicas. Without it, replicas that use any are not started.
    pub vault: Option<Arc<SecretVault>>,
    /// Socket of Docker or Podman; the usual places are tried when absent.
    pub docker_socket: Option<String>,
    /// How long the logs of removed replicas are kept.
    pub keep_logs: Duration,
    pub images: ImageSettings,
    /// Notified of replicas that see their clients' addresses.
    pub transparent: Option<dunlin_clients::Transparent>,
}

/// How images are kept and shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageSettings {
    /// How long an unused image is kept.
    pub keep: Duration,
    /// Disk usage, in percent, from which unused images are removed as early as possible.
    pub full: u8,
    /// Disk usage, in percent, up to which this node stores images for replicas of other nodes.
    pub room: u8,
    /// Maximum bytes per second sent to other nodes, for all images together.
    pub rate: Option<u64>,
    /// Whether nodes that pull an image at the same time get its layers from each other.
    pub share: bool,
}

impl Default for ImageSettings {
    fn default() -> Self {
        Self {
            keep: Duration::from_secs(7 * 24 * 3_600),
            full: 85,
            room: 70,
            rate: None,
            share: true,
        }
    }
}

/// The address on which the daemon listens: one that this host has, or all of them. Only a socket gives one, since the
/// address that other nodes use may belong to a router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BoundIp(IpAddr);

impl BoundIp {
    pub const LOOPBACK: Self = Self(IpAddr::V4(Ipv4Addr::LOCALHOST));
    pub const ALL: Self = Self(IpAddr::V4(Ipv4Addr::UNSPECIFIED));

    pub fn of(socket: &UdpSocket) -> io::Result<Self> {
        let ip = socket.local_addr()?.ip();
        Ok(if ip.is_unspecified() {
            Self::ALL
        } else {
            Self(ip)
        })
    }

    pub fn ip(self) -> IpAddr {
        self.0
    }

    /// A stable address at which the daemon reaches a program that listens here.
    pub(crate) fn reached_at(self) -> IpAddr {
        if self == Self::ALL {
            Self::LOOPBACK.0
        } else {
            self.0
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolver {
    /// The server's address as seen by containers and processes. It listens on port 53, because `resolv.conf` cannot
    /// name a port.
    pub address: IpAddr,
    pub suffix: String,
}

impl Resolver {
    /// Number of dots from which a name is first tried as an absolute name. The cluster's short names have up to three,
    /// as in `_80._tcp.web.shop`, and an upstream's wildcard record must not capture them. Other names with so few
    /// dots cost two more negative answers, which this host gives locally.
    pub const DOTS: &str = "ndots:4";

    /// The DNS search domains of a replica in this namespace.
    pub fn search(&self, namespace: &str) -> [String; 2] {
        [format!("{namespace}.{}", self.suffix), self.suffix.clone()]
    }
}

/// The node's DNS server, for processes on its host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Names {
    pub server: SocketAddr,
    pub suffix: String,
}

impl Names {
    /// The only port that `resolv.conf` supports.
    const PORT: u16 = 53;

    /// The `resolv.conf` of a replica in this namespace. `None` if the server does not listen on port 53.
    pub(crate) fn resolv_conf(&self, namespace: &str) -> Option<String> {
        if self.server.port() != Self::PORT {
            return None;
        }
        let resolver = self.resolver();
        let search = resolver.search(namespace).join(" ");
        let (address, dots) = (resolver.address, Resolver::DOTS);
        Some(format!(
            "# Written by Dunlin for this replica alone.\nnameserver {address}\nsearch {search}\n\
             options {dots}\n"
        ))
    }

    /// Environment variables for every replica, even without a `resolv.conf`.
    pub(crate) fn variables(&self, namespace: &str) -> [(&'static str, String); 2] {
        let search = self.resolver().search(namespace).join(" ");
        [
            ("DUNLIN_DNS", self.server.to_string()),
            ("DUNLIN_DNS_SEARCH", search),
        ]
    }

    fn resolver(&self) -> Resolver {
        Resolver {
            address: self.server.ip(),
            suffix: self.suffix.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_listens_on_all_addresses_is_reached_on_loopback() {
        let of =
            |ip: [u8; 4]| BoundIp::of(&UdpSocket::bind((IpAddr::from(ip), 0)).unwrap()).unwrap();
        assert_eq!(of([0; 4]), BoundIp::ALL);
        assert_eq!(of([0; 4]).reached_at(), Ipv4Addr::LOCALHOST);
        assert_eq!(of([127, 0, 5, 1]).reached_at(), Ipv4Addr::new(127, 0, 5, 1));
    }
}
