//! Faults that hit hosts with data, and strike again just when other hosts fail over to their copies.

use dunlin_state::model::VolumeId;
use rand::RngExt as _;

use super::faults::{Fault, strike};
use super::world::{SECOND, Simulation};

/// Hits a host that writes data, or occasionally a random host.
pub(super) fn hit_data(world: &mut Simulation) {
    let now = world.now;
    let writing = world.hosts.iter().filter(|host| {
        let mut slots = host.runtime.writing(now);
        slots.next().is_some()
    });
    let writing: Vec<usize> = writing.map(|host| host.index).collect();
    let host = match writing.len() {
        0 => world.rng.random_range(0..world.hosts.len()),
        _ if world.rng.random_bool(0.2) => world.rng.random_range(0..world.hosts.len()),
        count => writing[world.rng.random_range(0..count)],
    };
    let lasts = world.rng.random_range(SECOND..40 * SECOND);
    let (fault, end) = match world.rng.random_range(0..8) {
        0 => (Fault::Kill(host), Some(Fault::Start(host))),
        1 | 2 => (Fault::PowerOff(host), Some(Fault::Start(host))),
        3 => (Fault::Split(1 << host), Some(Fault::Heal)),
        4 => (Fault::OneWay(host), Some(Fault::Heal)),
        5 => (Fault::Stall(host, lasts), None),
        6 => (
            Fault::DiskFull(host, true),
            Some(Fault::DiskFull(host, false)),
        ),
        _ => (Fault::SlowDisk(host, lasts), None),
    };
    strike(world, fault);
    if let Some(end) = end {
        world.plan(now + lasts, end);
    }
}

/// Called when a host is about to promote its copy. Within seconds the old host returns, and the new one is cut off or
/// dies, in either order.
pub(super) fn taken_over(world: &mut Simulation, host: usize, volume: &VolumeId) {
    if !world.watch.worst_case || world.rng.random_bool(0.4) {
        return;
    }
    let engine = world.hosts[host].engine.iter();
    let mut known = engine.flat_map(|engine| engine.volumes());
    let home = known.find(|copy| copy.counts && copy.held.volume == *volume);
    let Some(back) = home.and_then(|home| world.host_of(home.node)) else {
        return;
    };
    let now = world.now;
    let gone = host;
    let at = now + world.rng.random_range(0..2 * SECOND);
    match world.rng.random_range(0..3) {
        0 => world.plan(at, Fault::Exchange { back, gone }),
        1 => {
            world.plan(at, Fault::PowerOff(gone));
            let returns = now + world.rng.random_range(0..3 * SECOND);
            world.plan(returns, Fault::Start(back));
        }
        _ => {
            world.plan(at, Fault::Kill(gone));
            let returns = now + world.rng.random_range(0..3 * SECOND);
            world.plan(returns, Fault::Exchange { back, gone });
        }
    }
    let ends = now + world.rng.random_range(5 * SECOND..40 * SECOND);
    world.plan(ends, Fault::Heal);
    world.plan(ends, Fault::Start(gone));
}

/// Kills a host that has promoted one of a replica's two volumes. It returns before or after its votes have expired.
pub(super) fn interrupt_takeover(world: &mut Simulation, host: usize) {
    world.outcome.interrupted += 1;
    world.note(format!("n{host} dies between two promotions"));
    let fault = match world.rng.random_bool(0.5) {
        true => Fault::Kill(host),
        false => Fault::PowerOff(host),
    };
    strike(world, fault);
    let returns = world.now + world.rng.random_range(0..40 * SECOND);
    world.plan(returns, Fault::Start(host));
}
