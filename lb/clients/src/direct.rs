//! The containers of other hosts that the proxy reaches over a private network, without their node's daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dunlin_model::NodeId;
use tokio::sync::watch;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirectTargets {
    /// The address to connect from.
    pub source: Option<Ipv4Addr>,
    /// The own addresses on each node to which the direct path works.
    pub containers: BTreeMap<NodeId, BTreeSet<Ipv4Addr>>,
}

/// The runtime writes it and the proxies read it. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct DirectPaths(Arc<watch::Sender<DirectTargets>>);

impl DirectPaths {
    pub fn set(&self, targets: DirectTargets) {
        if *self.0.borrow() != targets {
            self.0.send_replace(targets);
        }
    }

    pub(crate) fn source(&self, node: NodeId, replica: SocketAddr) -> Option<IpAddr> {
        let (targets, SocketAddr::V4(replica)) = (self.0.borrow(), replica) else {
            return None;
        };
        let is_reached = targets.containers.get(&node)?.contains(replica.ip());
        targets.source.filter(|_| is_reached).map(IpAddr::V4)
    }

    /// Returns when the direct path to a node no longer works.
    pub async fn lost(&self, node: NodeId) {
        let mut targets = self.0.subscribe();
        let lost = targets.wait_for(|targets| !targets.containers.contains_key(&node));
        let _never_closed = lost.await;
    }
}
