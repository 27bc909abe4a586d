//! The containers of other hosts that this host reaches over a private network, without their node's daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dunlin_model::{NodeId, SlotId};
use tokio::sync::watch;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirectTargets {
    /// The address to connect from.
    pub source: Option<Ipv4Addr>,
    /// The own addresses on each node that the proxy reaches.
    pub containers: BTreeMap<NodeId, BTreeSet<Ipv4Addr>>,
    /// The own addresses that containers reach, with their nodes. `None` until a starting daemon knows them.
    pub reached: Option<BTreeMap<Ipv4Addr, NodeId>>,
}

/// A replica on another node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemoteReplica {
    pub node: NodeId,
    pub slot: SlotId,
}

/// The runtime writes it and the proxies read it. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct DirectPaths {
    targets: Arc<watch::Sender<DirectTargets>>,
    called: Arc<watch::Sender<BTreeSet<RemoteReplica>>>,
}

impl DirectPaths {
    pub fn set(&self, targets: DirectTargets) {
        if *self.targets.borrow() != targets {
            self.targets.send_replace(targets);
        }
    }

    pub fn targets(&self) -> watch::Receiver<DirectTargets> {
        self.targets.subscribe()
    }

    /// Sets the replicas that containers call, or may call, without the proxy.
    pub fn set_called(&self, replicas: BTreeSet<RemoteReplica>) {
        if *self.called.borrow() != replicas {
            self.called.send_replace(replicas);
        }
    }

    pub fn called(&self) -> watch::Receiver<BTreeSet<RemoteReplica>> {
        self.called.subscribe()
    }

    pub(crate) fn source(&self, node: NodeId, replica: SocketAddr) -> Option<IpAddr> {
        let (targets, SocketAddr::V4(replica)) = (self.targets.borrow(), replica) else {
            return None;
        };
        let is_reached = targets.containers.get(&node)?.contains(replica.ip());
        targets.source.filter(|_| is_reached).map(IpAddr::V4)
    }

    /// Returns when the direct path to a node no longer works.
    pub async fn lost(&self, node: NodeId) {
        let mut targets = self.targets();
        let lost = targets.wait_for(|targets| !targets.containers.contains_key(&node));
        let _never_closed = lost.await;
    }
}
