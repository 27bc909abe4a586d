//! Schedules the faults.

use rand::RngExt as _;

use super::{FORMED, Scenario, TROUBLE_ENDS};
use crate::faults::Fault;
use crate::workload::{Op, RIVALS, Variety};
use crate::world::{SECOND, Simulation};

pub(super) fn plan_trouble(world: &mut Simulation, scenario: Scenario, ends: u64) {
    match scenario {
        Scenario::Calm | Scenario::Projects | Scenario::Far => {}
        // These have a course of their own.
        Scenario::Scale | Scenario::Placement | Scenario::Tenants => {}
        Scenario::Fleet | Scenario::Leaves | Scenario::Broken => {}
        Scenario::Site => super::sites::plan_cut(world, ends),
        Scenario::Crash => plan_crashes(world, 5),
        Scenario::Partition => plan_splits(world),
        Scenario::Lossy => plan_stalls(world, ends),
        Scenario::Disk => plan_disks(world),
        Scenario::Runtime => plan_deaths(world),
        Scenario::Health => plan_illness(world),
        Scenario::Scheduled => plan_scheduler(world),
        Scenario::Pods => {
            plan_illness(world);
            plan_crashes(world, 3);
        }
        Scenario::Rollout
        | Scenario::Jobs
        | Scenario::Ranks
        | Scenario::Autoscale
        | Scenario::Quota
            if world.watch.gentle => {}
        Scenario::Ranks => plan_crashes(world, 3),
        Scenario::Volumes => {
            plan_crashes(world, 3);
            plan_splits(world);
            plan_moves(world);
            plan_darkness(world);
        }
        Scenario::Evacuation => plan_evacuation(world),
        Scenario::Forget => plan_losses(world),
        Scenario::Rebalance => plan_joins(world),
        Scenario::Strict => {
            plan_crashes(world, 3);
            plan_splits(world);
            if world.ops.variety == Variety::Strict {
                // Only without jobs, because the clock determines which scheduled runs exist.
                plan_jumps(world);
                plan_absence(world);
            }
            plan_stalls(world, ends);
        }
        Scenario::Sole => plan_growth(world),
        Scenario::Standby | Scenario::Interrupted => {
            plan_hits(world, ends);
            plan_jumps(world);
        }
        Scenario::Rollout
        | Scenario::Depend
        | Scenario::Jobs
        | Scenario::Autoscale
        | Scenario::Quota => {
            plan_crashes(world, 3);
            plan_splits(world);
        }
        Scenario::Liar => plan_lies(world),
        Scenario::Clock => plan_jumps(world),
        Scenario::Full => plan_drains(world),
        Scenario::Drain => {
            plan_drains(world);
            plan_cordons(world);
        }
        Scenario::Churn => {
            plan_crashes(world, 3);
            plan_splits(world);
            plan_deaths(world);
            plan_jumps(world);
        }
    }
}

fn some_host(world: &mut Simulation) -> usize {
    let hosts = world.hosts.len();
    world.rng.random_range(0..hosts)
}

/// Nearly half of the hosts join after the others have filled up. A user requests rebalancing, or the run waits for
/// automatic moves.
fn plan_joins(world: &mut Simulation) {
    let hosts = world.hosts.len();
    for host in hosts - (hosts - 1) / 2..hosts {
        world.plan(FORMED, Fault::PowerOff(host));
        let joins = FORMED + world.rng.random_range(14 * SECOND..20 * SECOND);
        world.plan(joins, Fault::Start(host));
    }
    if world.watch.gentle {
        return;
    }
    for n in 0..3 {
        let at = FORMED + (22 + 11 * n) * SECOND + world.rng.random_range(0..4 * SECOND);
        world.plan_op(at, Op::Rebalance);
        let host = some_host(world);
        let fault = match world.rng.random_range(0..4) {
            0 => Fault::Kill(host),
            1 => Fault::WorkloadDies(host),
            2 => Fault::Stall(host, SECOND),
            _ => Fault::PowerOff(host),
        };
        // While replicas are moving, or shortly before.
        let strikes = at + world.rng.random_range(SECOND..8 * SECOND);
        world.plan(strikes, fault);
        let back = strikes + world.rng.random_range(SECOND..6 * SECOND);
        world.plan(back, Fault::Start(host));
    }
}

