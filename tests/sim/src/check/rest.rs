//! I1 and I7: the problems that remain after the faults have ended.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::membership::MemberState;
use dunlin_state::desired::Service;
use dunlin_state::model::{
    Availability, Claim, HostPort, Mode, NodeId, PublishMode, Resources, RunId, ServiceKey, Slot,
    SlotId, UpdateOrder,
};

use super::times::answering;
use super::volumes;
use crate::node::Host;
use crate::workload::{Variety, can_run, is_deaf};
use crate::world::Simulation;

/// Lists all remaining problems. The list is empty once the cluster has settled.
pub(crate) fn at_rest(world: &Simulation) -> Vec<String> {
    let mut wrong = same_views(world);
    wrong.extend(nothing_lost(world));
    wrong.extend(exactly_once(world));
    wrong.extend(super::rollouts::outdated(world));
    wrong.extend(super::rollouts::not_undone(world));
    wrong.extend(routes_are_whole(world));
    wrong.extend(super::addresses::ambiguous(world));
    wrong.extend(clashes_are_reported(world));
    wrong.extend(super::evenness::uneven(world));
    wrong.extend(super::moves::uneven(world));
    wrong.extend(super::quotas::excess_is_reported(world));
    wrong.extend(super::jobs::runs_have_ended(world));
    wrong.extend(super::scales::loads_are_followed(world));
    wrong
}

fn same_views(world: &Simulation) -> Vec<String> {
    let up: Vec<_> = world.hosts.iter().filter(|h| h.is_up()).collect();
    let Some(first) = up.first() else {
        return Vec::new();
    };
    let mut wrong = Vec::new();
    for host in &up[1..] {
        let (Some(a), Some(b)) = (&first.engine, &host.engine) else {
            continue;
        };
        if a.desired() != b.desired() || a.fingerprint() != b.fingerprint() {
            wrong.push(format!(
                "I1: n{} and n{} want different things",
                first.index, host.index
            ));
        }
        for other in &up {
            let (x, y) = (
                a.register(other.id).map(|r| r.version),
                b.register(other.id).map(|r| r.version),
            );
            if x != y {
                wrong.push(format!(
                    "I1: of n{}, n{} knows {x:?} and n{} knows {y:?}",
                    other.index, first.index, host.index
                ));
            }
        }
        if b.members()
            .iter()
            .filter(|m| m.state == MemberState::Alive)
            .count()
            + 1
            != up.len()
        {
            wrong.push(format!("I1: n{} does not see all nodes alive", host.index));
        }
    }
    wrong
}

/// I7: every accepted write is present, unless a later write of the same aspect replaced it.
fn nothing_lost(world: &Simulation) -> Vec<String> {
    let mut wrong = Vec::new();
    for host in &world.hosts {
        let Some(engine) = &host.engine else { continue };
        let services = &engine.desired().services;
        for service in &world.ops.created {
            if !services.contains_key(service) {
                wrong.push(format!("I7: n{} has lost {service}", host.index));
            }
        }
        for service in &world.ops.removed {
            if services.contains_key(service) {
                wrong.push(format!("I7: n{} has brought back {service}", host.index));
            }
        }
        for (service, writes) in &world.ops.images {
            let image = services.get(service).map(|s| s.spec.image.as_str());
            // A rollback restores a replaced value.
            let rolls_back = world.ops.variety == Variety::Rolling;
            let may_be =
                |image: &str| writes.may_be(image) || (rolls_back && writes.was_asked(image));
            if image.is_some_and(|image| !may_be(image)) {
                let newest = writes.newest();
                wrong.push(format!(
                    "I7: n{} has {image:?} for {service}, and {newest:?} were accepted",
                    host.index
                ));
            }
        }
        for (service, writes) in &world.ops.scales {
            let replicated = services
                .get(service)
                .filter(|s| s.spec.mode == Mode::Replicated && s.spec.autoscale.is_none());
            let scale = replicated.map(|s| s.replicas.to_string());
            if scale
                .as_deref()
                .is_some_and(|scale| !writes.was_asked(scale))
            {
                wrong.push(format!("I7: n{} made up a scale of {service}", host.index));
            }
        }
    }
    wrong
}

/// If a partition gave one port to two services, every daemon must have reported the conflict.
fn clashes_are_reported(world: &Simulation) -> Vec<String> {
    let mut wrong = Vec::new();
    for host in &world.hosts {
        let Some(engine) = &host.engine else { continue };
        let reported = world
            .watch
            .clashes_reported
            .contains(&(host.index, host.boot));
        let mut takers: BTreeMap<u16, &ServiceKey> = BTreeMap::new();
        for (key, service) in &engine.desired().services {
            let ports = service.spec.ports.iter();
            for port in ports.filter(|p| p.publish_mode == PublishMode::Ingress) {
                let other = port.published.and_then(|p| takers.insert(p, key));
                if let Some(other) = other.filter(|_| !reported) {
                    let index = host.index;
                    wrong.push(format!(
                        "n{index} keeps quiet: {key} and {other} share a port"
                    ));
                }
            }
        }
    }
    wrong
}

