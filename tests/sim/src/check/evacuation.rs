//! Checks the decisions of drains and promotions against the true state of the hosts.

use std::collections::BTreeSet;

use dunlin_state::model::{Availability, NodeId, VolumeId};

use crate::world::Simulation;

/// I2: only a drained host stops replicas to move their data. I9: the move overwrites no other data.
pub(crate) fn drain_is_allowed(
    world: &mut Simulation,
    host: usize,
    volumes: &BTreeSet<VolumeId>,
    to: NodeId,
) {
    let from = &world.hosts[host];
    let engine = from.engine.as_ref();
    let intent = engine.and_then(|engine| engine.desired().nodes.get(&from.id));
    if intent.is_none_or(|intent| intent.availability != Availability::Drained) {
        world.violation(format!("I2: n{host} is not drained and moves its data"));
    }
    let Some(to) = world.host_of(to) else { return };
    for volume in volumes {
        let held = world.held(to, volume);
        if held.is_some_and(|held| held.used && held.given.is_none()) {
            world.violation(format!("I9: n{host} moves {volume} over the data on n{to}"));
        }
    }
}

/// A promotion loses no more writes than it must. This holds only while the network is whole.
pub(crate) fn promotion_loses_least(world: &mut Simulation, volume: &VolumeId, to: usize) {
    let since = |host| world.standby.copy_time(host, volume);
    let mut up = world.hosts.iter().filter(|host| host.is_up());
    let newer = up.find(|host| host.runtime.uses(volume) || since(host.index) > since(to));
    if let Some(newer) = newer.map(|host| host.index) {
        world.violation(format!(
            "{volume} is promoted on n{to}, and n{newer} has newer data"
        ));
    }
}

/// The check at rest excuses a slot whose volumes are on different hosts. No drain or promotion may cause that.
pub(crate) fn all_slots_answer(world: &mut Simulation) {
    let engine = world.hosts.iter().find_map(|host| host.engine.as_ref());
    let services = engine.iter().flat_map(|e| e.desired().services.values());
    let wanted: u32 = services.map(|service| service.wanted_replicas()).sum();
    let answering = world.answering();
    if answering != wanted as usize {
        world.violation(format!("I1: {answering} of {wanted} slots answer"));
    }
}