/// Hosts die and the network splits. The absent hosts join just before the second split, which may then find the
/// voters changing.
fn plan_growth(world: &mut Simulation) {
    plan_crashes(world, 3);
    plan_splits(world);
    for host in 0..world.hosts.len() {
        if world.hosts[host].is_absent {
            let at = FORMED + world.rng.random_range(21 * SECOND..22 * SECOND);
            world.plan(at, Fault::Arrive(host));
        }
    }
}

fn plan_crashes(world: &mut Simulation, count: u64) {
    for n in 0..count {
        let host = some_host(world);
        let at = FORMED + (8 + 9 * n) * SECOND + world.rng.random_range(0..2 * SECOND);
        let fault = if world.rng.random_bool(0.3) {
            Fault::Kill(host)
        } else {
            Fault::PowerOff(host)
        };
        world.plan(at, fault);
        let back = at + world.rng.random_range(500_000..20 * SECOND);
        world.plan(back, Fault::Start(host));
    }
}

/// Hosts lose power and their state files, one after the other.
fn plan_losses(world: &mut Simulation) {
    for n in 0..6 {
        let host = some_host(world);
        let at = FORMED + (8 + 7 * n) * SECOND + world.rng.random_range(0..2 * SECOND);
        world.plan(at, Fault::PowerOff(host));
        let back = at + world.rng.random_range(SECOND / 2..5 * SECOND);
        world.plan(back, Fault::StartAnew(host));
    }
}

fn plan_splits(world: &mut Simulation) {
    for n in 0..3 {
        let at = FORMED + (7 + 16 * n) * SECOND + world.rng.random_range(0..2 * SECOND);
        let fault = if world.rng.random_bool(0.25) {
            Fault::OneWay(some_host(world))
        } else {
            Fault::Split(
                world
                    .rng
                    .random_range(1..(1 << world.hosts.len().min(60)) - 1),
            )
        };
        world.plan(at, fault);
        for rival in 0..2 {
            // Both services publish the same port, on whichever node they are deployed.
            let service = RIVALS + 2 * n as usize + rival;
            let (replicas, version) = (Some(1), 1);
            let deploy = Op::Deploy {
                service,
                replicas,
                version,
            };
            world.plan_op(at + SECOND, deploy);
        }
        let healed = at + world.rng.random_range(2 * SECOND..14 * SECOND);
        world.plan(healed, Fault::Heal);
    }
}

fn plan_stalls(world: &mut Simulation, ends: u64) {
    let mut at = FORMED + 6 * SECOND;
    while at + 4 * SECOND < ends {
        world.plan(at, Fault::StallThird);
        at += world.rng.random_range(2 * SECOND..5 * SECOND);
    }
}

fn plan_disks(world: &mut Simulation) {
    for _ in 0..4 {
        let host = some_host(world);
        let at = FORMED + world.rng.random_range(6 * SECOND..30 * SECOND);
        world.plan(at, Fault::DiskFull(host, true));
        let freed = at + world.rng.random_range(SECOND..8 * SECOND);
        world.plan(freed, Fault::DiskFull(host, false));
    }
    world.plan(TROUBLE_ENDS - 10 * SECOND, Fault::Blackout);
    for host in 0..world.hosts.len() {
        let at = TROUBLE_ENDS - 10 * SECOND + world.rng.random_range(SECOND..6 * SECOND);
        world.plan(at, Fault::Start(host));
    }
}

/// All hosts lose power, and one stays down until the faults end.
fn plan_darkness(world: &mut Simulation) {
    world.plan(TROUBLE_ENDS - 20 * SECOND, Fault::Blackout);
    let missing = some_host(world);
    for host in (0..world.hosts.len()).filter(|host| *host != missing) {
        let at = TROUBLE_ENDS - 20 * SECOND + world.rng.random_range(SECOND..4 * SECOND);
        world.plan(at, Fault::Start(host));
    }
}

/// A host is down for longer than its votes last, so that other hosts fail over to their copies of its data.
fn plan_absence(world: &mut Simulation) {
    let (host, at) = (some_host(world), FORMED + 10 * SECOND);
    world.plan(at, Fault::PowerOff(host));
    world.plan(at + 30 * SECOND, Fault::Start(host));
}

/// Faults hit the hosts with data one after another, and a user occasionally promotes copies.
fn plan_hits(world: &mut Simulation, ends: u64) {
    let mut at = FORMED + 8 * SECOND;
    while at + 10 * SECOND < ends {
        let fault = match world.rng.random_range(0..4) {
            0 => Fault::Promote,
            _ => Fault::HitData,
        };
        world.plan(at, fault);
        at += world.rng.random_range(2 * SECOND..16 * SECOND);
    }
}

