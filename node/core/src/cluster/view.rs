//! The inputs of this node's decisions: the cluster, the desired state and the node's own status.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::Desired;
use dunlin_state::model::ServiceKey;
use dunlin_state::model::{NodeId, NodeReport, Progress};

use super::Cluster;
use super::addresses::Conflicts;
use super::isolation::Isolation;
use super::roster::Roster;
use super::startup::Startup;

/// Read by all deciding components. It changes only between two decisions.
#[derive(Debug)]
pub(crate) struct ClusterView {
    pub(crate) cluster: Cluster,
    /// Desired state, with job runs and everything else derived from it and from the time.
    pub(crate) desired: Arc<Desired>,
    /// Whether desired state is known at all: a node that lost its disk keeps what it runs until
    /// a peer has sent it the desired state.
    pub(crate) desired_known: bool,
    /// Whether this node is leaving the cluster and must stop all its replicas.
    pub(crate) leaving: bool,
    /// Whether this node is handing over its replicas because its daemon is about to be stopped. That is not written to
    /// desired state, which would need operator rights: other nodes follow its claims, and a restart clears it.
    pub(crate) pausing: bool,
    /// Whether its host is going down, so that it stops all replicas and starts none.
    pub(crate) halting: bool,
    /// Whether this node has lost its state and is asking peers for it. It publishes no claims meanwhile, so it takes
    /// no slots.
    pub(crate) recalling: bool,
    /// This node's report. Its claims are ignored.
    pub(crate) host: NodeReport,
    /// The counts on the disk of this node's volumes.
    pub(crate) progress: Progress,
    pub(crate) costs: super::volumes::costs::Costs,
    pub(crate) isolation: Isolation,
    pub(crate) roster: Roster,
    /// When the last answered echo was sent, in milliseconds of the monotonic clock.
    pub(crate) contact: Option<u64>,
    pub(crate) startup: Startup,
    /// The full node that this leaf is attached to.
    pub(crate) uplink: Option<NodeId>,
    /// The updates of a fleet that this node may begin now: a revision for each service.
    pub(crate) turns: BTreeMap<ServiceKey, String>,
    pub(crate) address_conflicts: Conflicts,
}

impl ClusterView {
    /// A node that has just started. `peers_known` says whether it knew others before.
    pub(crate) fn new(me: NodeId, host: NodeReport, peers_known: bool, now: u64) -> Self {
        Self {
            cluster: Cluster {
                is_leaf: host.is_leaf(),
                ..Cluster::new(me)
            },
            uplink: None,
            turns: BTreeMap::new(),
            desired: Arc::default(),
            desired_known: false,
            leaving: false,
            pausing: false,
            halting: false,
            recalling: false,
            roster: Roster::of(BTreeMap::new(), host.is_leaf()),
            contact: None,
            address_conflicts: Conflicts::new(),
            host,
            progress: Progress::default(),
            costs: Default::default(),
            isolation: Isolation::new(peers_known, now),
            startup: Startup::new(peers_known, now),
        }
    }

    pub(crate) fn me(&self) -> NodeId {
        self.cluster.me()
    }

    /// The display name of a node.
    pub(crate) fn name(&self, node: NodeId) -> String {
        let register = self.cluster.register(node);
        let host = register.map(|r| &r.report).or(self
            .roster
            .entries()
            .get(&node)
            .map(|entry| &entry.host));
        host.map_or_else(|| node.short(), |host| host.name.clone())
    }

    /// Whether enough of the cluster is known to decide which slots are vacant.
    pub(crate) fn allows_auctions(&self, now: Now) -> bool {
        self.startup.is_over(now.mono) && self.desired_known && !self.leaving
    }

    /// Whether auctions are allowed and this node also sees enough other nodes to move healthy replicas.
    pub(crate) fn is_whole(&self, now: Now) -> bool {
        self.allows_auctions(now) && self.isolation.is_over()
    }
}
