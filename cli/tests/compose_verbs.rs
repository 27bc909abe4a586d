//! The verbs of `dunlin compose` do what scripts for Docker Compose rely on.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::daemon::{Daemon, Said, base, said, until};

struct Checkout {
    node: Daemon,
    folder: TempDir,
}

impl Checkout {
    /// Each entry has the keys of one service, which runs as a process.
    fn with(services: &[&str]) -> Self {
        let checkout = Self {
            node: Daemon::start("n1", &[]),
            folder: tempfile::tempdir().expect("a folder"),
        };
        checkout.write(services);
        checkout
    }

    fn write(&self, services: &[&str]) {
        let mut text = "name: p\nservices:\n".to_owned();
        for service in services {
            let (name, keys) = service.split_once(": ").expect("a name");
            text += &format!("  {name}: {{{keys}, x-dunlin: {{runtime: process}}}}\n");
        }
        fs::write(self.folder.path().join("compose.yaml"), text).expect("it is written");
    }

    fn compose(&self, line: &str) -> Said {
        said(self.command(line))
    }

    fn command(&self, line: &str) -> Command {
        let host = self.node.host();
        let words: Vec<&str> = line.split(' ').collect();
        let mut command = base(&[&["-H", &host, "compose"], &words[..]].concat());
        command.current_dir(self.folder.path());
        command
    }

    /// The process of a service, which is empty if none runs.
    fn process(&self, service: &str) -> String {
        let listed = self.node.ask(&["--json", "ps", &format!("p/{service}")]);
        let replicas: Vec<dunlin_api::Replica> =
            serde_json::from_str(&listed.text).expect("replicas");
        let running = replicas.into_iter().filter(|replica| replica.ready);
        running.filter_map(|replica| replica.workload).collect()
    }
}

const DB: &str = "db: command: [sleep, '1000']";

#[test]
fn a_pipeline_gets_the_exit_code_and_all_output_of_its_tests() {
    let tests = |code: u8| {
        format!("tests: command: [sh, -c, 'seq 101 130; exit {code}'], depends_on: [db]")
    };
    let checkout = Checkout::with(&[DB, &tests(0)]);
    // What an earlier command has left must not count as this run's result.
    checkout.compose("up -d").expect(0, &[]);
    for code in [3, 3, 0] {
        checkout.write(&[DB, &tests(code)]);
        let said = checkout.compose("up --exit-code-from tests");
        said.expect(code.into(), &["| 101", "| 130"]);
        assert_eq!(checkout.process("db"), "");
    }
}

#[test]
fn tests_that_were_cut_short_have_not_passed() {
    let tests = "tests: command: [sleep, '1000']";
    let checkout = Checkout::with(&[tests, "other: command: ['true']"]);
    let said = checkout.compose("up --exit-code-from tests");
    said.expect(143, &["other exited with code 0"]);
    let said = checkout.compose("up --exit-code-from other tests");
    said.expect(2, &["does not start"]);
}

#[test]
fn a_wait_returns_while_the_services_run() {
    let checkout = Checkout::with(&["web: command: [sh, -c, 'echo booted; exec sleep 1000']"]);
    checkout.compose("up --wait").expect(0, &["booted"]);
    assert_ne!(checkout.process("web"), "");
}

#[test]
fn a_restart_takes_the_services_that_ask_for_it_and_starts_no_inactive_one() {
    let follows = "depends_on: {db: {condition: service_started, restart: true}}";
    let checkout = Checkout::with(&[
        DB,
        &format!("web: command: [sleep, '1000'], {follows}"),
        "batch: command: [sleep, '1000'], depends_on: [db]",
        "debug: command: [sleep, '1000'], profiles: [debug]",
    ]);
    checkout.compose("--profile debug up -d").expect(0, &[]);
    checkout.compose("stop debug").expect(0, &[]);
    let web = checkout.process("web");
    let batch = checkout.process("batch");

    checkout.compose("restart --no-deps db").expect(0, &[]);
    assert_eq!(checkout.process("web"), web);
    checkout.compose("restart db").expect(0, &[]);
    assert_ne!(checkout.process("web"), web);
    assert_eq!(checkout.process("batch"), batch);

    checkout.compose("restart").expect(0, &[]);
    assert_eq!(checkout.process("debug"), "");
}

const WAITS: &str = "depends_on: {migrate: {condition: service_completed_successfully}}";

#[test]
fn a_run_starts_a_stopped_dependency_that_waits_for_a_job() {
    let checkout = Checkout::with(&[
        DB,
        "migrate: command: ['true'], depends_on: [db]",
        &format!("web: command: [sleep, '1000'], {WAITS}"),
        "tests: command: [echo, passed], depends_on: [web], profiles: [tests]",
    ]);
    checkout.compose("up -d").expect(0, &[]);
    checkout.compose("stop").expect(0, &[]);
    checkout.compose("run tests").expect(0, &["passed"]);
    assert_ne!(checkout.process("web"), "");
}

#[test]
fn a_failed_migration_shows_its_error() {
    let checkout = Checkout::with(&[
        "migrate: command: [sh, -c, 'echo no such column >&2; exit 3']",
        &format!("web: command: [sleep, '1000'], {WAITS}"),
    ]);
    checkout.compose("up -d").expect(1, &["| no such column"]);
}

#[test]
fn ctrl_c_ends_the_logs_and_not_the_services() {
    let checkout = Checkout::with(&[DB]);
    let mut command = checkout.command("up");
    let mut child = command.stderr(Stdio::piped()).spawn().expect("it starts");
    let mut notes = BufReader::new(child.stderr.take().expect("a pipe")).lines();
    assert!(notes.any(|line| line.expect("a line").starts_with("Ctrl-C")));
    until("the command ends", || {
        kill_process(Pid::from_child(&child), Signal::INT).expect("it is signalled");
        child.try_wait().expect("its state").is_some()
    });
    assert_ne!(checkout.process("db"), "");
}

#[test]
fn without_recreating_only_new_services_are_deployed() {
    let checkout = Checkout::with(&[DB]);
    checkout.compose("up -d").expect(0, &[]);
    let db = checkout.process("db");
    checkout.write(&[
        "db: command: [sleep, '2000']",
        "web: command: [sleep, '1000'], depends_on: [db]",
    ]);
    checkout.compose("up -d --no-recreate").expect(0, &[]);
    assert_eq!(checkout.process("db"), db);
    assert_ne!(checkout.process("web"), "");
}
