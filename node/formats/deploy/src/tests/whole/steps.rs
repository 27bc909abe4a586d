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

/// The services that the deploy gives another specification.
fn changed<'a>(deployment: &'a Deployment, before: &Snapshot) -> Vec<&'a str> {
    let services = deployment.request.services.iter();
    let changed = services.filter(|one| before.service(&one.service).unwrap().spec != one.spec);
    names(changed.map(|one| &one.service))
}

#[test]
fn an_unchanged_file_leaves_the_steps_of_0_5_0_as_they_are() {
    let before = with_steps_of_0_5_0();
    let same = deploy(STEPS, &before);
    assert_eq!(changed(&same, &before), [""; 0]);
    assert!(spec(&same, "web-pre-start-1").container.is_none());
}

#[test]
fn a_changed_file_gives_the_steps_of_0_5_0_their_settings_in_a_rollout() {
    let before = with_steps_of_0_5_0();
    let edited = deploy(&STEPS.replace("image: app", "image: app:2"), &before);
    assert!(edited.request.services.iter().all(|one| !one.runs_on));
    let step = spec(&edited, "web-pre-start-1");
    assert_eq!(step.entrypoint, ["with-database"]);
    let init = &spec(&edited, "cache").pod.as_ref().unwrap().companions[0].spec;
    for step in [step, init] {
        assert!(step.container.as_ref().unwrap().read_only);
    }

    let own = STEPS
        .replace("{image: tools,", "{image: tools, entrypoint: [sh],")
        .replace("{command: warm,", "{command: warm, cap_add: [CHOWN],");
    let own = deploy(&own, &before);
    assert_eq!(changed(&own, &before), ["web-pre-start-1", "web", "cache"]);
}
