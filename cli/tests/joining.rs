//! Running daemons that join another cluster, and the roles of members there.

use std::fs;
use std::path::Path;

use crate::daemon::{Daemon, Said, address, base, end_supervisors, said, until};

const ONE: &str = "services:\n  one:\n    command: sleep 1000\n    x-dunlin: {runtime: process}\n";
const TWO: &str = "services:\n  one:\n    command: sleep 2000\n    x-dunlin: {runtime: process}\n";

#[test]
fn a_running_daemon_joins_unless_it_would_lose_something() {
    let (a, b) = (Daemon::start("n1", &[]), Daemon::start("n2", &[]));
    let ticket = a.ticket();
    b.deploy(ONE, &[]).expect(0, &[]);
    b.ask(&["join", &ticket])
        .expect(6, &["has services", "one", "dunlin rm"]);
    b.ask(&["rm", "one"]).expect(0, &[]);
    b.ask(&["join", &ticket])
        .expect(0, &["n2 has joined", "with n1"]);
    until("both see each other", || a.sees(2) && b.sees(2));
    b.ask(&["join", &ticket]).expect(0, &["is already in"]);
    // A node with peers must leave its cluster first.
    let other = Daemon::start("n3", &[]);
    b.ask(&["join", &other.ticket()])
        .expect(6, &["in a cluster with n1", "dunlin leave"]);
}

#[test]
fn a_daemon_that_is_not_let_in_is_what_it_was_before() {
    let (a, b) = (Daemon::start("n1", &[]), Daemon::start("n2", &[]));
    let mut c = Daemon::start("n3", &[]);
    // The ticket is valid for one use.
    let ticket = a.ticket();
    b.ask(&["join", &ticket]).expect(0, &[]);
    let before = c.ticket();
    c.ask(&["join", &ticket])
        .expect(6, &["not joined", "has been used", "goes on as before"]);
    // A ticket starts with its cluster's id.
    assert_eq!(c.ticket()[..30], before[..30]);
    assert!(c.sees(1));
    c.deploy(ONE, &[]).expect(0, &[]);
    c.upgrade(&[]);
    c.ask(&["ps"]).expect(0, &["one"]);
}

fn ticket(daemon: &Daemon, role: &str) -> String {
    let answer = daemon.ask(&["ticket", "--role", role]).expect(0, &[]);
    answer.text.trim().to_owned()
}

/// Creates members as `dunlin add` does: they join, and then the first node sets their role.
fn equals(names: &[&str]) -> Vec<Daemon> {
    let mut all = vec![Daemon::start(names[0], &[])];
    let ticket = ticket(&all[0], "node");
    for (count, name) in (2..).zip(&names[1..]) {
        all.push(Daemon::start(name, &["--join", &ticket]));
        until("the new member is known", || {
            all[0].sees(count) && all[0].ask(&["nodes"]).text.contains(name)
        });
        let words = ["node", "update", name, "--role", "admin", "--up-to", "3"];
        let may = if count > 3 {
            "as before"
        } else {
            "may administer"
        };
        all[0].ask(&words).expect(0, &[may]);
    }
    all
}

fn role(at: &Daemon, node: &str) -> String {
    let answer = at.ask(&["node", "inspect", node]).expect(0, &[]);
    let line = answer.text.lines().find(|line| line.contains("\"role\""));
    line.unwrap_or_default().trim().to_owned()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for entry in fs::read_dir(from).expect("a folder").flatten() {
        let (path, target) = (entry.path(), to.join(entry.file_name()));
        let kind = entry.file_type().expect("a kind");
        if kind.is_dir() {
            copy(&path, &target);
        } else if kind.is_file() {
            fs::copy(&path, &target).expect("it is copied");
        }
    }
}

