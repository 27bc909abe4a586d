//! Deploys of archives packed by `tar` and sent by `curl`: they must have the same effect as `dunlin deploy`.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::daemon::{Daemon, program, until};

/// The image is pinned by digest, so no registry is asked. No node here runs containers, so nothing starts.
const IMAGE: &str =
    "shop/app@sha256:1111111111111111111111111111111111111111111111111111111111111111";

/// Three projects with the features of real files: variables, secrets, included files, small mounted files.
fn projects() -> [(&'static str, Vec<(&'static str, String)>); 3] {
    let blog = format!(
        "services:
  web:
    image: {IMAGE}
    environment: {{TAG: '${{TAG:-none}}'}}
    env_file: config/web.env
    secrets: [password]
    volumes: ['./config/site.conf:/etc/site.conf:ro', 'data:/data', './files:/files']
    ports: ['8090:80']
    depends_on: [db]
  db: {{image: '{IMAGE}', volumes: ['rows:/rows'], configs: [tuning]}}
volumes: {{data: {{}}, rows: {{}}}}
secrets: {{password: {{file: config/password}}}}
configs: {{tuning: {{content: 'a=${{TAG}}'}}}}
"
    );
    let metrics = format!(
        "include: [more/compose.yaml]
services:
  agent:
    image: {IMAGE}
    deploy: {{mode: global}}
    volumes: ['/proc:/host/proc:ro', './agent.yaml:/etc/agent.yaml:ro']
"
    );
    let more = format!("services: {{store: {{image: '{IMAGE}', labels: {{a: b}}}}}}");
    let mail = format!(
        "x-common: &common {{image: '{IMAGE}', restart: always}}
services:
  smtp: {{<<: *common, hostname: mx, cap_add: [NET_ADMIN]}}
  imap: {{<<: *common, extends: {{file: base.yml, service: base}}}}
"
    );
    let base = "services: {base: {environment: [A=1], stop_grace_period: 3s}}".to_owned();
    [
        (
            "blog",
            vec![
                ("compose.yaml", blog),
                (".env", "TAG=7".to_owned()),
                ("config/web.env", "COLOUR=red".to_owned()),
                ("config/site.conf", "server {}".to_owned()),
                ("config/password", "hunter2".to_owned()),
            ],
        ),
        (
            "metrics",
            vec![
                ("compose.yaml", metrics),
                ("agent.yaml", "every: 10s".to_owned()),
                ("more/compose.yaml", more),
            ],
        ),
        ("mail", vec![("compose.yaml", mail), ("base.yml", base)]),
    ]
}

fn write(folder: &Path, files: &[(&str, String)]) {
    for (name, text) in files {
        let path = folder.join(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("it is made");
        fs::write(path, text).expect("it is written");
    }
}

/// The command that sends a folder's content, as a user would.
fn sending(daemon: &Daemon, folder: &Path, query: &str) -> Command {
    let at = daemon.directory.display();
    let line = format!(
        "tar cf {at}/sent.tar . && \
         exec curl -s --data-binary @{at}/sent.tar --unix-socket {at}/api.sock 'http://d/v1/projects?{query}'"
    );
    let mut shell = program("sh");
    shell.args(["-c", &line]).current_dir(folder);
    shell
}

/// Sends a folder and parses the response.
fn send(daemon: &Daemon, folder: &Path, query: &str) -> Value {
    let output = sending(daemon, folder, query).output().expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str(&text).unwrap_or_else(|bad| panic!("{bad}: {text}"))
}

#[test]
fn an_archive_means_what_the_command_line_deploys() {
    let (node, home) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a folder"),
    );
    for (name, files) in projects() {
        let folder = home.path().join(name);
        write(&folder, &files);
        let directory = format!("directory={}", folder.display());
        let file = folder.join("compose.yaml").display().to_string();

        let planned = send(&node, &folder, &format!("{directory}&dry_run=true"));
        assert_eq!(planned["changed"], true, "{planned}");
        node.ask(&["ls", "-q"]).expect(0, &[]);
        let made = send(&node, &folder, &directory);
        assert_eq!(made["project"], name, "{made}");
        let planned = send(&node, &folder, &format!("{directory}&dry_run=true"));
        assert_eq!(planned["changed"], false, "{planned}");
        let plan = node.ask(&["plan", &file]).expect(0, &["0 to change"]);
        assert!(plan.text.contains("0 services to create"), "{}", plan.text);

        node.ask(&["down", name]).expect(0, &[]);
        until("nothing is left", || {
            node.ask(&["ls", "-q"]).text.is_empty()
        });
        node.ask(&["deploy", "--detach", &file]).expect(0, &[]);
        let again = send(&node, &folder, &directory);
        assert_eq!(again["changed"], false, "{again}");
        node.ask(&["down", name]).expect(0, &[]);
    }
}

#[test]
fn an_open_question_comes_with_its_choices() {
    let (node, home) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a folder"),
    );
    let text = format!(
        "services: {{web: {{image: '{IMAGE}', volumes: ['data:/data']}}}}\nvolumes: {{data: {{}}}}\n"
    );
    let files = [("compose.yaml", text)];
    write(home.path(), &files);
    let first = send(&node, home.path(), "project_name=release-1&namespace=shop");
    assert_eq!(first["changed"], true, "{first}");
    let asked = send(&node, home.path(), "project_name=release-2&namespace=shop");
    assert_eq!(asked["code"], "refused", "{asked}");
    let choices = asked["choices"].as_array().expect("choices");
    let choice = &choices[0];
    assert_eq!(choice["parameter"], "project_name", "{asked}");
    let parameter = |name: &str| choice[name].as_str().expect("a text").to_owned();
    let (name, value) = (parameter("parameter"), parameter("value"));
    let settled = send(
        &node,
        home.path(),
        &format!("{name}={value}&namespace=shop"),
    );
    assert_eq!(settled["changed"], false, "{settled}");
}

