//! What a daemon says of itself to its runtimes.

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
    /// The cluster's id: with the node it marks the containers that are ours.
    pub cluster: String,
    /// Holds `workloads/` and `volumes/`.
    pub data_dir: PathBuf,
    /// Where the ports of this node's replicas are reached that have no address of their own. All of the
    /// host's addresses, where these may change: then the daemon reaches them at loopback.
    pub advertise: IpAddr,
    /// What is executed, with the attempt's directory added, to supervise a process: usually the
    /// daemon's own executable and [`crate::supervisor::SUBCOMMAND`]. Its first part is also what
    /// a replica's program name `dunlin` stands for.
    pub supervisor_command: Vec<OsString>,
    /// Restricts this node to one runtime; [`RuntimeKind::Auto`] offers all there are.
    pub allowed: RuntimeKind,
    /// DNS server for containers, if they can use it.
    pub resolver: Option<Resolver>,
    /// DNS server for processes on the host, if one runs.
    pub names: Option<Names>,
    /// Holds the secrets and configs of replicas; without it none that uses some is started.
    pub vault: Option<Arc<SecretVault>>,
    /// Socket of Docker or Podman; the usual places are tried when absent.
    pub docker_socket: Option<String>,
    /// How long the logs of replicas that are gone are kept.
    pub keep_logs: Duration,
    pub images: ImageSettings,
    /// Notified of replicas that see their clients' addresses.
    pub transparent: Option<dunlin_clients::Transparent>,
}

/// How images are kept and shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageSettings {
    /// How long one stays that nothing needs.
    pub keep: Duration,
    /// The percentage of the disk from which on it stays no longer than it must.
    pub full: u8,
    /// Most bytes a second that are sent to other nodes, all images together.
    pub rate: Option<u64>,
    /// Whether nodes that pull an image at the same time get its layers from each other.
    pub share: bool,
}

impl Default for ImageSettings {
    fn default() -> Self {
        Self {
            keep: Duration::from_secs(7 * 24 * 3_600),
            full: 85,
            rate: None,
            share: true,
        }
    }
}

impl RuntimesConfig {
    /// Where the daemon reaches replicas that have no address of their own: one that does not change.
    pub(crate) fn own_address(&self) -> IpAddr {
        match self.advertise {
            IpAddr::V4(any) if any.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            fixed => fixed,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolver {
    /// Its address, as containers and processes reach it; it answers on port 53, for a resolv.conf
    /// holds no port.
    pub address: IpAddr,
    pub suffix: String,
}

impl Resolver {
    /// Dots from which on a name is first tried as it is. Two: `web.shop` is a service and its
    /// namespace before it is somebody's site, and names below it, such as `tasks.web`, too. Names
    /// with one dot cost two denials more, which are answered on this host.
    pub const DOTS: &str = "ndots:2";

    /// The domains in which a replica in this namespace looks for names that are not whole.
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

    /// The resolv.conf of a replica in this namespace; none where it would not lead here.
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
