//! Operations of several steps finish or are undone when the command line or the daemon ends in their middle.

use std::fs;
use std::io::Read as _;
use std::process::Stdio;

use tempfile::TempDir;

use crate::daemon::{Daemon, base, until};

/// `NAME` stops only once the file `go` exists.
const COMPOSE: &str = "
name: p
services:
  NAME:
    command: [sh, -c, 'cd HERE; trap \"touch stopping; until [ -e go ]; do sleep 0.05; done; echo end NAME >> log; exit\" TERM; echo start NAME >> log; while :; do sleep 0.05; done']
    volumes: ['data:/data']
    depends_on: [db]
    stop_grace_period: 5m
    x-dunlin: {runtime: process}
  db:
    command: [sleep, '1000']
    x-dunlin: {runtime: process}
volumes: {data: {}}
";

struct Project {
    node: Daemon,
    folder: TempDir,
}

impl Project {
    fn deployed() -> Self {
        let project = Self {
            node: Daemon::start("n1", &[]),
            folder: tempfile::tempdir().expect("a folder"),
        };
        project
            .node
            .ask(&["deploy", &project.file("old")])
            .expect(0, &[]);
        project.logs("start old\n");
        project
    }

    fn file(&self, name: &str) -> String {
        let here = self.folder.path().display().to_string();
        let file = format!("{here}/compose.yaml");
        fs::write(&file, COMPOSE.replace("NAME", name).replace("HERE", &here))
            .expect("it is written");
        file
    }

    /// Kills the command while the service stops.
    fn interrupt(&self, words: &[&str]) {
        let mut command = base(&[&["-H", &self.node.host()], words].concat());
        let mut child = command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("it starts");
        until("the stop signal", || {
            self.folder.path().join("stopping").exists()
        });
        child.kill().expect("it runs");
        child.wait().expect("it ends");
    }

    fn other_node(&self) -> Daemon {
        let other = Daemon::start("n2", &["--join", &self.node.ticket_for("admin")]);
        until("the other node's state", || {
            other.sees(2) && other.ask(&["volume", "ls"]).text.contains("p/old")
        });
        other
    }

    fn let_it_stop(&self) {
        fs::write(self.folder.path().join("go"), "").expect("it is written");
    }

    fn logs(&self, expected: &str) {
        until(expected, || {
            fs::read_to_string(self.folder.path().join("log")).is_ok_and(|log| log == expected)
        });
    }

    fn ends_with(&self, services: &[&str]) {
        let records = self.node.directory.join("operations");
        until("the operation's end", || {
            fs::read_dir(&records).is_ok_and(|files| files.count() == 0)
                && self
                    .node
                    .ask(&["ls", "-q"])
                    .text
                    .lines()
                    .eq(services.iter().copied())
        });
    }
}

#[test]
fn a_rename_finishes_without_its_command() {
    let project = Project::deployed();
    project.interrupt(&["deploy", "--remove-orphans", &project.file("new")]);
    project.let_it_stop();
    project.logs("start old\nend old\nstart new\n");
    project.ends_with(&["db", "new"]);
}

#[test]
fn a_repeated_rename_does_not_overtake_the_first() {
    let project = Project::deployed();
    let file = project.file("new");
    project.interrupt(&["deploy", &file]);
    let mut again = base(&["-H", &project.node.host(), "deploy", &file]);
    let mut again = again
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    // Its first note shows that it has decided on the state in the middle of the first.
    again
        .stderr
        .as_mut()
        .expect("a pipe")
        .read_exact(&mut [0])
        .expect("a note");
    project.let_it_stop();
    let ended = again.wait_with_output().expect("it ends");
    assert!(ended.status.success(), "{ended:?}");
    project.logs("start old\nend old\nstart new\n");
}

#[test]
fn the_next_daemon_undoes_a_rename() {
    let mut project = Project::deployed();
    project.interrupt(&["deploy", &project.file("new")]);
    project.node.restart(|_| {}, &[]);
    project.let_it_stop();
    project.logs("start old\nend old\nstart old\n");
    project.ends_with(&["db", "old"]);
    until("the event", || {
        project.node.ask(&["events"]).text.contains("it is undone")
    });
}

