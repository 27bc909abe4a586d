//! Changes of a specification that replace no replicas.
//!
//! A revision is a hash of the stored specification, and replicas of another revision are replaced. But many fields do
//! not affect a running replica: its restart policy, its placement, its update policy. A change to these leaves the
//! stored fields untouched, so that nodes of every release compute the same revision, and puts the new values into
//! `policy`, which is not hashed.
//!
//! The same mechanism handles a file that this release interprets differently from the release that deployed it: the
//! running replicas stay, and later ones start with the new specification.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::draft::plain_fields;
use crate::model::ServiceSpec;

/// The field of `policy` that holds the new values.
const IN_PLACE: &str = "in_place";

const POLICY: &str = "policy";

const RESTARTS: &str = "restarts";

/// Fields that are not part of the hash. The image is hashed, but has a register of its own.
pub(super) const UNHASHED: &[&str] = &[
    "image",
    "traffic",
    "depends_on",
    "hooks",
    POLICY,
    "autoscale",
];

/// Rules of `placement` that a node checks only when it starts a replica. The other rules also apply to running
/// replicas, or only rank nodes.
const CHECKED_AT_START: &[&str] = &["max_per_node", "anti_affinity"];

/// Converts fields to their stored form. Absent fields are null in `original`.
pub(super) fn store(fields: &mut Map<String, Value>, original: &BTreeMap<String, Value>) {
    let mut newer = Map::new();
    for (name, old) in original {
        newer.insert(name.clone(), exchange(fields, name, old.clone()));
    }
    let policy = fields.entry(POLICY).or_insert_with(|| Map::new().into());
    if let Some(policy) = policy.as_object_mut() {
        policy.insert(IN_PLACE.to_owned(), newer.into());
    }
}

/// Moves the new values into their fields and returns the values they replace. The error describes invalid new values.
pub(super) fn load(
    fields: &mut Map<String, Value>,
) -> Result<Option<BTreeMap<String, Value>>, String> {
    let policy = fields.get_mut(POLICY).and_then(Value::as_object_mut);
    let newer = match policy.and_then(|policy| policy.remove(IN_PLACE)) {
        None => return Ok(None),
        Some(Value::Object(newer)) => newer,
        Some(_) => return Err(format!("'{IN_PLACE}' has no fields")),
    };
    let mut original = BTreeMap::new();
    for (name, new) in newer {
        if UNHASHED.contains(&name.as_str()) {
            return Err(format!("'{name}' never stands in '{IN_PLACE}'"));
        }
        let old = exchange(fields, &name, new);
        original.insert(name, old);
    }
    Ok(Some(original))
}

fn exchange(fields: &mut Map<String, Value>, name: &str, new: Value) -> Value {
    let old = match new {
        Value::Null => fields.remove(name),
        new => fields.insert(name.to_owned(), new),
    };
    old.unwrap_or_default()
}

/// Returns `next` with the current revision if the change replaces no replicas. With `runs_on`, changed fields never
/// replace replicas.
pub(super) fn revise(now: &ServiceSpec, mut next: ServiceSpec, runs_on: bool) -> ServiceSpec {
    next.original = None;
    if now.image != next.image {
        return next;
    }
    let (old, new) = (plain_fields(now), plain_fields(&next));
    let hashed = |name: &&String| !UNHASHED.contains(&name.as_str());
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).filter(hashed).collect();
    let value = |fields: &Map<String, Value>, name: &str| -> Value {
        fields.get(name).cloned().unwrap_or_default()
    };
    let is_new = |name: &str| !is_in_place(name, &value(&old, name), &value(&new, name));
    let is_restart = is_new(RESTARTS);
    if !runs_on && names.iter().any(|name| is_new(name) && *name != RESTARTS) {
        return next;
    }
    let earlier = now.original.as_deref();
    let mut original = BTreeMap::new();
    let others = earlier.into_iter().flat_map(BTreeMap::keys);
    for name in names.into_iter().chain(others) {
        let before = earlier.and_then(|earlier| earlier.get(name)).cloned();
        let (before, after) = (
            before.unwrap_or_else(|| value(&old, name)),
            value(&new, name),
        );
        // A restart applies the changes that were waiting for the next start. In-place changes stay out of the hash,
        // so that containers without a waiting change can be kept.
        let stays = match is_restart {
            true => name != RESTARTS && is_in_place(name, &before, &after),
            false => true,
        };
        if stays && before != after {
            original.insert(name.clone(), before);
        }
    }
    next.original = (!original.is_empty()).then(|| Box::new(original));
    next
}

pub(super) fn is_restart(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    old.restarts != new.restarts && is_same_version(old, new)
}

/// Whether only restarts, and changes that replace no replicas, lie between two specifications.
pub fn is_same_version(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    if old.image != new.image {
        return false;
    }
    let (old, new) = (plain_fields(old), plain_fields(new));
    let value = |fields: &Map<String, Value>, name| fields.get(name).cloned().unwrap_or_default();
    old.keys().chain(new.keys()).all(|name| {
        name == RESTARTS
            || UNHASHED.contains(&name.as_str())
            || is_in_place(name, &value(&old, name), &value(&new, name))
    })
}

/// Whether this change of a field lets a running replica stay.
fn is_in_place(name: &str, old: &Value, new: &Value) -> bool {
    match name {
        "restart" | "update" | "rollback" | "stop_grace_ms" | "drain_ms" => true,
        "container" => without_pull(old) == without_pull(new),
        "volumes" => without_allowance(old) == without_allowance(new),
        "placement" => {
            let rule = |placement: &Value, rule: &str| {
                let rule = placement.get(rule).cloned().unwrap_or_default();
                // Without `placement` the lists in it are empty.
                let is_empty = rule.as_array().is_some_and(Vec::is_empty);
                if is_empty { Value::Null } else { rule }
            };
            let mut rules = CHECKED_AT_START.iter();
            rules.all(|name| rule(old, name) == rule(new, name))
        }
        _ => old == new,
    }
}

/// The container options without `pull_policy`.
fn without_pull(options: &Value) -> Option<Map<String, Value>> {
    let mut options = options.as_object().cloned()?;
    options.remove("pull_policy");
    (!options.is_empty()).then_some(options)
}

/// The mounts without `allow_empty`, which only affects where a replica may start.
fn without_allowance(mounts: &Value) -> Value {
    let mut mounts = mounts.clone();
    for mount in mounts.as_array_mut().into_iter().flatten() {
        if let Some(mount) = mount.as_object_mut() {
            mount.remove("allow_empty");
        }
    }
    mounts
}

/// Whether a replica of `old` needs nothing but other limits and reservations to be one of `new`.
pub fn is_resize(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let is_same_size = (old.limit, old.reservation, &old.limit_bounds)
        == (new.limit, new.reservation, &new.limit_bounds);
    if old.image != new.image || is_same_size {
        return false;
    }
    let (before, after) = (plain_fields(old), plain_fields(new));
    let stays = |name: &str, was: Option<&Value>| {
        UNHASHED.contains(&name)
            || matches!(name, "limit" | "limit_bounds" | "reservation")
            || is_in_place(
                name,
                was.unwrap_or(&Value::Null),
                after.get(name).unwrap_or(&Value::Null),
            )
    };
    // The replica may have started with the original values.
    let mut original = old.original.iter().flat_map(|fields| fields.iter());
    before
        .keys()
        .chain(after.keys())
        .all(|name| stays(name, before.get(name)))
        && original.all(|(name, was)| stays(name, Some(was)))
}
