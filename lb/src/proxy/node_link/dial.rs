//! Opens the connection to a node, and chooses between two that were opened at once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::NodeId;
use quinn::Endpoint;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::transport::transport;
use super::{CLOSED, Link, NodeLink, NodeLinkError, PORT_OFFSET, Peer};

/// After a failed dial, further dials to that node fail immediately for this long. Otherwise each would delay a client
/// for its whole timeout.
const FAILED_PAUSE: Duration = Duration::from_millis(300);

/// A node that has not answered within this time, several round trips, may not accept incoming connections.
const ANSWER_SOON: Duration = Duration::from_millis(300);

/// Time for an unreachable node to connect to this one instead.
const CALL_TIME: Duration = Duration::from_secs(2);
const LOOK_FOR_CALL: Duration = Duration::from_millis(20);

enum Reached {
    ByUs(quinn::Connection),
    ByThem(Arc<Link>),
}

impl NodeLink {
    /// The connection to a node, if there is one that suits its path.
    pub(super) fn established(&self, node: NodeId) -> Option<Arc<Link>> {
        let link = self.lock().get(&node)?.live()?;
        // A plain connection does not survive a change of the path, and the tunnel is slower on one network.
        if !self.fits(&link) && (link.dialed || !link.is_tunnelled()) {
            link.retire();
            return None;
        }
        Some(link)
    }

    /// Returns the connection to a node, and opens one if needed.
    pub(super) async fn link(&self, node: NodeId) -> Result<Arc<Link>, NodeLinkError> {
        if let Some(link) = self.established(node) {
            return Ok(link);
        }
        let peer = Arc::clone(self.lock().entry(node).or_default());
        let _only_one = peer.dialing.lock().await;
        if let Some(link) = peer.live() {
            return Ok(link);
        }
        let failed = peer.lock().failed;
        if failed.is_some_and(|at| at.elapsed() < FAILED_PAUSE) {
            return Err(NodeLinkError::FailedBefore);
        }
        // Records the failure in advance, so that a dial cancelled by the caller's timeout counts as failed too.
        peer.lock().failed = Some(Instant::now());
        let connection = match self.connect_or_be_called(node, &peer).await? {
            Reached::ByUs(connection) => connection,
            Reached::ByThem(link) => return Ok(link),
        };
        peer.lock().failed = None;
        let link = Link::new(node, connection, true, self.runtime.clone());
        self.register(&link);
        if self.opened.send(Arc::clone(&link)).await.is_err() {
            link.connection.close(CLOSED, b"stopping");
            return Err(NodeLinkError::FailedBefore);
        }
        Ok(link)
    }

    /// Connects to a node. A node behind NAT or a firewall accepts no connections, so if it does not answer soon, it is
    /// asked to connect to this node, and both use that connection.
    async fn connect_or_be_called(
        &self,
        node: NodeId,
        peer: &Peer,
    ) -> Result<Reached, NodeLinkError> {
        let dialing = self.connect(node);
        tokio::pin!(dialing);
        let failed = match timeout(ANSWER_SOON, &mut dialing).await {
            Ok(Ok(connection)) => return Ok(Reached::ByUs(connection)),
            Ok(Err(unknown @ NodeLinkError::UnknownNode)) => return Err(unknown),
            Ok(Err(error)) => Some(error),
            Err(_elapsed) => None,
        };
        if self.tunnelled(node).is_none() {
            // If the queue is full, the node was asked just now.
            let _asked = self.unreached.try_send(node);
        }
        let called = async {
            loop {
                if let Some(link) = peer.live() {
                    return link;
                }
                tokio::time::sleep(LOOK_FOR_CALL).await;
            }
        };
        let called = timeout(CALL_TIME, called);
        let reached = |called: Result<Arc<Link>, _>, error| match called {
            Ok(link) => Ok(Reached::ByThem(link)),
            Err(_elapsed) => Err(error),
        };
        if let Some(error) = failed {
            return reached(called.await, error);
        }
        tokio::pin!(called);
        tokio::select! {
            dialed = &mut dialing => match dialed {
                Ok(connection) => Ok(Reached::ByUs(connection)),
                Err(error) => reached(called.await, error),
            },
            Ok(link) = &mut called => Ok(Reached::ByThem(link)),
        }
    }

    /// Connects to a node that has asked for it, unless there is a connection.
    pub async fn call(&self, node: NodeId) {
        if let Err(error) = self.link(node).await {
            debug!(node = %node.short(), %error, "a node that asked for a connection is not reached");
        }
    }

    /// The node's address in the tunnel, if connections to it must use the tunnel.
    fn tunnelled(&self, node: NodeId) -> Option<SocketAddr> {
        self.tunnel.as_ref()?.addresses.of(node)
    }

    fn fits(&self, link: &Link) -> bool {
        link.is_tunnelled() == self.tunnelled(link.node).is_some()
    }

    /// Connects at the node's address, or through the tunnel as soon as the node turns out to need it.
    pub(super) async fn connect(&self, node: NodeId) -> Result<quinn::Connection, NodeLinkError> {
        let address = {
            let table = self.routes.borrow();
            table.nodes.get(&node).and_then(|n| n.address)
        };
        let mut address = address.ok_or(NodeLinkError::UnknownNode)?;
        address.set_port(address.port().saturating_add(PORT_OFFSET));
        let plain = self.dial(&self.endpoint, Arc::new(transport()), (node, address));
        let Some(tunnel) = &self.tunnel else {
            return plain.await;
        };
        let address = tokio::select! {
            biased;
            address = tunnel.addresses.found(node) => address,
            dialed = plain => return dialed,
        };
        let transport = Arc::clone(&tunnel.transport);
        self.dial(&tunnel.endpoint, transport, (node, address))
            .await
    }

    async fn dial(
        &self,
        endpoint: &Endpoint,
        transport: Arc<quinn::TransportConfig>,
        (node, address): (NodeId, SocketAddr),
    ) -> Result<quinn::Connection, NodeLinkError> {
        let crypto = self
            .credentials
            .client(node)
            .map_err(NodeLinkError::Connect)?;
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        config.transport_config(transport);
        // The name goes unused: the peer is identified by its key.
        let connecting = {
            let _inside = self.runtime.enter();
            endpoint.connect_with(config, address, "node")
        };
        let connecting = connecting.map_err(|error| NodeLinkError::Connect(error.to_string()))?;
        debug!(node = %node.short(), %address, "connecting to a node");
        Ok(connecting.await?)
    }

    /// Uses a new connection for future streams, unless an existing connection takes precedence.
    pub(super) fn register(&self, link: &Arc<Link>) {
        let peer = Arc::clone(self.lock().entry(link.node).or_default());
        let mut state = peer.lock();
        let rank = |link: &Link| (self.fits(link), link.dialed == (self.node < link.node));
        match &state.link {
            Some(known) if known.is_live() && rank(known) > rank(link) => {
                link.retire();
            }
            Some(known) => {
                known.retire();
                state.link = Some(Arc::clone(link));
            }
            None => state.link = Some(Arc::clone(link)),
        }
    }
}
