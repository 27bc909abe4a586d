//! Programs that exit: how a deploy reports failures, how the user continues, and where the last output is shown.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use crate::daemon::{Daemon, until};

/// A service that runs this script.
fn web(script: &str, more: &str) -> String {
    format!(
        "services:\n  web:\n    command: sh -c '{script}'\n    x-dunlin: {{runtime: process{more}}}\n"
    )
}

#[test]
fn a_program_that_fails_once_and_for_all_ends_the_deploy() {
    let daemon = Daemon::start("n1", &[]);
    let file = web("echo no such table; exit 3", "") + "    restart: \"no\"\n";
    let said = daemon.deploy(&file, &[]);
    said.expect(1, &["failed, exited with code 3: no such table"]);
}

#[test]
fn an_update_that_failed_goes_on_when_the_same_file_is_deployed_again() {
    let daemon = Daemon::start("n1", &[]);
    let folder = tempfile::tempdir().expect("a folder");
    fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).expect("all may read it");
    let needed = folder.path().join("needed");
    let update = web(&format!("cat {} && exec sleep 1000", needed.display()), "");
    let pausing = update.clone() + "    deploy: {update_config: {failure_action: pause}}\n";
    daemon
        .deploy(&web("exec sleep 1000", ""), &[])
        .expect(0, &[]);
    daemon.deploy(&update, &[]).expect(1, &["rolled back: web"]);
    daemon.deploy(&pausing, &[]).expect(1, &["rollout paused"]);
    fs::write(&needed, "").expect("it is written");
    daemon
        .deploy(&pausing, &[])
        .expect(0, &["web is up to date"]);
}

#[test]
fn the_logs_of_a_job_are_those_of_its_newest_run() {
    let daemon = Daemon::start("n1", &[]);
    let file = web("echo migrated", ", job: {}");
    daemon.deploy(&file, &[]).expect(0, &[]);
    daemon.ask(&["logs", "web"]).expect(0, &["migrated"]);
}

#[test]
fn an_update_is_no_success_while_its_node_may_go_back_for_lack_of_contact() {
    let first = Daemon::start("n1", &[]);
    let mut second = Daemon::start("n2", &["--join", &first.ticket()]);
    until("the nodes know each other", || first.sees(2));
    let version = |seconds: u32, monitor: &str| {
        web(&format!("exec sleep {seconds}"), "")
            + "    deploy:\n      placement: {constraints: [node.hostname == n1]}\n"
            + &format!("      update_config: {{monitor: {monitor}}}\n")
    };
    first.deploy(&version(1000, "1s"), &[]).expect(0, &[]);
    let update = || first.deploy(&version(1001, "5m"), &["--timeout", "2s"]);
    until("the new version runs", || update().code == Some(0));
    second.end();
    until("the node is alone", || first.sees(1));
    update().expect(4, &["has lost the others"]);
}

#[test]
fn a_deploy_does_not_undo_the_update_of_a_secret() {
    let daemon = Daemon::start("n1", &[]);
    let key = tempfile::NamedTempFile::new().expect("a file");
    let path = key.path().display().to_string();
    fs::write(&path, "leaked").expect("it is written");
    let file = web("exec sleep 1000", "")
        + &format!("    secrets: [key]\nsecrets: {{key: {{file: {path}}}}}\n");
    daemon.deploy(&file, &[]).expect(0, &[]);
    fs::write(&path, "new").expect("it is written");
    let listed = daemon.ask(&["secret", "ls", "--quiet"]).text;
    daemon
        .ask(&["secret", "update", listed.trim(), &path])
        .expect(0, &["deploys of default/p are refused until"]);
    fs::write(&path, "leaked").expect("it is written");
    daemon
        .deploy(&file, &[])
        .expect(6, &["--accept rotated-secret"]);
    for value in ["new", "newer"] {
        fs::write(&path, value).expect("it is written");
        daemon.deploy(&file, &[]).expect(0, &[]);
    }
}

#[test]
fn a_rollback_to_a_removed_secret_is_refused() {
    let daemon = Daemon::start("n1", &[]);
    let value = tempfile::NamedTempFile::new().expect("a file");
    fs::write(value.path(), "word").expect("it is written");
    let path = value.path().display().to_string();
    let create = |name: &str| {
        daemon
            .ask(&["secret", "create", name, &path])
            .expect(0, &[])
    };
    for name in ["old", "new"] {
        create(name);
        let file = web("exec sleep 1000", "")
            + &format!("    secrets: [{name}]\nsecrets: {{{name}: {{external: true}}}}\n");
        daemon.deploy(&file, &[]).expect(0, &[]);
    }
    daemon.ask(&["secret", "rm", "old"]).expect(0, &[]);
    daemon
        .ask(&["rollback", "web"])
        .expect(6, &["needs the secret default/old"]);
    create("old");
    daemon.ask(&["rollback", "web"]).expect(0, &[]);
}
