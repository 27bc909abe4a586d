//! A volume has a standby copy on another node, and the service continues with that copy when its own node is lost.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use dunlin_api::{Volume, VolumeHistory};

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

fn id_of(daemon: &Daemon, kind: &str) -> Option<String> {
    let listed = daemon.ask(&["--json", "volume", "history", VOLUME]);
    let history: VolumeHistory = serde_json::from_str(&listed.text).ok()?;
    let mut copies = history.copies.into_iter();
    copies
        .find(|copy| copy.kind.name() == kind)
        .map(|copy| copy.id)
}

#[test]
fn the_service_follows_the_active_copy_and_copies_go_with_their_volume() {
    let one = Daemon::start("n1", &[]);
    one.deploy(COMPOSE, &[])
        .expect(0, &["0 of 1 standby copies"]);
    assert!(
        one.ask(&["--json", "doctor"])
            .text
            .contains("a loss of n1 costs all of default/p_data")
    );
    let mut two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    until("a copy", || id_of(&one, "standby copy").is_some());
    one.deploy(COMPOSE, &[])
        .expect(0, &["the standby copy on n2 is complete"]);

    let id = id_of(&one, "standby copy").expect("it is listed");
    one.ask(&["volume", "promote", VOLUME, "--force", "--at", &id])
        .expect(0, &[]);
    until("the service on n2", || log(&two).ends_with("n2\n"));
    assert!(!one.ask(&["ps", "--node", "n1"]).text.contains("ready"));
    one.ask(&["volume", "rm", VOLUME, "--node", "n1"])
        .expect(0, &[]);
    one.ask(&["rollback", "default/p_data"])
        .expect(0, &["stays unused"]);
    assert_eq!(volume(&one).expect("a volume").copies[0].node_name, "n2");
    one.ask(&["volume", "rm", VOLUME, "--node", "n1", "--now"])
        .expect(0, &[]);
    until("a copy on n1", || id_of(&one, "standby copy").is_some());

    one.ask(&["rm", "db"]).expect(0, &[]);
    until("the removal", || {
        one.ask(&["volume", "rm", VOLUME]).code == Some(0)
    });
    until("the end of the copy", || {
        !one.directory
            .join("volumes/.copies/default/p_data")
            .exists()
    });
    two.end();
    until("the loss of n2", || {
        one.ask(&["nodes"]).text.contains("down")
    });
    let refused = one.ask(&["rollback", "db"]);
    assert!(
        refused.code != Some(0) && refused.text.contains("on n2, which does not answer"),
        "{}",
        refused.text
    );
    two.restart(|_| {}, &[]);
    until("its return", || {
        one.sees(2) && id_of(&one, "removed").is_some()
    });
    one.ask(&["rollback", "db"])
        .expect(0, &["has its data again"]);
    assert!(log(&two).starts_with("n1\n"));
}

#[test]
fn an_incomplete_copy_goes_with_its_volume() {
    let one = Daemon::start("n1", &[]);
    one.deploy(COMPOSE, &[]).expect(0, &[]);
    let mut two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a copy", || id_of(&one, "standby copy").is_some());
    one.ask(&["rm", "db"]).expect(0, &[]);

    // A first transfer that breaks off leaves a state without a time.
    let copy = two.directory.join("volumes/.copies/default/p_data");
    let break_off = |_: &Path| {
        let text = fs::read(copy.join("state")).expect("a state");
        let mut state: serde_json::Value = serde_json::from_slice(&text).expect("JSON");
        state["at"].take();
        fs::write(copy.join("state"), state.to_string()).expect("it is written");
    };
    two.restart(break_off, &[]);
    until("its report", || id_of(&one, "standby copy").is_none());
    until("the removal", || {
        one.ask(&["volume", "rm", VOLUME, "--now"]).code == Some(0)
    });
    until("the end of the copy", || !copy.exists());
}

#[test]
fn rollbacks_go_back_one_replacement_after_the_other() {
    let one = Daemon::start("n1", &[]);
    let (archive, file) = (
        one.directory.join("empty.tar").display().to_string(),
        one.directory.join("volumes/default/p_data/log"),
    );
    one.ask(&["volume", "create", VOLUME]).expect(0, &[]);
    one.ask(&["rollback", "default/p_data"])
        .expect(5, &["nothing named"]);
    fs::write(&file, "third").expect("it is written");
    one.ask(&["volume", "export", VOLUME, "-o", &archive])
        .expect(0, &[]);
    for text in ["first", "second"] {
        fs::write(&file, text).expect("it is written");
        one.ask(&["volume", "import", VOLUME, "--force", "-i", &archive])
            .expect(0, &[]);
    }
    let third = id_of(&one, "active").expect("it is listed");
    for text in ["second", "first"] {
        one.ask(&["rollback", "default/p_data"]).expect(0, &[]);
        assert_eq!(log(&one), text);
    }
    one.ask(&["rollback", VOLUME, "--at", &third])
        .expect(0, &[]);
    assert_eq!(log(&one), "third");
    one.ask(&["volume", "rm", VOLUME, "--now"]).expect(0, &[]);
    assert!(
        one.ask(&["rollback", "default/p_data"])
            .text
            .contains("deleted for good")
    );
}
