//! Docker-style commands against a real daemon.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use crate::daemon::{Daemon, Said, base, said, until};

const SHOP: &str = "\
name: shop
services:
  web:
    command: sh -c 'echo first; echo from web; exec sleep 1000'
    x-dunlin: {runtime: process}
  db:
    command: sh -c 'echo from db; exec sleep 1000'
    x-dunlin: {runtime: process}
";

/// Runs a command line in the project's folder.
fn at(folder: &TempDir, daemon: &Daemon, line: &str) -> Said {
    let words: Vec<&str> = line.split(' ').collect();
    let mut command: Command = base(&words);
    command.current_dir(folder.path());
    command.env("DUNLIN_HOST", daemon.host());
    command.env_remove("COMPOSE_PROJECT_NAME");
    said(command)
}

#[test]
fn a_project_lives_by_the_words_of_docker() {
    let daemon = Daemon::start("n1", &[]);
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(folder.path().join("compose.yaml"), SHOP).expect("it is written");
    let run = |line: &str| at(&folder, &daemon, line);
    run("up -d").expect(0, &["web", "db"]);
    run("compose ps -a").expect(0, &["web.0", "db.0"]);
    run("ps -a").expect(0, &["web.0"]);
    run("service ls").expect(0, &["web", "db"]);
    run("stack ls").expect(0, &["shop"]);
    run("stack ps shop").expect(0, &["web.0"]);
    run("node ls").expect(0, &["n1"]);
    run("node inspect self").expect(0, &["\"name\": \"n1\""]);
    until("both have written", || {
        let text = run("compose logs").text;
        text.contains("from web") && text.contains("from db")
    });
    let last = run("logs -n 1 web db").expect(0, &["from web", "from db"]);
    assert!(!last.text.contains("first"), "{}", last.text);
    run("compose exec -T web echo hello").expect(0, &["hello"]);
    run("service scale web=2").expect(0, &[]);
    run("compose stop").expect(0, &["web", "db"]);
    run("ls").expect(0, &["stopped"]);
    run("logs db").expect(0, &["from db"]);
    run("compose start web").expect(0, &[]);
    run("rm -f web").expect(0, &["web"]);
    run("compose pull").expect(0, &[]);
    run("compose pause").expect(2, &["dunlin stop SERVICE"]);
    run("swarm init").expect(0, &["dunlin2-"]);
    run("compose down").expect(0, &["db"]);
    run("stack rm shop").expect(5, &["shop"]);
}

#[test]
fn a_plain_name_means_the_project_of_the_folder() {
    let daemon = Daemon::start("n1", &[]);
    let project = |name: &str| {
        let folder = tempfile::tempdir().expect("a folder");
        let text = SHOP.replace("shop", name);
        let text = text.replace("from db", &format!("from the db of {name}"));
        fs::write(folder.path().join("compose.yaml"), text).expect("it is written");
        at(&folder, &daemon, "deploy").expect(0, &[]);
        folder
    };
    let folders = ["shop", "blog"].map(|name| (name, project(name)));
    for (name, folder) in &folders {
        let own = format!("from the db of {name}");
        until("the project's own lines", || {
            at(folder, &daemon, "logs db").text.contains(&own)
        });
        // Without a name, the logs of all the project's services are shown.
        at(folder, &daemon, "logs").expect(0, &[&own, "from web"]);
        at(folder, &daemon, "compose config --services").expect(0, &["db\nweb\n"]);
    }
    let elsewhere = tempfile::tempdir().expect("a folder");
    at(&elsewhere, &daemon, "logs db").expect(6, &["several services are named 'db'"]);
    at(&elsewhere, &daemon, "logs").expect(2, &["say which service"]);
    let slips = [
        ("inspect wbe", "'shop/web'"),
        ("logs blog/wbe", "mean 'blog/web'?"),
        ("scale shpo/web=2", "mean 'shop/web'?"),
        ("rollback wbe", "'shop/web'"),
        ("rm wbe", "'shop/web'"),
    ];
    for (words, meant) in slips {
        let name = words.split([' ', '=']).nth(1).expect("a name");
        let unknown = format!("no service is named '{name}'");
        at(&elsewhere, &daemon, words).expect(5, &[&unknown, "did you mean", meant]);
    }
    at(&elsewhere, &daemon, "logs blog_db").expect(0, &["from the db of blog"]);
    at(&elsewhere, &daemon, "logs Blog_DB").expect(0, &["from the db of blog"]);
    let listed = at(&elsewhere, &daemon, "ps -q Shop").expect(0, &["db.0", "web.0"]);
    assert_eq!(listed.text.lines().count(), 2, "{}", listed.text);
    at(&elsewhere, &daemon, "explain shop").expect(5, &["did you mean 'shop/db' or 'shop/web'?"]);
    at(&elsewhere, &daemon, "stop shop").expect(0, &["shop/db", "shop/web"]);
}

