//! Faults, and their effects on the simulation and on its measurements.

use rand::RngExt as _;

use super::world::{SECOND, Simulation};
use super::{check, workload, worst};

#[derive(Debug, Clone, Copy)]
pub enum Fault {
    /// The daemon dies.
    Kill(usize),
    PowerOff(usize),
    Start(usize),
    /// The daemon starts without its state file, and joins through another one.
    StartAnew(usize),
    /// These hosts (as bits of their index) are cut off from the others.
    Split(u64),
    /// Packets from one host to all others vanish; the way back works.
    OneWay(usize),
    Heal,
    /// The daemon freezes for this many microseconds.
    Stall(usize, u64),
    /// A third of the daemons freezes for half a second to two seconds.
    StallThird,
    DiskFull(usize, bool),
    WorkloadDies(usize),
    /// A workload with a health check stops responding for this many microseconds.
    Sicken(usize, u64),
    /// The wall clock jumps by this many milliseconds.
    ClockJump(usize, i64),
    /// All hosts lose power.
    Blackout,
    Lie(usize),
    /// Not a fault in itself: a new host joins, while the network is whole.
    Arrive(usize),
    /// Not a fault in itself: a user moves a volume.
    MoveData,
    /// Not a fault in itself: a user promotes a copy of lost data.
    Promote,
    /// Like `Promote`, but this host chooses the copy.
    PromoteThrough(usize),
    /// A fault hits a host, usually one that writes data.
    HitData,
    /// For this many microseconds, every sync takes seconds.
    SlowDisk(usize, u64),
    /// A host comes back in the moment in which all links of another one break.
    Exchange {
        back: usize,
        gone: usize,
    },
}

fn one_way(world: &mut Simulation, host: usize) {
    (0..world.hosts.len()).for_each(|to| world.network.cut(host, to));
    cut_off(world);
}

/// Injects the fault, and adjusts what the checks expect.
pub(super) fn strike(world: &mut Simulation, fault: Fault) {
    world.outcome.faults += 1;
    world.note(format!("{fault:?}"));
    match fault {
        Fault::Kill(host) | Fault::PowerOff(host) if !world.hosts[host].is_up() => {}
        Fault::Kill(host) => {
            workload::asker_gone(world, host);
            workload::forget_spreading(world);
            check::watch_crash(world, host, false);
            world.kill(host);
        }
        Fault::PowerOff(host) => {
            workload::asker_gone(world, host);
            workload::forget_spreading(world);
            check::watch_crash(world, host, true);
            world.power_off(host);
        }
        Fault::Start(host) => {
            if !world.hosts[host].is_up() && !world.hosts[host].is_absent {
                check::forget_crash(world, host);
                world.start(host, None);
            }
        }
        Fault::Arrive(host) => arrive(world, host),
        Fault::StartAnew(host) => {
            let mut others = (0..world.hosts.len()).filter(|other| *other != host);
            let through = others.find(|other| world.hosts[*other].is_up());
            if !world.hosts[host].is_up() {
                check::forget_crash(world, host);
                world.hosts[host].disk.lose();
                world.start(host, through);
            }
        }
        Fault::Split(side) => split(world, side),
        Fault::OneWay(host) => one_way(world, host),
        Fault::Heal => world.network.heal(),
        Fault::Stall(host, micros) => stall(world, host, micros),
        Fault::StallThird => stall_third(world),
        Fault::DiskFull(host, full) => world.hosts[host].disk.full = full,
        Fault::WorkloadDies(host) => {
            let event = world.hosts[host].runtime.crash_one(&mut world.rng);
            if let Some(event) = event {
                world.input(host, dunlin_core::io::Input::Runtime(event));
            }
        }
        Fault::Sicken(host, micros) => {
            let until = world.now + micros;
            let slot = world.hosts[host].runtime.sicken_one(until, &mut world.rng);
            if let Some(slot) = slot {
                world.note(format!("n{host}: {slot} is unwell"));
            }
        }
        Fault::ClockJump(host, by) => world.hosts[host].skew += by,
        Fault::Lie(host) => world.lie(host),
        Fault::MoveData => world.move_data(),
        Fault::Promote => world.promote_named(),
        Fault::PromoteThrough(host) => world.promote_any(host),
        Fault::HitData => worst::hit_data(world),
        Fault::SlowDisk(host, micros) => {
            world.hosts[host].disk.slow_until = world.now + micros;
        }
        Fault::Exchange { back, gone } => exchange(world, back, gone),
        Fault::Blackout => blackout(world),
    }
}

fn blackout(world: &mut Simulation) {
    for host in 0..world.hosts.len() {
        workload::asker_gone(world, host);
        world.power_off(host);
    }
    workload::forget_spreading(world);
    check::forget_lost(world);
}

fn exchange(world: &mut Simulation, back: usize, gone: usize) {
    world.network.heal();
    split(world, 1 << gone);
    strike(world, Fault::Start(back));
}

fn stall(world: &mut Simulation, host: usize, micros: u64) {
    let until = world.now + micros;
    let stalled = &mut world.hosts[host].stalled_until;
    *stalled = until.max(*stalled);
    workload::forget_spreading(world);
}

fn split(world: &mut Simulation, side: u64) {
    let inside = |host: usize| side >> (host % 64) & 1 == 1;
    for a in 0..world.hosts.len() {
        for b in 0..world.hosts.len() {
            if inside(a) != inside(b) {
                world.network.cut(a, b);
            }
        }
    }
    cut_off(world);
}

/// Drops timing expectations, which do not hold while links are cut.
fn cut_off(world: &mut Simulation) {
    world.links_changed();
    workload::forget_spreading(world);
    check::forget_lost(world);
}

/// A host can join only through a member that answers, so it waits for one.
fn arrive(world: &mut Simulation, host: usize) {
    let Some(through) = world.hosts.iter().position(|member| member.is_up()) else {
        world.plan(world.now + SECOND, Fault::Arrive(host));
        return;
    };
    world.network.heal();
    world.hosts[host].is_absent = false;
    world.start(host, Some(through));
}

fn stall_third(world: &mut Simulation) {
    for host in 0..world.hosts.len() {
        let micros = world.rng.random_range(SECOND / 2..2 * SECOND);
        // Two back-to-back stalls would act as one stall of up to four seconds.
        let rested = world.hosts[host].stalled_until + SECOND <= world.now;
        if world.rng.random_bool(1.0 / 3.0) && rested {
            stall(world, host, micros);
        }
    }
}
