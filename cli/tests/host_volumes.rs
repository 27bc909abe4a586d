//! The folders and files that a project mounts are saved, restored and failed over like volumes.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

mod edits;
mod paths;

use crate::daemon::{Daemon, Said, can_set_apart, make_library, until};

const IDLE: &str = "command: [sleep, '1000'], x-dunlin: {runtime: process}";

/// A folder for each host, and a backup target. Every daemon sees its own folder at the path of the first.
struct Disks(TempDir);

impl Disks {
    fn new() -> Option<Self> {
        if !can_set_apart() {
            eprintln!("skipped: needs mount namespaces");
            return None;
        }
        let disks = Self(tempfile::tempdir().expect("a directory"));
        disks.write("pass", "several words");
        disks.write("n1/shop/rows/table", "first");
        disks.write("n1/shop/app.db", "first");
        Some(disks)
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.at(name)).unwrap_or_default()
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.at(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("it is made");
        fs::write(path, text).expect("it is written");
    }

    fn data(&self, host: &str) -> [String; 2] {
        ["rows/table", "app.db"].map(|name| self.read(&format!("{host}/shop/{name}")))
    }

    fn set_data(&self, host: &str, text: &str) {
        for name in ["rows/table", "app.db"] {
            self.write(&format!("{host}/shop/{name}"), text);
        }
    }

    fn start_apart(&self, name: &str, more: &[&str]) -> Daemon {
        fs::create_dir_all(self.at(name)).expect("a folder");
        Daemon::start_apart(name, more, &self.at(name), &self.at("n1"))
    }

    fn add_target(&self, node: &Daemon) {
        let [target, pass] = ["target", "pass"].map(|name| self.at(name).display().to_string());
        run(
            node,
            &format!("backup target add t {target} --passphrase-file {pass}"),
        )
        .expect(0, &[]);
    }

    fn deploy(&self, node: &Daemon, folder: &str, text: &str) -> Said {
        let file = format!("{folder}/compose.yaml");
        self.write(
            &file,
            &text.replace("DISKS", &self.0.path().display().to_string()),
        );
        run(
            node,
            &format!("deploy --yes --timeout 90s {}", self.at(&file).display()),
        )
    }
}

fn run(node: &Daemon, words: &str) -> Said {
    node.ask(&Vec::from_iter(words.split(' ')))
}

fn shop() -> String {
    format!(
        "name: shop\nservices: {{db: {{{IDLE}, volumes: ['./rows:/rows', './app.db:/app.db']}}}}"
    )
}

fn renamed(folder: &Path, name: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(folder).expect("a folder").flatten();
    let own = all.filter(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with(&format!("{name}.before-"))
    });
    own.map(|entry| entry.path()).collect()
}

#[test]
fn results_errors_and_events_show_the_short_name() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    disks.add_target(&one);
    disks.deploy(&one, "n1/shop", &shop()).expect(0, &[]);
    let export = format!(
        "volume export shop/rows -o {}",
        disks.at("rows.tar").display()
    );
    let import = format!(
        "volume import shop/rows -i {}",
        disks.at("rows.tar").display()
    );
    let shows = |words: &str| {
        let text = run(&one, words).text;
        assert!(
            text.contains("shop/rows") && !text.contains("/host-f"),
            "{words}: {text}"
        );
    };
    for words in [
        "backup run shop",
        &export,
        &import,
        "volume rm shop/rows",
        "backup restore shop/rows",
    ] {
        shows(words);
    }
    run(&one, "stop shop").expect(0, &[]);
    for words in [
        "backup restore shop/rows",
        "rollback shop/rows",
        &format!("{import} --force"),
        "events",
    ] {
        shows(words);
    }
}