// docs/operate/security.md: certificates that outlive a removal
#[test]
fn three_hosts_go_on_without_the_first() {
    let mut all = equals(&["n1", "n2", "n3"]);
    all[0].deploy(ONE, &[]).expect(0, &[]);
    let stolen = tempfile::tempdir().expect("a folder");
    all[0].end();
    copy(&all[0].directory, &stolen.path().join("d"));
    let first = all.remove(0);
    end_supervisors(&first.directory);
    fs::remove_dir_all(&first.directory).expect("it burns");
    let [n2, n3] = &mut all[..] else {
        panic!("three hosts")
    };
    n2.deploy(TWO, &[]).expect(0, &[]);
    n3.ask(&["rollback", "one"]).expect(0, &[]);
    let fourth = Daemon::start("n4", &["--join", &ticket(n3, "node")]);
    until("the fourth is let in", || n2.sees(3) && n3.sees(3));
    n3.ask(&["remove", "n1"]).expect(0, &["n1 is removed"]);
    until("all know it", || {
        let knows = |daemon: &Daemon| !daemon.ask(&["nodes"]).text.contains("n1");
        knows(n2) && knows(n3) && knows(&fourth)
    });
    // The stolen disk gives no access.
    let thief = Daemon::start_in(stolen.path().join("d"), None, "n1", &address(), &[]);
    until("it is turned away", || {
        thief.log().contains("was removed from cluster")
    });
    drop(thief);
    // Both nodes remain admins, even after a restart, and admit new nodes with the new keys.
    n2.ask(&["scale", "one=2"]).expect(0, &[]);
    n3.upgrade(&[]);
    n3.deploy(TWO, &[]).expect(0, &[]);
    let fifth = Daemon::start("n5", &["--join", &ticket(n2, "node")]);
    until("the fifth is let in", || n3.sees(4) && fifth.sees(4));
    n3.ask(&["node", "promote", "n4"])
        .expect(0, &["n4 may administer"]);
    // The same holds each time a node is removed that had admitted the next one.
    n3.ask(&["remove", "n2"]).expect(0, &[]);
    let unused = ticket(n3, "node");
    until("a removed node refuses to join", || {
        n2.ask(&["join", &unused]).text.contains("was removed from")
    });
    n2.ask(&["join", "auto"])
        .expect(6, &["was removed from", "move its data directory away"]);
    n2.ask(&["leave", "--force"])
        .expect(0, &["only with an empty data directory"]);
    n2.end();
    until("they are three", || fourth.sees(3) && n3.sees(3));
    fourth.ask(&["remove", "n3"]).expect(0, &[]);
    n3.end();
    until("they are two", || fourth.sees(2) && fifth.sees(2));
    fourth.ask(&["scale", "one=1"]).expect(0, &[]);
    fourth
        .ask(&["node", "promote", "n5"])
        .expect(0, &["n5 may administer"]);
    fifth.ask(&["scale", "one=2"]).expect(0, &[]);
}

#[test]
fn a_role_is_changed_without_joining_again() {
    let mut all = equals(&["n1", "n2", "n3", "n4"]);
    assert!(role(&all[1], "n4").contains("node"), "three are enough");
    let refusal = [
        "n4 may not change services",
        "ssh root@",
        "node update n4 --role admin",
    ];
    all[3].deploy(ONE, &[]).expect(7, &refusal);
    all[1].deploy(ONE, &[]).expect(0, &[]);
    // A node that is down learns of its new role when it returns.
    all[2].end();
    until("it is missed", || all[0].sees(3));
    all[0]
        .ask(&["node", "demote", "n3"])
        .expect(0, &["runs workloads", "when it returns"]);
    all[0]
        .ask(&["node", "demote", "n2"])
        .expect(0, &["runs workloads"]);
    all[2].restart(|_| {}, &[]);
    until("it has heard of it", || {
        role(&all[2], "self").contains("node")
    });
    for lowered in &all[1..] {
        lowered
            .ask(&["scale", "one=2"])
            .expect(7, &["may not change services"]);
        let words = ["ticket", "--role", "admin"];
        lowered
            .ask(&words)
            .expect(7, &["may not make tickets for the role 'admin'"]);
    }
    // The first node cannot be demoted while it has the root key, nor afterwards while it is the only admin.
    all[0]
        .ask(&["node", "demote", "n1"])
        .expect(6, &["dunlin root export"]);
    all[0]
        .ask(&["doctor"])
        .expect(0, &["only n1 may administer", "plain text on n1"]);
    export(&all[0]);
    until("the key is gone", || {
        let answer = all[0].ask(&["node", "demote", "n1"]).expect(6, &[]);
        answer.text.contains("could not be changed any more")
    });
    all[0]
        .ask(&["node", "update", "n2", "--role", "manager"])
        .expect(0, &["n2 may administer"]);
    all[1].ask(&["scale", "one=2"]).expect(0, &[]);
    all[0].ask(&["node", "demote", "n1"]).expect(0, &[]);
    all[0].ask(&["scale", "one=1"]).expect(7, &["do it on n2"]);
}

