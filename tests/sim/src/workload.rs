//! The simulated users' operations and their outcomes.

mod orders;
mod specs;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Command, Desired, Rejection, RolloutChange};
use dunlin_state::model::ServiceKey;
use rand::RngExt as _;

use super::check;
use super::faults::Fault;
use super::runtime::{DEAF_IMAGE, MISSING_IMAGE};
use super::world::{SECOND, Simulation};
use orders::{order, reach};
use specs::spec;
pub(super) use specs::{PROJECT, RIVALS, SMALL_NUMBERS};

#[derive(Debug, Clone)]
pub(super) enum Op {
    /// Create a service or give it another image.
    Deploy {
        service: usize,
        replicas: Option<u32>,
        /// The image's tag.
        version: u32,
    },
    Canary {
        service: usize,
        /// The image's tag.
        version: u32,
        slots: u32,
    },
    /// Pause, resume or undo a rollout.
    Steer {
        service: usize,
        change: RolloutChange,
    },
    /// Deploy a file of services at once.
    Stack {
        first: usize,
        count: usize,
        replicas: u32,
    },
    Scale {
        service: usize,
        replicas: u32,
    },
    Remove {
        service: usize,
    },
    Quota {
        cpu_millis: Option<u64>,
        replicas: Option<u64>,
    },
    Rebalance,
    EnableScheduler,
    /// Hand over all work of a host, or take work again.
    Drain {
        host: usize,
        /// False lets the host take work again.
        drained: bool,
    },
    /// A host takes no new work, and keeps what it has.
    Cordon {
        host: usize,
    },
    /// Schedule a maintenance window for a host.
    Maintain {
        host: usize,
        /// Milliseconds until the window opens; negative if it is already open.
        opens_in: i64,
    },
}

/// An accepted write that has not reached all nodes yet.
#[derive(Debug)]
struct Spreading {
    accepted: u64,
    change: Change,
    /// Hosts that were up and reachable when the write was accepted, and have not received it.
    missing: BTreeSet<usize>,
}

#[derive(Debug, Clone)]
enum Change {
    Deployed {
        service: ServiceKey,
        image: String,
        /// 1 for a new service when no scale is given.
        replicas: u32,
        /// The image that the node knew before the write.
        before: Option<String>,
    },
    Scaled {
        service: ServiceKey,
        replicas: u32,
    },
    Removed(ServiceKey),
    Steered,
    Quota,
    /// Several changes in one write.
    Stack(Vec<Self>),
    Other,
}

#[derive(Debug, Default)]
pub(super) struct Ops {
    next: u64,
    asked: BTreeMap<u64, (usize, Change)>,
    spreading: Vec<Spreading>,
    pub(super) variety: Variety,
    /// Whether hosts lose power when they have just accepted a write.
    pub(super) crash_on_accept: bool,
    /// Services that were created by an accepted write.
    pub(super) created: BTreeSet<ServiceKey>,
    /// Services that were removed by an accepted write. No operation deploys them again.
    pub(super) removed: BTreeSet<ServiceKey>,
    pub(super) scales: BTreeMap<ServiceKey, Writes>,
    pub(super) images: BTreeMap<ServiceKey, Writes>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Variety {
    /// Small replicas that run anywhere.
    #[default]
    Plain,
    /// Host ports, constraints, limits per node, one on every node.
    Mixed,
    /// Like `Mixed`, but so large that they hardly fit.
    Large,
    /// Plain services, some with an image that does not exist.
    Missing,
    /// Updated one or two at a time, stopping or starting first; some updates cannot run and are
    /// rolled back.
    Rolling,
    /// Plain services that depend on each other.
    Chained,
    /// Jobs, scheduled jobs, and services that wait for jobs.
    Jobs,
    /// Plain services under a common quota.
    Bounded,
    /// Plain services of four priorities and three sizes, more than fit.
    Ranked,
    /// Strict singletons: a slot must never have two running replicas.
    Strict,
    /// Like `Strict`, with volumes that have standby copies on other hosts.
    Standby,
    /// Like `Strict`, plus at-most-once jobs.
    Once,
    /// Writers of shared storage with one replica, and scheduled jobs. None has voters of its own.
    Sole,
    Volumes,
    /// Services with one volume each, four per project.
    Projects,
    /// Services that scale with their load.
    Following,
    /// Services with health checks, which control traffic and restarts for some and only traffic for others.
    Checked,
    /// Pods whose sidecars have health checks too.
    Pods,
    Scheduled,
}

/// The values that were written to one register.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// All requested values, whether or not the request got a response.
    asked: BTreeSet<String>,
    accepted: BTreeSet<String>,
    /// Values that the author of a later accepted write had seen.
    replaced: BTreeSet<String>,
}