#[test]
fn the_next_daemon_finishes_a_removal() {
    let mut project = Project::deployed();
    project.interrupt(&["down", "p", "--volumes", "--yes"]);
    project.node.upgrade(&[]);
    project.node.ask(&["ls", "-q"]).expect(0, &["db"]);
    project.let_it_stop();
    project.ends_with(&[]);
    let volumes = project.node.ask(&["volume", "ls"]).text;
    assert!(!volumes.contains("p_data"), "{volumes}");
}

/// Gives the records the fields that release 0.3 has written.
fn as_released(directory: &std::path::Path) {
    const FIELDS: [&str; 7] = [
        "stops",
        "copies",
        "known",
        "request",
        "stages",
        "written",
        "revisions",
    ];
    for file in fs::read_dir(directory.join("operations")).expect("a journal") {
        let file = file.expect("a record").path();
        let mut record: serde_json::Value =
            serde_json::from_slice(&fs::read(&file).expect("it is read")).expect("it is JSON");
        record
            .as_object_mut()
            .expect("an object")
            .remove("kind")
            .expect("a kind");
        record["work"]
            .as_object_mut()
            .expect("an object")
            .retain(|name, _| FIELDS.contains(&name.as_str()));
        fs::write(file, record.to_string()).expect("it is written");
    }
}

#[test]
fn records_with_only_the_first_fields_open() {
    let mut project = Project::deployed();
    project.interrupt(&["deploy", &project.file("new")]);
    project.node.restart(as_released, &[]);
    project.let_it_stop();
    project.logs("start old\nend old\nstart old\n");
    project.ends_with(&["db", "old"]);
    for name in ["go", "stopping"] {
        fs::remove_file(project.folder.path().join(name)).expect("it is removed");
    }
    project.interrupt(&["down", "p"]);
    project.node.restart(as_released, &[]);
    project.let_it_stop();
    project.ends_with(&[]);
}

#[test]
fn every_node_lists_an_unfinished_command() {
    let mut project = Project::deployed();
    let other = project.other_node();
    project.interrupt(&["down", "p"]);
    let shows = |text: &str| until(text, || other.ask(&["status"]).text.contains(text));
    shows("Unfinished: the teardown of p/db, p/old, under way on n1.");
    project.node.end();
    shows("is half done, and its node n1 does not answer");
    project.node.restart(|_| {}, &[]);
    project.let_it_stop();
    project.ends_with(&[]);
    until("an empty list", || {
        !other.ask(&["status"]).text.contains("Unfinished")
    });
}

#[test]
fn a_renamed_service_comes_back_if_its_successor_fails() {
    let project = Project::deployed();
    project.let_it_stop();
    let file = project.file("new");
    let broken = fs::read_to_string(&file)
        .expect("it is read")
        .replace("[sh, -c,", "[/no/such/program, -c,");
    fs::write(&file, broken).expect("it is written");
    project
        .node
        .ask(&["deploy", "--remove-orphans", &file])
        .expect(6, &["p/old runs again in its place"]);
    project.logs("start old\nend old\nstart old\n");
    project.ends_with(&["db", "old"]);
}

#[test]
fn a_service_outlasts_two_failed_renames() {
    let project = Project::deployed();
    project.let_it_stop();
    let deploy = |name: &str, more: &[&str]| {
        let file = project.file(name);
        let broken = fs::read_to_string(&file)
            .expect("it is read")
            .replace("[sh, -c,", "[sh, -c, 'exit 1',");
        fs::write(&file, broken).expect("it is written");
        project
            .node
            .ask(&[&["deploy", "--remove-orphans", &file], more].concat())
    };
    deploy("second", &["--detach"]).expect(0, &[]);
    deploy("third", &[]).expect(6, &["p/third does not work"]);
    project.logs("start old\nend old\nstart old\n");
    project.ends_with(&["db", "old"]);
}

