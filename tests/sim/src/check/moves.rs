//! Checks rebalancing: a replica never moves twice for the same reason and never moves back, a service moves one
//! replica at a time, and hosts end up balanced.
//!
//! The general replica checks already verify that a move leaves no gap and that the new host may run the replica.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::io::WorkloadId;
use dunlin_state::model::{Claim, Mode, ServiceKey, Slot, SlotId};

use crate::node::Host;
use crate::workload::Variety;
use crate::world::{SECOND, Simulation};

/// How long a replica must stay after an automatic move, on hosts with accurate clocks.
const RESTS: u64 = 600 * SECOND;

/// Maximum time from claiming a slot to starting its replica, in a run without faults.
const TO_START: u64 = 5 * SECOND;

/// At most this many automatic moves may happen within three quarters of the interval between moves. Two hosts may each
/// decide before they learn of the other's move.
const AT_A_TIME: (usize, u64) = (2, 15 * SECOND);

/// How much fuller the old host must be, as a share of its capacity. This is slightly below the daemons' threshold,
/// because other nodes may decide at the same time.
const LEAST_GAIN: f64 = 0.08;

#[derive(Debug, Default)]
pub(super) struct Moves {
    /// Hosts that each slot was moved from, with the times.
    left: BTreeMap<SlotId, Vec<(usize, u64)>>,
    /// When each slot was last started under a new claim.
    taken: BTreeMap<SlotId, u64>,
    recent: Vec<u64>,
}

fn claim<'a>(host: &'a Host, slot: &SlotId) -> Option<&'a Claim> {
    let register = host.engine.as_ref()?.register(host.id)?;
    register.report.claims.iter().find(|c| c.slot == *slot)
}

/// Whether `host` starts the replica because it was moved from `holder`.
pub(super) fn is_moved_from(
    world: &Simulation,
    host: usize,
    holder: usize,
    id: &WorkloadId,
) -> bool {
    let from = claim(&world.hosts[host], &id.slot).and_then(|c| c.moved_from);
    from == Some(world.hosts[holder].id)
}

/// Checks, when a moved replica starts, that the move was justified.
pub(crate) fn move_is_worth_it(world: &mut Simulation, host: usize, id: &WorkloadId) {
    let now = world.now;
    let taken = match id.attempt {
        0 => world.watch.moves.taken.insert(id.slot.clone(), now),
        _ => None,
    };
    let own = claim(&world.hosts[host], &id.slot);
    let from = own.filter(|_| id.attempt == 0).and_then(|c| c.moved_from);
    let Some(from) = from.and_then(|from| world.host_of(from)) else {
        return;
    };
    if claim(&world.hosts[from], &id.slot).is_none() {
        return;
    }
    world.outcome.rebalanced += 1;
    let mut broken = Vec::new();
    let (most, within) = AT_A_TIME;
    let recent = &mut world.watch.moves.recent;
    recent.retain(|at| now - at < within);
    recent.push(now);
    if recent.len() > most && world.watch.gentle {
        broken.push("is moved while many others are".to_owned());
    }
    let left = world.watch.moves.left.entry(id.slot.clone()).or_default();
    if left.iter().any(|(before, _)| *before == host) && world.watch.gentle {
        broken.push("comes back to where it was".to_owned());
    }
    let last = left.last().map(|(_, at)| *at);
    left.push((from, now));
    // Allows three requested moves and, long after the last, one automatic move.
    if left.len() > 4 {
        broken.push(format!("is moved for the {}th time", left.len()));
    }
    if last.is_some_and(|at| now - at < RESTS) && world.watch.gentle {
        broken.push("is moved again and has not rested".to_owned());
    }
    if taken.is_some_and(|at| now - at + TO_START < RESTS) && world.watch.gentle {
        broken.push("is moved soon after its start".to_owned());
    }
    if crowds(world, from, host, &id.slot.service) {
        broken.push("comes to a host that has more of its service".to_owned());
    }
    if world.watch.gentle && !is_worth_it(world, from, host, &id.slot.service) {
        broken.push("is moved for nothing".to_owned());
    }
    let others = on_their_way(world, &id.slot);
    if others > 0 && world.watch.gentle {
        broken.push(format!(
            "is moved, and so are {others} others of its service"
        ));
    }
    for what in broken {
        world.violation(format!("n{from} to n{host}: {} {what}", id.slot));
    }
}