#[test]
fn a_name_of_a_removed_project_does_not_reach_its_copy() {
    let daemon = Daemon::start("n1", &[]);
    let [live, staging, new, elsewhere] = [(); 4].map(|()| tempfile::tempdir().expect("a folder"));
    let write = |folder: &TempDir, project: &str, version: &str| {
        let text = format!(
            "
name: {project}
services:
  wiki:
    command: [sleep, '1000']
    environment: {{VERSION: {version}}}
    volumes: ['data:/data']
    x-dunlin: {{runtime: process}}
volumes: {{data: {{}}}}"
        );
        fs::write(folder.path().join("compose.yaml"), text).expect("it is written");
    };
    for (folder, project, version) in [
        (&live, "wiki", "live"),
        (&staging, "staging", "first"),
        (&staging, "staging", "second"),
    ] {
        write(folder, project, version);
        at(folder, &daemon, "deploy").expect(0, &[]);
    }
    at(&live, &daemon, "down --volumes --yes").expect(0, &[]);
    at(&live, &daemon, "restart wiki").expect(5, &["did you mean 'staging/wiki'?"]);
    let listed = at(&live, &daemon, "volume history data");
    assert!(!listed.text.contains("active  "), "{}", listed.text);
    at(&elsewhere, &daemon, "rollback wiki").expect(6, &["-n wiki rollback wiki", "staging/wiki"]);

    // A folder whose project the cluster has never had may belong to one that was deployed with `-p`.
    write(&new, "new", "none");
    at(&new, &daemon, "start wiki").expect(0, &["staging/wiki"]);

    at(&live, &daemon, "rollback wiki").expect(0, &["wiki/wiki_data has its data again"]);
    for (folder, version) in [(&live, "live"), (&staging, "second")] {
        at(folder, &daemon, "exec wiki printenv VERSION").expect(0, &[version]);
    }
}

/// A program that takes a moment to save its work when it is asked to stop.
const SAVES: &str = "
services:
  db:
    command: [bash, -c, 'rm -f $$DUNLIN_VOLUME_DATA/last; trap \"sleep 1; echo saved > $$DUNLIN_VOLUME_DATA/last; exit\" TERM; while :; do sleep 0.1; done']
    volumes: ['data:/data']
    x-dunlin: {runtime: process}
volumes: {data: {}}
";

fn archive(daemon: &Daemon, folder: &TempDir, name: &str) -> String {
    let path = folder.path().join(name).display().to_string();
    daemon
        .ask(&["volume", "export", "p_data", "-o", &path])
        .expect(0, &[]);
    let list = Command::new("tar").args(["tf", &path]).output();
    String::from_utf8_lossy(&list.expect("tar runs").stdout).into_owned()
}

