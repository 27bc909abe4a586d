//! Single replicas in the route table: their own addresses and host names.

use std::sync::Arc;

use crate::{NodeId, OwnAddress, ServiceSpec, Slot};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceReplicas {
    pub spec: Arc<ServiceSpec>,
    pub all: Vec<ReplicaRoute>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaRoute {
    pub slot: Slot,
    pub node: NodeId,
    /// Whether it is on the node that has this table.
    pub is_local: bool,
    pub presence: Presence,
    /// Whether another replica is to take its slot.
    pub leaving: bool,
    pub epoch: u64,
    /// Whether earlier replicas of its slot must get no more calls: it ran at its node's last report, or it takes over
    /// their data.
    pub supersedes: bool,
    /// The `hostname` of its specification, with templates filled in.
    pub host_name: Option<String>,
    /// The id of its running container, which is the default host name.
    pub container: Option<String>,
    pub addresses: Vec<OwnAddress>,
}

/// How likely a replica answers, from most to least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    Ready,
    Running,
    /// It is being started, or waits for a restart.
    Coming,
    Stopping,
    /// Its node is suspected, or has restarted and not reported yet.
    Doubtful,
    /// Its node is gone.
    Lost,
}
