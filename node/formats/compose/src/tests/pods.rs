//! Sidecars, init containers and pairs of replicas.

use dunlin_state::model::CompanionRole::{EarlySidecar, Init, Sidecar};

use super::{bad, good};
use crate::folded;

const FILE: &str = "
services:
  web:
    image: web
    deploy: {replicas: 3}
    pre_start: [{command: render, per_replica: true}]
    x-dunlin: {scratch: ['logs:/logs']}
  log:
    image: log
    expose: [9100]
    depends_on: [web, db]
    volumes: [state:/state]
    x-dunlin: {sidecar_of: web, scratch: ['logs:/in:ro']}
  db: {image: db}
volumes: {state: }
";

#[test]
fn sidecar_brings_its_ports_volumes_and_dependencies_to_its_service() {
    let services = folded(&good(FILE).services);
    let [web, db] = &services[..] else {
        panic!("{services:?}")
    };
    let containers = Vec::from_iter(
        web.spec
            .companions()
            .iter()
            .map(|one| (one.spec.container_name(), one.role)),
    );
    assert_eq!(containers, [("pre-start-1", Init), ("log", Sidecar)]);
    assert_eq!(
        Vec::from_iter(web.spec.depends_on.iter().map(|one| &one.service)),
        [&db.key]
    );
    assert!(
        web.spec.ports[0].target == 9100
            && web.spec.volumes[0].is_of_companion()
            && web.spec.traffic.names.contains("log")
    );
    assert!(db.spec.pod.is_none());
}

#[test]
fn sidecar_that_its_service_depends_on_starts_first() {
    let text = FILE
        .replace("[web, db]", "[db]")
        .replace("image: web", "image: web\n    depends_on: [log]");
    assert_eq!(
        folded(&good(&text).services)[0].spec.companions()[1].role,
        EarlySidecar
    );
}

#[test]
fn settings_of_a_whole_replica_are_refused_in_a_sidecar() {
    assert!(bad(&FILE.replace("expose: [9100]", "scale: 2")).contains("no replicas of its own"));
    assert!(bad(&FILE.replace("sidecar_of: web", "sidecar_of: log")).contains("no sidecar itself"));
}

#[test]
fn replicas_are_paired_if_there_are_enough_to_join() {
    let pairs = |count: u32| {
        good(&format!("services: {{a: {{image: a, scale: 4, network_mode: 'service:b'}}, b: {{image: b, scale: {count}}}}}")).services[0].spec.policy.pairs
    };
    assert_eq!([1, 4, 5].map(pairs), [false, true, true]);
}
