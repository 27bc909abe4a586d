//! Computes the route table ([`dunlin_model::route`]) from desired and observed state.

mod endpoints;
mod guards;
mod lasting;
mod numbers;
mod replicas;

use std::collections::{BTreeMap, BTreeSet};

pub use dunlin_model::route::{
    Backend, MAX_LEARNED_PORTS, MAX_WEIGHT, METERED_LABEL, NodeRoute, RouteTable, ServiceRoute,
    WEIGHT_LABEL, ZONE_DETECTED_LABEL, ZONE_LABEL,
};

pub use self::guards::digest_of_calls;
pub use self::lasting::{LastingPorts, SavedPorts, saved_ports};
pub use self::numbers::ReplicaNumbers;
pub use self::replicas::{Contact, add_replicas, lacks_replicas, valid_addresses};
use crate::desired::{Desired, Service};
use crate::model::rules::Guards;
use crate::model::{
    Claim, HttpRoute, Mode, NodeId, NodeRegister, Phase, PrivateRoutes, ServiceKey, ServiceSpec,
    Slot, TrafficPolicy, Vip, VipRange, networks_of,
};
use crate::observed::ObservedTable;

/// A table of all services, without replicas.
pub fn of_services(desired: &Desired, range: VipRange) -> RouteTable {
    let own = desired.cluster_hosts();
    let has_own_proxy = desired
        .services
        .values()
        .any(|service| is_proxy_of_stack(&service.spec));
    let lasting = desired
        .services
        .iter()
        .filter(|(_, s)| s.spec.job.is_none());
    let services = lasting.map(|(key, service)| {
        let vip = desired
            .vips
            .get(&key.template())
            .map(|assigned| assigned.index);
        let mut traffic = service.spec.traffic.clone();
        // The stop signal waits for connections for up to the usual time, and the grace period begins only then.
        let until_killed = |grace: u64| grace.saturating_add(TrafficPolicy::DEFAULT_DRAIN_MS);
        traffic.drain_ms = (traffic.drain_ms).or(service.spec.stop_grace_ms.map(until_killed));
        // A node beyond a partition may have accepted such a route.
        traffic.http.retain(|route| !own.contains_key(&route.host));
        if has_own_proxy {
            crate::migration::drop_unasked_routes(&service.spec, &mut traffic.http);
        }
        let route = ServiceRoute {
            ports: service.spec.ports.clone(),
            learned: 0,
            vip: vip.map(|index| range.of(index)).unwrap_or_default(),
            networks: networks_of(key, &service.spec.networks),
            traffic,
            wakes: service.wakes(),
            counts_traffic: (service.spec.autoscale.iter()).any(|autoscale| {
                autoscale
                    .measured()
                    .any(crate::model::Metric::is_of_proxies)
            }),
            coming: false,
            replicas: BTreeMap::new(),
            backends: Vec::new(),
            unheard: Vec::new(),
            retiring: Vec::new(),
        };
        (key.clone(), route)
    });
    let mut table = RouteTable {
        site_hosts: Vec::new(),
        services: services
            .chain(own.clone().into_iter().map(own_route))
            .collect(),
        nodes: BTreeMap::new(),
        range,
        replicas: replicas::of_services(desired),
        lacks_replicas: false,
        endpoints: BTreeMap::new(),
        guards: Guards::default(),
        floating: Vec::from_iter(desired.trust.settings.addresses().map(|(ip, _)| ip)),
        private: PrivateRoutes {
            networks: desired.trust.settings.private_networks().collect(),
            ..PrivateRoutes::default()
        },
    };
    endpoints::add_routes(&mut table);
    table.guards = guards::of(desired, &table);
    table
}

/// The route of a host name that each node serves itself.
fn own_route((host, key): (String, ServiceKey)) -> (ServiceKey, ServiceRoute) {
    let http = HttpRoute {
        host,
        ..HttpRoute::default()
    };
    let traffic = TrafficPolicy {
        http: vec![http],
        ..TrafficPolicy::default()
    };
    let route = ServiceRoute {
        ports: Vec::new(),
        learned: 0,
        vip: Vip::default(),
        networks: networks_of(&key, &BTreeSet::new()),
        traffic,
        wakes: false,
        counts_traffic: false,
        coming: false,
        replicas: BTreeMap::new(),
        backends: Vec::new(),
        unheard: Vec::new(),
        retiring: Vec::new(),
    };
    (key, route)
}

