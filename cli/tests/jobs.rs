//! Jobs with real daemons and processes: their outputs reach the services that wait for them.

use std::fs;
use std::path::Path;

use crate::daemon::{Daemon, end_supervisors, until};

fn example() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/jobs/compose.yaml");
    fs::read_to_string(path).expect("the example")
}

fn cluster() -> [Daemon; 3] {
    let one = Daemon::start("n1", &[]);
    let [two, three] = ["n2", "n3"].map(|name| Daemon::start(name, &["--join", &one.ticket()]));
    until("a cluster of three", || {
        one.sees(3) && two.sees(3) && three.sees(3)
    });
    [one, two, three]
}

/// Whether the service's logs contain the words at least this often.
fn says(daemon: &Daemon, service: &str, words: &str, times: usize) -> bool {
    daemon.ask(&["logs", service]).text.matches(words).count() >= times
}

#[test]
fn dependents_get_the_outputs_of_jobs_also_when_their_node_is_gone() {
    let [one, mut two, mut three] = cluster();
    one.deploy(&example(), &["--timeout", "60s"]).expect(0, &[]);
    until("both replicas to say it", || {
        says(&one, "web", "serving 33", 2)
    });
    one.ask(&["job", "ls", "count"])
        .expect(0, &["succeeded", "3/3", "Outputs of rev-", "PART_2=21"]);
    two.ask(&["job", "ls", "add"]).expect(0, &["TOTAL=33"]);
    one.ask(&["inspect", "add"]).expect(0, &["TOTAL=33"]);
    // Two of three nodes go down, and with them the claims of the parts that they ran.
    three.end();
    two.end();
    one.ask(&["scale", "web=3"]).expect(0, &[]);
    until("a third that was never there", || {
        says(&one, "web", "serving 33", 3)
    });
}

#[test]
fn outputs_that_make_no_sense_fail_the_run_and_say_why() {
    let one = Daemon::start("n1", &[]);
    let file = "
services:
  job:
    command: [sh, -c, 'echo \"version 1\" >> $$DUNLIN_OUTPUT']
    x-dunlin: {runtime: process, job: {retries: 0}}
";
    let why = "slot 0 has written invalid outputs: line 1 is not NAME=value";
    one.deploy(file, &["--timeout", "60s"]).expect(1, &[why]);
    one.ask(&["job", "ls", "job"])
        .expect(0, &["failed", "line 1"]);
}

/// The host of a part loses power. The other nodes leave the slot alone and wait. When the host is back and does not
/// know how far the part got, the run fails. Nothing is started a second time.
#[test]
fn a_part_that_must_not_be_begun_twice_is_not_when_its_host_dies() {
    let mut daemons = cluster();
    let listed = daemons[0].ask(&["nodes", "--json"]).text;
    let nodes: Vec<serde_json::Value> = serde_json::from_str(&listed).expect("a list");
    let ids: Vec<&str> = nodes
        .iter()
        .filter_map(|node| node["id"].as_str())
        .collect();
    let home = tempfile::tempdir().expect("a directory");
    let diary = home.path().join("diary");
    let file = format!(
        "
services:
  pay:
    command: [sh, -c, 'echo $$DUNLIN_NODE >> {diary}; exec sleep 3600']
    x-dunlin:
      runtime: process
      job: {{retries: 0}}
      singleton: {{voters: [{}]}}
",
        ids.join(", "),
        diary = diary.display()
    );
    daemons[0].deploy(&file, &["--detach"]).expect(0, &[]);
    let begun = || fs::read_to_string(&diary).unwrap_or_default();
    until("the part to begin", || begun().ends_with('\n'));
    let once = begun();
    let is_holder = |daemon: &Daemon| daemon.name == once.trim();
    let holder = daemons.iter().position(is_holder).expect("one runs it");
    daemons[holder].end();
    end_supervisors(&daemons[holder].directory);
    let other = (holder + 1) % daemons.len();
    let waits = "its result is not known yet";
    until("another node to wait for it", || {
        let said = daemons[other].ask(&["ps"]).text;
        println!("{said}");
        said.contains(waits)
    });
    daemons[holder].restart(|_| {}, &[]);
    until("the run to have failed", || {
        let runs = daemons[other].ask(&["job", "ls", "pay"]).text;
        println!("{runs}");
        runs.contains("failed")
    });
    assert_eq!(begun(), once);
}

#[test]
fn a_stopped_project_has_no_scheduled_runs() {
    let node = Daemon::start("n1", &[]);
    let file = "
services:
  db: {command: [sleep, '1000'], x-dunlin: {runtime: process}}
  dump: {command: ['true'], x-dunlin: {runtime: process, schedule: '0 3 * * *'}}
  migrate: {command: ['true'], x-dunlin: {runtime: process, job: {}}}";
    node.deploy(file, &[]).expect(0, &[]);
    let said = node.ask(&["stop", "p"]).expect(0, &["db", "dump"]);
    assert!(!said.text.contains("migrate"), "{said:?}");
    node.ask(&["job", "run", "dump"]).expect(6, &["is stopped"]);
    node.ask(&["restart", "p"])
        .expect(0, &["dump stays paused"]);
    node.ask(&["start", "p"]).expect(0, &[]);
    node.ask(&["job", "run", "dump"]).expect(0, &[]);
    node.ask(&["job", "run", "default/dumb"])
        .expect(5, &["dumb"]);
}
