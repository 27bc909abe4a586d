//! Checks rollouts against the ground truth: how many replicas respond, how many a bad specification replaces, how far
//! a paused rollout or a canary reaches, and the final revision.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_core::io::Workload;
use dunlin_state::desired::Service;
use dunlin_state::model::{
    Availability, FailureAction, Mode, NodeRegister, ServiceKey, Slot, SlotId, UpdateOrder,
};

use super::times::answering;
use super::{hooks, rest, volumes};
use crate::node::Host;
use crate::workload::{Variety, can_run};
use crate::world::Simulation;

/// Whether no node has learned yet that the service is stopped. A node that learns it stops its replicas at once.
fn is_wanted_by_all(world: &Simulation, key: &ServiceKey) -> bool {
    let mut engines = world.hosts.iter().filter_map(|h| h.engine.as_ref());
    engines.all(|engine| {
        let service = engine.desired().services.get(key);
        service.is_some_and(|service| service.running)
    })
}

/// Checks every service that once had all its replicas: an update may not take down more than its policy allows. Valid
/// only in runs without faults.
pub(crate) fn rollouts(world: &mut Simulation) {
    // Preemption and autoscaling also take replicas away, not only updates.
    let other = matches!(world.ops.variety, Variety::Ranked | Variety::Following);
    if !world.watch.gentle || other {
        return;
    }
    let Some(engine) = world.hosts.iter().find_map(|h| h.engine.as_ref()) else {
        return;
    };
    let answering = answering(world, None);
    // A replica that responds but is not yet known to be ready may be replaced as if it were not ready.
    let claims = engine.observed().flat_map(|r| &r.report.claims);
    let ready: BTreeSet<&SlotId> = claims.filter(|c| c.ready).map(|c| &c.slot).collect();
    let mut whole = Vec::new();
    let mut broken = Vec::new();
    for (key, service) in &engine.desired().services {
        if service.spec.mode == Mode::Global || !is_wanted_by_all(world, key) {
            continue;
        }
        let wanted = service.wanted_replicas();
        let slots: BTreeSet<SlotId> = (0..wanted)
            .map(|index| SlotId {
                service: key.clone(),
                slot: Slot::Replica(index),
            })
            .collect();
        let up = slots.intersection(&answering).count();
        if up == slots.len() {
            if slots.iter().all(|slot| ready.contains(slot)) {
                whole.push((key.clone(), wanted));
            }
            continue;
        }
        match world.watch.whole.get(key) {
            // Scaled up since: the new slots are still being filled.
            None => continue,
            Some(size) if *size < wanted => continue,
            // Scaled down since: slots that are added again later count as new.
            Some(_) => whole.push((key.clone(), wanted)),
        }
        let at_once = match service.update().order {
            UpdateOrder::StopFirst => service.update().parallelism as usize,
            UpdateOrder::StartFirst => usize::from(has_surge(world, key, service)),
        };
        if up + at_once < slots.len() {
            let bad = if can_run(&service.spec.image) {
                ""
            } else {
                " by a bad specification"
            };
            broken.push(format!(
                "rollout: {up} of {wanted} slots of {key} answer{bad}, {at_once} may be away"
            ));
        }
    }
    world.watch.whole.extend(whole);
    broken.into_iter().for_each(|b| world.violation(b));
}

/// Whether the slot beyond the wanted ones answers with the newest revision, and so serves for another.
fn has_surge(world: &Simulation, key: &ServiceKey, service: &Service) -> bool {
    let surge = Slot::Replica(service.wanted_replicas());
    let up = world.hosts.iter().filter(|h| h.is_up());
    let mut answering = up.flat_map(|h| h.runtime.answering(world.now));
    answering.any(|(id, revision)| {
        id.slot.service == *key && id.slot.slot == surge && revision == service.revision
    })
}

