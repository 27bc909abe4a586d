//! Moves a Docker Compose project to a real daemon. The `docker` command is a script that gives the answers that the
//! test sets up, and records its calls.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::daemon::{Daemon, Said, base, said, until};

const COMPOSE: &str = "
name: p
services:
  db:
    command: [sh, -c, 'trap exit TERM; cat \"$$DUNLIN_VOLUME_P_DATA/rows\"; while :; do sleep 0.2; done']
    volumes: ['data:/data']
    x-dunlin: {runtime: process}
  web:
    command: [sh, -c, 'trap exit TERM; while :; do sleep 0.2; done']
    depends_on: [db]
    x-dunlin: {runtime: process}
volumes: {data: {}}
";

const DOCKER: &str = r#"#!/bin/sh
cd "${0%/*}" && echo "$*" >> asked
case "$1 $2" in
    "ps --all") case "$*" in *compose.project=p) cat ids ;; esac ;;
    "ps --quiet") case "$*" in *compose.project=p) cat ids ;; esac ;;
    "ps --no-trunc") echo db1 p-db-1; cat others ;;
    "inspect --type") cat containers ;;
    "volume ls") cat volumes ;;
    "import -") cat > /dev/null; echo sha256:empty ;;
    "create --network") echo helper ;;
    cp*) if [ -e broken ]; then tar -C data -cf - . | head -c 700; echo 'disk on fire' >&2; exit 1; fi
        tar -C data -cf - . ;;
esac
"#;

const CONTAINERS: &str = r#"[
{"Id": "web1", "State": {"Running": true}, "HostConfig": {"RestartPolicy": {"Name": "always"}},
 "Config": {"Labels": {"com.docker.compose.service": "web"}}},
{"Id": "db1", "State": {"Running": true}, "HostConfig": {"RestartPolicy": {"Name": "no"}},
 "Config": {"Labels": {"com.docker.compose.service": "db", "key": "k"}, "Env": ["PASSWORD=old=value", "LANG=C"]},
 "Mounts": [{"Type": "volume", "Name": "p_data", "Destination": "/data"}]}
]"#;

/// A fake Docker engine that runs the project.
struct Engine(TempDir);

impl Engine {
    fn new() -> Self {
        let engine = Self(tempfile::tempdir().expect("a directory"));
        engine.write("docker", DOCKER);
        let program = Permissions::from_mode(0o755);
        fs::set_permissions(engine.at("docker"), program).expect("a program");
        engine.write("ids", "web1\ndb1\n");
        engine.write("containers", CONTAINERS);
        engine.write("volumes", "p_data\nother\n");
        engine.write("others", "");
        fs::create_dir(engine.at("data")).expect("a directory");
        fs::set_permissions(engine.at("data"), Permissions::from_mode(0o750)).expect("a mode");
        engine.write("data/rows", "one two three\n");
        engine
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.at(name), text).expect("it is written");
    }

    /// The commands that the engine received since the last call.
    fn asked(&self) -> Vec<String> {
        let asked = fs::read_to_string(self.at("asked")).unwrap_or_default();
        self.write("asked", "");
        asked.lines().map(str::to_owned).collect()
    }

    fn deploy(&self, daemon: &Daemon, more: &[&str]) -> Said {
        self.deploy_file(COMPOSE, daemon, more)
    }

    fn deploy_file(&self, text: &str, daemon: &Daemon, more: &[&str]) -> Said {
        self.write("compose.yaml", text);
        let file = self.at("compose.yaml").display().to_string();
        self.ask(
            daemon,
            &[&["deploy", "--timeout", "60s", &file], more].concat(),
        )
    }

    fn ask(&self, daemon: &Daemon, words: &[&str]) -> Said {
        let mut command = base(&[&["-H", &daemon.host()], words].concat());
        let path = std::env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("{}:{path}", self.0.path().display()));
        said(command)
    }
}

fn rows(daemon: &Daemon) -> PathBuf {
    let volumes = Path::new(&daemon.directory).join("volumes");
    volumes.join("p/p_data/rows")
}

