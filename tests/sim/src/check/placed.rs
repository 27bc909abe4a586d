//! Checks placement rules against the real hosts, with an implementation independent of the daemon's.

use std::collections::BTreeSet;

use dunlin_core::io::Workload;
use dunlin_state::model::{
    Availability, Claim, Constraint, ConstraintOp, HostPort, Mode, ServiceKey, ServiceSpec, Slot,
    SlotId,
};

use super::{rest, starts};
use crate::node::Host;
use crate::workload::SMALL_NUMBERS;
use crate::world::Simulation;

/// Checks that this host may run the slot, on the first start under a claim.
pub(crate) fn start_is_allowed(world: &mut Simulation, host: usize, workload: &Workload) {
    let id = &workload.id;
    if id.attempt > 0 {
        return;
    }
    // An update restarts a slot that was awarded long ago, when the other nodes held different replicas.
    let award = (id.slot.clone(), id.epoch, host);
    let fresh = world.watch.awards.insert(award);
    let mut broken = Vec::new();
    let h = &world.hosts[host];
    if !matches(h, &workload.spec) {
        broken.push("its constraints do not hold there".to_owned());
    }
    broken.extend(crowd(h, workload));
    broken.extend(company(h, workload));
    broken.extend(ports(h, workload));
    broken.extend(mode(h, workload));
    if fresh && world.watch.spreads && could_have_spread(world, host, workload) {
        broken.push("another replica runs there, and other nodes have none".to_owned());
    }
    if fresh && world.watch.spreads {
        broken.extend(follows(h, workload));
    }
    for what in broken {
        world.violation(format!("n{host} starts {}: {what}", id.slot));
    }
}

pub(super) fn matches(host: &Host, spec: &ServiceSpec) -> bool {
    let constraints = &spec.placement.constraints;
    constraints.iter().all(|c| holds(host, c))
}

/// Evaluates only the constraints that the simulation uses. Any other constraint is false, so that it causes a
/// violation.
fn holds(host: &Host, constraint: &Constraint) -> bool {
    let value = constraint.value();
    let intent = host
        .engine
        .as_ref()
        .and_then(|engine| engine.desired().nodes.get(&host.id));
    let given = intent.and_then(|intent| {
        intent
            .labels
            .get(constraint.key().strip_prefix("node.labels.")?)
    });
    match (constraint.key(), constraint.op()) {
        (_, ConstraintOp::Equal) if given.is_some() => given.is_some_and(|given| given == value),
        ("node.hostname", ConstraintOp::Equal) => value == format!("n{}", host.index),
        ("node.labels.zone", ConstraintOp::Equal) => host.zone() == value,
        ("node.labels.zone", ConstraintOp::NotEqual) => host.zone() != value,
        ("node.labels.zone", ConstraintOp::In) => value.split(", ").any(|v| host.zone() == v),
        ("node.labels.zone", ConstraintOp::NotIn) => value.split(", ").all(|v| host.zone() != v),
        ("node.hostname", ConstraintOp::Matches) => value == SMALL_NUMBERS && host.index < 5,
        ("node.devices.container-options", ConstraintOp::AtLeast) => host.knows_pods,
        ("node.kernel", ConstraintOp::AtLeast) => {
            let patch = value
                .strip_prefix("6.1.")
                .and_then(|p| p.parse::<usize>().ok());
            patch.is_some_and(|patch| host.kernel_patch() >= patch)
        }
        (key, ConstraintOp::Equal) => key
            .strip_prefix("node.labels.")
            .is_some_and(|label| host.label(label) == Some(value)),
        (key, ConstraintOp::NotEqual) => key
            .strip_prefix("node.labels.")
            .is_some_and(|label| host.label(label) != Some(value)),
        _ => false,
    }
}

/// Checks `max_per_node`, counting this replica. Slots beyond the scale that the node knows are about to stop and do
/// not count.
fn crowd(host: &Host, workload: &Workload) -> Option<String> {
    let max = workload.spec.placement.max_per_node? as usize;
    let service = &workload.id.slot.service;
    let known = host.engine.as_ref()?.desired().services.get(service)?;
    let wanted = known.wanted_replicas();
    let stays = |slot: &SlotId| match slot.slot {
        Slot::Replica(index) => slot.service == *service && index < wanted,
        Slot::Node(_) => false,
    };
    let slots = staying(host).filter(|c| stays(&c.slot)).count();
    (slots > max).then(|| format!("it holds {slots} of the service, and {max} are allowed"))
}

