//! Programs that exit: how a deploy reports failures, how the user continues, and where the last output is shown.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use crate::daemon::Daemon;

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
    daemon
        .deploy(&web("exec sleep 1000", ""), &[])
        .expect(0, &[]);
    daemon.deploy(&update, &[]).expect(1, &["rollout paused"]);
    fs::write(&needed, "").expect("it is written");
    daemon
        .deploy(&update, &[])
        .expect(0, &["web is up to date"]);
}

#[test]
fn the_logs_of_a_job_are_those_of_its_newest_run() {
    let daemon = Daemon::start("n1", &[]);
    let file = web("echo migrated", ", job: {}");
    daemon.deploy(&file, &[]).expect(0, &[]);
    daemon.ask(&["logs", "web"]).expect(0, &["migrated"]);
}
