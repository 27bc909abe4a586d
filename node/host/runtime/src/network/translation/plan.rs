//! Decides which calls of virtual addresses stay in the kernel, and where they lead. Pure.

mod remote;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use dunlin_clients::{Origin, RemoteReplica};
use dunlin_state::model::{Locality, TrafficPolicy};
use dunlin_state::model::{Networks, NodeId, Protocol, Segment, ServiceKey, Slot, SlotId};
use dunlin_state::route::{Backend, RouteTable, ServiceRoute};
use thiserror::Error;

pub(super) use self::remote::{Fate, Remotes};

/// Most translated addresses and ports of one container. Its other calls use the proxy.
const MAX_RULES: usize = 1_024;

/// A service and one of its TCP ports.
pub type ServicePort = (ServiceKey, u16);

/// A running container with own addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Container {
    pub(crate) slot: SlotId,
    /// The networks by which the proxy would judge its calls.
    pub(crate) origin: Origin,
    pub(crate) addresses: BTreeMap<Segment, Ipv4Addr>,
}

/// Why the calls of a port go through the proxy.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Detour {
    #[error("{0}")]
    Host(String),
    #[error("the service sets {0}")]
    Setting(&'static str),
    #[error("the service scales by its traffic")]
    Scales,
    #[error("the service has no ready replica with this port")]
    NoReplica,
    #[error("some replicas are on other hosts, without a direct path from here")]
    Elsewhere,
    #[error("the service is on another host, and has standby copies")]
    Copied,
    #[error("a replica is not a container, or has no address of its own")]
    NoOwnAddress,
    #[error("the program does not listen at {0}")]
    NotListening(SocketAddrV4),
    #[error("a test packet has not reached {0}; a firewall may drop it")]
    Blocked(Ipv4Addr),
    #[error("this kernel cannot end the connections to a failed host; it lacks INET_DIAG_DESTROY")]
    CannotAbort,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Callee {
    /// The id of a container of this host.
    Local(String),
    Remote(RemoteReplica),
}

/// A replica's port, at its address in a network of the caller.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) callee: Callee,
    pub(super) address: SocketAddrV4,
}

impl Target {
    pub(super) fn container(&self) -> Option<&String> {
        match &self.callee {
            Callee::Local(id) => Some(id),
            Callee::Remote(_) => None,
        }
    }

    pub(super) fn remote(&self) -> Option<(Ipv4Addr, RemoteReplica)> {
        match &self.callee {
            Callee::Local(_) => None,
            Callee::Remote(replica) => Some((*self.address.ip(), replica.clone())),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) port: ServicePort,
    pub(super) targets: Vec<Target>,
}

/// The rules of one caller, by virtual address and port.
pub(super) type Rules = BTreeMap<SocketAddrV4, Rule>;

/// A virtual address and port whose replicas are all containers that this host reaches without the proxy.
#[derive(Debug)]
struct Offer<'a> {
    at: SocketAddrV4,
    port: ServicePort,
    /// The networks whose members may call.
    callers: Networks,
    replicas: Vec<Replica<'a>>,
}

#[derive(Debug)]
struct Replica<'a> {
    callee: Callee,
    slot: &'a SlotId,
    addresses: &'a BTreeMap<Segment, Ipv4Addr>,
    /// Where the proxy calls it.
    address: SocketAddrV4,
}

#[derive(Debug)]
pub(super) struct Plan<'a> {
    offers: Vec<Offer<'a>>,
    pub(super) detours: BTreeMap<ServicePort, Detour>,
}

struct Host<'a, 't> {
    table: &'t RouteTable,
    node: NodeId,
    by_address: BTreeMap<Ipv4Addr, (&'a str, &'a Container)>,
    remotes: &'a Remotes,
}

impl<'a> Plan<'a> {
    pub(super) fn of(
        table: &RouteTable,
        node: NodeId,
        containers: &'a BTreeMap<String, Container>,
        remotes: &'a Remotes,
    ) -> Self {
        let by_address = containers.iter().flat_map(|(id, container)| {
            let addresses = container.addresses.values();
            addresses.map(move |ip| (*ip, (id.as_str(), container)))
        });
        let host = Host {
            table,
            node,
            by_address: by_address.collect(),
            remotes,
        };
        let (mut offers, mut detours) = (Vec::new(), BTreeMap::new());
        for (service, route) in &table.services {
            let tcp = route.ports.iter().filter(|p| p.protocol == Protocol::Tcp);
            for port in tcp.map(|port| (service.clone(), port.target)) {
                let of_slots = route.replicas.iter().map(|(slot, vip)| (Some(*slot), vip));
                for (only, vip) in [(None, &route.vip)].into_iter().chain(of_slots) {
                    let Some(ip) = vip.v4 else { continue };
                    match host.replicas(&port, route, only) {
                        Ok(replicas) => offers.push(Offer {
                            at: SocketAddrV4::new(ip, port.1),
                            callers: (table.callers_of(service, (Protocol::Tcp, port.1)))
                                .unwrap_or_else(|| route.networks.clone()),
                            port: port.clone(),
                            replicas,
                        }),
                        Err(why) if only.is_none() => drop(detours.insert(port.clone(), why)),
                        Err(_of_one_replica) => {}
                    }
                }
            }
        }
        Self { offers, detours }
    }

