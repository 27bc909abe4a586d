//! Configuration of `dunlin up`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use dunlin_core::hosts::lan::Consent;
use dunlin_gossip::membership::Profile;
use dunlin_ingress::http_proxy::HttpProxyConfig;
use dunlin_members::upgrade;
use dunlin_runtime::ImageSettings;
use dunlin_state::model::{Cidr, RuntimeKind};

/// All user settings of a node. Everything else is detected or generated.
#[derive(Debug, Clone)]
pub struct UpConfig {
    /// The directory for the node's key, state and workloads.
    pub data_dir: PathBuf,
    /// The node's name; the host name when absent.
    pub name: Option<String>,
    /// The address at which other nodes reach this one. When absent, it is detected and tracked as it changes.
    pub advertise: Option<IpAddr>,
    /// Membership listens here on UDP, the control plane on the next port on UDP and TCP, and the
    /// data plane on the one after that on UDP.
    pub port: u16,
    /// Path of the API's Unix socket; `api.sock` in the data directory when absent.
    pub api: Option<PathBuf>,
    /// A group of users who may use that socket, besides root and the daemon's own user.
    pub api_group: Option<String>,
    /// The address on which the API also listens, over TLS, for clients with a certificate; off when absent.
    pub api_listen: Option<SocketAddr>,
    /// The address on which metrics are served to Prometheus over plain HTTP; off when absent.
    pub metrics: Option<SocketAddr>,
    /// Labels of services that become labels of their replicas' metrics.
    pub metrics_labels: Vec<String>,
    /// How long to keep the logs of removed replicas.
    pub keep_logs: Duration,
    pub images: ImageSettings,
    /// A ticket, or the path of a file that holds one.
    pub join: Option<String>,
    /// Whether the ticket comes from the environment, where it outlasts the join that it was meant for.
    pub join_is_standing: bool,
    /// The clusters on the LAN that may take this host while it is alone and empty.
    pub consent: Consent,
    pub upgrades: upgrade::Mode,
    /// Runtimes to offer: one of them, or both when `Auto`.
    pub runtime: RuntimeKind,
    pub labels: BTreeMap<String, String>,
    /// Failure-detection timing preset.
    pub profile: Profile,
    pub mdns: bool,
    /// Bytes a second that this node passes on for other members; a default when absent.
    pub relay_limit: Option<u64>,
    /// Whether the router may be asked to forward the membership port.
    pub port_mapping: bool,
    /// The IPv4 range of virtual addresses, the same on all nodes; chosen when absent.
    pub vip_cidr: Option<Cidr>,
    /// How long a stopped daemon's listening sockets are held for the next one; not at all when
    /// zero.
    pub hand_over: Duration,
    pub dns: DnsChoice,
    /// Domain of service names; `dunlin.internal` when absent.
    pub dns_suffix: Option<String>,
    /// Resolvers to which other queries are forwarded; the host's resolvers when empty.
    pub upstream_dns: Vec<SocketAddr>,
    /// The HTTP proxy, which routes requests by host name.
    pub http_proxy: HttpProxyConfig,
    /// Move a damaged state file aside and fetch the state from peers, even when none is known.
    pub recover: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DnsChoice {
    /// At the first default address that can be bound.
    #[default]
    Auto,
    Off,
    /// At this address; the node fails to start if it cannot bind.
    At(SocketAddr),
}
