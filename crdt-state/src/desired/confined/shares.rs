//! Keeps the operators of one namespace from using up what the whole cluster has.

use std::collections::{BTreeMap, BTreeSet};

use crate::desired::{Command, Desired, MAX_ITEMS, MAX_SERVICES, Rejection};
use crate::model::{ALERT_RULE_PREFIX, ItemKey, ItemKind, LogTarget, Receiver, ServiceSpec, share};

/// Every node looks at each wanted replica, and a plan lists them, even if none can run.
const REPLICAS: usize = 40_000;

/// A supply that secrets and configs draw on.
struct Pool {
    what: &'static str,
    size: usize,
    /// How much an item of this many bytes takes.
    cost: fn(ItemKind, &ItemKey, usize) -> usize,
}

const POOLS: [Pool; 5] = [
    Pool {
        what: "secrets",
        size: MAX_ITEMS,
        cost: |kind, _, _| usize::from(kind == ItemKind::Secret),
    },
    Pool {
        what: "configs",
        size: MAX_ITEMS,
        cost: |kind, _, _| usize::from(kind == ItemKind::Config),
    },
    // Each is stored twice, so this is the budget of the whole state.
    Pool {
        what: "bytes of secrets and configs",
        size: 8 << 20,
        cost: |_, _, bytes| bytes,
    },
    // Every node evaluates each rule, and reads its logs once for each target.
    Pool {
        what: "alert rules",
        size: 200,
        cost: |kind, key, _| {
            usize::from(kind == ItemKind::Config && key.name().starts_with(ALERT_RULE_PREFIX))
        },
    },
    Pool {
        what: "alert receivers and log targets",
        size: 100,
        cost: |kind, key, _| {
            let name = Receiver::name(key).or(LogTarget::name(key));
            usize::from(kind == ItemKind::Secret && name.is_some())
        },
    },
];

/// The use of a supply, by namespace.
type Use<'a> = BTreeMap<&'a str, usize>;

pub(super) fn check(current: &Desired, commands: &[Command]) -> Result<(), Rejection> {
    check_services(current, commands)?;
    check_replicas(current, commands)?;
    check_items(current, commands)
}

fn check_services(current: &Desired, commands: &[Command]) -> Result<(), Rejection> {
    let new = commands.iter().filter_map(|command| match command {
        Command::Deploy { service, .. } if !current.services.contains_key(service) => Some(service),
        _ => None,
    });
    let new: BTreeSet<_> = new.collect();
    if new.is_empty() {
        return Ok(());
    }
    let known = current.services.keys();
    let before = sum(known.clone().map(|key| (key.namespace(), 1)));
    let after = sum(known.chain(new).map(|key| (key.namespace(), 1)));
    compare("services", MAX_SERVICES, &before, &after)
}

fn check_replicas(current: &Desired, commands: &[Command]) -> Result<(), Rejection> {
    let known = current
        .services
        .iter()
        .filter(|(key, known)| known.jobs.run.is_none() && !key.is_instance());
    let before: BTreeMap<_, _> = known
        .map(|(key, known)| (key, (&*known.spec, known.replicas)))
        .collect();
    let mut after = before.clone();
    for command in commands {
        match command {
            Command::Deploy {
                service,
                spec,
                replicas,
            } => {
                let kept = after.get(service).map_or(1, |(_, replicas)| *replicas);
                after.insert(service, (spec, replicas.unwrap_or(kept)));
            }
            Command::Scale { service, replicas } => {
                after.entry(service).and_modify(|known| known.1 = *replicas);
            }
            _ => {}
        }
    }
    let most = |(spec, replicas): (&ServiceSpec, u32)| {
        let scaled = spec.autoscale.as_ref().map_or(replicas, |scale| scale.max);
        spec.job.as_ref().map_or(scaled, |job| job.at_once()) as usize
    };
    let [before, after] = [before, after].map(|all| {
        sum(all
            .into_iter()
            .map(|(key, service)| (key.namespace(), most(service))))
    });
    compare("replicas", REPLICAS, &before, &after)
}

fn check_items(current: &Desired, commands: &[Command]) -> Result<(), Rejection> {
    let label_bytes = |labels: &BTreeMap<String, String>| -> usize {
        labels
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum()
    };
    let written = commands.iter().filter_map(|command| match command {
        Command::PutItem { kind, item, new } => {
            let known = current.items.of(*kind).get(item).map(|known| &known.labels);
            let labels = new.labels.as_ref().or(known).map_or(0, label_bytes);
            Some(((*kind, item), new.stored.len() + labels))
        }
        _ => None,
    });
    let written: Vec<_> = written.collect();
    if written.is_empty() {
        return Ok(());
    }
    let known = ItemKind::ALL.into_iter().flat_map(|kind| {
        let items = current.items.of(kind).iter();
        items.map(move |(key, item)| ((kind, key), item.stored.len() + label_bytes(&item.labels)))
    });
    let before: BTreeMap<_, _> = known.collect();
    let mut after = before.clone();
    after.extend(written);
    POOLS.iter().try_for_each(|pool| {
        let [before, after] = [&before, &after].map(|items| {
            let items = items.iter();
            sum(items
                .map(|((kind, key), bytes)| (key.namespace(), (pool.cost)(*kind, key, *bytes))))
        });
        compare(pool.what, pool.size, &before, &after)
    })
}

fn sum<'a>(costs: impl Iterator<Item = (&'a str, usize)>) -> Use<'a> {
    let mut sums = Use::new();
    for (namespace, cost) in costs {
        *sums.entry(namespace).or_default() += cost;
    }
    sums
}

/// Refuses only changes that use more, so a namespace above its share can still update its services and secrets.
fn compare(what: &'static str, size: usize, before: &Use, after: &Use) -> Result<(), Rejection> {
    let total: usize = after.values().sum();
    for (namespace, wanted) in after {
        let max = share(size, total - wanted);
        if *wanted > max.max(before.get(namespace).copied().unwrap_or(0)) {
            let namespace = (*namespace).to_owned();
            return Err(Rejection::OverShare {
                namespace,
                what,
                max,
            });
        }
    }
    Ok(())
}
