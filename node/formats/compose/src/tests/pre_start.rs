//! `pre_start`.

use dunlin_state::model::Condition;
use serde_json::json;

use super::{bad, good};
use crate::{ProjectService, canonical};

const FILE: &str = "
name: shop
services:
  web:
    image: app
    user: '1000'
    working_dir: /srv
    environment: {A: '1', B: '2'}
    ports: ['80:80']
    volumes: ['data:/data']
    networks: [back]
    depends_on: {db: {condition: service_healthy}}
    deploy: {replicas: 3}
    pre_start:
      - {command: [migrate, up], environment: {B: '3'}}
      - {image: busybox, command: chown -R 1000 /data, privileged: true, per_replica: false}
  db: {image: postgres, networks: [back]}
volumes: {data: }
networks: {back: }
";

fn waits(service: &ProjectService) -> Vec<String> {
    let all = service.spec.depends_on.iter();
    all.map(|one| match one.condition {
        Condition::ServiceCompletedSuccessfully => format!("end of {}", one.service.name()),
        _ => one.service.name().to_owned(),
    })
    .collect()
}

#[test]
fn steps_run_once_one_after_the_other_before_the_service() {
    let project = good(FILE);
    let names: Vec<&str> = project.services.iter().map(|s| s.key.name()).collect();
    assert_eq!(names, ["web-pre-start-1", "web-pre-start-2", "web", "db"]);
    let [first, second, web, _] = &project.services[..] else {
        panic!("{names:?}");
    };
    assert_eq!(waits(first), ["db"]);
    assert_eq!(waits(second), ["end of web-pre-start-1"]);
    assert_eq!(waits(web), ["db", "end of web-pre-start-2"]);
    assert_eq!(first.spec.image, "app");
    assert_eq!(first.spec.command, ["migrate", "up"]);
    assert_eq!(first.spec.user.as_deref(), Some("1000"));
    assert_eq!(
        first.spec.environment,
        [("A", "1"), ("B", "3")]
            .map(|(k, v)| (k.to_owned(), v.to_owned()))
            .into()
    );
    assert_eq!((&*second.spec.image, &second.spec.user), ("busybox", &None));
    assert!(second.spec.container.as_ref().unwrap().privileged);
    for step in [first, second] {
        assert_eq!(step.spec.volumes, web.spec.volumes);
        assert_eq!(step.spec.networks, web.spec.networks);
        assert_eq!(step.spec.job.as_ref().unwrap().retries, 0);
        assert!(step.spec.ports.is_empty());
    }
}

#[test]
fn they_run_again_when_the_service_is_made_anew() {
    let edition = |text: &str| good(text).services[1].spec.edition.clone();
    let before = edition(FILE);
    assert_ne!(before, edition(&FILE.replace("image: app", "image: app:2")));
    assert_eq!(before, edition(&FILE.replace("replicas: 3", "replicas: 5")));
}

#[test]
fn the_official_tool_reads_the_same_back() {
    let model = canonical(&good(FILE));
    let services = model["services"].as_object().unwrap();
    assert_eq!(services.keys().collect::<Vec<_>>(), ["db", "web"]);
    let web = &services["web"];
    assert_eq!(web["depends_on"].as_object().unwrap().len(), 1);
    let first = json!({"image": "app", "command": ["migrate", "up"], "environment": {"B": "3"}});
    assert_eq!(web["pre_start"][0], first);
}

#[test]
fn what_cannot_be_is_refused() {
    let shown = bad("services:\n  a: {image: a, pre_start: [{user: root}]}\n");
    assert!(shown.contains("neither a command nor an image"), "{shown}");
    let long = "x".repeat(63);
    let project = good(&FILE.replace("  web:", &format!("  {long}:")));
    assert_eq!(project.services[0].key.name().len(), 40);
}
