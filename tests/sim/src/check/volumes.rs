//! Checks that a slot with a volume runs only where its data is, unless no data exists anywhere.
//!
//! The simulated hosts hold the real data, which survives every fault. There are two rules. A node never creates an
//! empty volume if it knows of another copy. And no node ever creates a second copy of a volume that existed before the
//! faults began, whether or not it knows of the first.

use std::collections::BTreeSet;

use dunlin_core::io::Workload;
use dunlin_state::desired::Service;
use dunlin_state::model::{SlotId, VolumeId};

use crate::node::Host;
use crate::scenario::QUIET_UNTIL;
use crate::world::Simulation;

/// Checks that a starting replica's data is on this host.
pub(crate) fn start_has_its_data(world: &mut Simulation, host: usize, workload: &Workload) {
    let slot = &workload.id.slot;
    let h = &world.hosts[host];
    let mut broken = Vec::new();
    for volume in workload.spec.volumes.iter().filter_map(|m| m.pinning(slot)) {
        if h.runtime.data_since(&volume).is_some() {
            continue;
        }
        let mut others = world.hosts.iter().filter(|other| other.index != host);
        let old = others.find(|other| {
            let since = other.runtime.data_since(&volume);
            since.is_some_and(|since| since < QUIET_UNTIL)
        });
        if let Some(old) = old {
            let at = old.index;
            broken.push(format!("without the data of {volume}, which is on n{at}"));
        }
        if knows_elsewhere(h, &volume) {
            broken.push(format!(
                "without the data of {volume}, and knows where it is"
            ));
        }
    }
    for volume in &workload.volumes {
        if h.runtime.data_since(volume).is_none() {
            broken.push(format!("with {volume}, of which it never had data"));
        }
    }
    for what in broken {
        world.violation(format!("n{host} starts {slot} {what}"));
    }
}

/// Two hosts have a volume's data only after a move, and never run with it at the same time.
pub(crate) fn start_writes_alone(world: &mut Simulation, host: usize, workload: &Workload) {
    let slot = &workload.id.slot;
    let old = |index: usize, volume: &VolumeId| {
        let since = world.hosts[index].runtime.data_since(volume);
        since.is_some_and(|since| since < QUIET_UNTIL)
    };
    let mut broken = Vec::new();
    for volume in workload.spec.volumes.iter().filter_map(|m| m.pinning(slot)) {
        let others = world.hosts.iter().filter(|other| other.index != host);
        for other in others.filter(|other| old(other.index, &volume) && old(host, &volume)) {
            let mut writers = other.runtime.writing(world.now).filter(|running| {
                let mut mounts = workload.spec.volumes.iter();
                running.service == slot.service
                    && mounts.any(|mount| mount.pinning(running).as_ref() == Some(&volume))
            });
            if let Some(writer) = writers.next() {
                let at = other.index;
                broken.push(format!("with {volume}, to which {writer} writes on n{at}"));
            }
        }
    }
    for what in broken {
        world.violation(format!("n{host} starts {slot} {what}"));
    }
}

fn knows_elsewhere(host: &Host, volume: &VolumeId) -> bool {
    let copies = host.engine.as_ref().map(|e| e.volumes());
    let mut copies = copies.into_iter().flatten();
    copies.any(|copy| copy.held.volume == *volume && copy.node != host.id && copy.held.used)
}

/// Whether the location of a slot's data allows a host to run it, according to the settled cluster's view.
pub(super) fn admits(world: &Simulation, host: &Host, service: &Service, slot: &SlotId) -> bool {
    let (_, spec) = service.target(slot.slot);
    let pinned: BTreeSet<VolumeId> = spec
        .volumes
        .iter()
        .filter_map(|m| m.pinning(slot))
        .collect();
    let Some(engine) = world.hosts.iter().find_map(|h| h.engine.as_ref()) else {
        return false;
    };
    let copies = engine.volumes();
    let mut counting = copies.iter().filter(|copy| copy.counts);
    counting.all(|copy| !pinned.contains(&copy.held.volume) || copy.node == host.id)
}

/// Whether a host knows that the active copy of one of the slot's volumes is on another.
pub(super) fn is_superseded(host: &Host, slot: &SlotId) -> bool {
    host.engine.iter().any(|engine| {
        let service = engine.desired().services.get(&slot.service);
        let mounts = service.iter().flat_map(|service| &service.spec.volumes);
        let pinned: Vec<_> = mounts.filter_map(|mount| mount.pinning(slot)).collect();
        engine
            .volumes()
            .iter()
            .any(|copy| copy.counts && copy.node != host.id && pinned.contains(&copy.held.volume))
    })
}

/// Whether a replica on this host runs with data that lacks the host's own earlier writes.
pub(super) fn is_reverted(world: &Simulation, host: usize) -> bool {
    let runtime = &world.hosts[host].runtime;
    let mut used = runtime.volumes.keys().filter(|volume| runtime.uses(volume));
    used.any(|volume| super::returns::is_behind(world, host, volume))
}
