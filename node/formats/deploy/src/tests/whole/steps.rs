//! The first deploy of a file with `pre_start` after an upgrade.

use dunlin_api::{KnownService, Snapshot};
use dunlin_state::model::ServiceSpec;

use super::{after, cluster, deploy, names, spec};
use crate::Deployment;

const STEPS: &str = "
services:
  web:
    image: app
    entrypoint: [with-database]
    command: serve
    user: ann
    read_only: true
    mem_limit: 64m
    pre_start: [{image: tools, environment: [MODE]}]
  cache:
    image: app
    read_only: true
    mem_limit: 64m
    pre_start: [{command: warm, per_replica: true}]
";

/// The cluster after 0.5.0 has deployed [`STEPS`].
fn with_steps_of_0_5_0() -> Snapshot {
    let mut snapshot = after(&deploy(STEPS, &cluster()), cluster());
    for KnownService { service, spec, .. } in &mut snapshot.services {
        let (step, command) = match service.name() {
            "web" => continue,
            "cache" => {
                spec.limit = Default::default();
                let init = &mut spec.pod.as_mut().unwrap().companions[0].spec;
                (init, vec!["warm".to_owned()])
            }
            _ => {
                spec.environment.insert("MODE".to_owned(), String::new());
                (spec, Vec::new())
            }
        };
        *step = ServiceSpec {
            command,
            image: step.image.clone(),
            environment: step.environment.clone(),
            runtime: step.runtime,
            networks: step.networks.clone(),
            placement: step.placement.clone(),
            policy: step.policy.clone(),
            restart: step.restart.clone(),
            job: step.job.clone(),
            pod: step.pod.clone(),
            edition: step.edition.clone(),
            ..ServiceSpec::default()
        };
    }
    snapshot
}

fn running_on(deployment: &Deployment) -> Vec<&str> {
    let services = deployment.request.services.iter();
    names(services.filter(|one| one.runs_on).map(|one| &one.service))
}

#[test]
fn steps_of_0_5_0_get_their_settings_without_a_run_or_a_restart() {
    let before = with_steps_of_0_5_0();
    let same = deploy(STEPS, &before);
    assert_eq!(running_on(&same), ["web-pre-start-1", "cache"]);
    assert_eq!(spec(&same, "web-pre-start-1").entrypoint, ["with-database"]);
    let web = before.service(&"shop/web".parse().unwrap()).unwrap();
    assert_eq!(*spec(&same, "web"), web.spec);
    assert!(running_on(&deploy(STEPS, &after(&same, before))).is_empty());
}

#[test]
fn a_changed_file_runs_the_steps_of_0_5_0_again() {
    let before = with_steps_of_0_5_0();
    let open = deploy(&STEPS.replace("read_only: true", "init: true"), &before);
    assert!(running_on(&open).is_empty());
    let own = STEPS
        .replace("{image: tools,", "{image: tools, entrypoint: [sh],")
        .replace("{command: warm,", "{command: warm, cap_add: [CHOWN],");
    let own = deploy(&own, &before);
    assert!(running_on(&own).is_empty());
    assert!(spec(&own, "web").edition.is_some());
}
