//! A member that has lost its state but not its volumes.

use std::fs;

use crate::daemon::{Daemon, until};

const DB: &str = "
services:
  db:
    command: ['sh', '-c', 'echo row >> $$DUNLIN_VOLUME_P_DATA/rows; exec sleep 1000']
    volumes: ['data:/data']
    x-dunlin: {runtime: process}
volumes: {data: {}}
";

/// Two nodes; the second one has the data of a stopped service.
fn with_data() -> (Daemon, Daemon) {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    one.ask(&["cordon", "n1"]).expect(0, &[]);
    one.deploy(DB, &[]).expect(0, &[]);
    one.ask(&["uncordon", "n1"]).expect(0, &[]);
    one.ask(&["stop", "db"]).expect(0, &[]);
    until("its end", || one.ask(&["ps", "-q", "db"]).text.is_empty());
    assert_eq!(rows(&two), 1);
    (one, two)
}

fn rows(daemon: &Daemon) -> usize {
    let path = daemon.directory.join("volumes/default/p_data/rows");
    fs::read_to_string(path).unwrap_or_default().lines().count()
}

/// Asserts that the volume is known, and that the service waits for it instead of starting empty.
#[track_caller]
fn assert_known(one: &Daemon, two: &Daemon) {
    until("where the data is", || {
        let listed = one.ask(&["volume", "ls"]).text;
        listed.contains("p_data") && listed.contains("n2")
    });
    let before = rows(two);
    one.ask(&["cordon", "n2"]).expect(0, &[]);
    one.ask(&["start", "--detach", "db"]).expect(0, &[]);
    until("why it waits", || {
        let explained = one.ask(&["explain", "db"]).text;
        explained.contains("the data of volume default/p_data is on n2")
    });
    assert_eq!(rows(one), 0, "it has begun anew on n1");
    one.ask(&["uncordon", "n2"]).expect(0, &[]);
    until("its return", || rows(two) > before);
}

#[test]
fn a_member_that_joins_again_still_has_its_volumes() {
    let (one, mut two) = with_data();
    let said = one.ask(&["ticket", "--role", "admin"]).text;
    let ticket = said.split_whitespace().find(|w| w.starts_with("dunlin2-"));
    two.upgrade(&["--join", ticket.expect("a ticket")]);
    assert_known(&one, &two);
    // The node joined as an operator and is now an admin.
    until("its new role", || {
        two.ask(&["ticket", "--role", "admin"]).code == Some(0)
    });
}

#[test]
fn a_member_that_recovers_finds_its_volumes() {
    let (one, mut two) = with_data();
    let damage = |directory: &std::path::Path| {
        fs::write(directory.join("state.redb"), "damaged").expect("it is written");
    };
    two.restart(damage, &["--recover"]);
    assert_known(&one, &two);
}