fn changes(asked: &[String]) -> Vec<&str> {
    let asked = asked.iter().map(String::as_str);
    let reads = ["ps", "inspect", "volume"];
    asked
        .filter(|line| !reads.iter().any(|read| line.starts_with(read)))
        .collect()
}

#[test]
fn a_project_moves_in_with_every_row() {
    let (engine, daemon) = (Engine::new(), Daemon::start("n1", &[]));
    engine.deploy(&daemon, &[]).expect(
        6,
        &[
            "2 running containers and the volumes p_data",
            "p_data",
            "--take-over",
            "--fresh",
        ],
    );
    assert_eq!(changes(&engine.asked()), [""; 0]);
    assert!(!rows(&daemon).exists());

    engine
        .deploy(&daemon, &["--take-over"])
        .expect(0, &["copied p_data: ", "kept as a backup"]);
    let asked = engine.asked();
    let changes = changes(&asked);
    assert_eq!(
        changes[..3],
        ["stop web1", "stop db1", "update --restart no web1"]
    );
    assert!(
        !changes.iter().any(|line| line.starts_with("start")),
        "{changes:?}"
    );
    let copied = fs::read_to_string(rows(&daemon)).expect("the rows");
    assert_eq!(copied, "one two three\n");
    let own = fs::metadata(rows(&daemon).with_file_name("")).expect("the volume");
    assert_eq!(own.mode() & 0o777, 0o750);
    until("the rows in the service's log", || {
        daemon.ask(&["logs", "p/db"]).text.contains("one two three")
    });
    // The cluster now owns the project, so the deploy does not call the engine.
    engine.deploy(&daemon, &[]).expect(0, &[]);
    assert_eq!(engine.asked(), [""; 0]);
}

#[test]
fn what_fails_half_way_is_given_back() {
    let (engine, daemon) = (Engine::new(), Daemon::start("n1", &[]));
    engine.write("broken", "");
    engine
        .deploy(&daemon, &["--take-over"])
        .expect(1, &["disk on fire", "run again"]);
    let asked = engine.asked();
    let changes = changes(&asked);
    let end = &changes[changes.len() - 3..];
    assert_eq!(
        end,
        ["update --restart always web1", "start db1", "start web1"]
    );
    assert!(changes.contains(&"rmi sha256:empty"), "{changes:?}");
    assert!(!rows(&daemon).exists());
    daemon.ask(&["ls", "-n", "p"]).expect(0, &[]);
    assert!(!daemon.ask(&["ls", "-n", "p"]).text.contains("db"));
    // The next deploy starts over.
    fs::remove_file(engine.at("broken")).expect("it is there");
    engine.deploy(&daemon, &["--take-over"]).expect(0, &[]);
    assert!(rows(&daemon).exists());
}

#[test]
fn a_person_may_want_to_begin_anew() {
    let (engine, daemon) = (Engine::new(), Daemon::start("n1", &[]));
    engine.deploy(&daemon, &["--fresh"]).expect(0, &[]);
    assert_eq!(engine.asked(), [""; 0]);
    assert!(!rows(&daemon).exists());
}

#[test]
fn a_takeover_after_a_start_with_empty_volumes_is_no_silent_success() {
    let (engine, daemon) = (Engine::new(), Daemon::start("n1", &[]));
    let address = "http://127.0.0.1:9/p.git";
    engine
        .ask(&daemon, &["git", "add", "p", address])
        .expect(6, &["empty volumes", "--take-over"]);
    engine.deploy(&daemon, &["--fresh"]).expect(0, &[]);
    let way_out = "dunlin -n p down p --volumes";
    engine
        .deploy(&daemon, &["--take-over"])
        .expect(6, &["both have data", way_out]);
    engine.write("containers", &CONTAINERS.replace("true", "false"));
    engine
        .deploy(&daemon, &["--take-over"])
        .expect(0, &["warning: nothing is copied from p_data", way_out]);
    assert_eq!(changes(&engine.asked()), [""; 0]);

    let shelf = engine.at("shelf").display().to_string();
    for words in [
        &["backup", "target", "add", "shelf", &shelf][..],
        &["backup", "run", "p/p_data"],
        &["-n", "p", "down", "p", "--volumes", "--yes"],
    ] {
        daemon.ask(words).expect(0, &[]);
    }
    engine.deploy(&daemon, &["--take-over"]).expect(0, &[]);
    let copied = fs::read_to_string(rows(&daemon)).expect("the rows");
    assert_eq!(copied, "one two three\n");
}