impl Writes {
    /// Whether the register may end with this value.
    pub(super) fn may_be(&self, value: &str) -> bool {
        self.was_asked(value) && !self.replaced.contains(value)
    }

    pub(super) fn was_asked(&self, value: &str) -> bool {
        self.asked.contains(value)
    }

    pub(super) fn least(&self) -> u32 {
        let numbers = self.asked.iter().filter_map(|text| text.parse().ok());
        numbers.min().unwrap_or(1)
    }

    /// Accepted values that no later write has replaced.
    pub(super) fn newest(&self) -> Vec<&String> {
        self.accepted.difference(&self.replaced).collect()
    }

    fn accept(&mut self, value: &str, before: Option<&String>) {
        self.accepted.insert(value.to_owned());
        self.replaced
            .extend(before.filter(|b| *b != value).cloned());
        self.replaced.remove(value);
    }
}

pub(super) fn service(number: usize) -> ServiceKey {
    // The name is a valid label by construction.
    ServiceKey::new("default", &format!("s{number}")).unwrap_or_else(|e| unreachable!("{e}"))
}

pub(super) fn is_rival(key: &ServiceKey) -> bool {
    let number = key.name().strip_prefix('s').map(str::parse::<usize>);
    matches!(number, Some(Ok(RIVALS..)))
}

/// Whether replicas with this image can start and then respond.
pub(super) fn can_run(image: &str) -> bool {
    !image.starts_with(MISSING_IMAGE) && !is_deaf(image)
}

/// Whether the image starts but never accepts connections.
pub(super) fn is_deaf(image: &str) -> bool {
    image.starts_with(DEAF_IMAGE)
}

pub(super) fn deployment(number: usize, replicas: u32) -> Command {
    Command::Deploy {
        service: service(number),
        spec: Box::new(spec(number, 1, Variety::Plain)),
        replicas: Some(replicas),
    }
}

/// Performs the operation on a random running node.
pub(super) fn act(world: &mut Simulation, op: Op) {
    let up: Vec<usize> = world
        .hosts
        .iter()
        .filter(|h| h.is_up())
        .map(|h| h.index)
        .collect();
    if up.is_empty() {
        return;
    }
    let host = up[world.rng.random_range(0..up.len())];
    let (change, commands) = match op {
        Op::Stack {
            first,
            count,
            replicas,
        } => {
            let deploy = |service| Op::Deploy {
                service,
                replicas: Some(replicas),
                version: 1,
            };
            let services = first..first + count;
            let all = services.map(|service| order(world, host, deploy(service)));
            let (changes, commands) = all.unzip();
            (Change::Stack(changes), commands)
        }
        op => {
            let reach = reach(&op);
            let (change, command) = order(world, host, op);
            (
                change,
                [Some(command), reach].into_iter().flatten().collect(),
            )
        }
    };
    remember_asked(&mut world.ops, &change);
    world.note(format!("asks n{host}: {change:?}"));
    world.ops.next += 1;
    let id = world.ops.next;
    world.ops.asked.insert(id, (host, change));
    check::quota_before(world, host, id);
    world.propose(host, id, commands);
}

fn remember_asked(ops: &mut Ops, change: &Change) {
    match change {
        Change::Deployed {
            service,
            image,
            replicas,
            ..
        } => {
            let writes = ops.images.entry(service.clone()).or_default();
            writes.asked.insert(image.clone());
            let writes = ops.scales.entry(service.clone()).or_default();
            writes.asked.insert(replicas.to_string());
        }
        Change::Scaled { service, replicas } => {
            let writes = ops.scales.entry(service.clone()).or_default();
            writes.asked.insert(replicas.to_string());
        }
        Change::Removed(service) => {
            // The removal may take effect from now on, whatever the response is.
            ops.created.remove(service);
        }
        Change::Stack(changes) => changes.iter().for_each(|c| remember_asked(ops, c)),
        Change::Steered | Change::Quota | Change::Other => {}
    }
}

/// Proposes commands whose effect the caller checks itself.
pub(super) fn propose(world: &mut Simulation, host: usize, commands: Vec<Command>) {
    world.ops.asked.insert(world.now, (host, Change::Other));
    world.propose(host, world.now, commands);
    world.run_until(world.now + 20_000);
}

