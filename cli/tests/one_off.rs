//! `dunlin compose run` follows the file or else the deployed service, and has the streams of a command. The other verbs
//! select dependencies.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::daemon::{Daemon, Said, base, said, until};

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
    let text = version.map(|version| COMPOSE.replace("$N", &version.to_string()));
    with_text(node, text.as_deref(), words)
}

fn with_text(node: &Daemon, text: Option<&str>, words: &[&str]) -> Said {
    let folder = tempfile::tempdir().expect("a folder");
    if let Some(text) = text {
        fs::write(folder.path().join("compose.yaml"), text).expect("it is written");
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
    with(&node, Some(3), &PRINT).expect(0, &["v3"]);
    let inactive = COMPOSE.replace("depends_on: [db]", "profiles: [tools]");
    with_text(&node, Some(&inactive.replace("$N", "4")), &PRINT).expect(0, &["v4"]);
    // A checkout without its `.env` has no value for `$N`.
    with_text(&node, Some(COMPOSE), &PRINT).expect(0, &["v2", "the deployed value of VERSION"]);
    let with_env_file = COMPOSE.replace("depends_on: [db]", "env_file: .env");
    with_text(&node, Some(&with_env_file), &PRINT).expect(0, &["v2", "like the deployed web"]);
    let with_secret = COMPOSE.replace("depends_on: [db]", "secrets: [key]");
    let with_secret = with_secret.replace("$N", "3") + "secrets: {key: {file: key.txt}}";
    with_text(&node, Some(&with_secret), &PRINT).expect(0, &["v2", "like the deployed web"]);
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

#[test]
fn a_run_updates_no_dependency_that_keeps_running() {
    let node = Daemon::start("n1", &[]);
    with(&node, Some(1), &["deploy"]).expect(0, &[]);
    let changed = COMPOSE.replace("$N", "2");
    let changed = changed.replace("  db:\n", "  db:\n    environment: {NEW: 1}\n");
    let refused = with_text(&node, Some(&changed), &PRINT);
    assert!(refused.code != Some(0) && refused.text.contains("compose up -d db"));
    let leaving = [
        "compose",
        "run",
        "--no-recreate",
        "web",
        "printenv",
        "VERSION",
    ];
    with_text(&node, Some(&changed), &leaving).expect(0, &["v2"]);
    node.ask(&["exec", "p/db", "printenv", "NEW"])
        .expect(1, &[]);
}

#[test]
fn a_job_that_the_service_waits_for_is_brought_up_to_date_first() {
    let node = Daemon::start("n1", &[]);
    let folder = tempfile::tempdir().expect("a folder");
    let schema = folder.path().join("schema").display().to_string();
    let file = |version: &str| {
        let awaiting = "depends_on: {migrate: {condition: service_completed_successfully}}";
        let job = format!("command: [sh, -c, 'echo {version} >{schema}']");
        let text = COMPOSE
            .replace("$N", "1")
            .replace("depends_on: [db]", awaiting);
        format!("{text}  migrate: {{{job}, x-dunlin: {{runtime: process}}}}")
    };
    with_text(&node, Some(&file("first")), &["deploy"]).expect(0, &[]);
    let read = ["compose", "run", "web", "cat", &schema];
    with_text(&node, Some(&file("second")), &read).expect(0, &["second"]);
}

fn begin(node: &Daemon, flags: &[&str], script: &str) -> Child {
    let run = ["-H", &node.host(), "compose", "-p", "p", "run"];
    let mut command = base(&[&run[..], flags, &["web", "sh", "-c", script]].concat());
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.spawn().expect("it starts")
}

fn first_line(child: &mut Child) -> String {
    let mut line = String::new();
    let mut output = BufReader::new(child.stdout.as_mut().expect("a pipe"));
    output.read_line(&mut line).expect("a line");
    line
}

#[test]
fn a_process_gets_the_input_and_gives_its_bytes_and_its_exit_code() {
    let node = Daemon::start("n1", &[]);
    with(&node, Some(1), &["deploy"]).expect(0, &[]);
    // Starting the dependency must print nothing to standard output.
    node.ask(&["stop", "p"]).expect(0, &[]);
    let dump: Vec<u8> = (0..=250).cycle().take(12 << 20).collect();
    let mut child = begin(&node, &[], "cat; echo apart >&2; exit 7");
    let mut input = child.stdin.take().expect("a pipe");
    let ended = std::thread::scope(|scope| {
        let dump = &dump;
        scope.spawn(move || input.write_all(dump).expect("it is read"));
        child.wait_with_output().expect("it ends")
    });
    let error = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(7), "{error}");
    assert!(error.ends_with("apart\n"), "{error}");
    assert!(ended.stdout == dump, "{} bytes", ended.stdout.len());
    assert!(!node.ask(&["ls"]).text.contains("-run-"));

    let on_terminal = ["-t", "--interactive=false"];
    let mut child = begin(&node, &on_terminal, "stty size </dev/tty");
    assert_eq!(first_line(&mut child), "24 80\r\n");
    assert!(child.wait().expect("it ends").success());
}

#[test]
fn a_process_gets_signals_and_ends_with_its_stream() {
    let mut node = Daemon::start("n1", &[]);
    with(&node, Some(1), &["deploy"]).expect(0, &[]);
    let script = "trap 'exit 3' INT; trap 'exit 0' TERM; echo $$; while :; do sleep 0.1; done";
    let mut child = begin(&node, &[], script);
    first_line(&mut child);
    kill_process(Pid::from_child(&child), Signal::INT).expect("it runs");
    assert_eq!(child.wait().expect("it ends").code(), Some(3));

    let is_gone = |pid: &str| !fs::exists(format!("/proc/{}", pid.trim())).expect("procfs");
    let mut child = begin(&node, &[], script);
    let program = first_line(&mut child);
    child.kill().expect("it runs");
    child.wait().expect("it ends");
    until("the program's end", || is_gone(&program));

    let mut child = begin(&node, &[], script);
    let program = first_line(&mut child);
    node.restart(|_| {}, &[]);
    assert!(!child.wait().expect("it ends").success());
    until("the program's end", || is_gone(&program));
}
