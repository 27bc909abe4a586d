//! Bind mounts with real daemons: a service stays with its files, whichever node gets the deploy and whichever node
//! dies.

use std::fs;

use crate::daemon::{Daemon, Said, until};

const COMPOSE: &str = "
name: p
services:
  db:
    command: [sh, -c, 'trap exit TERM; while :; do sleep 0.2; done']
    volumes: ['./data:/data']
    x-dunlin: {runtime: process}
";

#[test]
fn a_service_stays_with_its_files() {
    let one = Daemon::start("n1", &[]);
    let mut two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("compose.yaml");
    fs::write(&file, COMPOSE).expect("it is written");
    let file = file.display().to_string();
    let deploy = |daemon: &Daemon| daemon.ask(&["deploy", "--timeout", "60s", &file]);
    let runs_on = |daemon: &Daemon, node: &str| {
        let said = daemon.ask(&["ps", "--node", node]);
        said.text.contains("db.0") && said.text.contains("ready")
    };

    deploy(&two).expect(0, &["db stays on n2", "data"]);
    assert!(folder.path().join("data").is_dir(), "it is made");
    assert!(runs_on(&two, "n2"));
    // Deployed through another node, the service stays where it is and nothing changes.
    let again: Said = deploy(&one).expect(0, &[]);
    assert!(!again.text.contains("stays on"), "{}", again.text);
    assert!(runs_on(&one, "n2"));
    one.ask(&["inspect", "db"])
        .expect(0, &["Files:", "data on n2", "to move the service"]);

    two.end();
    until("the loss of its node", || {
        let nodes = one.ask(&["nodes"]).text;
        nodes.contains("down")
    });
    until("the reason why no node can run it", || {
        one.ask(&["explain", "db"])
            .text
            .contains("its files are on n2")
    });
    assert!(!runs_on(&one, "n1"));
    two.restart(|_| {}, &[]);
    until("its return", || runs_on(&one, "n2"));
}

/// Two boards flashed from one image have the same host name, and a host may be renamed.
#[test]
fn a_service_stays_with_its_files_whatever_their_host_is_called() {
    let mut one = Daemon::start("pi", &[]);
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("compose.yaml");
    let named =
        format!("{COMPOSE}    deploy: {{placement: {{constraints: [node.hostname == PI]}}}}\n");
    fs::write(&file, named).expect("it is written");
    let file = file.display().to_string();
    one.ask(&["deploy", "--timeout", "60s", &file])
        .expect(0, &[]);
    one.ask(&["plan", &file]).expect(0, &["unchanged"]);

    let two = Daemon::start("pi", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    one.end();
    until("the reason why no node can run it", || {
        let explained = two.ask(&["explain", "db"]).text;
        explained.contains("its files are on pi (") && explained.contains("start pi")
    });
    one.name = "attic".to_owned();
    one.restart(|_| {}, &[]);
    until("its return", || {
        let said = two.ask(&["ps", "--node", "ATTIC"]).text;
        said.contains("db.0") && said.contains("ready")
    });
    // The file's constraint now matches the other host, which has none of the files.
    two.ask(&["deploy", "--timeout", "60s", &file])
        .expect(6, &["are on attic (", "nothing was changed"]);
}
