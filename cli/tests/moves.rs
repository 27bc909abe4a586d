//! A service with a volume moves between real daemons.

use std::fs;
use std::path::Path;

use dunlin_api::{Volume, VolumeMoved};

use crate::daemon::{Daemon, until};

const COMPOSE: &str = "
services:
  db:
    command: [sh, -c, 'cd $$DUNLIN_VOLUME_P_DATA; trap exit TERM; while :; do echo $$DUNLIN_NODE >> log; sleep 0.1; done']
    volumes: ['data:/data']
    x-dunlin:
      runtime: process
      # Its finished run mounts the volume too, and must not keep it in place.
      hooks: {pre_deploy: {command: 'true'}}
  reader:
    command: [sleep, '1000']
    volumes: ['data:/data:ro']
    x-dunlin:
      runtime: process
volumes:
  data:
";

const VOLUME: &str = "p_data";

fn log(daemon: &Daemon) -> String {
    let path = Path::new(&daemon.directory).join("volumes/default/p_data/log");
    fs::read_to_string(path).unwrap_or_default()
}

fn runs_on(daemon: &Daemon, node: &str) -> bool {
    let listed = daemon.ask(&["ps", "--node", node]).text;
    listed.matches("ready").count() == 2
}

fn copies(daemon: &Daemon) -> Vec<(String, bool)> {
    let listed = daemon.ask(&["--json", "volume", "ls"]).expect(0, &[]);
    let volumes: Vec<Volume> = serde_json::from_str(&listed.text).expect("volumes");
    let copies = volumes.into_iter().flat_map(|volume| volume.copies);
    copies.map(|copy| (copy.node_name, copy.counts)).collect()
}

#[test]
fn a_service_moves_with_its_data_and_back() {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    one.ask(&["cordon", "n2"]).expect(0, &[]);
    one.deploy(COMPOSE, &["--timeout", "60s"]).expect(0, &[]);
    until("the first words", || log(&one).contains("n1"));
    let to = |node: &str| one.ask(&["volume", "move", VOLUME, "--node", node]);
    to("n1").expect(6, &["is on n1 already"]);
    to("n9").expect(5, &["n9"]);
    to("n2").expect(6, &["cannot run on n2"]);
    assert!(runs_on(&one, "n1"), "it goes on");
    one.ask(&["uncordon", "n2"]).expect(0, &[]);

    let moved = one.ask(&["--json", "volume", "move", VOLUME, "--node", "n2"]);
    let moved: VolumeMoved = serde_json::from_str(&moved.expect(0, &[]).text).expect("an answer");
    assert!(moved.is_ready && moved.paused_ms < 20_000, "{moved:?}");
    assert_eq!((moved.volumes.len(), moved.services.len()), (1, 2));
    assert!(runs_on(&one, "n2"));
    let left = log(&one);
    until("its words on the other node", || {
        log(&two).starts_with(&left) && log(&two).ends_with("n2\n")
    });
    assert!(!left.contains("n2"), "nothing writes to the old data");
    assert_eq!(copies(&one), [("n2".into(), true), ("n1".into(), false)]);

    // The old copy does not block the move, and only the differences are sent.
    to("n1").expect(0, &["moved to n1", "run on n1"]);
    until("all words", || {
        log(&one).contains("n2") && log(&one).ends_with("n1\n")
    });
    one.ask(&["volume", "rm", "--node", "n2", VOLUME])
        .expect(0, &["removed from n2"]);
}

#[test]
fn a_drain_passes_over_older_data_and_explain_offers_what_the_move_left() {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    for node in ["n2", "n1"] {
        one.ask(&["volume", "create", VOLUME, "--force", "--node", node])
            .expect(0, &[]);
        until("word of the volume", || {
            copies(&one).first() == Some(&(node.to_owned(), true))
        });
    }
    one.deploy(COMPOSE, &["--timeout", "60s"]).expect(0, &[]);
    one.ask(&["drain", "n1", "--timeout", "3s"]).expect(4, &[]);
    let obstacle = "the drain of n1 cannot move default/p_data: n2 has other data";
    until("the obstacle", || {
        one.ask(&["status"]).text.contains(obstacle)
    });
    one.ask(&["drain", "n1", "--timeout", "1s"])
        .expect(4, &[obstacle, "dunlin volume history"]);
    let mut three = Daemon::start("n3", &["--join", &one.ticket()]);
    // After an attempt with n2, the next one would wait for a minute.
    one.ask(&["drain", "n1", "--timeout", "40s"]).expect(0, &[]);
    until("the services on n3", || runs_on(&one, "n3"));
    assert!(!one.ask(&["events"]).text.contains("data stays on"));

    three.end();
    let promote = ["volume", "promote", "default/p_data", "--node", "n1"];
    until("the offer", || {
        let why = one.ask(&["explain", "db"]).text;
        why.contains("n1 still has the data") && why.contains(&promote.join(" "))
    });
    one.ask(&["uncordon", "n1"]).expect(0, &[]);
    one.ask(&promote).expect(0, &["in use again"]);
    until("the services on n1", || runs_on(&one, "n1"));
}

