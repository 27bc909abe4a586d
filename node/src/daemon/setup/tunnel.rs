//! Sets up the tunnel, and gives the node link its part of it.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use dunlin_gossip::net::{self, Net, RELAY_LIMIT, Tunnel};
use dunlin_ingress::carriers;
use dunlin_lb::proxy::node_link::{self, Addresses, lasting_endpoint};
use dunlin_state::model::NodeId;
use dunlin_state::route::METERED_LABEL;

use crate::config::UpConfig;
use crate::daemon::own::of_this_host_only;

/// Separates this use of the node's key from all others.
const RESETS: &str = "dunlin 2026 tunnelled control stateless reset";

/// Bytes a second that this node passes on for others. A metered link carries none unless the user says so.
pub(super) fn relay_limit(config: &UpConfig) -> u64 {
    let is_metered = config
        .labels
        .get(METERED_LABEL)
        .is_some_and(|is| is == "true");
    config
        .relay_limit
        .unwrap_or(if is_metered { 0 } else { RELAY_LIMIT })
}

pub(super) fn for_net(config: &UpConfig, seed: &[u8; 32]) -> net::TunnelConfig {
    net::TunnelConfig {
        relay_limit: relay_limit(config),
        dialer: (!of_this_host_only(config)).then(carriers::dialer),
        endpoint: lasting_endpoint(RESETS, seed),
    }
}

pub(super) fn for_node_link(net: &Net) -> node_link::TunnelConfig {
    node_link::TunnelConfig {
        socket: Arc::clone(&net.services),
        addresses: Arc::new(Members(net.tunnel.clone())),
        mtu: net::TUNNEL_MTU,
        keep_alive: net::TUNNEL_KEEP_ALIVE,
        idle: net::TUNNEL_IDLE,
    }
}

#[derive(Debug)]
struct Members(Tunnel);

impl Addresses for Members {
    fn of(&self, node: NodeId) -> Option<SocketAddr> {
        self.0.address(node)
    }

    fn found(&self, node: NodeId) -> Pin<Box<dyn Future<Output = SocketAddr> + Send + '_>> {
        Box::pin(self.0.found(node))
    }
}