#[test]
fn folders_and_files_are_restored_rolled_back_and_recovered() {
    let Some(disks) = Disks::new() else { return };
    let mut one = Daemon::start("n1", &[]);
    disks.add_target(&one);
    run(&one, "backup schedule nightly").expect(0, &[]);
    let said = disks.deploy(&one, "n1/shop", &shop()).expect(0, &[]).text;
    assert!(
        said.contains("`dunlin backup run shop` saves it now"),
        "{said}"
    );
    assert!(!said.contains("leave out"), "{said}");
    run(&one, "backup run shop").expect(0, &["shop/rows is in", "shop/app.db is in"]);
    run(&one, "status").expect(
        0,
        &["No incident, but 2 open risks", "the cluster has one host"],
    );

    disks.set_data("n1", "second");
    run(&one, "stop shop").expect(0, &[]);
    run(&one, "backup restore shop").expect(0, &[]);
    assert_eq!(disks.data("n1"), ["first", "first"]);
    let [aside] = &renamed(&disks.at("n1/shop"), "rows")[..] else {
        panic!("the folder of the host is not kept");
    };
    assert_eq!(
        fs::read_to_string(aside.join("table")).expect("a file"),
        "second"
    );

    let listed = run(&one, "volume ls").text;
    let folder = listed
        .split_whitespace()
        .find(|word| word.contains("host-folder."))
        .expect("a volume");
    run(&one, &format!("rollback {folder}")).expect(0, &[]);
    run(&one, "start shop").expect(0, &[]);
    assert_eq!(disks.data("n1"), ["second", "second"]);
    run(&one, &format!("backup restore {folder} --path table")).expect(0, &[]);
    assert_eq!(disks.data("n1"), ["first", "second"]);

    run(&one, "backup run shop").expect(0, &[]);
    run(&one, "down shop --volumes").expect(0, &["stay on n1"]);
    assert_eq!(disks.data("n1"), ["first", "second"]);
    disks.deploy(&one, "n1/shop", &shop()).expect(0, &[]);
    run(&one, "backup run shop").expect(0, &[]);
    one.end();
    disks.write("n2/shop/app.db", "of a checkout");
    let two = disks.start_apart("n2", &[]);
    disks.add_target(&two);
    run(&two, "backup recover").expect(0, &["shop/db is deployed"]);
    until("the service", || run(&two, "ps").text.contains("ready"));
    assert_eq!(disks.data("n2"), ["first", "second"]);
    assert_eq!(renamed(&disks.at("n2/shop"), "app.db").len(), 1);
}

#[test]
fn a_missing_folder_never_starts_empty() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    disks.deploy(&one, "n1/shop", &shop()).expect(0, &[]);
    // The same file in a checkout without data goes on with the data that the cluster has.
    disks
        .deploy(&one, "n1/other", &shop())
        .expect(0, &["db keeps its files in", "shop/rows"]);
    assert!(!disks.at("n1/other/rows").exists());

    run(&one, "stop shop").expect(0, &[]);
    fs::rename(disks.at("n1/shop/rows"), disks.at("unmounted")).expect("it is renamed");
    run(&one, "start shop --detach").expect(0, &[]);
    until("the reason", || {
        run(&one, "ps").text.contains("rows is missing")
    });
    disks.add_target(&one);
    assert_ne!(run(&one, "backup run shop").code, Some(0));
    assert!(!disks.at("n1/shop/rows").exists());
}

#[test]
fn a_large_folder_stays_a_risk_until_its_file_protects_it() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    make_library(&disks.at("n1/shop/rows"));
    disks
        .deploy(&one, "n1/shop", &shop())
        .expect(0, &["nightly backups of shop leave out", "protect"]);
    // Once deployed, it is not uploaded because it has shrunk either.
    fs::remove_file(disks.at("n1/shop/rows/film")).expect("it is removed");
    disks
        .deploy(&one, "n1/shop", &shop())
        .expect(0, &["leave out"]);
    let before = run(&one, "--json inspect shop/db").text;
    assert!(before.contains("node.id"), "{before}");

    let protected = shop().replace("runtime: process", "runtime: process, protect: [/rows]");
    let said = disks
        .deploy(&one, "n1/shop", &protected)
        .expect(0, &[])
        .text;
    assert!(!said.contains("leave out"), "{said}");
    disks.add_target(&one);
    run(&one, "backup run shop").expect(0, &["shop/rows is in"]);
    run(&one, "rollback shop/db").expect(6, &["no longer the volume"]);
}

#[test]
fn a_second_copy_is_refused_the_folders_and_a_deploy_names_those_that_have_moved() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    let two = disks.start_apart("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    let said = disks.deploy(&one, "n1/shop", &shop()).expect(0, &[]).text;
    assert!(!said.contains("no effect"), "{said}");
    let file = disks.at("n1/shop/compose.yaml");
    run(&one, &format!("deploy -p staging {}", file.display()))
        .expect(6, &["where shop/db has its data", "from another folder"]);

    run(&one, "drain n1").expect(0, &[]);
    disks.deploy(&one, "n1/shop", &shop()).expect(
        0,
        &["rows on this host have no effect: db uses that folder on n2"],
    );
}

