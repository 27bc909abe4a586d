//! A project's data is copied, exported and imported as one thing.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use tempfile::TempDir;

use crate::daemon::{Daemon, Said, base, until};

/// `db` stops only while the file `hold` is missing.
const COMPOSE: &str = "
services:
  db:
    command: [sh, -c, 'cd HERE; trap \"touch stopping; while [ -e hold ]; do sleep 0.05; done; exit\" TERM; echo start >> starts; while :; do sleep 0.05; done']
    environment: {DB_PASSWORD: SECRET}
    volumes: ['rows:/rows']
    stop_grace_period: 5m
    deploy: {placement: {constraints: [node.hostname == DB_NODE]}}
    x-dunlin: {runtime: process}
  web:
    command: [sleep, '1000']
    volumes: ['uploads:/uploads', 'EXTRA:/extra']
    deploy: {placement: {constraints: [node.hostname == WEB_NODE]}}
    x-dunlin: {runtime: process}
volumes: {rows: {}, uploads: {}, EXTRA: {}}
";

/// Appends each number to `rows` and then to `uploads`, as fast as it can.
const IN_STEP: &str = "
services:
  db:
    command: [sh, -c, 'n=0; while :; do n=$$((n+1)); echo $$n >> $$DUNLIN_VOLUME_PROD_ROWS/data; echo $$n >> $$DUNLIN_VOLUME_PROD_UPLOADS/data; done']
    volumes: ['rows:/rows', 'uploads:/uploads']
    x-dunlin: {runtime: process}
volumes: {rows: {}, uploads: {}}
";

/// The same on two hosts: `web` writes each number once `db` has, and `db` waits for that.
const IN_STEP_APART: &str = "
services:
  db:
    command: [sh, -c, 'n=0; while :; do n=$$((n+1)); echo $$n >> $$DUNLIN_VOLUME_PROD_ROWS/data; echo $$n >&3; read -r _ <&4; done 3<>HERE/ask 4<>HERE/done']
    volumes: ['rows:/rows']
    deploy: {placement: {constraints: [node.hostname == n1]}}
    x-dunlin: {runtime: process}
  web:
    command: [sh, -c, 'while read -r n <&3; do echo $$n >> $$DUNLIN_VOLUME_PROD_UPLOADS/data; echo >&4; done 3<>HERE/ask 4<>HERE/done']
    volumes: ['uploads:/uploads']
    deploy: {placement: {constraints: [node.hostname == n2]}}
    x-dunlin: {runtime: process}
volumes: {rows: {}, uploads: {}}
";

struct Cluster {
    nodes: Vec<Daemon>,
    folder: TempDir,
}

impl Cluster {
    fn of(count: usize) -> Self {
        let mut nodes = vec![Daemon::start("n1", &[])];
        for number in 2..=count {
            let ticket = nodes[0].ticket();
            nodes.push(Daemon::start(&format!("n{number}"), &["--join", &ticket]));
        }
        until("the cluster", || nodes.iter().all(|node| node.sees(count)));
        let folder = tempfile::tempdir().expect("a folder");
        Self { nodes, folder }
    }

    /// Asks the last node, which has no data if there are three.
    fn ask(&self, line: &str) -> Said {
        let words: Vec<&str> = line.split(' ').collect();
        self.nodes[self.nodes.len() - 1].ask(&words)
    }

    fn spawn(&self, line: &str) -> Child {
        let host = self.nodes[self.nodes.len() - 1].host();
        let mut command = base(&["-H", &host]);
        command.args(line.split(' '));
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().expect("it starts")
    }

