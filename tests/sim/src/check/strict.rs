//! I5: a strict singleton and the one writer of shared storage never run twice. A part of an at-most-once job never
//! starts twice, and an instant of any schedule begins on one host.

use std::collections::BTreeMap;

use dunlin_core::io::Workload;
use dunlin_state::model::{RunId, SlotId};

use crate::workload::{Variety, is_rival};
use crate::world::Simulation;

/// Lets the runtimes kill workloads with expired leases, then counts the remaining ones.
pub(super) fn singletons(world: &mut Simulation) {
    if !matches!(
        world.ops.variety,
        Variety::Strict | Variety::Standby | Variety::Once | Variety::Sole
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
    if world.ops.variety == Variety::Sole {
        // The rivals have no data, so they run on both sides of a split.
        alive.retain(|slot, _| !is_rival(&slot.service));
    }
    let twice = alive.into_iter().filter(|(_, hosts)| hosts.len() > 1);
    let broken: Vec<String> = twice
        .map(|(slot, hosts)| format!("I5: {slot} runs on {hosts:?}"))
        .collect();
    broken.into_iter().for_each(|b| world.violation(b));
}

/// Checks that no other attempt at this job part ever started. Only the host that has begun an instant retries it.
pub(crate) fn start_is_the_only_one(world: &mut Simulation, host: usize, workload: &Workload) {
    let id = &workload.id;
    let Some((_, run)) = RunId::of_service(&id.slot.service) else {
        return;
    };
    let is_strict = workload.spec.policy.is_strict();
    if !is_strict && !matches!(run, RunId::Instant(_)) {
        return;
    }
    let this = (host, id.clone());
    let begun = world.watch.begun.entry(id.slot.clone());
    let first = begun.or_insert_with(|| this.clone()).clone();
    let job = workload.spec.job.as_ref();
    let may_retry = !is_strict && job.is_some_and(|job| job.retries > 0);
    if first.0 != host || first != this && !may_retry {
        let (slot, before) = (&id.slot, first.0);
        world.violation(format!(
            "I5: n{host} begins {slot}, which n{before} has begun"
        ));
    }
}
