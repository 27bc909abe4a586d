//! What a command reports is what runs.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use dunlin_api::RouteList;

use crate::daemon::{Daemon, Said, until};

const ASLEEP: &str = "autoscale: {min: 0, max: 1, targets: {requests: 50}, zero_after: 5s}";

struct Project {
    node: Daemon,
    folder: tempfile::TempDir,
}

impl Project {
    fn new() -> Self {
        Self {
            node: Daemon::start("n1", &[]),
            folder: tempfile::tempdir().expect("a folder"),
        }
    }

    /// Each service is its name, its keys, and those below `x-dunlin`.
    fn deploy(&self, services: &[(&str, &str, &str)], flags: &[&str]) -> Said {
        let lines = services.iter().map(|(name, keys, own)| {
            format!("  {name}: {{{keys}, x-dunlin: {{runtime: process, {own}}}}}\n")
        });
        let file = self.folder.path().join("compose.yaml");
        let text = format!("name: p\nservices:\n{}", String::from_iter(lines));
        fs::write(&file, text).expect("it is written");
        let file = file.display().to_string();
        self.node.ask(&[&["deploy", &file], flags].concat())
    }

    fn expect_version(&self, version: &str) {
        let said = self.node.ask(&["exec", "p/web", "printenv", "VERSION"]);
        said.expect(0, &[version]);
    }

    fn sleeps(&self, count: usize) -> bool {
        let listed = self.node.ask(&["ps"]).text;
        listed.matches("asleep").count() == count && !listed.contains("stopping")
    }
}

fn version(name: &str) -> String {
    format!("command: [sleep, '1000'], environment: {{VERSION: {name}}}")
}

#[test]
fn a_rollback_after_restarts_brings_the_earlier_version() {
    let project = Project::new();
    let ask = |words: &[&str]| project.node.ask(words);
    for name in ["good", "bad"] {
        let deployed = project.deploy(&[("web", &version(name), "")], &[]);
        deployed.expect(0, &[]);
        ask(&["restart", "p/web"]).expect(0, &[]);
        if name == "good" {
            ask(&["rollback", "p/web"]).expect(6, &["no earlier version"]);
        }
    }
    ask(&["restart", "--detach", "p/web"]).expect(0, &[]);
    ask(&["rollout", "abort", "p/web"]).expect(0, &[]);
    let listed = ask(&["--json", "inspect", "p/web"]).text;
    assert!(listed.contains("\"VERSION\": \"bad\""), "{listed}");

    ask(&["rollback", "p/web"]).expect(0, &["is rolled back"]);
    project.expect_version("good");
}

#[test]
fn a_deploy_names_the_canary_that_holds_replicas_back() {
    let project = Project::new();
    let deploy = |name, flags| {
        let keys = format!("{}, deploy: {{replicas: 2}}", version(name));
        project.deploy(&[("web", &keys, "")], flags)
    };
    deploy("v1", &[]).expect(0, &[]);
    for flags in [&["--canary", "1"][..], &[]] {
        deploy("v2", flags).expect(0, &["only the canary of", "1 of 2 replicas wait"]);
    }
    let file = project.folder.path().join("compose.yaml");
    let plan = project.node.ask(&["plan", &file.display().to_string()]);
    plan.expect(0, &["has a canary"]);
    let status = project.node.ask(&["status"]);
    status.expect(0, &["only its canary has the new version"]);

    let promoted = project.node.ask(&["rollout", "promote", "p/web"]);
    promoted.expect(0, &["2 of 2 slots proven"]);
}

#[test]
fn a_canary_refuses_a_config_that_would_reach_the_other_replicas() {
    let project = Project::new();
    let file = project.folder.path().join("compose.yaml");
    let deploy = |content: &str, flags: &[&str]| {
        let keys = "configs: [site], deploy: {replicas: 2}, x-dunlin: {runtime: process}";
        let web = format!("web: {{{}, {keys}}}", version("v1"));
        let text =
            format!("name: p\nservices: {{{web}}}\nconfigs: {{site: {{content: {content}}}}}");
        fs::write(&file, text).expect("it is written");
        let file = file.display().to_string();
        project.node.ask(&[&["deploy", &file], flags].concat())
    };
    deploy("old", &[]).expect(0, &[]);
    deploy("new", &["--canary", "1"]).expect(6, &["reaches all replicas", "new name"]);
    deploy("new", &["--canary", "1", "--accept", "unstaged"]).expect(0, &["only the canary"]);
}

#[test]
fn a_manual_run_does_not_stand_for_the_migration_of_a_later_deploy() {
    let project = Project::new();
    let deploy = |name, migration| {
        let waits = "depends_on: {migrate: {condition: service_completed_successfully}}";
        let web = format!("{}, {waits}", version(name));
        let migrate = format!("command: [sh, -c, '{migration}']");
        let services = [
            ("migrate", &*migrate, "job: {retries: 0}"),
            ("web", &web, ""),
        ];
        project.deploy(&services, &[])
    };
    deploy("v1", "true").expect(0, &[]);
    project
        .node
        .ask(&["job", "run", "p/migrate"])
        .expect(0, &[]);
    deploy("v2", "sleep 3; false").expect(1, &["did not succeed"]);
    project.expect_version("v1");

    let file = project.folder.path().join("compose.yaml");
    let plan = project.node.ask(&["plan", &file.display().to_string()]);
    plan.expect(0, &["it does not run as deployed: it waits for p/migrate"]);
    let status = project.node.ask(&["status"]).text;
    assert!(status.starts_with("1 incident."), "{status}");
    assert!(status.contains("it waits for p/migrate"), "{status}");
}

