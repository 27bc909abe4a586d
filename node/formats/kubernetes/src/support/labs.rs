//! Checks that the labs have every field that the table calls honoured.

use std::collections::BTreeSet;

use dunlin_compose::yaml::Documents;

use super::*;
use crate::field::Findings;

macro_rules! labs {
    ($($name:literal),*) => { [$(include_str!(concat!("../../../../../tests/labs/", $name))),*] };
}

/// The manifests of `tests/labs/pods/test_fields.py`.
const MANIFESTS: [&str; 7] = labs!(
    "pods/manifests/containers.yaml",
    "pods/manifests/ingresses.yaml",
    "pods/manifests/jobs.yaml",
    "pods/manifests/placement.yaml",
    "pods/manifests/probes.yaml",
    "pods/manifests/services.yaml",
    "pods/manifests/updates.yaml"
);

/// The labs that compute their manifests, so that only the names of fields can be found in them.
const SCRIPTS: [&str; 4] = labs!(
    "harness/pods.py",
    "pods/test_pods.py",
    "pods/test_lifecycle.py",
    "pods/test_charts.py"
);

/// The fields that only those labs run, each line with its section first.
const IN_SCRIPTS: &str = "\
    Settings: claims
    Job: completionMode suspend ttlSecondsAfterFinished
    Pod: initContainers hostIPC shareProcessNamespace nodeSelector
    ContainerSecurity: capabilities
    Capabilities: add drop
    Dns: searches options
    Container: workingDir tty restartPolicy
    Lifecycle: postStart stopSignal
    Hook: sleep
    Volume: ephemeral
    EmptyDir: sizeLimit
    Service: publishNotReadyAddresses
    Ingress: defaultBackend
    Ingress annotations: rewrite-target use-regex proxy-body-size allowlist-source-range limit-rpm affinity session-cookie-name";

type Found = BTreeSet<(&'static str, String)>;

fn collect(value: &Field<'_>, section: &'static str, found: &mut Found) {
    if value.is_list() {
        let items = value.list();
        return items.iter().for_each(|one| collect(one, section, found));
    }
    for (key, field) in value.pairs() {
        found.insert((section, key.to_owned()));
        if let Some((_, inner)) = find(section, key).filter(|(_, inner)| !inner.is_empty()) {
            collect(&field, inner, found);
        }
    }
}

fn in_manifests() -> Found {
    let (findings, mut found) = (Findings::new(Documents::new("")), Found::new());
    for text in MANIFESTS {
        let nodes = findings.documents.borrow_mut().add("", text);
        for root in nodes.iter().map(|node| Field::root(&findings, node)) {
            let kind = root.get("kind").str();
            found.insert(("Kinds", kind.to_owned()));
            collect(&root, "Object", &mut found);
            let section = find("Kinds", kind).expect(kind).1;
            collect(&root.get("spec").or(root.clone()), section, &mut found);
            for (key, _) in root.at("metadata.annotations").pairs() {
                let name = key.rsplit('/').next().unwrap_or(key);
                let sections = ["Ingress annotations", "Traefik annotations"];
                found.extend(sections.map(|section| (section, name.to_owned())));
            }
        }
    }
    found
}

#[test]
fn a_lab_runs_each_honoured_field() {
    let (mut found, scripts) = (in_manifests(), SCRIPTS.concat());
    let words = BTreeSet::from_iter(scripts.split(|c: char| !c.is_alphanumeric() && c != '_'));
    for line in IN_SCRIPTS.lines() {
        let (section, names) = line.trim().split_once(": ").unwrap();
        for name in names.split(' ') {
            let word = name.replace('-', "_");
            assert!(words.contains(word.as_str()), "no lab names {name}");
            found.insert((section, name.to_owned()));
        }
    }
    let rows = ROWS.iter();
    let rows = rows.filter(|row| matches!(row.treatment, Treatment::Honoured | Treatment::Passed));
    let all = rows.flat_map(|row| {
        row.fields
            .iter()
            .map(|(name, _)| (row.section, (*name).to_owned()))
    });
    let missing = Vec::from_iter(all.filter(|field| !found.contains(field)));
    assert!(
        missing.is_empty(),
        "add these to tests/labs/pods/manifests, and check their effect in test_fields.py: {missing:?}"
    );
}
