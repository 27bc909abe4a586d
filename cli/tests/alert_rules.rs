//! `dunlin alert rule` knows the built-in rules, and keeps a user's rules apart from them.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;

use crate::daemon::{Daemon, until};

const REFERENCE: &str = include_str!("../../docs/reference/monitoring.md");

#[test]
fn the_list_has_the_built_in_rules_of_the_manual() {
    let (_, section) = REFERENCE
        .split_once("### Built-in rules")
        .expect("the section");
    let documented: BTreeSet<&str> = section
        .lines()
        .take_while(|line| !line.starts_with('#'))
        .filter_map(|row| row.split('|').nth(1))
        .flat_map(|names| names.split('`').skip(1).step_by(2))
        .collect();
    let daemon = Daemon::start("n1", &[]);
    let said = daemon.ask(&["alert", "rule", "ls"]).expect(0, &[]);
    let listed: BTreeSet<&str> = said
        .text
        .lines()
        .filter(|row| row.contains("built in"))
        .filter_map(|row| row.split_whitespace().next())
        .collect();
    assert!(listed.contains("node-lost"), "{}", said.text);
    assert_eq!(listed, documented);
}

#[test]
fn a_rule_with_the_name_of_a_built_in_one_can_be_removed() {
    let daemon = Daemon::start("n1", &[]);
    let missing = daemon.ask(&["alert", "rule", "rm", "nope"]);
    missing.expect(5, &["no rule is named 'nope'", "alert rule ls"]);
    let remove = ["alert", "rule", "rm", "disk-full"];
    daemon
        .ask(&["alert", "rule", "add", "disk-full", "disk > 95%"])
        .expect(0, &[]);
    daemon.ask(&remove).expect(0, &["disk-full"]);
    daemon.ask(&remove).expect(2, &["disk-full is built in"]);
}

#[test]
fn a_rule_for_a_missing_service_or_metric_gets_a_warning() {
    let daemon = Daemon::start("n1", &[]);
    daemon
        .deploy(&tailing(Path::new("/dev/null")), &[])
        .expect(0, &[]);
    for (rule, warning) in [
        (&["--log", "x", "--service", "web"][..], None),
        (&["--log", "x", "--service", "wbe"], Some("'default/wbe'")),
        (&["memory > 1GB"], None),
        (&["dunlin_document_bytes > 1"], None),
        (
            &["dunlin_document_byte > 1"],
            Some("'dunlin_document_byte'"),
        ),
    ] {
        let words = [&["alert", "rule", "add", "mine"], rule].concat();
        let said = daemon.ask(&words).expect(0, warning.as_slice());
        let warns = said.text.contains("warning");
        assert_eq!(warns, warning.is_some(), "{}", said.text);
    }
}

#[test]
fn a_log_rule_counts_from_its_addition_until_its_removal() {
    let daemon = Daemon::start("n1", &[]);
    // Rules apply only while there is a receiver.
    let url = receiver();
    daemon.ask(&["alert", "add", "admins", &url]).expect(0, &[]);
    let path = daemon.directory.join("lines");
    let mut lines = File::create(&path).expect("a file");
    daemon.deploy(&tailing(&path), &[]).expect(0, &[]);
    let add = |word| daemon.ask(&["alert", "rule", "add", word, "--log", word]);
    let fires = |word| {
        let alerts = daemon.ask(&["alert", "ls"]).expect(0, &[]);
        alerts.text.contains(&format!("{word}: default/web.0"))
    };

    add("first").expect(0, &[]);
    until("the log is searched", || {
        writeln!(lines, "first").expect("it is written");
        fires("first")
    });
    add("second").expect(0, &[]);
    writeln!(lines, "second").expect("it is written");
    until("a single line fires the new rule", || fires("second"));

    daemon.ask(&["alert", "rule", "rm", "first"]).expect(0, &[]);
    until("the removed rule's alert ends", || !fires("first"));
    assert!(fires("second"));
}

/// The URL of a server that accepts every message.
fn receiver() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _closed = stream
                .read_exact(&mut [0])
                .and_then(|()| stream.write_all(b"HTTP/1.1 204 OK\r\nconnection: close\r\n\r\n"))
                .and_then(|()| io::copy(&mut stream, &mut io::sink()));
        }
    });
    format!("http://{address}")
}

/// A project whose service logs the lines of this file.
fn tailing(file: &Path) -> String {
    let file = file.display();
    format!(
        "services:\n  web:\n    command: [tail, -f, {file}]\n    x-dunlin: {{runtime: process}}\n"
    )
}