#[test]
fn a_finished_run_does_not_keep_its_folder_from_moving() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    let two = disks.start_apart("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    let job = "command: ['true'], x-dunlin: {runtime: process, schedule: '30 2 * * *'}";
    let rows = "volumes: ['./rows:/rows']";
    let file = format!("name: shop\nservices: {{db: {{{IDLE}, {rows}}}, cron: {{{job}, {rows}}}}}");
    disks.deploy(&one, "n1/shop", &file).expect(0, &[]);
    for node in ["n2", "n1"] {
        run(&one, "job run shop/cron").expect(0, &[]);
        run(&one, &format!("volume move shop --node {node}")).expect(0, &[]);
        assert_eq!(disks.read(&format!("{node}/shop/rows/table")), "first");
    }
}

#[test]
fn a_file_of_another_host_seeds_its_volume_once() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    let two = disks.start_apart("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    let file = format!(
        "name: shop\nservices: {{db: {{{IDLE}, volumes: ['./app.db:/app.db'], deploy: {{placement: {{constraints: [node.hostname == n2]}}}}}}}}"
    );
    let said = disks
        .deploy(&one, "n1/shop", &file)
        .expect(0, &["sent "])
        .text;
    assert!(!said.contains("is not sent"), "{said}");
    assert_eq!(disks.read("n2/shop/app.db"), "first");
    disks.write("n2/shop/app.db", "changed by the program");
    disks.write("n1/shop/app.db", "second");
    disks
        .deploy(&one, "n1/shop", &file)
        .expect(0, &["is not sent", "':ro'"]);
    run(&one, "restart shop").expect(0, &[]);
    assert_eq!(disks.read("n2/shop/app.db"), "changed by the program");
}

#[test]
fn a_file_that_was_taken_for_a_folder_does_not_start_until_its_host_deploys_it() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    let two = disks.start_apart("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    disks.write("state", "rows");
    let file = format!(
        "name: shop\nservices: {{db: {{command: [sleep, '1000'], volumes: ['{}:/state'], x-dunlin: {{runtime: process, protect: [/state]}}, \
         deploy: {{placement: {{constraints: [node.hostname == n2]}}}}}}}}",
        disks.at("state").display()
    );
    disks.write("n1/shop/compose.yaml", &file);
    let deploy = format!("deploy {}", disks.at("n1/shop/compose.yaml").display());
    run(&one, &format!("{deploy} --detach")).expect(0, &[]);
    until("the reason", || {
        run(&one, "ps").text.contains("is no folder")
    });
    run(&two, &deploy).expect(0, &[]);
    run(&two, "stop shop").expect(0, &[]);
    disks.add_target(&two);
    run(&two, "backup run shop").expect(0, &["host-file."]);
    assert_eq!(disks.read("state"), "rows");
}

#[test]
fn only_a_user_with_access_to_hosts_chooses_the_files_at_a_path() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    let two = disks.start_apart("n2", &["--join", &one.ticket_for("operator:shop")]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    disks.add_target(&one);
    disks.deploy(&one, "n1/shop", &shop()).expect(0, &[]);
    run(&one, "backup run shop").expect(0, &[]);
    run(&one, "stop shop").expect(0, &[]);
    let listed = run(&one, "volume ls").text;
    let [folder, file] = ["host-folder.", "host-file."].map(|kind| {
        let mut words = listed.split_whitespace();
        words.find(|word| word.contains(kind)).expect("a volume")
    });
    let archive = disks.at("rows.tar").display().to_string();
    disks.set_data("n1", "second");
    disks.write("n1/shop/rows/other", "");
    run(&one, &format!("volume export {folder} -o {archive}")).expect(0, &[]);
    until("n2 to know that the service has stopped", || {
        run(&two, "volume ls").text.contains(folder) && !run(&two, "ps").text.contains("db.0")
    });

    for command in [
        format!("volume import {folder} --force -i {archive}"),
        format!("volume import shop/host-folder.srv.later -i {archive}"),
        format!("volume create {folder} --force --node n2"),
        "backup restore shop".to_owned(),
    ] {
        let said = run(&two, &command);
        assert!(
            said.code != Some(0) && said.text.contains("no access to hosts"),
            "{command}: {}",
            said.text
        );
    }
    let name = folder.trim_start_matches("shop/");
    let thief = format!(
        "name: shop\nservices: {{thief: {{image: localhost:1/none, volumes: ['v:/v']}}}}\nvolumes: {{v: {{name: {name}}}}}"
    );
    let said = disks.deploy(&two, "thief", &thief);
    assert!(
        said.code != Some(0) && said.text.contains("of the host"),
        "{}",
        said.text
    );

    let said = run(&one, &format!("volume import {file} --force -i {archive}"));
    assert!(
        said.code != Some(0) && said.text.contains("nothing was changed"),
        "{}",
        said.text
    );
    run(&one, "start shop").expect(0, &[]);
    assert_eq!(disks.data("n1"), ["second", "second"]);
}

