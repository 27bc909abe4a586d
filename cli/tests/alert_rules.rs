//! `dunlin alert rule` knows the built-in rules, and keeps a user's rules apart from them.

use std::collections::BTreeSet;

use crate::daemon::Daemon;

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
    let remove = ["alert", "rule", "rm", "disk-full"];
    daemon
        .ask(&["alert", "rule", "add", "disk-full", "disk > 95%"])
        .expect(0, &[]);
    daemon.ask(&remove).expect(0, &["disk-full"]);
    daemon.ask(&remove).expect(2, &["disk-full is built in"]);
}