/// Checks a replica start against the host's own view: a canary reaches only its slots, and a paused rollout reaches no
/// new slots. `before` is the host's previous register, which shows the revisions that it already had.
pub(crate) fn start_is_within_reach(
    world: &mut Simulation,
    host: usize,
    workload: &Workload,
    before: Option<&Arc<NodeRegister>>,
) {
    let slot = &workload.id.slot;
    let mut had = before
        .into_iter()
        .flat_map(|register| &register.report.claims);
    let reached = had.any(|claim| claim.slot == *slot && claim.revision == workload.revision);
    let engine = world.hosts[host].engine.as_ref();
    let service = engine.and_then(|engine| engine.desired().services.get(&slot.service));
    let beyond = service.is_some_and(|service| {
        let (target, _) = service.target(slot.slot);
        target != service.revision && workload.revision == service.revision
    });
    if beyond && !reached {
        world.violation(format!(
            "rollout: n{host} starts {slot} with what is held back"
        ));
    }
}

/// Lists replicas that still serve an outdated revision without a valid reason.
pub(super) fn outdated(world: &Simulation) -> Vec<String> {
    let Some(engine) = world.hosts.iter().find_map(|h| h.engine.as_ref()) else {
        return Vec::new();
    };
    let mut wrong = Vec::new();
    for host in world.hosts.iter().filter(|h| h.is_up()) {
        for (id, revision) in host.runtime.answering(world.now) {
            let Some(service) = engine.desired().services.get(&id.slot.service) else {
                continue;
            };
            let (target, spec) = service.target(id.slot.slot);
            // A job run keeps the revision that it started with.
            let held = service.jobs.run.is_some()
                || service.rollout.paused
                || hooks::is_held(service)
                || !can_run(&spec.image);
            if revision != target && !held && !has_to_wait(world, host, service, &id.slot) {
                let (index, slot) = (host.index, &id.slot);
                wrong.push(format!(
                    "rollout: {slot} on n{index} runs {revision}, and {target} is wanted"
                ));
            }
        }
    }
    wrong
}

/// Lists broken updates that should have been rolled back automatically while old replicas still respond. Without old
/// replicas, a bad specification cannot be distinguished from nodes that lack an image.
pub(super) fn not_undone(world: &Simulation) -> Vec<String> {
    let engines = world.hosts.iter().filter_map(|h| h.engine.as_ref());
    let Some(engine) = engines.into_iter().next() else {
        return Vec::new();
    };
    let has_old = |key: &ServiceKey, service: &Service| {
        let up = world.hosts.iter().filter(|h| h.is_up());
        let mut answering = up.flat_map(|h| h.runtime.answering(world.now));
        answering.any(|(id, revision)| id.slot.service == *key && revision != service.revision)
    };
    let stands = |key: &ServiceKey, service: &Service| {
        let undoes = service.update().failure_action == FailureAction::Rollback;
        let rollout = &service.rollout;
        let held = rollout.paused || rollout.canary == Some(0) || rollout.previous.is_none();
        undoes && !held && !can_run(&service.spec.image) && has_old(key, service)
    };
    let services = engine.desired().services.iter();
    let left = services.filter(|(key, service)| stands(key, service));
    left.map(|(key, service)| {
        let image = &service.spec.image;
        format!("rollout: {key} still wants {image}, which cannot run")
    })
    .collect()
}

/// Whether a replica's successor has to start on another node, and no node has capacity.
fn has_to_wait(world: &Simulation, host: &Host, service: &Service, slot: &SlotId) -> bool {
    let key = &slot.service;
    let moves = service.update().order == UpdateOrder::StartFirst
        || rest::availability(world, host) == Availability::Drained
        || !rest::fits_beside(host, service, key, |claim| claim.slot != *slot);
    let mut others = world.hosts.iter().filter(|h| h.index != host.index);
    let room = others
        .any(|h| rest::takes(world, h, service, key) && volumes::admits(world, h, service, slot));
    moves && !room
}
