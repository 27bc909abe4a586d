//! `pre_start`.

use dunlin_state::model::Condition;
use serde_json::{Value, json};

use super::{bad, file, good, parse_with};
use crate::{ProjectService, canonical, folded};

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
    assert_eq!(second.spec.image, "busybox");
    assert_eq!(second.spec.user.as_deref(), Some("1000"));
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
    let first =
        json!({"image": "app", "command": ["migrate", "up"], "environment": {"A": "1", "B": "3"}});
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

const GUARDED: &str = "
name: shop
services:
  web:
    image: app
    entrypoint: [with-database]
    command: serve
    hostname: web
    labels: {team: a, traefik.enable: 'false', dunlin.follow: 1h}
    extra_hosts: {db: 192.0.2.1}
    cap_drop: [ALL]
    read_only: true
    privileged: true
    mem_limit: 64m
    mem_reservation: 32m
    mac_address: '02:00:00:00:00:01'
    gpus: [{count: 1}]
    tty: true
    ulimits: {nofile: 100, nproc: 5}
    logging: {driver: local, options: {max-file: '2'}}
    post_start: [{command: greet}]
    healthcheck: {test: 'true'}
    volumes: ['data:/data:ro', 'logs:/logs']
    secrets: [key]
    deploy: {mode: global, labels: {of: service}, resources: {limits: {cpus: '1'}}}
    pre_start: [STEP]
volumes: {data: , logs: , seed: }
networks: {admin: }
secrets: {key: {external: true}, root: {external: true}}
";

const OWN: &str =
    "{entrypoint: [sh, -c], command: [migrate], read_only: false, cap_drop: [ALL, CHOWN], cpus: 2,
      ulimits: {nofile: {soft: 1, hard: 2}}, logging: {driver: journald}, networks: [admin],
      volumes: ['data:/data', 'seed:/seed'], secrets: [{source: root, target: key}]}";

fn step(entry: &str) -> ProjectService {
    good(&GUARDED.replace("STEP", entry)).services.remove(0)
}

fn options(step: &ProjectService) -> Value {
    json!(step.spec.container)
}

#[test]
fn a_step_inherits_the_settings_of_the_container_but_not_those_of_replicas() {
    let step = step("{image: tools}");
    let spec = &step.spec;
    assert_eq!(spec.entrypoint, ["with-database"]);
    assert_eq!(spec.command, ["serve"]);
    assert_eq!(spec.hostname.as_deref(), Some("web"));
    assert_eq!(json!(spec.labels), json!({"team": "a"}));
    assert_eq!((spec.limit.memory, spec.limit.cpu_millis), (64 << 20, 0));
    assert_eq!(spec.reservation.memory, 0);
    let expected = json!({
        "extra_hosts": ["db=192.0.2.1"],
        "cap_drop": ["ALL"],
        "read_only": true,
        "privileged": true,
        "ulimits": {"nofile": 100, "nproc": 5},
        "logging": {"driver": "local", "options": {"max-file": "2"}},
    });
    assert_eq!(options(&step), expected);
    assert_eq!(spec.mode, dunlin_state::model::Mode::Replicated);
    assert!(spec.health.is_none() && spec.traffic.names.is_empty());
}

#[test]
fn own_lists_and_mappings_complete_the_inherited_ones_and_other_values_replace_them() {
    let step = step(OWN);
    let spec = &step.spec;
    assert_eq!(spec.entrypoint, ["sh", "-c"]);
    assert_eq!(
        (spec.limit.memory, spec.limit.cpu_millis),
        (64 << 20, 2_000)
    );
    let expected = json!({
        "extra_hosts": ["db=192.0.2.1"],
        "cap_drop": ["ALL", "CHOWN"],
        "privileged": true,
        "ulimits": {"nofile": {"soft": 1, "hard": 2}, "nproc": 5},
        "logging": {"driver": "journald"},
    });
    assert_eq!(options(&step), expected);
    let mounts: Vec<_> = spec
        .volumes
        .iter()
        .map(|mount| (mount.target.as_str(), mount.read_only))
        .collect();
    assert_eq!(
        mounts,
        [("/logs", false), ("/data", false), ("/seed", false)]
    );
    let secrets: Vec<&str> = spec.secrets.iter().map(|file| &*file.source).collect();
    assert_eq!(secrets, ["root"]);
    assert_eq!(json!(spec.networks), json!(["admin", "default"]));
}

#[test]
fn the_printed_model_gives_the_same_step() {
    let project = good(&GUARDED.replace("STEP", OWN));
    let again = good(&canonical(&project).to_string());
    let [before, after] = [&project, &again].map(|project| &project.services[0]);
    assert_eq!(options(after), options(before));
    assert_eq!(after.spec.entrypoint, before.spec.entrypoint);
    assert_eq!(after.spec.volumes, before.spec.volumes);
    assert_eq!(after.spec.networks.len(), 2);
    assert_eq!(after.spec.limit.cpu_millis, 2_000);
}

#[test]
fn an_init_container_inherits_too_and_leaves_the_network_to_its_replica() {
    let project = good(&GUARDED.replace("STEP", "{command: render, per_replica: true}"));
    let web = folded(&project.services).remove(0);
    let init = &web.spec.companions()[0].spec;
    assert_eq!(init.entrypoint, ["with-database"]);
    let options = init.container.as_ref().unwrap();
    assert!(options.read_only && options.extra_hosts.is_empty());
}

#[test]
fn the_step_of_a_process_has_its_entrypoint_unless_it_runs_in_a_container() {
    let project = good(
        "services: {app: {entrypoint: [env, A=1], command: serve, user: ann, x-dunlin: {runtime: process},
  pre_start: [{command: migrate}, {image: tools}]}}",
    );
    assert_eq!(project.services[0].spec.entrypoint, ["env", "A=1"]);
    let contained = &project.services[1].spec;
    assert!(contained.entrypoint.is_empty() && contained.command.is_empty());
    assert_eq!(contained.user, None);
}

#[test]
fn paths_of_an_included_step_start_at_its_own_file() {
    let included =
        "services: {web: {image: a, pre_start: [{env_file: step.env, volumes: ['./seed:/seed']}]}}";
    let files = [
        ("/srv/shop/web/compose.yaml", included),
        ("/srv/shop/web/step.env", "MODE=migrate"),
    ];
    let project = parse_with("include: [web/compose.yaml]", &[], &files).unwrap();
    let step = &project.services[0].spec;
    assert_eq!(step.environment["MODE"], "migrate");
    assert_eq!(step.volumes[0].source, "/srv/shop/web/seed");
}

#[test]
fn keys_that_a_step_cannot_honour_are_refused() {
    for (lines, expected) in [
        ("pre_start: [{command: a, ports: [80]}]", "unknown key"),
        (
            "pre_start: [{command: a, pid: 'service:web'}]",
            "only if its service does",
        ),
        (
            "pre_start: [{command: a, per_replica: true, dns: 192.0.2.1}]",
            "shares 'dns'",
        ),
        (
            "command: a\nx-dunlin: {runtime: process}\npre_start: [{command: a, read_only: true}]",
            "cannot be given 'read_only'",
        ),
    ] {
        let shown = bad(&file(lines));
        assert!(shown.contains(expected), "{shown}");
    }
}
