//! The program's help and version, and the commands that remove things.

use crate::daemon::{Daemon, dunlin, until};

#[test]
fn the_help_fits_one_screen() {
    for words in [["--help"], ["-h"], ["help"]] {
        let help = dunlin(&words).expect(0, &["  deploy ", "  data "]).text;
        assert!(help.lines().count() <= 24, "{help}");
        assert!(
            help.lines().all(|line| line.chars().count() <= 80),
            "{help}"
        );
    }
}

#[test]
fn the_help_leads_to_every_command() {
    for words in [&["help", "data"][..], &["data", "--help"], &["data"]] {
        let help = dunlin(words).expect(0, &["  volume ", "  backup "]).text;
        assert!(!help.contains("  deploy "), "{help}");
    }
    let all = dunlin(&["help", "all"]).expect(0, &["  volume ", "--host", "Exit codes"]);
    assert_eq!(all.text.matches("\n  deploy ").count(), 1, "{}", all.text);
    dunlin(&["help", "volume"]).expect(0, &["Usage: dunlin volume"]);
    dunlin(&["help", "nothing"]).expect(2, &["nothing"]);
}

/// Nodes take the second word as the version of the program that `dunlin upgrade` sends them.
#[test]
fn the_version_is_the_second_word_and_the_commit_follows() {
    let text = dunlin(&["--version"]).expect(0, &[]).text;
    let words: Vec<&str> = text.split_whitespace().collect();
    let commit = format!("{})", env!("DUNLIN_BUILT_FROM"));
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(words, ["dunlin", version, "(commit", commit.as_str()]);
}

#[test]
fn confusing_rm_and_remove_expels_no_node() {
    let first = Daemon::start("n1", &[]);
    let _second = Daemon::start("db", &["--join", &first.ticket()]);
    let _third = Daemon::start("p", &["--join", &first.ticket()]);
    until("they are three", || first.sees(3));
    let file = "services:\n  db:\n    command: sleep 1000\n    \
                deploy: {replicas: 0}\n    x-dunlin: {runtime: process}\n";
    first.deploy(file, &[]).expect(0, &[]);
    let hints = ["dunlin rm default/db", "dunlin node rm db"];
    first.ask(&["remove", "db"]).expect(6, &hints);
    first
        .ask(&["remove", "--force", "DB"])
        .expect(6, &hints[..1]);
    first.ask(&["remove", "p"]).expect(6, &["dunlin down p"]);
    first.ask(&["rm", "n1"]).expect(5, &["no service"]);
    first.ask(&["nodes"]).expect(0, &["\ndb ", "\np "]);
    first
        .ask(&["node", "rm", "db"])
        .expect(0, &["db is removed"]);
    first.ask(&["ls"]).expect(0, &["db"]);
}