/// I1: every desired slot runs exactly once, unless no node has capacity for it. Nothing else runs.
fn exactly_once(world: &Simulation) -> Vec<String> {
    let Some(engine) = world.hosts.iter().find_map(|h| h.engine.as_ref()) else {
        return Vec::new();
    };
    let mut running: BTreeMap<SlotId, Vec<usize>> = BTreeMap::new();
    for host in world.hosts.iter().filter(|h| h.is_up()) {
        for slot in host.runtime.running() {
            running.entry(slot.clone()).or_default().push(host.index);
        }
    }
    let answering = answering(world, None);
    let mut wrong = Vec::new();
    for (key, service) in &engine.desired().services {
        if let Some(run) = &service.jobs.run {
            // How often a job's parts run is checked when they start.
            if run.result.is_none() {
                running.retain(|slot, _| slot.service != *key);
            }
            continue;
        }
        if super::hooks::is_held(service) {
            // Replicas of the previous revision, if any, keep running.
            running.retain(|slot, _| slot.service != *key);
            continue;
        }
        running.retain(|slot, _| !stays_on_cordoned(world, key, service, slot));
        for slot in wanted(world, key, service) {
            let hosts = running.remove(&slot).unwrap_or_default();
            let fine = match hosts.as_slice() {
                // An older replica may run beside this one. The rollout checks limit that.
                _ if [&service.spec, service.target(slot.slot).1]
                    .iter()
                    .any(|s| is_deaf(&s.image)) =>
                {
                    true
                }
                [] => {
                    !can_run(&service.spec.image)
                        || !slot_has_room(world, service, &slot)
                            && !could_drive_out(world, service, &slot)
                }
                // An unresponsive replica keeps running if no better one can be started.
                [only] => {
                    (answering.contains(&slot) || !can_run(&service.target(slot.slot).1.image))
                        && may_stay(world, *only, service, &slot)
                }
                [_, ..] => false,
            };
            if !fine {
                let (_, spec) = service.target(slot.slot);
                let image = &spec.image;
                let paused = service.rollout.paused;
                wrong.push(format!(
                    "I1: {slot} of {image} (paused: {paused}) runs on {hosts:?}{}",
                    claims_of(world, &slot)
                ));
            }
        }
        running.retain(|slot, _| !(stands_in(key, service, slot) && answering.contains(slot)));
    }
    let strays = running.iter();
    wrong.extend(strays.map(|(slot, hosts)| format!("I1: {slot} still runs on {hosts:?}")));
    wrong
}

/// What the hosts that hold a slot say about it.
fn claims_of(world: &Simulation, slot: &SlotId) -> String {
    let said = world.hosts.iter().filter_map(|host| {
        let mut claims = host.engine.as_ref()?.report().claims.into_iter();
        let claim = claims.find(|claim| claim.slot == *slot)?;
        let why = claim.message.unwrap_or_default();
        Some(format!("; n{} has it {:?}: {why}", host.index, claim.phase))
    });
    said.collect()
}

/// Whether this is the extra slot of a start-first update, which serves for as long as the update does not work.
fn stands_in(key: &ServiceKey, service: &Service, slot: &SlotId) -> bool {
    slot.service == *key
        && slot.slot == Slot::Replica(service.wanted_replicas())
        && service.update().order == UpdateOrder::StartFirst
        && is_deaf(&service.spec.image)
}

/// A cordoned node keeps its replica of a global service, but need not have one.
fn stays_on_cordoned(
    world: &Simulation,
    key: &ServiceKey,
    service: &Service,
    slot: &SlotId,
) -> bool {
    let own = match slot.slot {
        Slot::Node(node) => world.host_of(node),
        Slot::Replica(_) => None,
    };
    let everywhere = service.spec.mode == Mode::Global && service.running;
    slot.service == *key
        && everywhere
        && own.is_some_and(|at| availability(world, &world.hosts[at]) == Availability::Cordoned)
}

fn wanted(world: &Simulation, key: &ServiceKey, service: &Service) -> Vec<SlotId> {
    let slots: Vec<Slot> = match service.spec.mode {
        Mode::Replicated => (0..service.wanted_replicas()).map(Slot::Replica).collect(),
        Mode::Global if !service.running => Vec::new(),
        Mode::Global => {
            let hosts = world.hosts.iter().filter(|h| is_active(world, h));
            hosts.map(|h| Slot::Node(h.id)).collect()
        }
    };
    let slot = |slot| SlotId {
        service: key.clone(),
        slot,
    };
    slots.into_iter().map(slot).collect()
}

pub(super) fn availability(world: &Simulation, host: &Host) -> Availability {
    let engine = world.hosts.iter().find_map(|h| h.engine.as_ref());
    let intent = engine.and_then(|e| e.desired().nodes.get(&host.id));
    intent.map_or(Availability::default(), |n| n.availability)
}