#[test]
fn sharing_a_volume_is_an_open_question() {
    let (node, home) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a folder"),
    );
    let deploy = |replicas: u32, more: &str| {
        let text = format!(
            "services: {{db: {{image: '{IMAGE}', volumes: ['data:/data'], deploy: {{replicas: {replicas}}}}}}}
volumes: {{data: {{}}}}"
        );
        write(home.path(), &[("compose.yaml", text)]);
        send(&node, home.path(), &format!("project_name=shop{more}"))
    };
    assert_eq!(deploy(1, "")["changed"], true);
    let asked = deploy(2, "");
    assert_eq!(asked["code"], "shared_data", "{asked}");
    let choice = |name: &str| asked["choices"][0][name].as_str().expect("a text");
    let settled = deploy(2, &format!("&{}={}", choice("parameter"), choice("value")));
    assert_eq!(settled["changed"], true, "{settled}");
}

#[test]
fn a_deploy_goes_on_when_its_caller_hangs_up() {
    let (node, home) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a folder"),
    );
    let folder = home.path().join("shop");
    let file = |service: &str| {
        let text = format!(
            "services:
  {service}:
    command: [sh, -c, \"trap '' TERM; while :; do sleep 0.1; done\"]
    stop_grace_period: 2s
    volumes: ['data:/data']
    x-dunlin: {{runtime: process}}
volumes: {{data: {{}}}}
"
        );
        write(&folder, &[("compose.yaml", text)]);
    };
    let shows = |words: &[&str], text: &str| node.ask(words).text.contains(text);
    file("old");
    send(&node, &folder, "project_name=shop");
    until("the first one runs", || shows(&["ps"], "ready"));
    // The new service takes over the old one's data, so the old one is stopped first.
    file("new");
    let mut caller = sending(&node, &folder, "project_name=shop")
        .spawn()
        .expect("it runs");
    until("the first one is stopped", || shows(&["ps"], "stopping"));
    caller.kill().expect("it still waits");
    caller.wait().expect("it has ended");
    until("the other one runs", || {
        shows(&["ps"], "new.0") && shows(&["ps"], "ready")
    });
}

#[test]
fn what_cannot_be_deployed_changes_nothing() {
    let (node, home) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a folder"),
    );
    let file = |text: &str| write(home.path(), &[("compose.yaml", text.to_owned())]);
    let refused = |query: &str, code: &str, part: &str| {
        let said = send(&node, home.path(), query);
        assert_eq!(said["code"], code, "{said}");
        assert!(said.to_string().contains(part), "no '{part}' in {said}");
    };
    file("services: {web: {image: a, prots: ['80']}}");
    refused("project_name=a", "bad_request", "did you mean 'ports'");
    file("services: {web: {image: a, env_file: /etc/passwd}}");
    refused(
        "project_name=a",
        "bad_request",
        "the archive has no such file",
    );
    file("services: {web: {build: .}}");
    refused("project_name=a", "refused", "has to be built first");
    file(&format!(
        "services: {{web: {{image: '{IMAGE}', volumes: ['../data:/data']}}}}"
    ));
    refused("project_name=a", "bad_request", "directory=/PATH");
    refused("", "bad_request", "the project has no name");
    file(&format!(
        "services: {{web: {{image: '{IMAGE}', volumes: ['./site.conf:/etc/site.conf']}}}}"
    ));
    let here = format!("project_name=a&directory={}", home.path().display());
    refused(&here, "bad_request", "missing files of bind mounts");
    refused(
        "project_name=a&dry-run=true",
        "bad_request",
        "unknown field",
    );
    node.ask(&["ls", "-q"]).expect(0, &[]);
    assert_eq!(node.ask(&["ls", "-q"]).text, "");
}

#[test]
fn orphans_end_before_their_dependencies() {
    let node = Daemon::start("n1", &[]);
    let folder = tempfile::tempdir().expect("a folder");
    let log = node.directory.join("order");
    let logged = || fs::read_to_string(&log).unwrap_or_default();
    let service = |name: &str, shutdown: &str, more: &str| {
        let log = log.display();
        let script = format!(
            r#"trap "{shutdown}; echo {name} >> {log}; exit" TERM; echo up >> {log}; sleep 1000 & wait"#
        );
        format!(
            "  {name}: {{command: [sh, -c, '{script}'], x-dunlin: {{runtime: process}}, {more}}}\n"
        )
    };
    let deploy = |services: &[String]| {
        let text = format!("name: shop\nservices:\n{}", services.concat());
        write(folder.path(), &[("compose.yaml", text)]);
        send(&node, folder.path(), "remove_orphans=true")
    };
    let services = [
        service("stays", "true", ""),
        service("db", "true", ""),
        service("web", "sleep 2", "depends_on: [db]"),
    ];
    deploy(&services);
    until("three replicas", || logged().lines().count() == 3);
    deploy(&services[..1]);
    until("the end of both orphans", || logged().lines().count() == 5);
    assert_eq!(logged(), "up\nup\nup\nweb\ndb\n");
}