#[test]
fn what_stops_a_service_returns_when_its_program_has_ended() {
    let daemon = Daemon::start("n1", &[]);
    let folder = tempfile::tempdir().expect("a folder");
    for (at, words) in [&["stop", "db"][..], &["scale", "db=0"], &["rm", "db"]]
        .iter()
        .enumerate()
    {
        daemon.deploy(SAVES, &[]).expect(0, &[]);
        daemon.ask(&["scale", "db=1"]).expect(0, &[]);
        daemon.ask(words).expect(0, &["db"]);
        let files = archive(&daemon, &folder, &at.to_string());
        assert!(files.contains("last"), "{words:?}: {files}");
    }
    // No service uses the volume any more.
    daemon
        .ask(&["volume", "prune", "--force"])
        .expect(0, &["no volume is unused", "--all"]);
    daemon
        .ask(&["volume", "prune", "--all", "--force"])
        .expect(0, &["p_data removed from n1"]);
}

#[test]
fn a_stop_that_does_not_wait_long_enough_says_what_still_runs() {
    let daemon = Daemon::start("n1", &[]);
    daemon.deploy(SAVES, &[]).expect(0, &[]);
    daemon
        .ask(&["stop", "--timeout", "1ms", "db"])
        .expect(4, &["db.0 still runs on n1"]);
    daemon.ask(&["stop", "db"]).expect(0, &["db"]);
    assert_eq!(daemon.ask(&["ps", "-q", "--node", "n1"]).text, "");
    daemon.ask(&["start", "db"]).expect(0, &[]);
    daemon.ask(&["stop", "--detach", "db"]).expect(0, &["db"]);
    assert!(!daemon.ask(&["ps", "-q", "--node", "n1"]).text.is_empty());
}

/// A database service; several replicas of it would share one volume.
fn database(more: &str) -> String {
    format!(
        "
services:
  db:
    command: sleep 1000
    volumes: ['data:/data']
    x-dunlin: {{runtime: process}}
{more}
volumes: {{data: {{}}}}
"
    )
}

#[test]
fn a_second_replica_on_the_data_of_the_first_needs_a_word() {
    let daemon = Daemon::start("n1", &[]);
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("compose.yaml");
    fs::write(&file, database("")).expect("it is written");
    let run = |line: &str| at(&folder, &daemon, line);
    run("compose -p shop up -d").expect(0, &[]);
    let why = "2 replicas of shop/db would write to the volume shop_data at the same time";
    for line in [
        "-n shop scale db=2",
        "-n shop service scale db=2",
        "-n shop service update --replicas 2 db",
        "compose -p shop up -d --scale db=2",
        "run --name other --replicas 2 -v x:/x -- sleep 1000",
    ] {
        let said = run(line).expect(6, &["which destroys databases", "--yes"]);
        assert!(
            line.starts_with("run") || said.text.contains(why),
            "{}",
            said.text
        );
    }
    fs::write(&file, database("    deploy: {replicas: 2}")).expect("it is written");
    run("deploy -p shop").expect(6, &[why]);
    run("-n shop explain --nodes db").expect(0, &["no", "two replicas would write to shop_data"]);
    run("-n shop scale --yes db=2").expect(0, &[]);
    // The service has run with two replicas before, so no new confirmation is needed.
    run("-n shop scale db=1").expect(0, &[]);
    run("-n shop scale db=2").expect(0, &[]);
}

#[test]
fn a_dollar_sign_that_an_env_file_loses_is_reported() {
    let (daemon, folder) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a folder"),
    );
    let write = |name, text| fs::write(folder.path().join(name), text).expect("it is written");
    write(
        "compose.yaml",
        "services: {web: {image: web, env_file: app.env}}",
    );
    write("app.env", "LOST=pa$word\nKEPT='pa$sword'\n");
    let said = at(&folder, &daemon, "deploy --dry-run")
        .expect(0, &["app.env:1", "variable word is not set"]);
    assert!(!said.text.contains("variable sword"), "{}", said.text);
}