pub(super) fn is_active(world: &Simulation, host: &Host) -> bool {
    host.is_up() && availability(world, host) == Availability::Active
}

/// A replica stays on a drained node only while no other node has capacity.
fn may_stay(world: &Simulation, host: usize, service: &Service, slot: &SlotId) -> bool {
    let drained = availability(world, &world.hosts[host]) == Availability::Drained;
    !drained || !has_room(world, service, &slot.service)
}

fn slot_has_room(world: &Simulation, service: &Service, slot: &SlotId) -> bool {
    match slot.slot {
        Slot::Replica(_) => {
            let key = &slot.service;
            let mut hosts = world.hosts.iter();
            hosts.any(|h| takes(world, h, service, key) && volumes::admits(world, h, service, slot))
        }
        Slot::Node(node) => world
            .host_of(node)
            .is_some_and(|at| fits(&world.hosts[at], service, &slot.service)),
    }
}

/// Whether the slot could preempt replicas of a lower priority.
fn could_drive_out(world: &Simulation, service: &Service, slot: &SlotId) -> bool {
    match slot.slot {
        Slot::Replica(_) => super::ranks::could_drive_out(world, service, &slot.service),
        Slot::Node(_) => false,
    }
}

pub(super) fn has_room(world: &Simulation, service: &Service, key: &ServiceKey) -> bool {
    let mut hosts = world.hosts.iter();
    hosts.any(|h| takes(world, h, service, key))
}

pub(super) fn takes(world: &Simulation, host: &Host, service: &Service, key: &ServiceKey) -> bool {
    is_active(world, host)
        && fits(host, service, key)
        && super::evenness::allows(world, host, service, key)
}

/// A simplified version of the daemon's fit check, based on the node's own report.
pub(super) fn fits(host: &Host, service: &Service, key: &ServiceKey) -> bool {
    fits_beside(host, service, key, |_| true)
}

/// Whether the replica fits beside the claims for which `stays` holds.
pub(super) fn fits_beside(
    host: &Host,
    service: &Service,
    key: &ServiceKey,
    stays: impl Fn(&Claim) -> bool + Copy,
) -> bool {
    let spec = &service.spec;
    let report = host.engine.as_ref().and_then(|e| e.register(host.id));
    let Some(report) = report.map(|r| &r.report) else {
        return false;
    };
    let matches = super::placed::matches(host, spec);
    let claims = report.claims.iter().filter(|c| stays(c));
    let taken = claims
        .clone()
        .fold(Resources::ZERO, |sum, c| sum.plus(c.resources));
    let room = taken.plus(spec.reservation).fits_in(report.capacity);
    let mut ports: BTreeSet<HostPort> = BTreeSet::new();
    ports.extend(claims.clone().flat_map(|c| c.host_ports.iter().copied()));
    let free = spec.host_ports().all(|port| !ports.contains(&port));
    let here = claims.clone().filter(|c| c.slot.service == *key).count();
    let below = spec
        .placement
        .max_per_node
        .is_none_or(|max| here < max as usize);
    let services = host.engine.as_ref().map(|e| &e.desired().services);
    let meets = claims.clone().any(|c| {
        let other = &c.slot.service;
        let theirs = services.and_then(|s| s.get(other));
        spec.placement.anti_affinity.contains(other)
            || theirs.is_some_and(|s| s.spec.placement.anti_affinity.contains(key))
    });
    let follows = |other: &ServiceKey| claims.clone().any(|c| c.slot.service == *other);
    let followed = spec.placement.affinity.iter().all(follows);
    matches && room && free && below && !meets && followed
}

/// The converse of I6: once the cluster has settled, every node routes to exactly the replicas that respond.
fn routes_are_whole(world: &Simulation) -> Vec<String> {
    let mut truth: BTreeSet<(SlotId, NodeId)> = BTreeSet::new();
    for host in world.hosts.iter().filter(|h| h.is_up()) {
        let slots = host.runtime.answering(world.now);
        let lasting = slots.filter(|(id, _)| RunId::of_service(&id.slot.service).is_none());
        truth.extend(lasting.map(|(id, _)| (id.slot.clone(), host.id)));
    }
    let mut wrong = Vec::new();
    for host in world.hosts.iter() {
        let Some(engine) = &host.engine else { continue };
        let mut offered = BTreeSet::new();
        for (service, route) in engine.route_table().services {
            for backend in route.backends {
                let service = service.clone();
                let slot = SlotId {
                    service,
                    slot: backend.slot,
                };
                offered.insert((slot, backend.node));
            }
        }
        let index = host.index;
        let missing = truth.difference(&offered);
        wrong.extend(missing.map(|(slot, _)| format!("I6: n{index} does not offer {slot}")));
        let extra = offered.difference(&truth);
        wrong.extend(extra.map(|(slot, _)| format!("I6: n{index} offers {slot}, which is dead")));
    }
    wrong
}
