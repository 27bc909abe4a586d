//! I5: a strict singleton never runs twice, and a part of an at-most-once job never starts twice.

use std::collections::BTreeMap;

use dunlin_core::io::Workload;
use dunlin_state::model::{RunId, SlotId};

use crate::workload::Variety;
use crate::world::Simulation;

/// Lets the runtimes kill workloads with expired leases, then counts the remaining ones.
pub(super) fn singletons(world: &mut Simulation) {
    if !matches!(
        world.ops.variety,
        Variety::Strict | Variety::Standby | Variety::Once
    ) {
        return;
    }
    let now = world.now;
    for host in 0..world.hosts.len() {
        for event in world.hosts[host].runtime.end_leases(now) {
            world.report_killed(host, event);
        }
    }
    let mut alive: BTreeMap<SlotId, Vec<usize>> = BTreeMap::new();
    for host in &world.hosts {
        for id in host.runtime.alive(now) {
            alive.entry(id.slot.clone()).or_default().push(host.index);
        }
    }
    let twice = alive.into_iter().filter(|(_, hosts)| hosts.len() > 1);
    let broken: Vec<String> = twice
        .map(|(slot, hosts)| format!("I5: {slot} runs on {hosts:?}"))
        .collect();
    broken.into_iter().for_each(|b| world.violation(b));
}

/// Checks that no other attempt at this job part ever started, on any host.
pub(crate) fn start_is_the_only_one(world: &mut Simulation, host: usize, workload: &Workload) {
    let id = &workload.id;
    if !workload.spec.policy.is_strict() || RunId::of_service(&id.slot.service).is_none() {
        return;
    }
    let this = (host, id.clone());
    let begun = world.watch.begun.entry(id.slot.clone());
    let first = begun.or_insert_with(|| this.clone()).clone();
    if first != this {
        let (slot, before) = (&id.slot, first.0);
        world.violation(format!(
            "I5: n{host} begins {slot}, which n{before} has begun"
        ));
    }
}
