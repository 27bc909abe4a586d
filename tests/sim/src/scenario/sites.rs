//! Clusters of several sites: the far hosts are the last two.

use std::collections::BTreeSet;

use dunlin_state::model::SlotId;
use rand::RngExt as _;

use super::{FORMED, OBSERVE_EVERY, Scenario};
use crate::check;
use crate::faults::Fault;
use crate::world::{SECOND, Simulation};

/// Microseconds within which the replicas of a host behind 150 ms respond elsewhere.
const REPLACED_WITHIN: u64 = 6 * SECOND;

/// When the far site is cut off.
const CUT: u64 = FORMED + 20 * SECOND;

fn far_hosts(world: &Simulation) -> impl Iterator<Item = usize> + use<> {
    (1..world.hosts.len()).rev().take(2)
}

/// Gives the hosts round trips of 150 and 300 ms to the others, or both of them the same site at 150 ms.
pub(super) fn spread(world: &mut Simulation, scenario: Scenario) {
    world.network.places.insert(1, 2_500);
    for (host, apart) in far_hosts(world).zip([75_000, 150_000]) {
        let place = if scenario == Scenario::Far {
            apart
        } else {
            75_000
        };
        world.network.places.insert(host, place);
    }
}

pub(super) fn lose_far_host(world: &mut Simulation) {
    let Some(host) = far_hosts(world).next() else {
        return;
    };
    world.watch.nothing_may_move = false;
    let lost = world.now + world.rng.random_range(0..2 * SECOND);
    world.plan(lost, Fault::PowerOff(host));
    while world.now < lost + REPLACED_WITHIN {
        let soon = world.now + OBSERVE_EVERY;
        world.run_until(soon);
        check::observe(world);
    }
    for slot in std::mem::take(&mut world.watch.lost).into_keys() {
        world.violation(format!("{slot} of a far host is not replaced in time"));
    }
}

pub(super) fn plan_cut(world: &mut Simulation, ends: u64) {
    let side = far_hosts(world).map(|host| 1 << (host % 64)).sum();
    world.plan(CUT, Fault::Split(side));
    let dark = world
        .rng
        .random_range(CUT + SECOND..ends.max(CUT + 27 * SECOND) - 25 * SECOND);
    for host in far_hosts(world) {
        world.plan(dark, Fault::PowerOff(host));
        let back = dark + world.rng.random_range(SECOND..5 * SECOND);
        world.plan(back, Fault::Start(host));
    }
}

/// The site has gone on by itself, so it runs a replica of each service that it wants.
pub(super) fn check_cut_off_site(world: &mut Simulation) {
    let running = far_hosts(world).flat_map(|host| world.hosts[host].runtime.answering(world.now));
    let running: BTreeSet<&SlotId> = running.map(|(id, _)| &id.slot).collect();
    let engines = far_hosts(world).filter_map(|host| world.hosts[host].engine.as_ref());
    let wanted = engines.flat_map(|engine| engine.desired().services.iter());
    let missing = wanted.filter(|(key, service)| {
        service.wanted_replicas() > 0 && !running.iter().any(|slot| slot.service == **key)
    });
    let missing: BTreeSet<String> = missing.map(|(key, _)| key.to_string()).collect();
    for service in missing {
        world.violation(format!(
            "{service} does not run at the site that is cut off"
        ));
    }
}
