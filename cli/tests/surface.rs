//! The program's help and version, and the commands that remove things.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use crate::daemon::{Daemon, base, dunlin, said, until};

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

#[test]
fn each_daily_command_has_examples_that_work() {
    let daemon = Daemon::start("n1", &[]);
    let folder = tempfile::tempdir().expect("a folder");
    let run = |words: &[&str]| {
        let mut command = base(words);
        command
            .current_dir(folder.path())
            .env("DUNLIN_HOST", daemon.host());
        command
    };
    let write = |seconds: u32| {
        let file = format!(
            "name: shop\nservices:\n  web: {{command: sleep {seconds}, x-dunlin: {{runtime: process}}}}\n"
        );
        std::fs::write(folder.path().join("compose.yaml"), file).expect("it is written");
    };
    write(999);
    said(run(&["deploy"])).expect(0, &[]);
    write(1000);
    let first_screen = dunlin(&["--help"]).text;
    let daily = first_screen
        .lines()
        .skip_while(|line| *line != "Daily commands:")
        .skip(1);
    let daily = Vec::from_iter(daily.map_while(|line| line.split_whitespace().next()));
    assert!(daily.len() >= 8, "{first_screen}");
    for name in daily {
        let help = dunlin(&[name, "--help"]).text;
        let (_, examples) = help
            .split_once("Examples:\n")
            .unwrap_or_else(|| panic!("{help}"));
        for line in examples.lines() {
            let example = line.trim().split("   ").next().unwrap_or_default();
            let words = Vec::from_iter(example.split(' ').skip(1));
            if name != "panel" {
                said(run(&words)).expect(0, &[]);
                continue;
            }
            let mut panel = run(&words)
                .stdout(Stdio::piped())
                .spawn()
                .expect("it starts");
            let mut lines = BufReader::new(panel.stdout.take().expect("its output")).lines();
            let has_link = lines.any(|line| line.is_ok_and(|line| line.contains("http://")));
            panel.kill().and_then(|()| panel.wait()).expect("it ends");
            assert!(has_link, "{example}");
        }
    }
}

#[test]
fn a_slip_gets_an_answer_that_fits() {
    let tip = dunlin(&["stauts"]).expect(2, &["'status'"]).text;
    assert!(!tip.contains("'audit'"), "{tip}");
    dunlin(&["init"]).expect(2, &["`dunlin up`"]);
    dunlin(&["config"]).expect(2, &["`dunlin deploy --dry-run`"]);
    let daemon = Daemon::start("n1", &[]);
    daemon
        .ask(&["deploy", "web"])
        .expect(2, &["dunlin deploy --only web"]);
    for namespace in ["blog", "shop"] {
        let file = "services: {web: {command: sleep 999, x-dunlin: {runtime: process}}}";
        daemon.deploy_in(namespace, file, &[]).expect(0, &[]);
    }
    daemon
        .ask(&["remove", "web"])
        .expect(6, &["`dunlin rm web`"]);
    daemon
        .ask(&["backup", "run", "shop"])
        .expect(5, &["the project 'shop' has no volumes"]);
    let follows = |other: &str| {
        format!("{{command: sleep 9, x-dunlin: {{runtime: process, affinity: [{other}]}}}}")
    };
    let file = format!("services:\n  a: {}\n  b: {}\n", follows("b"), follows("a"));
    let said = daemon.deploy(&file, &[]).text;
    assert!(said.contains("remove the 'affinity' of one"), "{said}");
    daemon
        .deploy(
            "{apiVersion: apps/v1, kind: Deplyoment, metadata: {name: x}}",
            &[],
        )
        .expect(2, &["did you mean 'Deployment'?"]);
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("compose.yaml");
    std::fs::write(&file, "services: {web: {image: '${IMAGE}'}}").expect("a file");
    std::fs::write(folder.path().join(".env"), "TAG=1\rIMAGE=web\r").expect("a file");
    daemon
        .ask(&["deploy", &file.display().to_string()])
        .expect(2, &[".env", "end with CR alone"]);
}

#[test]
fn a_plan_shows_the_changed_lines_of_a_config_and_nothing_of_a_secret() {
    let (daemon, folder) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a folder"),
    );
    let write =
        |name: &str, text: &str| std::fs::write(folder.path().join(name), text).expect("a file");
    write(
        "compose.yaml",
        "services: {web: {command: sleep 999, configs: [site], secrets: [pin], x-dunlin: {runtime: process}}}\n\
         configs: {site: {file: site.conf}}\nsecrets: {pin: {file: pin}}",
    );
    let file = folder.path().join("compose.yaml").display().to_string();
    write("site.conf", "listen 80;\nlimit 1m;\n");
    write("pin", "one pin");
    daemon.ask(&["deploy", "-p", "shop", &file]).expect(0, &[]);
    write("site.conf", "listen 80;\nlimit 20m;\n");
    write("pin", "other pin");
    let lines = "  from line 1\n   listen 80;\n  -limit 1m;\n  +limit 20m;\n";
    let said = daemon
        .ask(&["plan", "-p", "shop", &file])
        .expect(0, &[lines, "web: would change"])
        .text;
    assert!(
        !said.contains("other pin") && !said.contains("edition"),
        "{said}"
    );
}

#[test]
fn the_advice_of_a_restore_works_if_a_service_has_the_name_of_its_project() {
    let (daemon, folder) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a folder"),
    );
    let service = |volume: &str| {
        format!(
            "{{command: sleep 999, volumes: ['{volume}:/data'], x-dunlin: {{runtime: process}}}}"
        )
    };
    let file = format!(
        "services: {{blog: {}, db: {}}}\nvolumes: {{html: , rows: }}",
        service("html"),
        service("rows")
    );
    let path = folder.path().join("compose.yaml");
    std::fs::write(&path, file).expect("a file");
    daemon
        .ask(&["deploy", "-p", "blog", &path.display().to_string()])
        .expect(0, &[]);
    let target = folder.path().join("target").display().to_string();
    daemon
        .ask(&["backup", "target", "add", "t", &target])
        .expect(0, &[]);
    daemon.ask(&["backup", "run", "blog"]).expect(0, &[]);
    daemon
        .ask(&["start", "blog"])
        .expect(0, &["`dunlin compose -p blog start`"]);
    let restore = || daemon.ask(&["backup", "restore", "blog"]);
    restore().expect(6, &["`dunlin stop blog/blog blog/db`"]);
    daemon.ask(&["stop", "blog/blog", "blog/db"]).expect(0, &[]);
    restore().expect(0, &[]);
}
