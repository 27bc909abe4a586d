//! Schedules the simulated users' operations.

use dunlin_state::desired::RolloutChange;
use rand::RngExt as _;

use super::{FORMED, Scenario};
use crate::workload::{Op, PROJECT};
use crate::world::{SECOND, Simulation};

/// Number of user operations in the quota scenario. All happen before the faults end.
const BOUNDED_OPS: usize = 50;

/// Number of rollouts that a user pauses, resumes or rolls back, in sequence.
const STEERED: u32 = 6;

/// The first image version of those rollouts, so that no other change writes the same image.
const STEERED_FROM: u32 = 1_000;

pub(super) fn plan_people(world: &mut Simulation, scenario: Scenario, services: usize) {
    if scenario == Scenario::Quota {
        return plan_bounded(world, services);
    }
    if scenario == Scenario::Projects {
        return plan_projects(world, services);
    }
    let most = if scenario == Scenario::Sole { 1 } else { 6 };
    for service in 0..services {
        let at = FORMED + world.rng.random_range(0..2 * SECOND);
        let replicas = Some(world.rng.random_range(1..=most));
        world.plan_op(
            at,
            Op::Deploy {
                service,
                replicas,
                version: 1,
            },
        );
    }
    let quiet = matches!(scenario, Scenario::Lossy | Scenario::Crash | Scenario::Liar);
    let quiet = quiet
        || matches!(
            scenario,
            Scenario::Rebalance | Scenario::Far | Scenario::Site | Scenario::Evacuation
        );
    let edits = if quiet { 0 } else { services * 3 };
    if !quiet && services > 1 {
        // Only the last service is removed, and no operation edits it.
        let at = FORMED + world.rng.random_range(8 * SECOND..40 * SECOND);
        let service = services;
        let replicas = Some(most.min(2));
        world.plan_op(
            FORMED + 3 * SECOND,
            Op::Deploy {
                service,
                replicas,
                version: 1,
            },
        );
        world.plan_op(at, Op::Remove { service });
    }
    // A service without replicas would rightly block its dependents.
    let least = u32::from(scenario == Scenario::Depend);
    for edit in 0..edits {
        let at = FORMED + 6 * SECOND + world.rng.random_range(0..40 * SECOND);
        let service = world.rng.random_range(0..services);
        let op = if world.rng.random_bool(0.6) {
            Op::Scale {
                service,
                replicas: world.rng.random_range(least..=most),
            }
        } else {
            // Every image is written once, so that it identifies the write.
            let version = u32::try_from(edit).unwrap_or(u32::MAX) + 2;
            Op::Deploy {
                service,
                replicas: None,
                version,
            }
        };
        world.plan_op(at, op);
    }
    if scenario == Scenario::Rollout {
        plan_steering(world, services);
    }
}

/// A user deploys a canary, or pauses a rollout soon after it starts. Later the rollout continues, is rolled back, or
/// is left as it is.
fn plan_steering(world: &mut Simulation, services: usize) {
    for n in 0..STEERED {
        let service = world.rng.random_range(0..services);
        let version = STEERED_FROM + n;
        let mut at = FORMED + (7 + 8 * u64::from(n)) * SECOND;
        let tried = world.rng.random_bool(0.5);
        if tried {
            let slots = world.rng.random_range(1..=3);
            let canary = Op::Canary {
                service,
                version,
                slots,
            };
            world.plan_op(at, canary);
        } else {
            let deploy = Op::Deploy {
                service,
                replicas: None,
                version,
            };
            world.plan_op(at, deploy);
            at += world.rng.random_range(0..2 * SECOND);
            let change = RolloutChange::Pause { reason: None };
            world.plan_op(at, Op::Steer { service, change });
        }
        at += world.rng.random_range(SECOND..10 * SECOND);
        let change = match world.rng.random_range(0..4) {
            0 => continue,
            1 => RolloutChange::Rollback { reason: None },
            _ if tried => RolloutChange::Promote,
            _ => RolloutChange::Resume,
        };
        world.plan_op(at, Op::Steer { service, change });
    }
}

/// Some files are deployed at the same moment, others later.
fn plan_projects(world: &mut Simulation, services: usize) {
    for first in (0..services).step_by(PROJECT) {
        let seconds = 4 + world.rng.random_range(0..3);
        let stack = Op::Stack {
            first,
            count: PROJECT.min(services - first),
            replicas: 1,
        };
        world.plan_op(FORMED + seconds * SECOND, stack);
    }
}

/// Users deploy and scale under a quota that also changes. In runs without faults the operations are sequential, with
/// time for each to reach all nodes.
fn plan_bounded(world: &mut Simulation, services: usize) {
    let mut at = FORMED;
    for n in 0..BOUNDED_OPS {
        at += if world.watch.gentle {
            SECOND
        } else {
            world.rng.random_range(0..2 * SECOND)
        };
        let service = n % services.max(1);
        let replicas = world.rng.random_range(0..=6);
        let version = u32::try_from(n).unwrap_or(u32::MAX) + 1;
        let op = match world.rng.random_range(0..10) {
            _ if n < services => Op::Deploy {
                service,
                replicas: Some(replicas),
                version,
            },
            0..=2 => Op::Quota {
                cpu_millis: Some(world.rng.random_range(500..5_000)),
                replicas: Some(world.rng.random_range(3..20)),
            },
            3 => Op::Quota {
                cpu_millis: None,
                replicas: None,
            },
            4..=7 => Op::Scale { service, replicas },
            _ => Op::Deploy {
                service,
                replicas: Some(replicas),
                version,
            },
        };
        world.plan_op(at, op);
    }
}
