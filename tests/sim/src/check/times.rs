//! Checks how long it takes to detect a crash, replace lost slots and correct the routes.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::membership::MemberState;
use dunlin_state::model::{NodeId, Phase, Slot, SlotId};

use crate::scenario::OBSERVE_EVERY;
use crate::workload::Variety;
use crate::world::{SECOND, Simulation};

/// Microseconds within which a lost slot must respond again, if crashes are the only faults.
const REPLACED_WITHIN: u64 = 12 * SECOND;
/// Microseconds within which a route to an unresponsive replica must disappear.
const ROUTES_WITHIN: u64 = 5 * SECOND;
/// Microseconds between route checks, which are slow.
const LOOK_AT_ROUTES: u64 = SECOND / 4;
/// With fewer running daemons, no timing is guaranteed.
const MIN_UP: usize = 3;

/// Starts timing the detection of a host's crash and the replacement of its slots.
pub(crate) fn watch_crash(world: &mut Simulation, host: usize, with_workloads: bool) {
    let node = world.hosts[host].id;
    world.watch.crashed.insert(node, world.now);
    if !with_workloads {
        return;
    }
    let held: BTreeSet<SlotId> = world.hosts[host]
        .runtime
        .answering(world.now)
        .map(|(id, _)| id.slot.clone())
        .collect();
    let elsewhere = answering(world, Some(host));
    // No other node takes over a dead host's slot of a daemon service.
    let moves = |slot: &&SlotId| matches!(slot.slot, Slot::Replica(_));
    for slot in held.difference(&elsewhere).filter(moves) {
        world.watch.lost.entry(slot.clone()).or_insert(world.now);
    }
}

/// Stops measuring a crash: the host is back, or a fault interferes.
pub(crate) fn forget_crash(world: &mut Simulation, host: usize) {
    let node = world.hosts[host].id;
    world.watch.crashed.remove(&node);
}

/// Drops the deadlines for lost slots, because the network is cut or the desired state has changed.
pub(crate) fn forget_lost(world: &mut Simulation) {
    world.watch.lost.clear();
    world.watch.crashed.clear();
}

/// Records which nodes have noticed which event.
pub(crate) fn observe(world: &mut Simulation) {
    super::single_writers(world);
    if world.ops.variety == Variety::Mixed {
        super::isolation::isolation(world);
    }
    let now = world.now;
    let believed = |world: &Simulation, node: NodeId| {
        world
            .hosts
            .iter()
            .filter_map(|h| h.engine.as_ref())
            .any(|engine| {
                engine.members().iter().any(|m| {
                    m.id.node == node
                        && matches!(m.state, MemberState::Alive | MemberState::Suspect)
                })
            })
    };
    let noticed: Vec<NodeId> = world
        .watch
        .crashed
        .keys()
        .copied()
        .filter(|node| !believed(world, *node))
        .collect();
    for node in noticed {
        if let Some(at) = world.watch.crashed.remove(&node) {
            world.outcome.detection.push(now - at);
        }
    }
    if !world.watch.lost.is_empty() {
        let answering = answering(world, None);
        let mut replaced = Vec::new();
        world.watch.lost.retain(|slot, at| {
            let back = answering.contains(slot);
            if back {
                replaced.push(now - *at);
            }
            !back
        });
        world.outcome.replacement.extend(replaced);
    }
    overdue(world);
    super::rollouts(world);
    if now % LOOK_AT_ROUTES < OBSERVE_EVERY {
        routes(world);
        dead_routes(world);
    }
}

/// Reports lost slots that no node has taken over in time.
fn overdue(world: &mut Simulation) {
    let up = world.hosts.iter().filter(|h| h.is_up()).count();
    if !world.watch.fair || !world.watch.epochs_are_kept {
        return;
    }
    let now = world.now;
    if now % SECOND >= OBSERVE_EVERY {
        return;
    }
    let lost = world.watch.lost.clone();
    for (slot, at) in lost {
        if up < MIN_UP || !is_wanted_and_able(world, &slot) {
            world.watch.lost.insert(slot, now);
        } else if at + REPLACED_WITHIN < now {
            world.watch.lost.remove(&slot);
            world.violation(format!("I1: {slot} was lost and is not back"));
        }
    }
}

fn is_wanted_and_able(world: &Simulation, slot: &SlotId) -> bool {
    let Some(engine) = world.hosts.iter().find_map(|h| h.engine.as_ref()) else {
        return false;
    };
    let service = engine.desired().services.get(&slot.service);
    service.is_some_and(|service| match slot.slot {
        Slot::Replica(index) => {
            index < service.wanted_replicas()
                && super::rest::has_room(world, service, &slot.service)
        }
        Slot::Node(_) => false,
    })
}

/// I6 against the ground truth: routes to unresponsive replicas disappear soon.
fn dead_routes(world: &mut Simulation) {
    let mut stale = BTreeMap::new();
    for host in world
        .hosts
        .iter()
        .filter(|h| h.started_at + ROUTES_WITHIN <= world.now)
    {
        let Some(engine) = &host.engine else { continue };
        for (service, route) in &engine.route_table().services {
            for backend in &route.backends {
                let slot = SlotId {
                    service: service.clone(),
                    slot: backend.slot,
                };
                let there = world.host_of(backend.node).map(|at| &world.hosts[at]);
                let fine =
                    there.is_some_and(|h| h.runtime.answering_since(&slot, world.now).is_some());
                if !fine {
                    let key = (host.index, slot, backend.node);
                    let since = world.watch.stale.get(&key).copied();
                    stale.insert(key, since.unwrap_or(world.now));
                }
            }
        }
    }
    let late: Vec<String> = stale
        .iter()
        .filter(|(_, since)| **since + ROUTES_WITHIN < world.now)
        .map(|((host, slot, _), _)| format!("I6: n{host} still offers {slot}, which is dead"))
        .collect();
    world.watch.stale = stale;
    if world.watch.fair {
        late.into_iter().for_each(|l| world.violation(l));
    }
}

/// I6: a node never routes to a replica that it knows is not ready.
fn routes(world: &mut Simulation) {
    let mut broken = Vec::new();
    for host in &world.hosts {
        let Some(engine) = host.engine.as_ref() else {
            continue;
        };
        let table = engine.route_table();
        for (service, route) in &table.services {
            for backend in &route.backends {
                let register = engine.register(backend.node);
                let fine = register.is_some_and(|r| {
                    r.report.claims.iter().any(|c| {
                        c.slot.service == *service
                            && c.slot.slot == backend.slot
                            && c.ready
                            && c.phase == Phase::Running
                    })
                });
                let down = engine
                    .members()
                    .iter()
                    .any(|m| m.id.node == backend.node && m.state != MemberState::Alive);
                if !fine || down {
                    broken.push(format!(
                        "I6: n{} offers {service}.{}",
                        host.index, backend.slot
                    ));
                }
            }
        }
    }
    broken.into_iter().for_each(|b| world.violation(b));
}

/// The slots that respond on any host with a running daemon.
pub(crate) fn answering(world: &Simulation, except: Option<usize>) -> BTreeSet<SlotId> {
    world
        .hosts
        .iter()
        .filter(|h| h.is_up() && Some(h.index) != except)
        .flat_map(|h| {
            h.runtime
                .answering(world.now)
                .map(|(id, _)| id.slot.clone())
        })
        .collect()
}