fn export(daemon: &Daemon) -> Said {
    let file = daemon
        .directory
        .with_extension("sealed")
        .display()
        .to_string();
    let directory = daemon.directory.display().to_string();
    let mut command = base(&["root", "export", &file, "--data-dir", &directory]);
    command.env("DUNLIN_PASSPHRASE", "correct horse");
    said(command).expect(0, &[])
}

#[test]
fn without_its_only_admin_a_node_advises_what_it_can_do() {
    let mut first = Daemon::start("n1", &[]);
    let second = Daemon::start("n2", &["--join", &ticket(&first, "node")]);
    until("it is seen", || second.sees(2));
    first.end();
    until("the risk names the root key", || {
        second.ask(&["status"]).text.contains("root import")
    });
}

#[test]
fn a_ticket_neither_raises_nor_lowers_a_member_in_silence() {
    let mut all = equals(&["n1", "n2"]);
    let third = Daemon::start("n3", &["--join", &ticket(&all[0], "node")]);
    until("it is seen", || all[0].sees(3));
    let to_admin = ticket(&all[0], "admin");
    third.ask(&["join", &to_admin]).expect(
        6,
        &["a member already", "dunlin node update n3 --role admin"],
    );
    let to_node = ticket(&all[0], "node");
    all[1]
        .ask(&["join", &to_node])
        .expect(0, &["is already in"]);
    all[1].upgrade(&["--join", &to_node]);
    until("it is an admin's as before", || {
        role(&all[1], "self").contains("admin")
    });
    all[1].deploy(ONE, &[]).expect(0, &[]);
}

#[test]
fn a_leaf_says_that_it_does_not_know_what_its_hub_runs() {
    let hub = Daemon::start("hub", &[]);
    hub.deploy(ONE, &[]).expect(0, &[]);
    let ticket = hub.ask(&["ticket", "--leaf"]).expect(0, &[]).text;
    let ticket = ticket
        .split_whitespace()
        .find(|word| word.starts_with("dunlin2-"));
    let leaf = Daemon::start("leaf", &["--join", ticket.expect("a ticket")]);
    until("a cluster of two", || hub.sees(2) && leaf.sees(2));
    let note = ["This leaf knows only its own site"];
    leaf.ask(&["ls"]).expect(0, &note);
    leaf.ask(&["ps"]).expect(0, &note);
    leaf.ask(&["logs", "default/one"]).expect(5, &note);
    let nodes = leaf.ask(&["nodes"]).expect(0, &[]).text;
    let counts_none = |name| {
        nodes
            .lines()
            .any(|line| line.starts_with(name) && line.contains("  0  "))
    };
    assert!(counts_none("leaf") && !counts_none("hub"), "{nodes}");
}

#[test]
fn a_newcomer_forgets_a_removed_host_that_it_has_never_met() {
    let mut all = equals(&["n1", "n2", "n3"]);
    all[2].end();
    let is_missed = |at: &Daemon| at.ask(&["status"]).text.contains("node n3 does not answer");
    let is_down = |at: &Daemon| at.ask(&["nodes"]).text.contains(" down ");
    until("the loss", || is_down(&all[0]) && is_down(&all[1]));
    let new = Daemon::start("n3", &["--join", &ticket(&all[0], "node")]);
    until("the newcomer misses it", || is_missed(&new));
    let advice = new.ask(&["status"]).expect(1, &["was reinstalled"]).text;
    let (_, rest) = advice.split_once("`dunlin node rm ").expect("a command");
    all[0].ask(&["remove", &rest[..10]]).expect(0, &[]);
    until("the newcomer forgets it", || !is_missed(&new));
    new.ask(&["status"]).expect(0, &["3 of 3 up"]);
}