/// The drained host must be empty when the cluster has settled, and the cordoned one must keep its data.
fn plan_evacuation(world: &mut Simulation) {
    let (lost, cordoned) = (some_host(world), some_host(world));
    // By then the replicas have their first votes, and run.
    world.plan_op(20 * SECOND, Op::Cordon { host: cordoned });
    let (host, drained) = (cordoned, false);
    world.plan_op(23 * SECOND, Op::Drain { host, drained });
    // Just after the hosts have reported their copies.
    world.plan(25 * SECOND + SECOND / 2, Fault::PowerOff(lost));
    for second in 23..36 {
        let host = some_host(world);
        world.plan(second * SECOND, Fault::PromoteThrough(host));
    }
    world.plan(50 * SECOND, Fault::Start(lost));
    let (host, drained) = (some_host(world), true);
    world.plan_op(60 * SECOND, Op::Drain { host, drained });
    for second in [61, 75] {
        let host = some_host(world);
        let at = second * SECOND + world.rng.random_range(0..8 * SECOND);
        world.plan(at, Fault::Kill(host));
        world.plan(at + 2 * SECOND, Fault::Start(host));
    }
}

/// Volumes move, and either host may die at each step.
fn plan_moves(world: &mut Simulation) {
    for n in 0..12 {
        let at = FORMED + (6 + 4 * n) * SECOND + world.rng.random_range(0..3 * SECOND);
        world.plan(at, Fault::MoveData);
    }
}

fn plan_deaths(world: &mut Simulation) {
    for _ in 0..12 {
        let host = some_host(world);
        let at = FORMED + world.rng.random_range(6 * SECOND..50 * SECOND);
        world.plan(at, Fault::WorkloadDies(host));
    }
}

fn plan_illness(world: &mut Simulation) {
    for _ in 0..40 {
        let host = some_host(world);
        let at = FORMED + world.rng.random_range(6 * SECOND..52 * SECOND);
        let micros = world.rng.random_range(SECOND / 10..12 * SECOND);
        world.plan(at, Fault::Sicken(host, micros));
    }
    plan_deaths(world);
}

fn plan_lies(world: &mut Simulation) {
    let liar = some_host(world);
    world.corrupt(liar);
    for _ in 0..30 {
        let at = world.rng.random_range(FORMED + 6 * SECOND..TROUBLE_ENDS);
        world.plan(at, Fault::Lie(liar));
    }
}

fn plan_jumps(world: &mut Simulation) {
    for _ in 0..8 {
        let host = some_host(world);
        let at = world.rng.random_range(FORMED..TROUBLE_ENDS);
        let by = world.rng.random_range(-86_400_000..86_400_000);
        world.plan(at, Fault::ClockJump(host, by));
    }
}

fn plan_drains(world: &mut Simulation) {
    for n in 0..4 {
        let host = some_host(world);
        let at = FORMED + (7 + 10 * n) * SECOND;
        world.plan_op(
            at,
            Op::Drain {
                host,
                drained: true,
            },
        );
        let back = at + world.rng.random_range(3 * SECOND..20 * SECOND);
        world.plan_op(
            back,
            Op::Drain {
                host,
                drained: false,
            },
        );
    }
    // This host is still drained when the cluster has settled, and must be empty then.
    let host = some_host(world);
    let drained = true;
    world.plan_op(TROUBLE_ENDS - 4 * SECOND, Op::Drain { host, drained });
}

/// Cordons some hosts for a while, the last one until the end, and gives one host a maintenance window.
fn plan_cordons(world: &mut Simulation) {
    for n in 0..3 {
        let host = some_host(world);
        let at = FORMED + (9 + 16 * n) * SECOND;
        world.plan_op(at, Op::Cordon { host });
        let back = at + world.rng.random_range(3 * SECOND..14 * SECOND);
        if n < 2 {
            let drained = false;
            world.plan_op(back, Op::Drain { host, drained });
        }
    }
    let host = some_host(world);
    // The window closes either while users still make changes or while the cluster settles.
    let opens_in = world.rng.random_range(-50_000..5_000);
    world.plan_op(FORMED + 12 * SECOND, Op::Maintain { host, opens_in });
}

fn plan_scheduler(world: &mut Simulation) {
    world.plan_op(world.now, Op::EnableScheduler);
    plan_crashes(world, 3);
    plan_splits(world);
}
