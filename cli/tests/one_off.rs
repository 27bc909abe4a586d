//! `dunlin compose run` derives its job from the deployed service, and the other verbs select dependencies.

use std::fs;

use crate::daemon::{Daemon, Said, base, said};

const COMPOSE: &str = "
name: p
services:
  web:
    command: [sleep, '1000']
    environment: {VERSION: v$N}
    depends_on: [db]
    x-dunlin: {runtime: process}
  db:
    command: [sleep, '1000']
    x-dunlin: {runtime: process}
";

/// Runs a command in a folder with this version of the file, or in an empty one.
fn with(node: &Daemon, version: Option<u32>, words: &[&str]) -> Said {
    let folder = tempfile::tempdir().expect("a folder");
    if let Some(version) = version {
        fs::write(
            folder.path().join("compose.yaml"),
            COMPOSE.replace("$N", &version.to_string()),
        )
        .expect("it is written");
    }
    let mut command = base(&[&["-H", &node.host()], words].concat());
    command.current_dir(folder.path());
    said(command)
}

const PRINT: [&str; 8] = [
    "compose", "-p", "p", "run", "--rm", "web", "printenv", "VERSION",
];

#[test]
fn a_run_needs_no_checkout_and_makes_no_version() {
    let node = Daemon::start("n1", &[]);
    for version in [1, 2] {
        with(&node, Some(version), &["deploy"]).expect(0, &[]);
    }
    with(&node, None, &PRINT).expect(0, &["v2"]);
    with(&node, Some(3), &PRINT).expect(0, &["v2", "the deployed value of VERSION"]);
    node.ask(&["rollback", "p/web"]).expect(0, &[]);
    with(&node, None, &PRINT).expect(0, &["v1"]);
}

#[test]
fn a_run_and_a_start_bring_a_stopped_dependency_up() {
    let node = Daemon::start("n1", &[]);
    with(&node, Some(1), &["deploy"]).expect(0, &[]);
    for words in [&PRINT[..], &["compose", "-p", "p", "start", "web"]] {
        node.ask(&["stop", "p"]).expect(0, &[]);
        with(&node, None, words).expect(0, &[]);
        node.ask(&["ps", "p/db"]).expect(0, &["ready"]);
    }
}