#[test]
fn a_run_that_waits_for_a_drained_node_follows_its_data() {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    one.ask(&["cordon", "n2"]).expect(0, &[]);
    let job = "
services:
  dump:
    command: [sh, -c, 'echo $$DUNLIN_NODE >> $$DUNLIN_VOLUME_P_DATA/log']
    volumes: ['data:/data']
    x-dunlin: {runtime: process, job: {manual: true}}
volumes: {data: {}}";
    one.deploy(job, &[]).expect(0, &[]);
    one.ask(&["job", "run", "dump"]).expect(0, &[]);
    one.ask(&["uncordon", "n2"]).expect(0, &[]);
    one.ask(&["drain", "n1"]).expect(0, &["dunlin volume move"]);
    one.ask(&["job", "run", "--detach", "dump"]).expect(0, &[]);
    until("the run waits", || {
        one.ask(&["status"]).text.contains("its run waits")
    });
    one.ask(&["volume", "move", VOLUME, "--node", "n2"])
        .expect(0, &[]);
    until("the run on n2", || log(&two) == "n1\nn2\n");
}

/// `db` has moved from n1 to n2 with an anonymous volume, and n1 has its standby copy.
fn moved_with_an_anonymous_volume() -> (Daemon, Daemon) {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    let file = "
services:
  db: {command: [sleep, '1000'], volumes: ['data:/data', /config], x-dunlin: {runtime: process}}
volumes: {data: {x-dunlin: {standby: {every: 5s}}}}";
    one.ask(&["cordon", "n2"]).expect(0, &[]);
    one.deploy(file, &["--detach"]).expect(0, &[]);
    until("the replica", || one.ask(&["ls"]).text.contains("1/1"));
    one.ask(&["uncordon", "n2"]).expect(0, &[]);
    one.ask(&["volume", "move", VOLUME, "--node", "n2"])
        .expect(0, &["anonymous.config"]);
    until_copied(&one, "n1");
    (one, two)
}

fn until_copied(at: &Daemon, node: &str) {
    until("a standby copy", || {
        let (listed, node) = (at.ask(&["volume", "ls"]).text, format!(" {node} "));
        listed
            .lines()
            .any(|line| line.contains(&node) && line.contains("standby copy, "))
    });
}

fn promote_without(one: &Daemon, two: &mut Daemon) {
    two.end();
    until("the loss", || one.ask(&["nodes"]).text.contains(" down "));
    one.ask(&["volume", "promote", VOLUME, "--timeout", "30s"])
        .expect(0, &[]);
}

#[test]
fn an_anonymous_volume_that_has_moved_does_not_block_the_way_back() {
    let (mut one, mut two) = moved_with_an_anonymous_volume();
    let older = ["goes on with older data"];
    promote_without(&one, &mut two);
    one.ask(&["ps", "--node", "n1"]).expect(0, &older);
    two.restart(|_| {}, &[]);
    until("its older copy makes way", || {
        two.ask(&["volume", "ls"]).text.contains("set aside")
    });
    until_copied(&two, "n2");
    promote_without(&two, &mut one);
    two.ask(&["ps", "--node", "n2"]).expect(0, &older);
}

#[test]
fn an_anonymous_volume_on_a_host_that_returns_does_not_hold_the_slot() {
    let (one, mut two) = moved_with_an_anonymous_volume();
    one.ask(&["stop", "db"]).expect(0, &[]);
    promote_without(&one, &mut two);
    two.restart(|_| {}, &[]);
    until("its older copy is gone", || {
        let older = ["volume", "rm", VOLUME, "--older", "--node", "n2"];
        one.sees(2) && one.ask(&older).code == Some(0)
    });
    one.ask(&["start", "db", "--timeout", "30s"]).expect(0, &[]);
}
