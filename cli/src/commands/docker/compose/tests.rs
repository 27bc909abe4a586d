use clap::Parser as _;
use dunlin_api::KnownService;
use serde_json::{Value, json};

use super::*;
use crate::args::{Cli, Command};

fn known(name: &str, needs: &[&str]) -> KnownService {
    let needs = needs.iter();
    let needs: Vec<Value> = needs
        .map(|name| json!({"service": format!("shop/{name}")}))
        .collect();
    let known = json!({
        "service": format!("shop/{name}"), "spec": {"depends_on": needs}, "revision": "r", "running": true,
    });
    serde_json::from_value(known).unwrap()
}

/// The translation of a command line, for a project in which `web` needs `db`, with a one-off run.
fn stands_for(line: &str) -> Result<String, Failure> {
    let line = format!("dunlin compose {line}");
    let cli = Cli::try_parse_from(line.split(' ')).unwrap_or_else(|e| panic!("{line}: {e}"));
    let Command::Compose(args) = cli.command else {
        panic!("{line}")
    };
    let all = &[
        known("web", &["db"]),
        known("db", &[]),
        known("web-run-00abcd", &[]),
    ];
    let file = of_file(&args.file);
    let hints = FileHints::default();
    let lines = match &args.command {
        ComposeCommand::Up(up) => vec![up.deploy(&file, &up.services, up.no_deps)],
        ComposeCommand::Down(down) => down.lines(&file, all)?,
        ComposeCommand::Ps(ps) => vec![ps.words()],
        ComposeCommand::Logs(logs) => vec![logs.words(all)],
        ComposeCommand::Exec(exec) => vec![exec.words()],
        ComposeCommand::Stop(stop) => stop.lines(all)?,
        ComposeCommand::Start(some) => lifecycle::start(some, &hints, all),
        ComposeCommand::Restart(restart) => restart.lines(&hints, all)?,
        ComposeCommand::Rm(rm) => vec![rm.words(all)],
        _ => panic!("{line} needs a daemon"),
    };
    Ok(lines.concat().join(" "))
}

#[test]
fn each_command_stands_for_one_of_ours() {
    for (docker, ours) in [
        ("up -d", "deploy"),
        (
            "-f a.yaml -f b.yaml -p shop up -d --build --remove-orphans",
            "deploy --file=a.yaml --file=b.yaml --project-name=shop --remove-orphans --build",
        ),
        ("up --no-build", "deploy --no-build"),
        ("up --pull always", "deploy --pull=always"),
        ("up --wait --wait-timeout 30", "deploy --timeout=30s"),
        (
            "--profile dev up --no-deps web db",
            "deploy --profile=dev --only=web --only=db --no-deps",
        ),
        ("ps -a", "ps"),
        ("ps --services", "ls --quiet"),
        (
            "ps --status running --format json",
            "ps --filter=status=running --format=json",
        ),
        ("logs -f --tail 20 web", "logs --follow --tail=20 web"),
        ("logs", "logs web db"),
        ("logs --index 2 web", "logs web.1"),
        ("stop", "stop web db"),
        ("stop -t 0 web", "stop web"),
        ("restart web", "restart --no-pull web"),
        ("start web", "start web db"),
        ("start db", "start db"),
        ("rm -fs", "rm web db"),
        ("rm -fs web", "rm web"),
        ("down -t 1", "down"),
        ("down web", "rm web"),
        ("down db", "rm web db"),
        ("exec -T db psql -U me", "exec --interactive db psql -U me"),
        ("exec -iT --index 1 db id", "exec --interactive db.0 id"),
    ] {
        assert_eq!(stands_for(docker).unwrap(), ours, "{docker}");
    }
}

#[test]
fn what_would_harm_is_refused() {
    for (docker, reason) in [
        ("stop -t 120", "would be killed before 120 s"),
        ("restart -t 120 db", "db would be killed"),
        ("down -t 120", "would be killed"),
        ("down -v web", "the data of a whole project"),
    ] {
        let failure = stands_for(docker).unwrap_err().to_string();
        assert!(failure.contains(reason), "{docker}: {failure}");
    }
}

#[test]
fn the_former_name_of_a_database_is_not_started() {
    let text =
        "name: shop\nservices: {pg: {image: pg, volumes: ['data:/data']}}\nvolumes: {data: }";
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("compose.yaml");
    std::fs::write(&file, text).unwrap();
    let project = dunlin_compose::load(&[file], &Default::default(), &Default::default()).unwrap();
    let stopped = |name: &str, has_data: bool| {
        let mut one = known(name, &[]);
        one.running = false;
        if has_data {
            one.spec = project.services[0].spec.clone();
        }
        one
    };
    let all = [
        stopped("pg", true),
        stopped("db", true),
        stopped("extra", false),
    ];
    let whole = SomeServices {
        services: Vec::new(),
    };
    let lines = lifecycle::start(&whole, &FileHints::of(&project), &all);
    assert_eq!(lines, [["start", "pg", "extra"]]);
}