#[test]
fn a_takeover_does_not_empty_a_password() {
    let (engine, daemon) = (Engine::new(), Daemon::start("n1", &[]));
    let variables = "  db:\n    environment: {PASSWORD: '${DB_PASSWORD}', LANG: C, UNUSED: ''}\n";
    let file = COMPOSE.replace("  db:\n", variables);
    let refused = engine.deploy_file(&file, &daemon, &["--take-over"]);
    let refused = refused.expect(
        6,
        &["PASSWORD of p/db", "--env-file", "--accept empty-variable"],
    );
    assert!(!refused.text.contains("old=value"), "{}", refused.text);
    assert_eq!(changes(&engine.asked()), [""; 0]);

    let warning = "than they have under Docker Compose: PASSWORD of db\n";
    engine.write(".env", "DB_PASSWORD=another\n");
    engine
        .deploy_file(&file, &daemon, &[])
        .expect(6, &[warning]);
    let refused = engine.deploy_file(&file, &daemon, &["--take-over"]);
    refused.expect(6, &["--accept changed-password`"]);
    assert_eq!(changes(&engine.asked()), [""; 0]);

    let with_label = file.replace(
        "    environment: {PASSWORD: '${DB_PASSWORD}',",
        "    labels: {key: '${KEY}'}\n    environment: {",
    );
    engine.write("containers", &CONTAINERS.replace("true", "false"));
    let refused = engine.deploy_file(&with_label, &daemon, &["--take-over"]);
    engine.write("containers", CONTAINERS);
    refused.expect(6, &["the label key of p/db loses its value"]);

    engine.write(".env", "DB_PASSWORD=old=value\n");
    let taken = engine.deploy_file(&file, &daemon, &["--take-over"]);
    let taken = taken.expect(0, &["copied p_data: "]);
    assert!(!taken.text.contains("PASSWORD"), "{}", taken.text);
}

#[test]
fn what_others_write_to_is_not_copied() {
    let (engine, daemon) = (Engine::new(), Daemon::start("n1", &[]));
    engine.write("others", "x1 shop_db.1.abc\n");
    engine
        .deploy(&daemon, &["--take-over"])
        .expect(6, &["shop_db.1.abc", "docker stack rm"]);
    assert_eq!(changes(&engine.asked()), [""; 0]);
}

#[test]
fn a_folder_that_becomes_a_volume_keeps_its_files() {
    let (engine, daemon) = (Engine::new(), Daemon::start("n1", &[]));
    engine.write("ids", "");
    engine.write("volumes", "");
    let folder = COMPOSE
        .replace("'data:/data'", "'./data:/data'")
        .replace("cat \"$$DUNLIN_VOLUME_P_DATA/rows\"; ", "");
    engine
        .deploy_file(&folder, &daemon, &[])
        .expect(0, &["db stays on n1"]);
    engine.deploy(&daemon, &[]).expect(
        6,
        &["replaces these folders by named volumes: ", "--take-over"],
    );
    assert!(!rows(&daemon).exists());
    engine
        .deploy(&daemon, &["--take-over"])
        .expect(0, &["copied ", "kept as a backup"]);
    let copied = fs::read_to_string(rows(&daemon)).expect("the rows");
    assert_eq!(copied, "one two three\n");
    until("the rows in the service's log", || {
        daemon.ask(&["logs", "p/db"]).text.contains("one two three")
    });
    engine.deploy(&daemon, &[]).expect(0, &[]);
}