/// Counts a service's replicas on a host, excluding one slot.
fn others_there(host: &Host, slot: Option<&SlotId>, service: &ServiceKey) -> usize {
    let register = host.engine.as_ref().and_then(|e| e.register(host.id));
    let claims = register.into_iter().flat_map(|r| &r.report.claims);
    let other = |c: &&Claim| c.slot.service == *service && Some(&c.slot) != slot && !c.leaving;
    claims.filter(other).count()
}

/// Whether the move improves the balance: the old host had two more replicas of the service, or is much fuller. Both
/// hosts claim the moving replica.
fn is_worth_it(world: &Simulation, from: usize, to: usize, service: &ServiceKey) -> bool {
    let count = |host: usize| others_there(&world.hosts[host], None, service);
    let crowded = count(from) > count(to);
    crowded || full(&world.hosts[from]) >= full(&world.hosts[to]) + LEAST_GAIN
}

/// A host's utilisation: the larger share of its eight cores or of its capacity of sixteen replicas.
fn full(host: &Host) -> f64 {
    let register = host.engine.as_ref().and_then(|e| e.register(host.id));
    let claims = register.into_iter().flat_map(|r| &r.report.claims);
    let (count, cpu) = claims.fold((0.0, 0.0), |(count, cpu), claim| {
        (count + 1.0, cpu + claim.resources.cpu_millis as f64)
    });
    f64::max(cpu / 8_000.0, count / 16.0)
}

/// Whether the new host has more replicas of the service than the old host keeps. That is allowed for services spread
/// over zones.
fn crowds(world: &Simulation, from: usize, to: usize, service: &ServiceKey) -> bool {
    let engine = world.hosts[to].engine.as_ref();
    let known = engine.and_then(|e| e.desired().services.get(service));
    let spread = known.is_some_and(|s| !s.spec.placement.spread.is_empty());
    let count = |host: usize| others_there(&world.hosts[host], None, service);
    // Both hosts claim the moving replica.
    !spread && world.watch.gentle && count(to) > count(from)
}

/// Counts the service's other slots that two hosts claim because a move is in progress.
fn on_their_way(world: &Simulation, slot: &SlotId) -> usize {
    let mut slots = BTreeSet::new();
    for host in &world.hosts {
        let register = host.engine.as_ref().and_then(|e| e.register(host.id));
        for claim in register.into_iter().flat_map(|r| &r.report.claims) {
            let from = claim.moved_from.and_then(|from| world.host_of(from));
            let under_way = !claim.ready
                && claim.slot.service == slot.service
                && claim.slot != *slot
                && from.is_some_and(|from| self::claim(&world.hosts[from], &claim.slot).is_some());
            if under_way {
                slots.insert(claim.slot.clone());
            }
        }
    }
    slots.len()
}

/// Services with two more replicas on one host than on another, although every replica fits everywhere and rebalancing
/// had enough time.
pub(super) fn uneven(world: &Simulation) -> Vec<String> {
    let slow = world.watch.gentle && world.ops.variety == Variety::Plain;
    let engine = world.hosts.iter().find_map(|h| h.engine.as_ref());
    let Some(engine) = engine.filter(|_| slow && world.now > RESTS) else {
        return Vec::new();
    };
    let services = engine.desired().services.iter();
    let placed = services.filter(|(_, s)| s.spec.mode == Mode::Replicated);
    let mut wrong = Vec::new();
    for (key, _) in placed {
        let running = |host: &Host| {
            let slots = host.runtime.running();
            let numbered = |slot: &&SlotId| matches!(slot.slot, Slot::Replica(_));
            slots.filter(|s| s.service == *key).filter(numbered).count()
        };
        let counts: Vec<usize> = world.hosts.iter().map(running).collect();
        let (least, most) = (counts.iter().min(), counts.iter().max());
        if most > least.map(|least| least + 1).as_ref() {
            wrong.push(format!("{key} has {counts:?} replicas on the hosts"));
        }
    }
    wrong
}
