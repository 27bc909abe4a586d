//! Commands that stop or remove something while a host is away. A killed daemon leaves its replicas running, as a host
//! does that has lost its network.

use std::fs;
use std::path::Path;

use crate::daemon::{Daemon, until};

/// It must outlive the daemons, whose replicas end only while it has their `.go` files.
fn folder() -> tempfile::TempDir {
    tempfile::tempdir().expect("a folder")
}

fn pair() -> (Daemon, Daemon) {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    (one, two)
}

/// A service on `n2` that notes its start and its end in `log`. After the stop signal it works until `log.go` exists.
fn service(name: &str, log: &Path, more: &str) -> String {
    let log = log.display();
    format!(
        "
  {name}:
    command: [bash, -c, 'trap \"until test -e {log}.go; do sleep 0.1; done; echo {name} ends >> {log}; exit\" TERM;
      echo {name} starts >> {log}; while :; do sleep 0.1; done']
    stop_grace_period: 2m
    deploy: {{placement: {{constraints: [node.hostname == n2]}}}}
    x-dunlin: {{runtime: process}}
    {more}"
    )
}

fn database(name: &str, log: &Path) -> String {
    let service = service(name, log, "volumes: ['data:/data']");
    format!("volumes: {{data: {{}}}}\nservices:{service}")
}

fn logged(log: &Path) -> String {
    fs::read_to_string(log).unwrap_or_default()
}

fn let_end(log: &Path) {
    fs::write(log.with_extension("go"), "").expect("it is written");
}

#[test]
fn commands_succeed_without_an_absent_host_which_follows_when_it_returns() {
    let (folder, (one, mut two)) = (folder(), pair());
    let log = folder.path().join("log");
    let_end(&log);
    let others = ["stopped", "scaled", "removed"].map(|name| service(name, &log, ""));
    let file = database("db", &log) + &others.concat();
    one.deploy(&file, &[]).expect(0, &[]);
    one.ask(&[
        "run",
        "--name",
        "bystander",
        "--constraint",
        "node.hostname==n2",
        "--",
        "sleep",
        "1000",
    ])
    .expect(0, &[]);
    two.end();

    // The first command begins before the loss is noticed.
    let note = |name, fate| {
        format!(
            "n2 does not answer: default/{name}.0 may still run there, and is {fate} when n2 is back"
        )
    };
    one.ask(&["scale", "scaled=0"])
        .expect(0, &[&note("scaled", "stopped")]);
    one.ask(&["stop", "stopped"])
        .expect(0, &[&note("stopped", "stopped")]);
    one.ask(&["rm", "removed"])
        .expect(0, &[&note("removed", "stopped and removed")]);
    let kept = "the data of default/p_data stays there";
    one.ask(&["stop", "db"]).expect(0, &[kept]);
    one.ask(&["down", "p"])
        .expect(0, &[&note("db", "stopped and removed"), kept]);
    let again = one.ask(&["down", "p"]).text;
    assert!(
        again.contains(&note("db", "stopped and removed")) && !again.contains("bystander"),
        "{again}"
    );
    let with_data = ["down", "p", "--volumes", "--yes"];
    one.ask(&with_data).expect(
        3,
        &["p_data is still on n2", "dunlin volume rm default/p_data"],
    );
    assert!(!logged(&log).contains("ends"), "{}", logged(&log));

    two.restart(|_| {}, &[]);
    until("only the other service to remain", || {
        one.sees(2) && one.ask(&["ps", "-q"]).text.trim() == "bystander.0"
    });
    let ends = logged(&log);
    assert_eq!(ends.matches("starts").count(), 4, "{ends}");
    assert_eq!(ends.matches("ends").count(), 4, "{ends}");
    one.ask(&with_data)
        .expect(0, &["removed volume default/p_data"]);
}

#[test]
fn a_cancelled_run_on_an_absent_host_is_named() {
    let (one, mut two) = pair();
    let file = "
services:
  batch: &job
    command: sleep 1000
    deploy: {mode: replicated-job, placement: {constraints: [node.hostname == n2]}}
    x-dunlin: {runtime: process}
  other: *job
";
    one.deploy(file, &["--detach"]).expect(0, &[]);
    until("both runs to start", || {
        one.ask(&["ps"]).text.matches(" ready ").count() == 2
    });
    let listed = one.ask(&["job", "ls", "other"]).text;
    let mut words = listed.split_whitespace();
    let run = words.find(|word| word.starts_with("rev-")).expect("a run");
    two.end();
    until("n2 to be missed", || one.sees(1));
    one.ask(&["stop", "batch"])
        .expect(0, &["n2 does not answer: default/batch"]);
    one.ask(&["job", "cancel", "other", run])
        .expect(0, &["n2 does not answer: default/other"]);
}

#[test]
fn a_stop_fails_on_a_node_that_is_cut_off() {
    let (folder, (one, mut two)) = (folder(), pair());
    let mut three = Daemon::start("n3", &["--join", &one.ticket()]);
    until("a cluster of three", || one.sees(3));
    let file = database("db", &folder.path().join("log"));
    one.deploy(&file, &[]).expect(0, &[]);
    let local = ["--constraint", "node.hostname==n1", "--", "sleep", "999"];
    one.ask(&[&["run", "--name", "local"][..], &local].concat())
        .expect(0, &[]);
    three.end();
    two.end();
    until("both to be marked down", || {
        one.ask(&["nodes"]).text.matches(" down ").count() == 2
    });
    one.ask(&["stop", "db"])
        .expect(3, &["n2 does not answer", "fewer than half"]);
    // The node can end its own replicas, but the others may have started more.
    for verb in ["stop", "rm"] {
        one.ask(&[verb, "local"]).expect(0, &["fewer than half"]);
    }
}

/// Replaces `db` with `pg` while their host is away. The host then gets both changes at once.
fn replace_while_away(replace: impl FnOnce(&Daemon, &str)) {
    let (folder, (one, mut two)) = (folder(), pair());
    let log = folder.path().join("log");
    one.deploy(&database("db", &log), &[]).expect(0, &[]);
    two.end();
    replace(&one, &database("pg", &log));
    two.restart(|_| {}, &[]);
    until("the successor to reach the host", || {
        logged(&log).contains("pg")
            || one
                .ask(&["ps", "--json"])
                .text
                .contains("default/db has ended")
    });
    let_end(&log);
    until("the successor to start", || logged(&log).contains("pg"));
    assert_eq!(logged(&log), "db starts\ndb ends\npg starts\n");
}

#[test]
fn a_returned_host_ends_a_renamed_service_before_it_starts_the_successor() {
    replace_while_away(|one, file| {
        one.deploy(file, &["--detach"])
            .expect(0, &["n2 does not answer: default/db.0 may still run there"]);
    });
}

#[test]
fn a_returned_host_ends_a_removed_service_before_another_gets_its_data() {
    replace_while_away(|one, file| {
        one.ask(&["down", "p"]).expect(0, &[]);
        one.deploy(file, &["--detach"]).expect(0, &[]);
    });
}

#[test]
fn a_service_restarts_beside_an_ending_one_with_which_it_has_shared_data() {
    let (folder, one) = (folder(), Daemon::start("n2", &[]));
    let [slow, quick] = ["slow", "quick"].map(|name| folder.path().join(name));
    let_end(&quick);
    let file = database("worker", &slow) + &service("web", &quick, "volumes: ['data:/data']");
    one.deploy(&file, &[]).expect(0, &[]);
    one.ask(&["stop", "--detach", "worker"]).expect(0, &[]);
    one.ask(&["stop", "web"]).expect(0, &[]);
    one.ask(&["start", "--timeout", "1m", "web"]).expect(0, &[]);
    assert_eq!(logged(&slow), "worker starts\n");
    let_end(&slow);
}