#[test]
fn a_manual_run_makes_up_for_a_failed_migration() {
    let project = Project::new();
    let [mended, rows] = ["mended", "rows"].map(|name| project.folder.path().join(name));
    let script = format!(
        "test -e {} && echo row >> {}",
        mended.display(),
        rows.display()
    );
    let migrate = format!("command: [sh, -c, '{script}']");
    let deploy = || project.deploy(&[("migrate", &migrate, "job: {retries: 0}")], &[]);
    deploy().expect(1, &["did not succeed"]);
    fs::write(mended, "").expect("it is written");
    project
        .node
        .ask(&["job", "run", "p/migrate"])
        .expect(0, &[]);
    project
        .node
        .ask(&["status"])
        .expect(0, &["No incident, but 1 open risk", "Alerts reach nobody"]);
    deploy().expect(0, &[]);
    assert_eq!(fs::read_to_string(rows).expect("the rows"), "row\n");
}

#[test]
fn a_start_repeats_a_failed_hook_and_ends_as_that_does() {
    let project = Project::new();
    let ask = |words: &[&str]| project.node.ask(words);
    let [before, after] = ["before", "after"].map(|name| project.folder.path().join(name));
    let hook = |file: &Path| format!("{{command: [cat, {}]}}", file.display());
    let hooks = format!(
        "hooks: {{pre_deploy: {}, post_deploy: {}}}",
        hook(&before),
        hook(&after)
    );
    let deploy = |name, flags| project.deploy(&[("web", &version(name), &hooks)], flags);
    deploy("v1", &[]).expect(1, &["pre-deploy hook has failed"]);
    ask(&["status"]).expect(1, &["next: read `dunlin job logs p/web`"]);
    until("the hook's log", || {
        ask(&["job", "logs", "p/web"]).text.contains("No such file")
    });

    fs::write(before, "").expect("it is written");
    ask(&["start", "p/web"]).expect(1, &["post-deploy hook has failed"]);
    fs::write(after, "").expect("it is written");
    ask(&["start", "p/web"]).expect(0, &[]);
    ask(&["status"]).expect(0, &[]);

    // The second hook waits for the promotion, so the deploy must not wait for it.
    deploy("v2", &["--canary", "1", "--timeout", "30s"]).expect(0, &["only the canary"]);
}

#[test]
fn the_log_of_a_failed_run_outlasts_its_replica() {
    let project = Project::new();
    let dump = "command: [sh, -c, 'echo disk is full; false']";
    let deployed = project.deploy(&[("dump", dump, "job: {retries: 0, ttl: 1s}")], &[]);
    deployed.expect(1, &[]);
    until("the replica's removal", || {
        !project.node.ask(&["ps"]).text.contains("dump--")
    });
    for words in [&["logs", "p/dump"][..], &["job", "logs", "p/dump"]] {
        until("the kept log", || {
            project.node.ask(words).text.contains("disk is full")
        });
    }
}

#[test]
fn a_one_off_run_is_no_orphan() {
    let project = Project::new();
    let deploy = |name| project.deploy(&[("web", &version(name), "")], &["--remove-orphans"]);
    deploy("v1").expect(0, &[]);
    let run = ["compose", "-p", "p", "run", "--detach", "web"];
    project.node.ask(&run).expect(0, &[]);
    deploy("v2").expect(0, &[]);
    project.node.ask(&["job", "ls"]).expect(0, &["web-run-"]);
}

#[test]
fn a_sleeping_service_wakes_for_its_dependent_and_for_its_update() {
    let (project, port) = (Project::new(), 30_000 + std::process::id() % 2_000);
    let server = format!(
        "command: [{}, whoami], expose: ['{port}']",
        env!("CARGO_BIN_EXE_dunlin")
    );
    let web = format!("{server}, depends_on: [db]");
    let deployed = project.deploy(&[("db", &server, ASLEEP), ("web", &web, ASLEEP)], &[]);
    deployed.expect(0, &[]);
    until("the sleep of both", || project.sleeps(2));

    let routes = project.node.ask(&["--json", "routes", "p/web"]).text;
    let routes: RouteList = serde_json::from_str(&routes).expect("routes");
    let address = format!("{}:{port}", routes.services[0].addresses[0]);
    let (mut stream, mut answer) = (
        TcpStream::connect(address).expect("a listener"),
        String::new(),
    );
    let request = b"GET / HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n";
    stream.write_all(request).expect("it is sent");
    stream.read_to_string(&mut answer).expect("an answer");
    assert!(answer.contains("200 OK"), "{answer}");
    drop(stream);
    until("the second sleep", || project.sleeps(2));

    let broken = format!("command: ['false'], expose: ['{port}'], depends_on: [db]");
    let deployed = project.deploy(&[("db", &server, ASLEEP), ("web", &broken, ASLEEP)], &[]);
    deployed.expect(1, &["exited"]);
}
