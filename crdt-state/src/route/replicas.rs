//! Projects claims to the own addresses and host names of the route table.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_model::route::{Presence, ReplicaRoute, RouteTable, ServiceReplicas};

use crate::desired::{Desired, Service};
use crate::model::{
    Claim, DEFAULT_NETWORK, EndpointMode, NodeId, NodeRegister, OwnAddress, Phase, ServiceKey, Task,
};

/// How well this node knows the node of a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    Own,
    Current,
    Doubtful,
    Lost,
}

pub(super) fn of_services(desired: &Desired) -> BTreeMap<ServiceKey, ServiceReplicas> {
    let services = desired.services.iter().filter(|(_, service)| {
        !service.is_job() && (!service.spec.image.is_empty() || service.spec.hostname.is_some())
    });
    services
        .map(|(key, service)| {
            let spec = Arc::clone(&service.spec);
            (
                key.clone(),
                ServiceReplicas {
                    spec,
                    all: Vec::new(),
                },
            )
        })
        .collect()
}

/// The addresses of a claim that count. A node gets into a network only by a service that it may run.
pub fn valid_addresses<'a>(
    node: NodeId,
    claim: &'a Claim,
    service: &'a Service,
) -> impl Iterator<Item = &'a OwnAddress> {
    let spec = service.spec_of(&claim.revision).unwrap_or(&service.spec);
    claim.addresses.iter().filter(move |address| {
        let is_member = match address.segment.network().split_once('/') {
            Some(("*", name)) => spec
                .networks
                .iter()
                .any(|network| network.is_external() && network.name() == name),
            Some((namespace, name)) => {
                namespace == claim.slot.service.namespace()
                    && match spec.networks.is_empty() {
                        true => name == DEFAULT_NETWORK,
                        false => spec
                            .networks
                            .iter()
                            .any(|network| !network.is_external() && network.name() == name),
                    }
            }
            None => false,
        };
        is_member
            && address.segment.subnet.contains(address.ip.into())
            && !spec.placement.excludes(node)
    })
}

/// See [`RouteTable::lacks_replicas`].
pub fn lacks_replicas(table: &RouteTable, desired: &Desired) -> bool {
    let mut all = table.replicas.values().flat_map(|replicas| &replicas.all);
    all.any(|replica| replica.is_local && !replica.addresses.is_empty())
        && table
            .replicas
            .iter()
            .any(|(key, ServiceReplicas { spec, all })| {
                let is_called = !spec.policy.peers.is_empty()
                    || spec.traffic.endpoint_mode == Some(EndpointMode::Dnsrr);
                is_called
                    && desired
                        .services
                        .get(key)
                        .is_some_and(|service| all.len() < service.wanted_replicas() as usize)
            })
}

pub fn add_replicas(
    table: &mut RouteTable,
    register: &NodeRegister,
    desired: &Desired,
    contact: Contact,
) {
    let (node, report) = (register.node, &register.report);
    let has_private = !table.private.networks.is_empty();
    if let Some(private) = report.private.as_ref().filter(|_| has_private) {
        table.private.addresses.insert(node, private.address);
    }
    for claim in &report.claims {
        let key = &claim.slot.service;
        let (Some(replicas), Some(service)) =
            (table.replicas.get_mut(key), desired.services.get(key))
        else {
            continue;
        };
        let presence = match (contact, claim.phase) {
            (_, Phase::Completed | Phase::Failed) => continue,
            (Contact::Lost, _) => Presence::Lost,
            (Contact::Doubtful, _) => Presence::Doubtful,
            (_, Phase::Stopping) => Presence::Stopping,
            (_, Phase::Running) if claim.ready => Presence::Ready,
            (_, Phase::Running) => Presence::Running,
            (
                _,
                Phase::Claimed
                | Phase::Preparing
                | Phase::Starting
                | Phase::BackOff
                | Phase::CrashLoop,
            ) => Presence::Coming,
        };
        let task = Task {
            slot: &claim.slot,
            epoch: claim.epoch,
            node,
            node_name: &report.name,
        };
        let spec = service.spec_of(&claim.revision).unwrap_or(&service.spec);
        let options = spec.container.as_ref();
        if has_private && options.is_some_and(|options| options.mac_address.is_some()) {
            let addresses = claim.addresses.iter().map(|address| (node, address.ip));
            table.private.other_macs.extend(addresses);
        }
        let is_id =
            |id: &&String| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        replicas.all.push(ReplicaRoute {
            slot: claim.slot.slot,
            node,
            is_local: contact == Contact::Own,
            presence,
            leaving: claim.leaving,
            epoch: claim.epoch,
            supersedes: claim.phase == Phase::Running || !spec.volumes.is_empty(),
            host_name: spec.hostname.as_ref().map(|name| task.fill_in(name)),
            container: claim.workload.as_ref().filter(is_id).cloned(),
            addresses: valid_addresses(node, claim, service).cloned().collect(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Segment, ServiceSpec, Slot, SlotId};

    // docs/operate/security.md: forged packets
    #[test]
    fn a_node_gets_only_into_the_networks_of_services_that_it_may_run() {
        let (own, other) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        let mut spec = ServiceSpec {
            networks: ["front", "*/all"].map(|name| name.parse().unwrap()).into(),
            ..ServiceSpec::default()
        };
        spec.placement.constraints = vec![format!("node.id == {own}").parse().unwrap()];
        let slot = SlotId {
            service: "shop/web".parse().unwrap(),
            slot: Slot::Replica(0),
        };
        let mut claim = Claim::won(slot, 1, "r", &spec, 0);
        claim.addresses = [
            "shop/front#12",
            "*/all",
            "shop/back",
            "shop/default",
            "bank/front",
            "*/front",
        ]
        .map(|name| OwnAddress {
            segment: Segment {
                name: name.to_owned(),
                subnet: "10.0.0.0/24".parse().unwrap(),
            },
            ip: [10, 0, 0, 20].into(),
            since: 0,
        })
        .into();
        let service = Service {
            spec: Arc::new(spec),
            revision: "r".to_owned(),
            replicas: 1,
            running: true,
            rollout: Arc::default(),
            jobs: Arc::default(),
        };
        assert!(valid_addresses(own, &claim, &service).eq(&claim.addresses[..2]));
        assert_eq!(valid_addresses(other, &claim, &service).count(), 0);
    }
}
