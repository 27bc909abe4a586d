//! Labels that stand for keys of `x-dunlin`, which Docker's client drops: `dunlin.backup.keep.daily=7`.
//!
//! They are written out as a small Compose file and read like any other, so their values and faults are the same.

use std::collections::BTreeMap;

use dunlin_state::model::{MountKind, ServiceSpec};
use serde_json::{Value, json};

use crate::{Context, PackedFiles, parse};

const OF_VOLUMES: [&str; 2] = ["backup", "standby"];
const OF_SERVICE: [&str; 4] = ["disposable", "follow", "http", "max_pause"];
/// Keys whose values are lists, with commas between their entries.
const LISTS: [&str; 4] = [
    "disposable",
    "http.allow",
    "http.users",
    "http.auth_headers",
];
const MAX_DEPTH: usize = 4;

/// A mistyped label would silently leave a volume without its backups.
pub fn ignored_labels(labels: &BTreeMap<String, String>) -> impl Iterator<Item = String> {
    let ignored = labels.iter().filter(|(name, value)| {
        match name
            .strip_prefix("dunlin.")
            .and_then(|path| path.split('.').next())
        {
            None | Some("accept" | "volume-scope") => false,
            Some("proxy" | "share-data") => !["true", "false"].contains(&value.as_str()),
            Some(key) => !OF_VOLUMES.contains(&key) && !OF_SERVICE.contains(&key),
        }
    });
    ignored
        .map(|(name, value)| format!("the label {name}={value} has no effect; check its spelling"))
}

fn tree(labels: &BTreeMap<String, String>, keys: &[&str]) -> Result<Value, String> {
    let mut tree = json!({});
    for (name, value) in labels {
        let Some(path) = name.strip_prefix("dunlin.").filter(|path| {
            path.split('.')
                .next()
                .is_some_and(|key| keys.contains(&key))
        }) else {
            continue;
        };
        let (mut place, value) = (&mut tree, value.replace('$', "$$"));
        for key in path.splitn(MAX_DEPTH, '.') {
            if !place.is_object() && !place.is_null() {
                return Err(format!(
                    "the label {name} cannot stand beside one that it begins with"
                ));
            }
            place = &mut place[key];
        }
        *place = match LISTS.contains(&path) {
            true => value.split(',').map(str::trim).collect(),
            false => value.into(),
        };
    }
    Ok(tree)
}

/// Backups and standby copies apply to all named volumes that the service writes to. Keys of `x-dunlin` take precedence.
pub fn apply_labels(
    labels: &BTreeMap<String, String>,
    spec: &mut ServiceSpec,
) -> Result<(), String> {
    let (of_volumes, of_service) = (tree(labels, &OF_VOLUMES)?, tree(labels, &OF_SERVICE)?);
    if of_volumes == json!({}) && of_service == json!({}) {
        return Ok(());
    }
    let asked = read(&json!({
        "services": {"s": {"image": if spec.image.is_empty() { "none" } else { dunlin_state::model::ImageRef::shown(&spec.image) }, "volumes": ["v:/v"], "x-dunlin": of_service}},
        "volumes": {"v": {"x-dunlin": of_volumes}},
    }))?;
    let written = spec.volumes.iter().filter(|mount| {
        !(mount.read_only || mount.kind().is_bind() || mount.kind() == MountKind::Anonymous)
            && spec.driver_of(mount).is_none()
    });
    let written: Vec<String> = written.map(|mount| mount.source.clone()).collect();
    if written.is_empty() && of_volumes != json!({}) {
        return Err("the labels dunlin.backup and dunlin.standby need a named volume without a driver that the service writes to".to_owned());
    }
    let policy = &mut spec.policy;
    for source in written {
        for backup in asked.policy.backups.values() {
            policy
                .backups
                .entry(source.clone())
                .or_insert_with(|| backup.clone());
        }
        for standby in asked.policy.standby.values() {
            policy.standby.entry(source.clone()).or_insert(*standby);
        }
    }
    policy.chooses_voters |= asked.policy.chooses_voters && policy.voters.is_empty();
    policy.disposable.extend(asked.policy.disposable);
    policy.max_pause_ms = asked.policy.max_pause_ms.or(policy.max_pause_ms);
    if policy.follow_ms.is_none() {
        (policy.follow_ms, policy.follow_tag) = (asked.policy.follow_ms, asked.policy.follow_tag);
    }
    if !asked.traffic.http.is_empty() && spec.traffic.http.iter().all(|route| route.yields) {
        spec.traffic.http = asked.traffic.http;
        crate::http::declare_ports(spec);
    }
    Ok(())
}

fn read(file: &Value) -> Result<ServiceSpec, String> {
    let context = Context {
        file: "labels",
        directory: None,
        project: Some("p"),
        namespace: None,
        variables: &BTreeMap::new(),
        files: &PackedFiles::new("/"),
    };
    match parse(&format!("{file:#}"), &context) {
        Ok(mut project) => Ok(project
            .services
            .pop()
            .map(|service| service.spec)
            .unwrap_or_default()),
        Err(faults) => {
            let each = faults
                .iter()
                .filter(|fault| faults.len() == 1 || fault.path.contains("x-dunlin."))
                .map(|fault| {
                    let key = fault
                        .path
                        .split_once("x-dunlin.")
                        .map_or("*", |(_, key)| key);
                    let hint = fault
                        .hint
                        .as_ref()
                        .map(|hint| format!("; {hint}"))
                        .unwrap_or_default();
                    format!("the label dunlin.{key}: {}{hint}", fault.message)
                });
            Err(Vec::from_iter(each).join("; "))
        }
    }
}
