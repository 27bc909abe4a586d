//! A volume has a standby copy on another node, and the service continues with that copy when its own node is lost.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use dunlin_api::Volume;

use crate::daemon::{Daemon, until};

const COMPOSE: &str = "
services:
  db:
    command: [sh, -c, 'cd $$DUNLIN_VOLUME_P_DATA; trap exit TERM; while :; do echo $$DUNLIN_NODE >> log; sleep 0.1; done']
    volumes: ['data:/data']
    x-dunlin:
      runtime: process
volumes:
  data:
    x-dunlin: {standby: {every: 5s}}
";

const VOLUME: &str = "p_data";

fn volume(daemon: &Daemon) -> Option<Volume> {
    let listed = daemon.ask(&["--json", "volume", "ls"]).expect(0, &[]);
    let volumes: Vec<Volume> = serde_json::from_str(&listed.text).expect("volumes");
    volumes.into_iter().next()
}

fn log(daemon: &Daemon) -> String {
    let path = Path::new(&daemon.directory).join("volumes/default/p_data/log");
    fs::read_to_string(path).unwrap_or_default()
}

#[test]
fn a_service_goes_on_with_a_copy_of_its_data() {
    let mut one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    two.ask(&["cordon", "n2"]).expect(0, &[]);
    one.deploy(COMPOSE, &["--timeout", "60s"]).expect(0, &[]);
    two.ask(&["uncordon", "n2"]).expect(0, &[]);
    let first = |daemon: &Daemon| volume(daemon)?.standbys.first().map(|copy| copy.at);
    until("a copy", || first(&two).is_some());
    let at = first(&two);
    until("a newer one", || first(&two) > at);
    two.ask(&["volume", "ls"])
        .expect(0, &["standby copy", "s old"]);
    two.ask(&["volume", "promote", VOLUME])
        .expect(6, &["on n1, which answers", "dunlin volume move"]);

    one.end();
    until("word of the copy", || {
        let why = two.ask(&["explain", "db"]).text;
        why.contains("n2 has a copy that was")
            && why.contains("dunlin volume promote default/p_data")
    });
    until("the node is known to be lost", || {
        let promoted = two.ask(&["volume", "promote", VOLUME]);
        promoted.code == Some(0) && promoted.text.contains("the copy on n2 is now in use")
    });
    until("the service on the other node", || {
        log(&two).starts_with("n1\n") && log(&two).ends_with("n2\n")
    });
    one.restart(|_| {}, &[]);
    until("both copies", || {
        let found = volume(&two);
        found.is_some_and(|found| found.copies.len() == 2 && found.copies[0].node_name == "n2")
    });
    until("the end of the old replica", || {
        let left = one.ask(&["ps", "--node", "n1"]).text;
        !left.contains("db.0")
    });
    assert!(!log(&one).contains("n2"), "the old data is kept as it was");
}

#[test]
fn a_project_is_promoted_as_a_whole_and_its_copies_keep_their_limit() {
    let mut one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    two.ask(&["cordon", "n2"]).expect(0, &[]);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let text = "
name: shop
services:
  a: {command: [sleep, '1000'], volumes: ['a:/data'], x-dunlin: {runtime: process}}
  b: {command: [sleep, '1000'], volumes: ['b:/data'], x-dunlin: {runtime: process}}
volumes:
  a: {x-dunlin: {standby: {every: 5s, limit: 64k}}}
  b: {x-dunlin: {standby: {every: 5s}}}
";
    fs::write(file.path(), text).expect("it is written");
    one.ask(&["deploy", &file.path().display().to_string()])
        .expect(0, &[]);
    let rows = |daemon: &Daemon| daemon.directory.join("volumes/shop/shop_a/rows");
    fs::write(rows(&one), vec![7; 400_000]).expect("it is written");
    let begun = Instant::now();
    two.ask(&["uncordon", "n2"]).expect(0, &[]);
    until("both copies", || {
        two.ask(&["volume", "ls"])
            .text
            .matches("standby copy")
            .count()
            == 2
    });
    assert!(begun.elapsed() > Duration::from_secs(5), "the limit holds");

    one.end();
    until("the loss of n1", || {
        two.ask(&["nodes"]).text.contains("down")
    });
    two.ask(&["volume", "promote", "shop"]).expect(
        0,
        &["shop/shop_a: the copy on n2", "shop/shop_b: the copy on n2"],
    );
    until("both services", || {
        two.ask(&["ps", "--node", "n2"])
            .text
            .matches("ready")
            .count()
            == 2
    });
    assert_eq!(fs::read(rows(&two)).expect("the file").len(), 400_000);
}