/// Adds a member and, if it may get traffic, its ready replicas.
///
/// A replica is a backend when it runs, is ready, and belongs to a service that exists and is not stopped. Its revision
/// does not matter: during an update the old replicas serve until each has been replaced. A slot that is above the
/// scale, or held twice after a partition, also serves until its holder stops it.
pub fn add_node(table: &mut RouteTable, register: &NodeRegister, desired: &Desired, serving: bool) {
    let report = &register.report;
    // Labels in desired state win over those of the command line.
    let intent = desired.nodes.get(&register.node);
    let label = |name| {
        let of_cluster = intent.and_then(|i| i.labels.get(name));
        of_cluster.or_else(|| report.labels.get(name))
    };
    let weight = label(WEIGHT_LABEL).and_then(|w| w.parse::<u16>().ok());
    let host_ports = report.claims.iter().flat_map(|claim| {
        let key = &claim.slot.service;
        desired
            .services
            .get(key)
            .into_iter()
            .flat_map(|service| service.spec.host_ports())
            .map(|port| (port, key.clone()))
    });
    let route = NodeRoute {
        name: report.name.clone(),
        address: report.address,
        zone: label(ZONE_LABEL).cloned(),
        weight: weight.map_or(1, |w| w.min(MAX_WEIGHT)),
        is_leaf: report.is_leaf(),
        serving,
        host_ports: host_ports.collect(),
    };
    table.nodes.insert(register.node, route);
    add_backends(table, register, desired, serving);
}

/// Adds the ready replicas of a node: as backends if it is `serving`, and otherwise as unheard.
pub fn add_backends(
    table: &mut RouteTable,
    register: &NodeRegister,
    desired: &Desired,
    serving: bool,
) {
    let node = register.node;
    for claim in &register.report.claims {
        let service = desired.services.get(&claim.slot.service);
        let Some(service) = service.filter(|s| s.running && fits(s.spec.mode, claim.slot.slot))
        else {
            continue;
        };
        let retires = retires(claim, service);
        for named in &service.spec.traffic.endpoints {
            endpoints::add_claim(table, (node, serving), claim, named, retires);
        }
        if let Some(route) = table.services.get_mut(&claim.slot.service) {
            if claim.phase == Phase::Running && serving {
                route.learn(&claim.endpoints);
            }
            let backend = || Backend {
                slot: claim.slot.slot,
                node,
                epoch: claim.epoch,
                endpoints: claim.endpoints.clone(),
            };
            if claim.phase != Phase::Running || !claim.ready {
                // Clients wait until the replica is ready.
                route.coming |= serving && is_coming(claim);
                route.retiring.extend(retires.then(backend));
                continue;
            }
            insert(route, backend(), serving);
        }
    }
}

fn insert(route: &mut ServiceRoute, backend: Backend, serving: bool) {
    let list = match serving {
        true => &mut route.backends,
        false => &mut route.unheard,
    };
    let place = list.partition_point(|known| *known < backend);
    list.insert(place, backend);
}

/// Computes a whole table. `serving` says whether a node may get traffic: it is a member and not
/// suspected.
pub fn project(
    desired: &Desired,
    observed: &ObservedTable,
    range: VipRange,
    serving: impl Fn(NodeId) -> bool,
) -> RouteTable {
    let mut table = of_services(desired, range);
    for register in observed.iter() {
        add_node(&mut table, register, desired, serving(register.node));
    }
    table
}

/// Whether a replica that is not ready is expected to become ready.
fn is_coming(claim: &Claim) -> bool {
    match claim.phase {
        Phase::Claimed | Phase::Preparing | Phase::Starting | Phase::Running => true,
        // A replica that stops for an update comes back; one that is leaving does not.
        Phase::Stopping => !claim.leaving,
        Phase::BackOff | Phase::CrashLoop | Phase::Completed | Phase::Failed => false,
    }
}

/// Whether a replica stops because the cluster no longer wants it there.
fn retires(claim: &Claim, service: &Service) -> bool {
    let is_surplus = matches!(claim.slot.slot, Slot::Replica(number) if number >= service.replicas);
    claim.phase == Phase::Stopping
        && (claim.leaving || claim.revision != service.revision || is_surplus)
}

/// Whether slots of this kind belong to a service of this mode at all.
fn fits(mode: Mode, slot: Slot) -> bool {
    match (mode, slot) {
        (Mode::Replicated, Slot::Replica(_)) | (Mode::Global, Slot::Node(_)) => true,
        (Mode::Replicated, Slot::Node(_)) | (Mode::Global, Slot::Replica(_)) => false,
    }
}

fn is_proxy_of_stack(spec: &ServiceSpec) -> bool {
    let mut published = spec.ports.iter().flat_map(|port| port.publications());
    spec.is_of_swarm() && published.any(|place| [80, 443].contains(&place.port))
}

#[cfg(test)]
mod tests;
