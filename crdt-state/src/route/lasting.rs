//! Keeps learned (undeclared) ports open while replicas are replaced.
//!
//! A replica that is replaced or restarted closes its ports, and its successor opens them again. In between, clients
//! wait, as they do on declared ports, instead of being refused. Otherwise nginx would answer 502 while the web
//! application behind it is updated.
//!
//! Each node remembers the ports it has seen. For services that scale to zero it also saves them across restarts
//! ([`SavedPorts`]), because a connection to any of its ports wakes such a service.

use std::collections::{BTreeMap, BTreeSet};

use super::{RouteTable, ServiceRoute};
use crate::desired::{Desired, Service};
use crate::model::{Endpoint, Mode, NodeId, PortSpec, Protocol, ServiceKey, Slot};

/// Milliseconds that a newly ready replica has to open a port that its predecessors had: programs can load for seconds
/// before they listen. After that the port counts as closed.
const OPENING_MS: u64 = 10_000;

/// Learned ports, by service.
pub type SavedPorts = BTreeMap<ServiceKey, Vec<(Protocol, u16)>>;

/// Keeps the ports of services from one route table to the next.
#[derive(Debug, Clone, Default)]
pub struct LastingPorts {
    services: BTreeMap<ServiceKey, Known>,
}

#[derive(Debug, Clone, Default)]
struct Known {
    /// The service's learned ports.
    ports: Vec<PortSpec>,
    /// The replicas of the last table.
    replicas: BTreeSet<(Slot, NodeId, u64)>,
    /// When the newest replica appeared.
    since: u64,
    /// When ports that no replica reports any more are dropped.
    due: Option<u64>,
}

impl LastingPorts {
    /// Starts with the ports that [`saved_ports`] returned before the daemon restarted.
    pub fn recovered(saved: SavedPorts) -> Self {
        let port = |(protocol, target)| PortSpec {
            target,
            protocol,
            ..PortSpec::default()
        };
        let known = |ports: Vec<_>| Known {
            ports: ports.into_iter().map(port).collect(),
            ..Known::default()
        };
        let services = saved.into_iter().map(|(key, ports)| (key, known(ports)));
        Self {
            services: services.collect(),
        }
    }

    /// Adds a service's earlier learned ports to the table while its replicas are being replaced. `now` is in
    /// milliseconds of a monotonic clock.
    pub fn keep(&mut self, table: &mut RouteTable, desired: &Desired, now: u64) {
        self.services.retain(|key, _| {
            let service = desired.services.get(key);
            service.is_some_and(is_served) && table.services.contains_key(key)
        });
        for (key, route) in &mut table.services {
            let known = self.services.remove(key);
            let is_new = || route.learned > 0 && desired.services.get(key).is_some_and(is_served);
            let Some(mut known) = known.or_else(|| is_new().then(Known::default)) else {
                continue;
            };
            known.follow(route, now);
            if !known.ports.is_empty() {
                self.services.insert(key.clone(), known);
            }
        }
    }

    /// When [`Self::keep`] has to run again, even for the same table.
    pub fn poll_timeout(&self) -> Option<u64> {
        self.services.values().filter_map(|known| known.due).min()
    }
}

/// The ports to persist across a restart of the daemon: those of services that may then have no replica to report them.
pub fn saved_ports(table: &RouteTable) -> SavedPorts {
    let waking = table.services.iter().filter(|(_, route)| route.wakes);
    let ports = waking.map(|(key, route)| {
        let ports = route.learned().iter();
        let ports = ports.map(|port| (port.protocol, port.target));
        (key.clone(), ports.collect())
    });
    ports
        .filter(|(_, ports): &(_, Vec<_>)| !ports.is_empty())
        .collect()
}

/// Whether a service has replicas, or starts one when a client connects.
fn is_served(service: &Service) -> bool {
    let is_wanted = service.spec.mode == Mode::Global || service.wanted_replicas() > 0;
    service.running && (is_wanted || service.wakes())
}

impl Known {
    fn follow(&mut self, route: &mut ServiceRoute, now: u64) {
        let backends = route.backends.iter();
        let replicas: BTreeSet<_> = backends.map(|b| (b.slot, b.node, b.epoch)).collect();
        if !replicas.is_subset(&self.replicas) {
            self.since = now;
        }
        self.replicas = replicas;
        let given_up_at = self.since.saturating_add(OPENING_MS);
        let is_listed = |port: &PortSpec| {
            (route.ports.iter()).any(|p| (p.protocol, p.target) == (port.protocol, port.target))
        };
        let missing: Vec<Endpoint> = self
            .ports
            .iter()
            .filter(|port| !is_listed(port))
            .map(|port| Endpoint {
                target: port.target,
                protocol: port.protocol,
                address: ([0, 0, 0, 0], 0).into(),
                more: 0,
            })
            .collect();
        let waits = self.replicas.is_empty() || now < given_up_at;
        if waits {
            route.learn(&missing);
        }
        let is_due = waits && !missing.is_empty() && !self.replicas.is_empty();
        self.due = is_due.then_some(given_up_at);
        self.ports = route.learned().to_vec();
    }
}

#[cfg(test)]
mod tests;