#[test]
fn named_volumes_go_to_the_node_of_a_folder_that_is_only_read() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    let two = disks.start_apart("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    // Without the folder, the database would go to the idle node.
    let load = format!(
        "name: load\nservices: {{a: {{{IDLE}, deploy: {{replicas: 3, placement: {{constraints: [node.hostname == n1]}}}}}}}}"
    );
    disks.deploy(&one, "load", &load).expect(0, &[]);
    let file = format!(
        "name: shop\nservices: {{db: {{{IDLE}, volumes: ['db:/db']}}, web: {{{IDLE}, volumes: ['./rows:/rows:ro']}}}}\nvolumes: {{db: {{}}}}"
    );
    disks.deploy(&one, "n1/shop", &file).expect(0, &[]);
    run(&one, "ps --node n1").expect(0, &["db.0", "web.0"]);
}

/// Each writer adds its node to the shared folder, and then to a file that all hosts see.
const TOGETHER: &str = "
name: shop
x-dunlin: {standby: {every: 5s, failover: auto}}
x-writer: &writer
  command: [sh, -c, 'trap exit TERM; while :; do echo $$DUNLIN_NODE | tee -a DISKS/n1/shop/rows/log >>DISKS/written; sleep 0.05; done']
  volumes: ['./rows:/rows']
services:
  php: {<<: *writer, deploy: {replicas: 2}, x-dunlin: {runtime: process}}
  cron: {<<: *writer, x-dunlin: {runtime: process, job: {manual: true}}}
  db: {command: [sleep, '1000'], volumes: ['db:/db', './app.db:/app.db'], x-dunlin: {runtime: process}}
volumes: {db: {}}
";

#[test]
fn services_and_jobs_that_share_a_folder_fail_over_together_and_never_write_on_two_hosts() {
    let Some(disks) = Disks::new() else { return };
    let mut one = Daemon::start("n1", &[]);
    let ticket = || one.ticket_for("admin");
    let others = ["n2", "n3"].map(|name| disks.start_apart(name, &["--join", &ticket()]));
    until("a cluster of three", || {
        one.sees(3) && others.iter().all(|node| node.sees(3))
    });
    let said = disks.deploy(&one, "n1/shop", TOGETHER).expect(0, &[]).text;
    assert!(!said.contains("would not start"), "{said}");
    run(&one, "job run shop/cron --detach").expect(0, &[]);
    let ready = |node: &Daemon| run(node, "ps").text.matches("ready").count();
    until("the run", || run(&one, "ps").text.contains("cron"));
    until("the copies", || {
        others
            .iter()
            .all(|node| run(node, "volume ls").text.matches("s old").count() == 3)
    });

    // Its replicas outlive the daemon, as on a host that is only cut off.
    one.end();
    let writer = || {
        disks
            .read("written")
            .lines()
            .last()
            .unwrap_or("n1")
            .to_owned()
    };
    until("another writer", || writer() != "n1");
    until("all services", || ready(&others[0]) >= 3);
    let (heir, written) = (writer(), disks.read("written"));
    let mut writers = Vec::from_iter(written.lines());
    writers.dedup();
    assert_eq!(writers, ["n1", &heir]);
    assert_eq!(disks.data(&heir), ["first", "first"]);
    until("the job", || {
        let listed = run(&others[0], &format!("ps --node {heir}")).text;
        listed.contains("cron") && listed.contains("db.0")
    });
}
