//! The route table: the only thing DNS and the proxies read.

mod learned;
mod replicas;
pub mod segments;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

pub use self::learned::MAX_LEARNED_PORTS;
pub use self::replicas::{Presence, ReplicaRoute, ServiceReplicas};
use crate::rules::{CalledPort, Guards};
use crate::{
    Endpoint, Networks, NodeId, PortSpec, ServiceKey, Slot, TrafficPolicy, Vip, VipRange,
    share_network,
};

/// The current backends of each service. A pure projection of desired state, observed state and membership.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RouteTable {
    /// Every desired service, including those with no ready replica, because their names still exist.
    pub services: BTreeMap<ServiceKey, ServiceRoute>,
    /// The members of the cluster, including this node and suspected nodes, but not nodes that are gone.
    pub nodes: BTreeMap<NodeId, NodeRoute>,
    pub range: VipRange,
    /// The replicas that can be called one by one, ready or not. Runs of jobs are included.
    pub replicas: BTreeMap<ServiceKey, ServiceReplicas>,
    /// Whether a container of this node may ask for the own address of a replica that the table lacks.
    pub lacks_replicas: bool,
    /// The members of each named endpoint. Its backends are in `services`, under [`ServiceKey::of_endpoint`].
    pub endpoints: BTreeMap<ServiceKey, Members>,
    /// The host names that each site serves by itself. A full node routes none of them, but provides their certificates.
    pub site_hosts: Vec<(ServiceKey, crate::HttpRoute)>,
    pub guards: Guards,
    pub private: crate::PrivateRoutes,
    /// The floating addresses. Every node listens on them before it holds one.
    pub floating: Vec<IpAddr>,
}

/// The services that a named endpoint leads to, each with its part in it.
pub type Members = BTreeMap<ServiceKey, crate::NamedEndpoint>;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceRoute {
    /// The ports of the specification, followed by any other ports that ready replicas listen on.
    pub ports: Vec<PortSpec>,
    /// How many of the last entries in `ports` are not in the specification. Only replicas that report such a port
    /// serve it.
    pub learned: usize,
    /// The service's virtual addresses on this node. Empty when the node has no range for them; the service is then
    /// reachable only at its replicas' own addresses.
    pub vip: Vip,
    /// The full names of the service's networks.
    pub networks: Networks,
    pub traffic: TrafficPolicy,
    /// Whether the service can scale to zero. A client that connects then waits for a replica.
    pub wakes: bool,
    /// Whether the service scales by what the proxies count.
    pub counts_traffic: bool,
    /// Whether a replica is being started, restarted or updated.
    pub coming: bool,
    /// The virtual addresses of the replicas on this node, by slot. Some replicas have none if there are too many
    /// ([`ReplicaNumbers`]).
    pub replicas: BTreeMap<Slot, Vip>,
    /// The ready replicas on nodes that are not suspected, ordered by slot, then by node.
    pub backends: Vec<Backend>,
    /// The replicas that were ready at the last report of a node that is now suspected or gone. They may still run,
    /// since containers outlast their daemon.
    pub unheard: Vec<Backend>,
    /// The replicas that stop because of an update, a move or a lower scale, and not because they have failed.
    pub retiring: Vec<Backend>,
}

/// A ready replica.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backend {
    pub slot: Slot,
    pub node: NodeId,
    /// The epoch of the replica's claim, which distinguishes it from earlier and later holders of the slot.
    pub epoch: u64,
    /// The addresses of the replica's ports, as seen from its node. Other nodes may not be able to reach them.
    pub endpoints: Vec<Endpoint>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRoute {
    pub name: String,
    /// The membership address, as the node reports it.
    pub address: Option<SocketAddr>,
    /// The node's label `zone`.
    pub zone: Option<String>,
    /// The node's label `weight`: its replicas' share of connections under weighted balancing, 0 to 1000.
    pub weight: u16,
    /// Whether the node's replicas get traffic: the node responds and its report is up to date.
    pub serving: bool,
    pub is_leaf: bool,
    /// The ports that its replicas bind themselves, ready or not.
    pub host_ports: BTreeMap<crate::HostPort, ServiceKey>,
}

impl Default for NodeRoute {
    fn default() -> Self {
        Self {
            name: String::new(),
            address: None,
            zone: None,
            weight: 1,
            serving: true,
            is_leaf: false,
            host_ports: BTreeMap::new(),
        }
    }
}

/// The node label that sets its replicas' share of connections under weighted balancing.
pub const WEIGHT_LABEL: &str = "weight";

/// The greatest weight: more would only make the lists of others coarse.
pub const MAX_WEIGHT: u16 = 1_000;

/// The node label that names its zone.
pub const ZONE_LABEL: &str = "zone";

/// The label of a node that has detected its zone, because no user has set one.
pub const ZONE_DETECTED_LABEL: &str = "zone-detected";

/// The node label that says, with the value `true`, that traffic to other sites is paid by the byte.
pub const METERED_LABEL: &str = "metered";

impl RouteTable {
    /// The networks whose members may call a port, if the service's rules name its callers.
    pub fn callers_of(&self, service: &ServiceKey, port: CalledPort) -> Option<Networks> {
        let callers = self.guards.services.get(service)?.callers_of(port)?;
        Some(callers.map(ServiceKey::own_network).collect())
    }

    /// Whether the rules of `called` admit a caller, if it has any.
    pub fn admits(
        &self,
        caller: &ServiceKey,
        called: &ServiceKey,
        port: CalledPort,
    ) -> Option<bool> {
        let mut callers = self.guards.services.get(called)?.callers_of(port)?;
        Some(callers.any(|one| one == caller))
    }

    pub fn share_network(&self, one: &ServiceKey, other: &ServiceKey) -> bool {
        let of = |key| self.services.get(key).map(|route| &route.networks);
        of(one)
            .zip(of(other))
            .is_some_and(|(a, b)| share_network(a, b))
    }
}
