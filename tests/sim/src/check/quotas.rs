//! Checks namespace quotas: sequential changes never exceed a quota, a change that fits is never refused, no replica is
//! stopped because of a quota, and any excess is reported.

use std::collections::BTreeMap;

use dunlin_state::desired::{Desired, Rejection};
use dunlin_state::model::{Mode, ServiceKey};

use crate::workload::Variety;
use crate::world::Simulation;

const NAMESPACE: &str = "default";

/// Requested totals of the resources that a quota limits, summed independently of the daemon's code.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Wanted {
    cpu_millis: u64,
    replicas: u64,
    scales: BTreeMap<ServiceKey, u32>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum QuotaChange {
    Bounds,
    Scale(ServiceKey, u32),
    Other,
}

/// Whether a new scale is within all limits, or lower than before.
fn fits(desired: &Desired, before: &Wanted, asked: &QuotaChange) -> bool {
    let QuotaChange::Scale(key, replicas) = asked else {
        return false;
    };
    let Some(service) = desired.services.get(key) else {
        return false;
    };
    let had = before.scales.get(key).copied().unwrap_or(0);
    let each = service.spec.reservation.cpu_millis;
    let then = Wanted {
        cpu_millis: before.cpu_millis + u64::from(*replicas) * each - u64::from(had) * each,
        replicas: before.replicas + u64::from(*replicas) - u64::from(had),
        scales: BTreeMap::new(),
    };
    *replicas <= had || exceeded(desired, &then).is_empty()
}

/// The requested totals before each pending change.
#[derive(Debug, Default)]
pub(super) struct Asked {
    before: BTreeMap<u64, Wanted>,
}

fn wanted(desired: &Desired) -> Wanted {
    let mut sum = Wanted::default();
    for (key, service) in &desired.services {
        if key.namespace() != NAMESPACE || !service.running {
            continue;
        }
        let count = match service.spec.mode {
            Mode::Replicated => service.replicas,
            Mode::Global => 1,
        };
        sum.replicas += u64::from(count);
        sum.cpu_millis += u64::from(count) * service.spec.reservation.cpu_millis;
        sum.scales.insert(key.clone(), count);
    }
    sum
}

/// The exceeded limits, as pairs of requested and allowed amounts.
fn exceeded(desired: &Desired, wanted: &Wanted) -> Vec<(u64, u64)> {
    let Some(quota) = desired.quotas.get(NAMESPACE) else {
        return Vec::new();
    };
    let bounds = [
        (wanted.cpu_millis, quota.cpu_millis),
        (wanted.replicas, quota.replicas),
    ];
    let over = bounds.into_iter().filter_map(|(wanted, bound)| {
        let bound = bound.filter(|bound| wanted > *bound)?;
        Some((wanted, bound))
    });
    over.collect()
}

fn is_of_interest(world: &Simulation) -> bool {
    world.ops.variety == Variety::Bounded && world.watch.gentle
}

/// Records the requested totals before a change is proposed.
pub(crate) fn quota_before(world: &mut Simulation, host: usize, id: u64) {
    if !is_of_interest(world) {
        return;
    }
    let engine = world.hosts[host].engine.as_ref();
    let before = engine.map(|e| wanted(e.desired())).unwrap_or_default();
    world.watch.quotas.before.insert(id, before);
}

/// Checks whether a change was rightly accepted or refused. Valid only for sequential changes: concurrent changes on
/// two nodes may exceed a quota together.
pub(crate) fn quota_after(
    world: &mut Simulation,
    host: usize,
    id: u64,
    result: &Result<bool, Rejection>,
    asked: &QuotaChange,
) {
    let Some(before) = world.watch.quotas.before.remove(&id) else {
        return;
    };
    let Some(engine) = world.hosts[host].engine.as_ref() else {
        return;
    };
    let desired = engine.desired();
    let after = wanted(desired);
    let more = after.cpu_millis > before.cpu_millis || after.replicas > before.replicas;
    let over = exceeded(desired, &after);
    let mut broken = Vec::new();
    match result {
        Ok(_) if *asked == QuotaChange::Bounds && after != before => {
            broken.push(format!("n{host} changes scales for a quota: {before:?}"));
        }
        Ok(_) if more && !over.is_empty() => {
            broken.push(format!("n{host} accepts {over:?} of its quota"));
        }
        Err(Rejection::OverQuota { excess, .. }) if fits(desired, &before, asked) => {
            broken.push(format!(
                "n{host} refuses {asked:?} for {excess:?}, and it fits"
            ));
        }
        Ok(_) | Err(_) => {}
    }
    world.outcome.refused += u64::from(matches!(result, Err(Rejection::OverQuota { .. })));
    broken.into_iter().for_each(|b| world.violation(b));
}

/// Once the cluster has settled, every daemon reports the exceeded quotas, and no service has shrunk because of them.
pub(super) fn excess_is_reported(world: &Simulation) -> Vec<String> {
    let mut wrong = Vec::new();
    if world.ops.variety != Variety::Bounded {
        return wrong;
    }
    for host in &world.hosts {
        let Some(engine) = &host.engine else { continue };
        let desired = engine.desired();
        let over = !exceeded(desired, &wanted(desired)).is_empty();
        let mut services = desired.services.keys();
        let Some(first) = services.find(|key| key.namespace() == NAMESPACE) else {
            continue;
        };
        let reported = engine
            .explain(first)
            .is_some_and(|e| e.summary.contains("over its quota"));
        if reported != over {
            wrong.push(format!("n{} says over its quota: {reported}", host.index));
        }
    }
    wrong
}