fn held(host: &Host, of: impl Fn(&ServiceKey) -> bool) -> usize {
    staying(host).filter(|c| of(&c.slot.service)).count()
}

/// A host's claims, without those that it is handing over, which placement rules ignore. A replica that stops without
/// being handed over restarts in place.
fn staying(host: &Host) -> impl Iterator<Item = &Claim> {
    let register = host.engine.as_ref().and_then(|e| e.register(host.id));
    let claims = register.into_iter().flat_map(|r| &r.report.claims);
    claims.filter(|c| !c.leaving)
}

/// Checks anti-affinity in both directions.
fn company(host: &Host, workload: &Workload) -> Option<String> {
    let me = &workload.id.slot.service;
    let services = &host.engine.as_ref()?.desired().services;
    let unwanted = |other: &ServiceKey| {
        let refuses = |spec: &ServiceSpec, who| spec.placement.anti_affinity.contains(who);
        refuses(&workload.spec, other) || services.get(other).is_some_and(|s| refuses(&s.spec, me))
    };
    let other = staying(host).find(|claim| unwanted(&claim.slot.service))?;
    Some(format!("{} is there, and they shall not meet", other.slot))
}

/// Checks that every service in the affinity list is on the host. Valid only if nothing else moves: a service that was
/// there at the award may have left before the start.
fn follows(host: &Host, workload: &Workload) -> Option<String> {
    let there = |other: &&ServiceKey| held(host, |service| service == *other) > 0;
    let mut followed = workload.spec.placement.affinity.iter();
    let missing = followed.find(|other| !there(other))?;
    Some(format!("no replica of {missing} is there"))
}

/// Checks that no other workload uses the host ports.
fn ports(host: &Host, workload: &Workload) -> Option<String> {
    let wanted: BTreeSet<HostPort> = workload.spec.host_ports().collect();
    let others = host.runtime.host_ports(&workload.id);
    let twice = others.into_iter().find(|port| wanted.contains(port))?;
    Some(format!("port {} is in use", twice.port))
}

/// A global service has one slot per node, and a replicated service has numbered slots.
fn mode(host: &Host, workload: &Workload) -> Option<String> {
    let fits = match (workload.spec.mode, workload.id.slot.slot) {
        (Mode::Global, Slot::Node(node)) => node == host.id,
        (Mode::Replicated, Slot::Replica(_)) => true,
        (Mode::Global, Slot::Replica(_)) | (Mode::Replicated, Slot::Node(_)) => false,
    };
    (!fits).then(|| "the slot is not one of this node".to_owned())
}

/// Whether a replica shares a node with another of its service although a node without one could run it.
fn could_have_spread(world: &Simulation, host: usize, workload: &Workload) -> bool {
    let service = &workload.id.slot.service;
    let engine = world.hosts[host].engine.as_ref();
    let Some(known) = engine.and_then(|e| e.desired().services.get(service)) else {
        return false;
    };
    // Slots beyond the scale are about to stop.
    let wanted = known.wanted_replicas();
    let stays = |slot: &SlotId| match slot.slot {
        Slot::Replica(index) => slot.service == *service && index < wanted,
        Slot::Node(_) => false,
    };
    let claims = staying(&world.hosts[host]);
    let known_to_stay = |slot: &SlotId| !starts::was_given_up(world, host, slot);
    let mut others =
        claims.filter(|c| stays(&c.slot) && c.slot != workload.id.slot && known_to_stay(&c.slot));
    if others.next().is_none() {
        return false;
    }
    let active = |h: &&Host| rest::availability(world, h) == Availability::Active;
    let up = world.hosts.iter().filter(|h| h.is_up()).filter(active);
    // A node that has just got its slot back looks free to an auctioneer, and bids as one that is not.
    let is_settled = |h: &&Host| {
        let slot = |index| SlotId {
            service: service.clone(),
            slot: Slot::Replica(index),
        };
        !(0..wanted).any(|index| starts::was_given_up(world, h.index, &slot(index)))
    };
    let places = up.clone().filter(is_settled);
    let places = places.filter(|h| matches(h, &known.spec)).count();
    // With fewer eligible nodes than replicas some must share, and awards to other nodes may still be in flight.
    let mut free = up.filter(|h| held(h, |o| o == service) == 0 && rest::fits(h, known, service));
    wanted as usize <= places && free.next().is_some()
}