pub(super) fn answered(
    world: &mut Simulation,
    host: usize,
    id: u64,
    result: Result<bool, Rejection>,
) {
    let Some((_, change)) = world.ops.asked.remove(&id) else {
        world.violation(format!("n{host} answers a write twice"));
        return;
    };
    let quota_change = match &change {
        Change::Quota => check::QuotaChange::Bounds,
        Change::Scaled { service, replicas } => {
            check::QuotaChange::Scale(service.clone(), *replicas)
        }
        Change::Deployed { .. }
        | Change::Removed(_)
        | Change::Stack(_)
        | Change::Steered
        | Change::Other => check::QuotaChange::Other,
    };
    check::quota_after(world, host, id, &result, &quota_change);
    match result {
        Ok(changed) => {
            world.note(format!("n{host} accepts {change:?}"));
            accept(&mut world.ops, &change);
            if changed {
                world.outcome.steered += u64::from(matches!(change, Change::Steered));
                start_spreading(world, host, change);
            }
            if world.ops.crash_on_accept && world.rng.random_bool(0.3) {
                lose_power(world, host);
            }
        }
        Err(rejection) => world.note(format!("n{host} refuses {change:?}: {rejection}")),
    }
}

fn accept(ops: &mut Ops, change: &Change) {
    match change {
        Change::Deployed {
            service,
            image,
            before,
            ..
        } => {
            ops.created.insert(service.clone());
            let writes = ops.images.entry(service.clone()).or_default();
            writes.accept(image, before.as_ref());
        }
        Change::Scaled { service, replicas } => {
            let writes = ops.scales.entry(service.clone()).or_default();
            writes.accept(&replicas.to_string(), None);
        }
        Change::Removed(service) => {
            ops.removed.insert(service.clone());
        }
        Change::Stack(changes) => changes.iter().for_each(|c| accept(ops, c)),
        Change::Steered | Change::Quota | Change::Other => {}
    }
}

/// Power is lost just when a write was acknowledged: the worst moment.
fn lose_power(world: &mut Simulation, host: usize) {
    let at = world.now + world.rng.random_range(0..2_000);
    world.plan(at, Fault::PowerOff(host));
    let back = at + world.rng.random_range(SECOND..4 * SECOND);
    world.plan(back, Fault::Start(host));
}

fn start_spreading(world: &mut Simulation, host: usize, change: Change) {
    match change {
        Change::Deployed { .. } | Change::Scaled { .. } | Change::Stack(_) => {}
        Change::Removed(_) | Change::Steered | Change::Quota | Change::Other => return,
    }
    let missing: BTreeSet<usize> = world
        .hosts
        .iter()
        .filter(|h| h.is_up() && h.index != host && world.network.connects(h.index, host))
        .filter(|h| h.stalled_until <= world.now)
        .map(|h| h.index)
        .collect();
    world.ops.spreading.push(Spreading {
        accepted: world.now,
        change,
        missing,
    });
    let hosts: Vec<usize> = world.hosts.iter().map(|h| h.index).collect();
    hosts.into_iter().for_each(|h| spread(world, h));
}

/// Records which accepted writes have reached the host.
pub(super) fn spread(world: &mut Simulation, host: usize) {
    let Some(engine) = world.hosts[host].engine.as_ref() else {
        return;
    };
    let desired = engine.desired();
    let now = world.now;
    let mut done = Vec::new();
    world.ops.spreading.retain_mut(|spreading| {
        if has(desired, &spreading.change) {
            spreading.missing.remove(&host);
        }
        if spreading.missing.is_empty() {
            done.push(now - spreading.accepted);
        }
        !spreading.missing.is_empty()
    });
    world.outcome.propagation.extend(done);
}

fn has(desired: &Desired, change: &Change) -> bool {
    let service = |key| desired.services.get(key);
    match change {
        Change::Deployed {
            service: key,
            image,
            ..
        } => service(key).is_some_and(|s| s.spec.image == *image),
        Change::Scaled {
            service: key,
            replicas,
        } => service(key).is_some_and(|s| s.replicas == *replicas),
        Change::Stack(changes) => changes.iter().all(|change| has(desired, change)),
        Change::Removed(_) | Change::Steered | Change::Quota | Change::Other => true,
    }
}

/// Stops timing the pending writes, because a fault or a later write has overtaken them.
pub(super) fn forget_spreading(world: &mut Simulation) {
    world.ops.spreading.clear();
}

/// Forgets a dead daemon's unanswered requests, which may or may not have taken effect.
pub(super) fn asker_gone(world: &mut Simulation, host: usize) {
    world.ops.asked.retain(|_, (asked, _)| *asked != host);
}