    fn at(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn deploy_text(&self, project: &str, text: &str) {
        let home = self.at(project);
        fs::create_dir_all(&home).expect("a folder");
        let file = home.join("compose.yaml");
        fs::write(&file, text.replace("HERE", &home.to_string_lossy())).expect("a file");
        let words = ["deploy", "-p", project, &file.to_string_lossy()];
        self.nodes[0].ask(&words).expect(0, &[]);
    }

    /// Each volume gets the project's name as its data.
    fn deploy(&self, project: &str, db_node: usize, web_node: usize) {
        let text = COMPOSE
            .replace("SECRET", &format!("{project}-secret"))
            .replace("EXTRA", &format!("only-{project}"))
            .replace("DB_NODE", &self.nodes[db_node].name)
            .replace("WEB_NODE", &self.nodes[web_node].name);
        self.deploy_text(project, &text);
        for volume in ["rows", "uploads", &format!("only-{project}")] {
            fs::write(self.file(project, volume), project).expect("a file");
        }
        let last = format!("{project}_only-{project}");
        until("the volumes", || {
            let listed = self.ask("volume ls").text;
            let mut own = listed.lines().filter(|line| line.starts_with(project));
            listed.contains(&last)
                && listed.contains(&format!("{project}_rows"))
                && own.all(|line| line.contains("in use"))
        });
    }

    fn file(&self, project: &str, volume: &str) -> PathBuf {
        let path = format!("volumes/{project}/{project}_{volume}");
        let mut places = self.nodes.iter().map(|node| node.directory.join(&path));
        let place = places.find(|place| place.exists());
        place.unwrap_or_default().join("data")
    }

    fn read(&self, project: &str, volume: &str) -> String {
        fs::read_to_string(self.file(project, volume)).unwrap_or_default()
    }

    fn data(&self, project: &str) -> [String; 2] {
        ["rows", "uploads"].map(|volume| self.read(project, volume))
    }

    fn starts(&self, project: &str) -> usize {
        let text = fs::read_to_string(self.at(project).join("starts"));
        text.unwrap_or_default().lines().count()
    }

    /// Begins a copy, and returns once it waits for `db` to stop.
    fn begin_copy(&self) -> Child {
        until("the first start", || self.starts("staging") == 1);
        fs::write(self.at("staging/hold"), "").expect("a file");
        let child = self.spawn("volume copy prod staging --force");
        until("the stop signal", || self.at("staging/stopping").exists());
        child
    }

    fn let_db_stop(&self) {
        fs::remove_file(self.at("staging/hold")).expect("it is there");
    }

    /// Copies while `prod` writes, and checks that both volumes show one moment.
    fn copies_one_moment(&self) {
        let count = |project, volume| self.read(project, volume).lines().count();
        for _ in 0..3 {
            let before = count("prod", "uploads");
            until("further writes", || count("prod", "uploads") > before + 100);
            self.ask("volume copy prod staging --force")
                .expect(0, &["were paused"]);
            let rows = count("staging", "rows");
            let uploads = count("staging", "uploads");
            assert!(uploads > before, "{uploads} after {before}");
            assert!((uploads..=uploads + 1).contains(&rows), "{rows} {uploads}");
        }
    }
}

#[test]
fn a_copy_crosses_hosts_and_a_rollback_undoes_it() {
    let cluster = Cluster::of(3);
    cluster.deploy("prod", 0, 1);
    cluster.deploy("staging", 1, 0);
    let plan = [
        "prod/prod_rows replaces staging/staging_rows on n2",
        "prod/prod_uploads replaces staging/staging_uploads on n1",
        "prod/prod_only-prod is not copied",
        "staging/staging_only-staging keeps its data",
    ];
    let copy = "volume copy prod staging";
    cluster.ask(&format!("{copy} --dry-run")).expect(0, &plan);
    cluster.ask(copy).expect(6, &["would replace", "--force"]);
    assert_eq!(cluster.data("staging"), ["staging", "staging"]);

    let said = cluster.ask(&format!("{copy} --force")).expect(0, &plan);
    let said = said.expect(0, &["DB_PASSWORD differs", "dunlin exec staging/db"]);
    assert!(!said.text.contains("-secret"), "{}", said.text);
    assert_eq!(cluster.data("staging"), ["prod", "prod"]);
    assert_eq!(cluster.read("staging", "only-staging"), "staging");
    until("the second start", || cluster.starts("staging") == 2);
    assert_eq!(cluster.data("prod"), ["prod", "prod"]);
    assert_eq!(cluster.starts("prod"), 1);

    cluster.ask("rollback staging --data").expect(0, &[]);
    assert_eq!(cluster.data("staging"), ["staging", "staging"]);
    assert_eq!(cluster.data("prod"), ["prod", "prod"]);
}

#[test]
fn a_copy_shows_one_moment() {
    let cluster = Cluster::of(1);
    cluster.deploy("staging", 0, 0);
    cluster.deploy_text("prod", IN_STEP);
    cluster.copies_one_moment();
}

#[test]
fn a_copy_shows_one_moment_of_two_hosts() {
    let cluster = Cluster::of(2);
    cluster.deploy("staging", 1, 0);
    fs::create_dir(cluster.at("prod")).expect("a folder");
    for name in ["prod/ask", "prod/done"] {
        let made = crate::daemon::program("mkfifo")
            .arg(cluster.at(name))
            .status();
        assert!(made.expect("it runs").success());
    }
    cluster.deploy_text("prod", IN_STEP_APART);
    cluster.copies_one_moment();
}

#[test]
fn an_archive_fills_any_project_wholly_or_not_at_all() {
    let cluster = Cluster::of(2);
    cluster.deploy("prod", 0, 1);
    cluster.deploy("staging", 1, 0);
    let archive = cluster.at("prod.tar");
    let file = archive.display();
    cluster
        .ask(&format!("volume export prod -o {file}"))
        .expect(0, &[]);
    let mut tar = crate::daemon::program("tar");
    tar.arg("-tf").arg(&archive);
    crate::daemon::said(tar).expect(0, &["dunlin-project.json", "rows/data", "uploads/data"]);

    let import = |project: &str, flags: &str| {
        cluster.ask(&format!("volume import {project} -i {file}{flags}"))
    };
    import("staging", "").expect(6, &["staging/staging_rows", "--force"]);
    import("nothing", "").expect(5, &["no project 'nothing'"]);
    let whole = fs::read(&archive).expect("an archive");
    fs::write(&archive, &whole[..whole.len() - 1024]).expect("a file");
    import("staging", " --force").expect(6, &["nothing was changed", "cut"]);
    assert_eq!(cluster.data("staging"), ["staging", "staging"]);
    assert_eq!(cluster.starts("staging"), 1);

    fs::write(&archive, &whole).expect("a file");
    import("staging", " --force").expect(0, &["DB_PASSWORD may differ"]);
    assert_eq!(cluster.data("staging"), ["prod", "prod"]);
    fs::write(cluster.file("prod", "rows"), "later").expect("a file");
    import("prod", " --force").expect(0, &[]);
    assert_eq!(cluster.data("prod"), ["prod", "prod"]);
    cluster.ask("rollback prod --data").expect(0, &[]);
    assert_eq!(cluster.data("prod"), ["later", "prod"]);
}

#[test]
fn folders_and_files_are_paired_by_their_place_in_the_project() {
    let text = "
services:
  db:
    command: [sleep, '1000']
    volumes: ['./rows:/rows', './app.db:/app.db', './site:/site:ro']
    x-dunlin: {runtime: process}
";
    let cluster = Cluster::of(1);
    let names = ["rows/table", "app.db", "site/index.html"];
    let read = |project: &str| {
        names.map(|name| fs::read_to_string(cluster.at(project).join(name)).unwrap_or_default())
    };
    for project in ["prod", "staging"] {
        for name in names {
            let file = cluster.at(project).join(name);
            fs::create_dir_all(file.parent().expect("a folder")).expect("it is made");
            fs::write(file, project).expect("a file");
        }
        cluster.deploy_text(project, text);
    }
    cluster
        .ask("volume copy prod staging --force")
        .expect(0, &[]);
    assert_eq!(read("staging"), ["prod", "prod", "staging"]);
    cluster.ask("rollback staging --data").expect(0, &[]);
    assert_eq!(read("staging"), ["staging"; 3]);
    assert_eq!(read("prod"), ["prod"; 3]);
}

#[test]
fn a_restore_as_another_project_leads_to_the_copy() {
    let cluster = Cluster::of(1);
    cluster.deploy("prod", 0, 0);
    cluster.deploy("staging", 0, 0);
    let target = cluster.at("target");
    let add = format!("backup target add disk {}", target.display());
    cluster.ask(&add).expect(0, &[]);
    cluster.ask("backup run prod").expect(0, &[]);
    let said = cluster.ask("backup restore prod --as staging");
    said.expect(2, &["dunlin volume copy prod staging"]);
}

#[test]
fn a_copy_goes_on_without_its_client() {
    let cluster = Cluster::of(1);
    cluster.deploy("prod", 0, 0);
    cluster.deploy("staging", 0, 0);
    let mut command = cluster.begin_copy();
    command.kill().expect("it runs");
    command.wait().expect("it ends");
    cluster.let_db_stop();
    until("the second start", || cluster.starts("staging") == 2);
    assert_eq!(cluster.data("staging"), ["prod", "prod"]);
}

#[test]
fn a_restart_of_the_daemon_leaves_the_earlier_data_running() {
    let mut cluster = Cluster::of(1);
    cluster.deploy("prod", 0, 0);
    cluster.deploy("staging", 0, 0);
    let mut command = cluster.begin_copy();
    cluster.nodes[0].restart(|_| (), &[]);
    assert!(!command.wait().expect("it ends").success());
    cluster.let_db_stop();
    until("the second start", || cluster.starts("staging") == 2);
    assert_eq!(cluster.data("staging"), ["staging", "staging"]);
    cluster.ask("events").expect(0, &["has its earlier data"]);
}

#[test]
fn a_node_that_fails_in_the_exchange_leaves_no_mix() {
    let mut cluster = Cluster::of(3);
    cluster.deploy("prod", 2, 2);
    // Nodes exchange in the order of their ids, so the one that fails comes last in one of the rounds.
    cluster.deploy("staging", 0, 1);
    for failing in 0..2 {
        let _none = fs::remove_file(cluster.at("staging/stopping"));
        fs::write(cluster.at("staging/starts"), "start\n").expect("a file");
        let mut command = cluster.begin_copy();
        cluster.nodes[failing].restart(|_| (), &[]);
        until("the cluster", || {
            cluster.nodes.iter().all(|node| node.sees(3))
        });
        cluster.let_db_stop();
        assert!(!command.wait().expect("it ends").success());
        until("the second start", || cluster.starts("staging") == 2);
        assert_eq!(cluster.data("staging"), ["staging", "staging"]);
    }
}

#[test]
fn a_copy_needs_both_projects_and_all_their_hosts() {
    let mut cluster = Cluster::of(2);
    cluster.deploy("prod", 0, 1);
    cluster.deploy("staging", 1, 1);
    cluster
        .ask("volume copy prod prod --force")
        .expect(6, &["same project"]);
    cluster
        .ask("volume copy prod other --force")
        .expect(5, &["no project 'other'"]);
    for role in ["operator:prod", "operator:staging"] {
        let ticket = cluster.nodes[0].ticket_for(role);
        let tenant = Daemon::start(&role.replace(':', "-"), &["--join", &ticket]);
        until("the refusal", || {
            tenant
                .ask(&["volume", "copy", "prod", "staging", "--force"])
                .code
                == Some(7)
        });
    }
    cluster.nodes[0].end();
    cluster
        .ask("volume copy prod staging --force")
        .expect(3, &["n1"]);
    assert_eq!(cluster.data("staging"), ["staging", "staging"]);
    assert_eq!(cluster.starts("staging"), 1);
}
