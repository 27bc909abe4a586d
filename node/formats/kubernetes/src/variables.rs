//! The environment of a container. Plain values go into the specification; the node resolves the others.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Entry, EntryValue, ItemKind, ServiceSpec};

use crate::field::Field;
use crate::objects::{Object, of_kind};
use crate::workload::Workload;
use crate::{container, items};

const RANK: &str = "{{.Task.Rank}}";

pub(crate) fn read(
    container: &Field<'_>,
    workload: &Workload<'_>,
    objects: &[Object<'_>],
    spec: &mut ServiceSpec,
) {
    let entry = |name: &str, value| Entry {
        name: name.to_owned(),
        value,
        mode: None,
    };
    let mut later = service_links(container, workload, objects);
    let job = workload
        .root
        .at("spec.jobTemplate.spec")
        .or(workload.root.get("spec"));
    if job.get("completionMode").choice(["NonIndexed", "Indexed"]) == "Indexed" {
        later.push(entry(
            "JOB_COMPLETION_INDEX",
            EntryValue::Template(RANK.to_owned()),
        ));
    }
    for source in container.get("envFrom").list() {
        for (key, kind) in [
            ("configMapRef", ItemKind::Config),
            ("secretRef", ItemKind::Secret),
        ] {
            later.extend(source.get(key).given().map(|field| {
                entry(
                    source.get("prefix").str(),
                    items::reference(kind, &field, None),
                )
            }));
        }
    }
    let variables = container.get("env").list();
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    variables
        .iter()
        .for_each(|variable| *counts.entry(variable.get("name").str()).or_default() += 1);
    // A variable sees only earlier ones, so one that is mentioned before its definition keeps its place.
    let mut mentioned = BTreeSet::new();
    for variable in variables {
        let (name, text) = (
            variable.get("name").required().str(),
            variable.get("value").str(),
        );
        mentioned.extend(
            text.split("$(")
                .skip(1)
                .filter_map(|rest| Some(rest.split_once(')')?.0)),
        );
        let value = match text {
            "" if variable.get("valueFrom").exists() => {
                value_from(&variable.get("valueFrom"), container, workload)
            }
            text => Some(EntryValue::Text(text.to_owned())),
        };
        match value {
            Some(EntryValue::Text(text))
                if !text.contains("$(")
                    && !text.contains("$$")
                    && counts.get(name) == Some(&1)
                    && !mentioned.contains(name) =>
            {
                drop(spec.environment.insert(name.to_owned(), text))
            }
            value => later.extend(value.map(|value| entry(name, value))),
        }
    }
    spec.pod_mut("").variables = later;
}

/// Only where they are mentioned: otherwise each new Service would replace all replicas.
fn service_links(
    container: &Field<'_>,
    workload: &Workload<'_>,
    objects: &[Object<'_>],
) -> Vec<Entry> {
    let values = container
        .get("env")
        .list()
        .into_iter()
        .map(|variable| variable.get("value"));
    let texts = Vec::from_iter(
        values
            .chain(container.get("command").list())
            .chain(container.get("args").list())
            .map(|field| field.str()),
    );
    let words = texts
        .iter()
        .flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    let words: BTreeSet<_> = words.filter(|word| word.contains("_SERVICE_")).collect();
    if workload.template.at("spec.enableServiceLinks").flag() == Some(false) || words.is_empty() {
        return Vec::new();
    }
    let mut links = Vec::new();
    for service in of_kind(objects, "Service") {
        let port = service
            .spec()
            .get("ports")
            .list()
            .first()
            .map_or("", |port| port.get("port").str());
        for (end, value) in [("HOST", service.name), ("PORT", port)] {
            let name = format!(
                "{}_SERVICE_{end}",
                service.name.to_ascii_uppercase().replace('-', "_")
            );
            if words.contains(name.as_str()) {
                links.push(Entry {
                    name,
                    value: EntryValue::Text(value.to_owned()),
                    mode: None,
                });
            }
        }
    }
    links
}

fn value_from(
    source: &Field<'_>,
    container: &Field<'_>,
    workload: &Workload<'_>,
) -> Option<EntryValue> {
    for (key, kind) in [
        ("configMapKeyRef", ItemKind::Config),
        ("secretKeyRef", ItemKind::Secret),
    ] {
        if let Some(field) = source.get(key).given() {
            return Some(items::reference(
                kind,
                &field,
                field.get("key").required().text(),
            ));
        }
    }
    let Some(field) = source.get("resourceFieldRef").given() else {
        return of_pod(&source.at("fieldRef.fieldPath").required(), workload);
    };
    let name = field.get("containerName").str();
    let other = workload
        .template
        .at("spec.containers")
        .list()
        .into_iter()
        .find(|one| one.get("name").str() == name);
    let resources = other.as_ref().unwrap_or(container).get("resources");
    let divisor = field
        .get("divisor")
        .thousandths()
        .filter(|divisor| *divisor > 0)
        .unwrap_or(1_000);
    let path = field.get("resource").required().choice([
        "limits.cpu",
        "limits.memory",
        "requests.cpu",
        "requests.memory",
    ]);
    let amount = match path.strip_prefix("requests.") {
        Some(name) => container::request(&resources, name)
            .thousandths()
            .unwrap_or(0),
        None => resources.at(path).thousandths()?,
    };
    Some(EntryValue::Text(amount.div_ceil(divisor).to_string()))
}

/// Limit in bytes for a value that is copied from the pod's metadata, which many variables may name.
const MAX_COPIED: usize = 4096;

/// The value that a `fieldPath` names.
pub(crate) fn of_pod(path: &Field<'_>, workload: &Workload<'_>) -> Option<EntryValue> {
    let (template, written) = (&workload.template, path.text()?);
    let (field, key) = written
        .strip_suffix("']")
        .and_then(|rest| rest.split_once("['"))
        .unwrap_or((&written, ""));
    let text = match (field, key) {
        ("metadata.name" | "metadata.uid", _) | (_, "statefulset.kubernetes.io/pod-name") => {
            return Some(EntryValue::Template(workload.pod_name()));
        }
        (_, "apps.kubernetes.io/pod-index" | "batch.kubernetes.io/job-completion-index") => {
            return Some(EntryValue::Template(RANK.to_owned()));
        }
        ("spec.nodeName", _) => return Some(EntryValue::Template("{{.Node.Hostname}}".to_owned())),
        ("status.podIP" | "status.podIPs", _) => return Some(EntryValue::PodAddress),
        ("status.hostIP" | "status.hostIPs", _) => return Some(EntryValue::HostAddress),
        ("metadata.namespace", _) => Some(workload.service.key.namespace().to_owned()),
        ("spec.serviceAccountName", _) => template.at(field).text().or(Some("default".to_owned())),
        ("metadata.labels" | "metadata.annotations", "") => Some(
            Vec::from_iter(
                template
                    .at(field)
                    .labels()
                    .iter()
                    .map(|(key, value)| format!("{key}={value:?}")),
            )
            .join("\n"),
        ),
        ("metadata.labels" | "metadata.annotations", key) => {
            Some(template.at(field).get(key).str().to_owned())
        }
        _ => None,
    };
    path.parsed(
        "a field of the pod with at most 4 KiB, such as metadata.name or status.podIP",
        |_| text.filter(|text| text.len() <= MAX_COPIED),
    )
    .map(EntryValue::Text)
}

/// Like [`of_pod`]. A file holds only a text that is the same in all replicas, which the name of a lone Pod is.
pub(crate) fn in_file(path: &Field<'_>, workload: &Workload<'_>) -> Option<EntryValue> {
    Some(match of_pod(path, workload)? {
        EntryValue::Template(text) if !text.contains("{{") => EntryValue::Text(text),
        value => value,
    })
}

/// A mount's `subPath`, or its `subPathExpr` with the container's variables.
pub(crate) fn subpath(mount: &Field<'_>, container: &Field<'_>) -> String {
    let field = mount.get("subPathExpr");
    let Some(mut path) = field.text() else {
        return crate::volumes::relative(&mount.get("subPath"));
    };
    for variable in container.get("env").list().iter().rev() {
        let (name, value) = (variable.get("name").str(), variable.get("value").str());
        if !value.is_empty() && !value.contains('$') && path.len().max(value.len()) <= MAX_COPIED {
            path = path.replace(&format!("$({name})"), value);
        }
    }
    let parts = Vec::from_iter(path.split('/').filter(|part| !matches!(*part, "" | ".")));
    if path.contains("$(") {
        field.refuse(
            "this path may use only variables with a plain value",
            "for a folder of each pod's own, use an emptyDir or a claim template",
        );
    } else if parts.contains(&"..") {
        field.refuse("this path must not contain '..'", "");
    }
    parts.join("/")
}
