//! The daemon's configuration for its runtimes.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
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
    /// The address at which replicas without their own address are reached. If the host's addresses may change, this is
    /// the unspecified address, and the daemon reaches the replicas on loopback.
    pub advertise: IpAddr,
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

impl RuntimesConfig {
    /// A stable address at which the daemon reaches replicas that have no address of their own.
    pub(crate) fn own_address(&self) -> IpAddr {
        match self.advertise {
            IpAddr::V4(any) if any.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            fixed => fixed,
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
    /// Number of dots from which a name is first tried as an absolute name. With two, `web.shop` resolves as a service
    /// and its namespace before it is tried as an internet site, and so do names such as `tasks.web`. Other names with
    /// one dot cost two more negative answers, which this host gives locally.
    pub const DOTS: &str = "ndots:2";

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
