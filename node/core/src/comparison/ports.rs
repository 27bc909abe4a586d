//! Published ports that nodes cannot open, as reported in their registers.

use std::collections::BTreeMap;

use dunlin_state::desired::Service;
use dunlin_state::model::{ClosedPort, PortFault, PortProblem, Protocol, PublishMode, ServiceKey};

use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;

pub(crate) fn problems(cluster: &Cluster, key: &ServiceKey, service: &Service) -> Vec<PortProblem> {
    if !service.running || !service.spec.ports.iter().any(|p| p.published.is_some()) {
        return Vec::new();
    }
    let names = service.spec.traffic.endpoints.keys();
    let named = Vec::from_iter(
        names.filter_map(|name| Some(ServiceKey::new(key.namespace(), name).ok()?.of_endpoint())),
    );
    let mut alive = 0;
    let mut closed: BTreeMap<(u16, Protocol), Vec<(PortFault, &str)>> = BTreeMap::new();
    let registers = cluster.registers();
    for register in registers.filter(|r| cluster.health(r.node) == NodeHealth::Alive) {
        alive += 1;
        let report = &register.report;
        let own = report
            .closed_ports
            .iter()
            .filter(|c| c.service == *key || named.contains(&c.service));
        for port in own.filter(|port| is_published(service, port)) {
            let nodes = closed.entry((port.port, port.protocol)).or_default();
            // A port may be published on several addresses.
            if nodes.last().is_none_or(|(_, name)| *name != report.name) {
                nodes.push((port.fault, &report.name));
            }
        }
    }
    let problems = closed.into_iter().flat_map(|((port, protocol), nodes)| {
        let everywhere = nodes.len() >= alive;
        let mut by_fault: BTreeMap<PortFault, Vec<String>> = BTreeMap::new();
        for (fault, name) in nodes {
            by_fault.entry(fault).or_default().push(name.to_owned());
        }
        // An address usually belongs to one node, so its absence on other nodes is not a fault.
        by_fault.retain(|fault, _| everywhere || *fault != PortFault::NoSuchAddress);
        by_fault.into_iter().map(move |(fault, nodes)| PortProblem {
            port,
            protocol,
            fault,
            nodes,
            everywhere,
        })
    });
    problems.collect()
}

/// Whether the service still publishes the port. A node's report may refer to an earlier specification.
fn is_published(service: &Service, closed: &ClosedPort) -> bool {
    let mut ports = service.spec.ports.iter();
    ports.any(|port| {
        port.published == Some(closed.port)
            && port.protocol == closed.protocol
            && port.publish_mode == PublishMode::Ingress
    })
}
