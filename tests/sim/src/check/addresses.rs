//! I10: the own addresses of containers are unique once faults have ended.

use std::collections::BTreeMap;

use dunlin_state::model::SlotId;

use crate::node::Host;
use crate::world::Simulation;

/// Judges the addresses that containers really have, and whether every node would send their packets there.
pub(super) fn ambiguous(world: &Simulation) -> Vec<String> {
    let (mut holders, mut subnets, mut names) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    let tables: Vec<_> = world
        .hosts
        .iter()
        .filter_map(|host| Some(host.engine.as_ref()?.route_table()))
        .collect();
    let mut wrong = Vec::new();
    for host in world.hosts.iter().filter(|host| host.is_up()) {
        for (slot, (segment, ip)) in host.runtime.addresses() {
            if let Some(other) = holders.insert(ip, slot) {
                wrong.push(format!("I10: {slot} and {other} have {ip}"));
            }
            let similar = [
                subnets.insert(segment.subnet, segment),
                names.insert(&segment.name, segment),
            ];
            if let Some(other) = similar
                .into_iter()
                .flatten()
                .find(|other| *other != segment)
            {
                wrong.push(format!("I10: there are both {segment:?} and {other:?}"));
            }
            let is_routed = tables.iter().all(|table| {
                let replicas = table
                    .replicas
                    .get(&slot.service)
                    .into_iter()
                    .flat_map(|service| &service.all);
                replicas
                    .filter(|replica| replica.node == host.id)
                    .flat_map(|replica| &replica.addresses)
                    .any(|own| own.ip == *ip)
            });
            if !is_routed {
                wrong.push(format!("I10: not all nodes know that {slot} has {ip}"));
            }
        }
    }
    wrong
}

/// Whether the host knows of a claim that cannot stay beside an address of this replica.
pub(super) fn is_contested(host: &Host, slot: &SlotId) -> bool {
    let Some(engine) = &host.engine else {
        return false;
    };
    let report = engine.report();
    let (own, beside): (Vec<_>, Vec<_>) =
        report.claims.iter().partition(|claim| claim.slot == *slot);
    let others = engine
        .observed()
        .filter(|register| register.node != host.id)
        .flat_map(|register| &register.report.claims);
    others
        .chain(beside)
        .flat_map(|claim| &claim.addresses)
        .any(|other| {
            own.iter().flat_map(|claim| &claim.addresses).any(|own| {
                own.ip == other.ip
                    || (own.segment.name == other.segment.name)
                        != (own.segment.subnet == other.segment.subnet)
            })
        })
}
