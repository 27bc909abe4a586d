//! Claims, Jobs and stored workloads in whole decisions.

use dunlin_api::ImageContent;
use dunlin_state::model::{Slot, SlotId};

use super::*;
use crate::{Deployment, Undecided, decide};

const SET: &str = "---\n{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {replicas: 2, volumeClaimTemplates: [{metadata: {name: data}}], \
    template: {spec: {containers: [{name: m, image: m, volumeMounts: [{name: data, mountPath: /data}]}]}}}}\n";
const DUMP: &str = "---\n{apiVersion: v1, kind: Pod, metadata: {name: dump}, spec: {volumes: [{name: v, persistentVolumeClaim: {claimName: data-db-1}}], \
    containers: [{name: m, image: m, volumeMounts: [{name: v, mountPath: /v}]}]}}\n";
const SEED: &str = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: c}, data: {level: info}}\n---\n\
    {apiVersion: batch/v1, kind: Job, metadata: {name: seed}, spec: {template: {spec: {containers: [{name: m, image: m, envFrom: [{configMapRef: {name: c}}]}]}}}}\n";

pub(super) fn decided(project: &Project, snapshot: &Snapshot) -> Result<Deployment, String> {
    let mut facts = Facts::default();
    loop {
        match decide(project, &Options::default(), &facts, snapshot) {
            Ok(deployment) => return Ok(deployment),
            Err(Undecided::Images(lookup)) => facts.images.extend(
                lookup
                    .questions
                    .into_iter()
                    .map(|question| (question, Some(ImageContent::default()))),
            ),
            Err(other) => return Err(format!("{other:?}")),
        }
    }
}

pub(super) fn after(text: &str) -> Snapshot {
    let deployment = decided(&read(text), &Snapshot::default()).unwrap();
    let services = deployment.request.services.into_iter();
    let configs = deployment
        .project
        .items
        .into_iter()
        .map(|item| ItemSummary {
            name: item.key,
            version: 1,
            content: ContentId::of(&item.value),
            updated: 0,
            labels: item.labels,
            used_by: Vec::new(),
        });
    Snapshot {
        services: services
            .map(|one| known_service(one.service.as_str(), one.spec))
            .collect(),
        configs: configs.collect(),
        ..Snapshot::default()
    }
}

#[test]
fn pod_mounts_the_claim_of_a_stateful_set() {
    for (text, snapshot) in [
        (format!("{DUMP}{SET}"), Snapshot::default()),
        (DUMP.to_owned(), after(SET)),
    ] {
        let dump = &decided(&read(&text), &snapshot).unwrap().request.services[0];
        let slot = SlotId {
            service: dump.service.clone(),
            slot: Slot::Replica(0),
        };
        let volume = dump.spec.volumes[0].pinning(&slot).unwrap();
        assert_eq!(volume.to_string(), "default/claim.data@db.1");
        assert!(volume.is_used_by(&dump.service, &dump.spec.volumes));
        dunlin_state::desired::check_spec(&dump.spec).unwrap();
    }
}

#[test]
fn stateful_set_starts_with_the_prepared_data_once() {
    let mut snapshot = after(DUMP);
    snapshot.volumes = vec![
        volume("claim.data-db-1", "n2"),
        volume("data-db-0", "n1"),
        volume("other/data-db-0", "n1"),
    ];
    snapshot.volumes[0].used_by = vec!["dump".parse().unwrap()];
    assert!(
        decided(&read(SET), &snapshot)
            .unwrap_err()
            .contains("may still write")
    );
    snapshot.services[0].running = false;
    let copies = |snapshot: &Snapshot| {
        Vec::from_iter(
            decided(&read(SET), snapshot)
                .unwrap()
                .copies
                .into_iter()
                .map(|copy| format!("{} {}", copy.to.local_name(), copy.node)),
        )
    };
    assert_eq!(
        copies(&snapshot),
        ["claim.data@db.1 n2", "claim.data@db.0 n1"]
    );
    snapshot.volumes.push(volume("claim.data@db.1", "n2"));
    assert_eq!(copies(&snapshot), ["claim.data@db.0 n1"]);
    // A pod that was deployed with the other volume is not restarted.
    assert_eq!(
        decided(&read(DUMP), &snapshot).unwrap().request.services[0].spec,
        snapshot.services[0].spec
    );
}

#[test]
fn plain_claim_starts_with_the_imported_data_once() {
    let project = read(&DUMP.replace("data-db-1", "f"));
    let copies = |volumes| {
        let snapshot = Snapshot {
            volumes,
            ..Snapshot::default()
        };
        let copies = decided(&project, &snapshot).unwrap().copies;
        Vec::from_iter(copies.iter().map(|copy| copy.to.local_name()))
    };
    assert_eq!(copies(vec![volume("f", "n1")]), ["claim.f"]);
    assert!(copies(vec![volume("f", "n1"), volume("claim.f", "n1")]).is_empty());
    let mut used = volume("f", "n1");
    used.used_by = vec!["other".parse().unwrap()];
    assert!(copies(vec![used]).is_empty());
}

#[test]
fn new_config_starts_a_job_again_only_if_it_has_failed() {
    let (mut snapshot, changed) = (after(SEED), read(&SEED.replace("info", "debug")));
    let is_same = |snapshot: &Snapshot| {
        decided(&changed, snapshot).unwrap().request.services[0].spec == snapshot.services[0].spec
    };
    assert!(is_same(&snapshot));
    snapshot.services[0].has_failed = true;
    assert!(!is_same(&snapshot));
}

#[test]
fn immutable_config_refuses_new_content() {
    let text = SEED.replace(", data: {", ", immutable: true, data: {");
    let snapshot = after(&text);
    decided(&read(&text), &snapshot).unwrap();
    assert!(
        decided(&read(&text.replace("info", "debug")), &snapshot)
            .unwrap_err()
            .contains("immutable")
    );
}

#[test]
fn stored_workload_keeps_what_commands_have_made_of_it() {
    let (mut snapshot, mut project) = (after(SET), read(SET));
    let key = project.services[0].key.clone();
    project.origin.carried.insert(key.clone(), false);
    let untouched = decided(&project, &snapshot).unwrap();
    assert!(untouched.request.services.is_empty() && untouched.orphans.is_empty());
    project.origin.carried.insert(key, true);
    snapshot.services[0].running = false;
    let touched = &decided(&project, &snapshot).unwrap().request.services[0];
    assert!(touched.stopped && touched.replicas.is_none());
    snapshot.services[0].spec.image = "m:earlier".to_owned();
    assert!(
        decided(&project, &snapshot)
            .unwrap_err()
            .contains("rolled back or updated")
    );
}

#[test]
fn objects_that_a_node_cannot_decrypt_are_replaced_only_on_request() {
    let deployment = decided(&read(SHOP), &Snapshot::default()).unwrap();
    let (files, project) = (deployment.files.unwrap(), deployment.project);
    let snapshot = Snapshot {
        secrets: vec![ItemSummary {
            name: files.key,
            version: 1,
            content: ContentId::of(&files.value),
            updated: 0,
            labels: files.labels,
            used_by: Vec::new(),
        }],
        ..Snapshot::default()
    };
    let passes = |name: &str, remove_orphans| {
        let options = Options {
            remove_orphans,
            ..Options::default()
        };
        crate::Holdings::check_unread((name, &project.namespace), &options, &snapshot).is_ok()
    };
    assert!(!passes(&project.name, false));
    assert!(passes(&project.name, true) && passes("other", false));
}