    /// A call that the proxy would refuse gets no rule, so the proxy still refuses it. Nor does a call that may lead to
    /// the caller itself: it is rare, and would give each service a table.
    pub(super) fn rules(&self, caller: &Container) -> Rules {
        let admitted = (self.offers.iter()).filter(|offer| caller.origin.reaches(&offer.callers));
        let rules = admitted.filter_map(|offer| {
            let targets = offer.replicas.iter().map(|one| one.target_for(caller));
            let rule = Rule {
                port: offer.port.clone(),
                targets: targets.collect::<Option<_>>()?,
            };
            Some((offer.at, rule))
        });
        rules.take(MAX_RULES).collect()
    }
}

impl Replica<'_> {
    /// Prefers the address at which the proxy calls, since a program may listen only there.
    fn target_for(&self, caller: &Container) -> Option<Target> {
        if *self.slot == caller.slot {
            return None;
        }
        let own = self.addresses.iter();
        let shared = own.filter(|(segment, _)| caller.addresses.contains_key(segment));
        let (_, ip) = shared.min_by_key(|(_, ip)| *ip != self.address.ip())?;
        Some(Target {
            callee: self.callee.clone(),
            address: SocketAddrV4::new(*ip, self.address.port()),
        })
    }
}

impl<'a> Host<'a, '_> {
    /// The replicas among which the proxy would choose, if the kernel can take its place.
    fn replicas(
        &self,
        (service, port): &ServicePort,
        route: &ServiceRoute,
        only: Option<Slot>,
    ) -> Result<Vec<Replica<'a>>, Detour> {
        if let Some(setting) = route.traffic.setting_of_proxy() {
            return Err(Detour::Setting(setting));
        }
        if route.wakes || route.counts_traffic {
            return Err(Detour::Scales);
        }
        let ready = ends(&route.backends, only, *port);
        let distance = |backend: &Backend| self.distance(&route.traffic, backend.node);
        let Some(nearest) = ready.iter().map(|(backend, _)| distance(backend)).min() else {
            // A silent daemon may only be restarting, and the proxy has no replica to offer instead.
            let unheard = ends(&route.unheard, only, *port).into_iter();
            let last = Vec::from_iter(unheard.flat_map(|end| self.replica(service, end)));
            return (!last.is_empty()).then_some(last).ok_or(Detour::NoReplica);
        };
        let chosen = ready.into_iter().filter(|(b, _)| distance(b) == nearest);
        chosen.map(|end| self.replica(service, end)).collect()
    }

    fn replica(
        &self,
        service: &ServiceKey,
        (backend, address): (&Backend, SocketAddr),
    ) -> Result<Replica<'a>, Detour> {
        let SocketAddr::V4(address) = address else {
            return Err(Detour::NoOwnAddress);
        };
        let (callee, slot, addresses) = if backend.node == self.node {
            let found = self.by_address.get(address.ip());
            let (id, own) = *found.ok_or(Detour::NoOwnAddress)?;
            (Callee::Local(id.to_owned()), &own.slot, &own.addresses)
        } else {
            let (id, reached) = self.remotes.callable(backend.node, *address.ip())?;
            (Callee::Remote(id.clone()), &id.slot, reached)
        };
        // The table may still list a replica whose address has gone to another service.
        if !self.serves(slot, service) {
            return Err(Detour::NoOwnAddress);
        }
        Ok(Replica {
            callee,
            slot,
            addresses,
            address,
        })
    }

    /// Ranks a node as the balancer does: only the nearest replicas get calls.
    fn distance(&self, policy: &TrafficPolicy, node: NodeId) -> u8 {
        let zone = |node| self.table.nodes.get(&node)?.zone.as_ref();
        let own = zone(self.node);
        match policy.locality(own.is_some()) {
            Locality::Any => 0,
            Locality::Node if node == self.node => 0,
            _ if node == self.node || (own.is_some() && own == zone(node)) => 1,
            _ => 2,
        }
    }

    fn serves(&self, slot: &SlotId, service: &ServiceKey) -> bool {
        let own = &slot.service;
        let parts = self.table.services.get(own).into_iter();
        let names = parts.flat_map(|route| route.traffic.endpoints.keys());
        let mut names = names.filter_map(|name| ServiceKey::new(own.namespace(), name).ok());
        own == service || names.any(|name| name.of_endpoint() == *service)
    }
}

/// The addresses of a TCP port at all of these backends, or at those of one slot.
fn ends(backends: &[Backend], only: Option<Slot>, port: u16) -> Vec<(&Backend, SocketAddr)> {
    // Backends are ordered by slot.
    let first = backends.partition_point(|b| Some(b.slot) < only);
    let backends = backends[first..].iter();
    let backends = backends.take_while(|b| only.is_none_or(|slot| slot == b.slot));
    Vec::from_iter(backends.flat_map(|backend| {
        let ends = backend.endpoints.iter();
        ends.filter_map(move |end| Some((backend, end.at(Protocol::Tcp, port)?)))
    }))
}

#[cfg(test)]
mod tests;