#[test]
fn a_later_deploy_ends_a_removal() {
    let project = Project::deployed();
    project.interrupt(&["down", "p", "--volumes", "--yes"]);
    project
        .node
        .ask(&["deploy", "-d", &project.file("old")])
        .expect(0, &[]);
    project.let_it_stop();
    project.ends_with(&["db", "old"]);
    project.node.ask(&["volume", "ls"]).expect(0, &["p_data"]);
}

#[test]
fn a_restart_undoes_no_deploy() {
    let node = Daemon::start("n1", &[]);
    let deploy = |version: u32| {
        node.deploy(
            &format!("services: {{web: {{image: 'x:{version}', deploy: {{replicas: 0}}}}}}"),
            &["-d"],
        )
    };
    deploy(0).expect(0, &[]);
    for version in 1..10 {
        std::thread::scope(|scope| {
            scope.spawn(|| node.ask(&["restart", "-d", "web"]).expect(0, &[]));
            deploy(version).expect(0, &[]);
        });
        node.ask(&["ls"]).expect(0, &[&format!("x:{version}")]);
    }
}

#[test]
fn a_deploy_on_another_node_ends_a_removal() {
    let project = Project::deployed();
    let other = project.other_node();
    project.interrupt(&["down", "p", "--volumes", "--yes"]);
    until("the removal's arrival", || {
        !other.ask(&["ls"]).text.contains("old")
    });
    other
        .ask(&["deploy", "-d", &project.file("old")])
        .expect(0, &[]);
    project.ends_with(&["db", "old"]);
    project.let_it_stop();
}

#[test]
fn a_node_that_was_away_removes_no_volume() {
    let mut project = Project::deployed();
    let _other = project.other_node();
    project.interrupt(&["down", "p", "--volumes", "--yes"]);
    project.node.upgrade(&[]);
    project.let_it_stop();
    project.ends_with(&[]);
    project.node.ask(&["volume", "ls"]).expect(0, &["p_data"]);
}

#[test]
fn a_new_service_waits_for_the_removed_writer_of_its_volume() {
    let project = Project::deployed();
    project.node.ask(&["down", "-d", "p"]).expect(0, &[]);
    let file = project.file("new");
    let early = project.node.ask(&["deploy", &file]);
    assert!(
        early.text.contains("'p/old' still writes"),
        "{}",
        early.text
    );
    project.let_it_stop();
    project.node.ask(&["deploy", &file]).expect(0, &[]);
    project.logs("start old\nend old\nstart new\n");
}

#[test]
fn a_rename_never_uses_the_copy_of_an_earlier_one() {
    let node = Daemon::start("n1", &[]);
    let deploy = |name: &str| {
        node.deploy(&format!("services: {{{name}: {{command: [sleep, '1000'], volumes: ['data:/data'], x-dunlin: {{runtime: process}}}}}}\nvolumes: {{data: {{x-dunlin: {{scope: replica}}}}}}"), &["--remove-orphans"])
    };
    deploy("old").expect(0, &[]);
    deploy("new").expect(0, &["copied"]);
    deploy("old").expect(6, &["has data already", "volume rm default/p_data@old.0"]);
}

#[test]
fn the_old_name_never_runs_beside_the_new_one() {
    let project = Project::deployed();
    project.let_it_stop();
    project
        .node
        .ask(&["deploy", &project.file("new")])
        .expect(0, &[]);
    for words in [["start", "p/old"], ["restart", "p"]] {
        project.node.ask(&words).expect(6, &["both would write"]);
    }
    project
        .node
        .ask(&["scale", "p/old=1"])
        .expect(0, &["stays stopped"]);
    project.logs("start old\nend old\nstart new\n");
    project
        .node
        .ask(&["deploy", &project.file("old")])
        .expect(0, &[]);
    project.logs("start old\nend old\nstart new\nend new\nstart old\n");
}
