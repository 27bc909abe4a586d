//! Connections to nodes that are not reachable at their addresses. They use a second endpoint, whose socket is the
//! tunnel of the network layer.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::NodeId;
use quinn::{AsyncUdpSocket, Endpoint, TokioRuntime, TransportConfig};

use super::transport::transport;
use super::{Credentials, NodeLinkSetupError, restart};

/// Finds nodes on the tunnel's socket.
pub trait Addresses: Send + Sync + std::fmt::Debug {
    /// The node's address there, if connections to it must use the tunnel. Its port is 1.
    fn of(&self, node: NodeId) -> Option<SocketAddr>;

    /// Waits until they must.
    fn found(&self, node: NodeId) -> Pin<Box<dyn Future<Output = SocketAddr> + Send + '_>>;
}

#[derive(Debug)]
pub struct TunnelConfig {
    pub socket: Arc<dyn AsyncUdpSocket>,
    pub addresses: Arc<dyn Addresses>,
    /// The size of its packets.
    pub mtu: u16,
    pub keep_alive: Duration,
    pub idle: Duration,
}

pub(super) struct Tunnel {
    pub(super) endpoint: Endpoint,
    pub(super) addresses: Arc<dyn Addresses>,
    pub(super) transport: Arc<TransportConfig>,
}

impl Tunnel {
    pub(super) fn new(
        config: TunnelConfig,
        seed: &[u8; 32],
        credentials: &Credentials,
    ) -> Result<Self, NodeLinkSetupError> {
        let mut settings = transport();
        settings
            .initial_mtu(config.mtu)
            .mtu_discovery_config(None)
            .keep_alive_interval(Some(config.keep_alive))
            .max_idle_timeout(config.idle.try_into().ok());
        let transport = Arc::new(settings);
        let crypto = credentials.server().map_err(NodeLinkSetupError::Key)?;
        let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
        server.transport_config(Arc::clone(&transport));
        let mut own = restart::endpoint(restart::TUNNEL, seed);
        own.max_udp_payload_size(config.mtu)
            .map_err(io::Error::other)?;
        let runtime = Arc::new(TokioRuntime);
        Ok(Self {
            endpoint: Endpoint::new_with_abstract_socket(
                own,
                Some(server),
                config.socket,
                runtime,
            )?,
            addresses: config.addresses,
            transport,
        })
    }
}
