//! Translates user operations into commands.

use dunlin_state::desired::{Command, RolloutChange, Setting, TrustCommand};
use dunlin_state::model::{
    Availability, Opens, Plugin, PluginApproval, PluginKind, Quota, Rebalancing, Window,
};

use super::specs::spec;
use super::{Change, Op, Variety, service};
use crate::world::Simulation;

/// Returns the command for an operation, and the change that it will make.
pub(super) fn order(world: &Simulation, host: usize, op: Op) -> (Change, Command) {
    match op {
        Op::Stack { first, .. } => unreachable!("a file of services from s{first} is taken apart"),
        Op::Deploy {
            service: number,
            replicas,
            version,
        } => deploy(world, host, number, replicas, version),
        Op::Canary {
            service: number,
            version,
            ..
        } => deploy(world, host, number, None, version),
        Op::Steer {
            service: number,
            change,
        } => (Change::Steered, steer(number, change)),
        Op::Scale {
            service: number,
            replicas,
        } => {
            let service = service(number);
            let change = Change::Scaled {
                service: service.clone(),
                replicas,
            };
            (change, Command::Scale { service, replicas })
        }
        Op::Remove { service: number } => {
            let service = service(number);
            let change = Change::Removed(service.clone());
            (change, Command::Remove { service })
        }
        Op::Quota {
            cpu_millis,
            replicas,
        } => (Change::Quota, bound(cpu_millis, replicas)),
        Op::EnableScheduler => (Change::Other, enable_scheduler()),
        Op::Rebalance => {
            let asked = Some(world.hosts[host].now(world.now).wall);
            let rules = Rebalancing {
                asked,
                ..Rebalancing::default()
            };
            (Change::Other, Command::SetRebalancing(rules))
        }
        Op::Drain {
            host: which,
            drained,
        } => {
            let availability = if drained {
                Availability::Drained
            } else {
                Availability::Active
            };
            (Change::Other, set_availability(world, which, availability))
        }
        Op::Cordon { host: which } => {
            let command = set_availability(world, which, Availability::Cordoned);
            (Change::Other, command)
        }
        Op::Maintain {
            host: which,
            opens_in,
        } => (Change::Other, maintain(world, which, opens_in)),
    }
}

/// The extra command that limits a canary deploy to some slots.
pub(super) fn reach(op: &Op) -> Option<Command> {
    match op {
        Op::Canary { service, slots, .. } => Some(steer(*service, RolloutChange::Canary(*slots))),
        Op::Deploy { .. }
        | Op::Steer { .. }
        | Op::Stack { .. }
        | Op::Scale { .. }
        | Op::Remove { .. }
        | Op::Quota { .. }
        | Op::EnableScheduler
        | Op::Rebalance
        | Op::Drain { .. }
        | Op::Cordon { .. }
        | Op::Maintain { .. } => None,
    }
}

fn bound(cpu_millis: Option<u64>, replicas: Option<u64>) -> Command {
    let quota = Quota {
        cpu_millis,
        replicas,
        memory: None,
    };
    let namespace = "default".to_owned();
    Command::SetQuota { namespace, quota }
}

fn steer(number: usize, change: RolloutChange) -> Command {
    Command::Rollout {
        service: service(number),
        revision: None,
        change,
    }
}

fn set_availability(world: &Simulation, host: usize, availability: Availability) -> Command {
    let node = world.hosts[host].id;
    Command::SetAvailability { node, availability }
}

/// Schedules a maintenance window of the minimum length.
fn maintain(world: &Simulation, host: usize, opens_in: i64) -> Command {
    let host = &world.hosts[host];
    let at = host.now(world.now).wall.saturating_add_signed(opens_in);
    let window = Window {
        opens: Opens::At(at),
        lasts_ms: Window::MIN_LASTS_MS,
    };
    Command::SetWindows {
        node: host.id,
        windows: vec![window],
    }
}

fn deploy(
    world: &Simulation,
    host: usize,
    number: usize,
    replicas: Option<u32>,
    version: u32,
) -> (Change, Command) {
    let key = service(number);
    let mut spec = Box::new(spec(number, version, world.ops.variety));
    if matches!(
        world.ops.variety,
        Variety::Strict | Variety::Standby | Variety::Once
    ) {
        // Each service has different voters.
        let voters = (0..3).map(|n| world.hosts[(number + n) % world.hosts.len()].id);
        spec.policy.voters = voters.collect();
    }
    let engine = world.hosts[host].engine.as_ref();
    let known = engine.and_then(|e| e.desired().services.get(&key));
    let change = Change::Deployed {
        service: key.clone(),
        image: spec.image.clone(),
        replicas: replicas.unwrap_or(1),
        before: known.map(|s| s.spec.image.clone()),
    };
    let service = key;
    let command = Command::Deploy {
        service,
        spec,
        replicas,
    };
    (change, command)
}

fn enable_scheduler() -> Command {
    let approval = PluginApproval {
        service: "own/own".parse().expect("the name of a service"),
        plugin: Plugin {
            kind: PluginKind::Scheduler,
            takeover_ms: 3_000,
            ..Plugin::default()
        },
    };
    Command::Trust(TrustCommand::Set(Setting::Plugin(
        "own".to_owned(),
        Some(Box::new(approval)),
    )))
}
