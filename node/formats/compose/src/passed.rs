//! Keys that need no effect in Dunlin, such as `attachable` or network labels, kept as written in the file.
//!
//! The behaviour that they ask for always holds, so the canonical model includes them.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Map, Value as Json, json};

use super::scalar::canonical;
use super::support::{SECTIONS, Section, Support};
use super::tree::{Node, Value};
use super::volumes::normal;

/// Marks sections inside a list, which have no name that identifies an item.
const LIST: &str = "[]";

/// The passed keys of a file, in the structure of the file.
pub(super) fn passed(root: &Node, directory: Option<&Path>) -> Json {
    let mut found = Json::Null;
    for section in SECTIONS {
        // The only passed key at the top level is `version`, which is obsolete.
        let is_whole = section.path.starts_with('(');
        if !is_whole && !section.path.contains(LIST) {
            let parts: Vec<&str> = section.path.split('.').collect();
            merge(&mut found, below(root, &parts, section));
        }
    }
    let services = found.get_mut("services").and_then(Json::as_object_mut);
    for service in services.into_iter().flat_map(Map::values_mut) {
        let rules = service.pointer_mut("/develop/watch");
        for rule in rules.and_then(Json::as_array_mut).into_iter().flatten() {
            watch(rule, directory);
        }
    }
    found
}

fn below(node: &Node, parts: &[&str], section: &Section) -> Json {
    let Value::Map(pairs) = &node.value else {
        return Json::Null;
    };
    let passes = |key: &str| {
        let entry = section.entry(key);
        entry.is_some_and(|entry| matches!(entry.support, Support::Passed(_)))
    };
    let found: Map<String, Json> = match parts.split_first() {
        None => {
            let said = pairs.iter().filter(|pair| passes(&pair.key));
            said.map(|pair| (pair.key.to_string(), written(&pair.key, &pair.value)))
                .collect()
        }
        Some((part, rest)) => {
            let all = part.starts_with('<');
            let chosen = pairs.iter().filter(|pair| all || *pair.key == **part);
            let chosen = chosen.map(|p| (p.key.to_string(), below(&p.value, rest, section)));
            chosen.filter(|(_, value)| !value.is_null()).collect()
        }
    };
    match found.is_empty() {
        true => Json::Null,
        false => Json::Object(found),
    }
}

/// Converts a value to the types that Docker Compose gives it.
fn written(key: &str, node: &Node) -> Json {
    match &node.value {
        Value::Null | Value::Faulty => Json::Null,
        Value::List(items) if key == "labels" => {
            let texts = items.iter().filter_map(|item| match &item.value {
                Value::Text(text) => Some(text.split_once('=').unwrap_or((text, ""))),
                _ => None,
            });
            texts
                .map(|(name, text)| (name.to_owned(), json!(text)))
                .collect()
        }
        Value::Map(pairs) if key == "labels" => {
            let label = |node: &Node| match &node.value {
                Value::Text(_) => json!(canonical(node)),
                _ => json!(""),
            };
            let labels = pairs.iter().map(|p| (p.key.to_string(), label(&p.value)));
            labels.collect()
        }
        Value::List(items) => items.iter().map(|item| written("", item)).collect(),
        Value::Map(pairs) => {
            let fields = pairs.iter();
            fields
                .map(|pair| (pair.key.to_string(), written(&pair.key, &pair.value)))
                .collect()
        }
        Value::Text(text) => match text.parse::<bool>() {
            Ok(flag) => json!(flag),
            Err(_) => match text.parse::<i64>().ok().filter(|_| node.plain) {
                Some(number) => json!(number),
                None => json!(text),
            },
        },
    }
}

/// Formats a rule of `develop.watch` as Docker Compose prints it.
fn watch(rule: &mut Json, directory: Option<&Path>) {
    let Some(rule) = rule.as_object_mut() else {
        return;
    };
    let path = rule.get("path").and_then(Json::as_str);
    if let (Some(path), Some(directory)) = (path, directory) {
        let path = normal(&directory.join(path));
        rule.insert("path".to_owned(), json!(path));
    }
    rule.entry("exec")
        .or_insert_with(|| json!({ "command": null }));
}

fn merge(into: &mut Json, from: Json) {
    match (into, from) {
        (_, Json::Null) => {}
        (Json::Object(into), Json::Object(from)) => {
            for (key, value) in from {
                merge(into.entry(key).or_insert(Json::Null), value);
            }
        }
        (into, from) => *into = from,
    }
}

/// Renames volumes to their names on the nodes.
pub(super) fn rename_volumes(passed: &mut Json, names: &BTreeMap<String, String>) {
    let volumes = passed.get_mut("volumes").and_then(Json::as_object_mut);
    if let Some(volumes) = volumes {
        let named = std::mem::take(volumes).into_iter();
        *volumes = named
            .map(|(key, value)| (names.get(&key).cloned().unwrap_or(key), value))
            .collect();
    }
}

/// Adds the passed keys to the services, networks and volumes that exist in the model.
pub(super) fn add(model: &mut Json, passed: &Json) {
    for section in ["services", "networks", "volumes"] {
        let of_section = passed.get(section).and_then(Json::as_object);
        for (name, more) in of_section.into_iter().flatten() {
            let known = model.get_mut(section).and_then(|all| all.get_mut(name));
            // External resources are declared elsewhere.
            if let Some(known) = known.filter(|known| known.get("external").is_none()) {
                merge(known, more.clone());
            }
        }
    }
}
