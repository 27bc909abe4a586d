//! The files of bind mounts move with their services. The second daemon has a mount namespace, so the same path leads
//! to other files there.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

use crate::daemon::{Daemon, Said, until};

/// `db` and `side` share files, and `reader` only reads them.
const COMPOSE: &str = "
name: shop
services:
  db:
    command: [sh, -c, 'trap exit TERM; while :; do echo $$DUNLIN_NODE >> PLACE/data/log; sleep 0.1; done']
    volumes: ['./data:/data', './state.json:/state.json', 'named:/named']
    x-dunlin: {runtime: process}
  side:
    command: [sleep, '1000']
    volumes: ['./data/inner:/inner']
    x-dunlin: {runtime: process}
  reader:
    command: [sleep, '1000']
    volumes: ['./data:/data:ro', './conf:/conf:ro']
    x-dunlin: {runtime: process}
volumes:
  named:
";

const ALONE: &str = "
name: shop
services:
  db:
    command: [sleep, '1000']
    volumes: ['./data:/data']
    x-dunlin: {runtime: process}
";

struct Hosts {
    // The daemon that may remove services ends first.
    one: Daemon,
    two: Daemon,
    disk: TempDir,
}

impl Hosts {
    fn new() -> Self {
        let disk = tempfile::tempdir().expect("a directory");
        for folder in ["n1/data/inner", "n1/conf", "n2"] {
            fs::create_dir_all(disk.path().join(folder)).expect("a folder");
        }
        let one = Daemon::start("n1", &[]);
        // This role may not change services, so n1 has to name n2 in their specifications.
        let ticket = one.ticket_for("node");
        let (own, shared) = (disk.path().join("n2"), disk.path().join("n1"));
        let two = Daemon::start_apart("n2", &["--join", &ticket], &own, &shared);
        until("a cluster of two", || one.sees(2) && two.sees(2));
        let hosts = Self { one, two, disk };
        hosts.write("n1/data/inner/rows", "rows");
        hosts
    }

    fn at(&self, name: &str) -> PathBuf {
        self.disk.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.at(name)).unwrap_or_default()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.at(name), text).expect("it is written");
    }

    fn deploy(&self, text: &str) -> Said {
        let place = self.at("n1").display().to_string();
        self.write("n1/compose.yaml", &text.replace("PLACE", &place));
        let file = format!("{place}/compose.yaml");
        self.one
            .ask(&["deploy", "--yes", "--timeout", "60s", &file])
    }

    fn relocate(&self, name: &str, node: &str) -> Said {
        self.one.ask(&["volume", "move", name, "--node", node])
    }

    fn ready_on(&self, node: &str) -> usize {
        let listed = self.one.ask(&["ps", "--node", node]).text;
        listed.matches("ready").count()
    }

    fn names(&self, node: &str) -> Vec<String> {
        let entries = fs::read_dir(self.at(node)).expect("a folder").flatten();
        let mut names: Vec<String> = entries
            .map(|e| e.file_name().display().to_string())
            .collect();
        names.sort();
        names
    }
}

#[test]
fn services_move_with_their_folders_and_back() {
    let hosts = Hosts::new();
    hosts.write("n1/state.json", "state");
    hosts.deploy(COMPOSE).expect(0, &[]);
    until("the first words", || {
        hosts.read("n1/data/log").contains("n1")
    });
    hosts
        .relocate("shop", "n2")
        .expect(6, &["shop/reader reads", "conf, which n2 does not have"]);
    fs::create_dir(hosts.at("n2/conf")).expect("a folder");
    fs::create_dir(hosts.at("n2/data")).expect("a folder");
    hosts.write("n2/data/own", "own");
    hosts
        .relocate("shop", "n2")
        .expect(6, &["on n2", "data exists and is not empty"]);
    assert_eq!(hosts.read("n2/data/own"), "own");
    assert_eq!(hosts.ready_on("n1"), 3);
    fs::remove_file(hosts.at("n2/data/own")).expect("it is removed");

    hosts.relocate("shop/side", "n2").expect(
        0,
        &["shop/shop_named", "state.json moved to n2", "run on n2"],
    );
    assert_eq!(hosts.ready_on("n2"), 3);
    assert_eq!(hosts.names("n2"), ["conf", "data", "state.json"]);
    assert_eq!(hosts.read("n2/data/inner/rows"), "rows");
    assert_eq!(hosts.read("n2/state.json"), "state");
    let left = hosts.read("n1/data/log");
    until("words on the other node", || {
        hosts.read("n2/data/log").starts_with(&format!("{left}n2"))
    });
    hosts.deploy(COMPOSE).expect(0, &[]);
    assert_eq!(hosts.ready_on("n2"), 3, "a deploy leaves them there");
    hosts
        .relocate("shop", "n2")
        .expect(0, &["all data of shop is on n2"]);

    hosts
        .one
        .ask(&["drain", "n2", "--timeout", "50s"])
        .expect(0, &["n2 is empty"]);
    until("their return", || hosts.ready_on("n1") == 3);
    assert!(
        hosts
            .read("n1/data/log")
            .starts_with(&hosts.read("n2/data/log"))
    );
    let names = hosts.names("n1");
    let old = names
        .iter()
        .find(|name| name.starts_with("data.before-move-"));
    assert_eq!(
        hosts.read(&format!("n1/{}/log", old.expect("the old folder"))),
        left
    );

    hosts.one.ask(&["uncordon", "n2"]).expect(0, &[]);
    hosts.write("n2/data/own", "own");
    until("n2 is active", || {
        !hosts.one.ask(&["nodes"]).text.contains("drained")
    });
    hosts
        .relocate("shop", "n2")
        .expect(6, &["was changed after its files moved away"]);
    assert!(hosts.two.sees(2));
}

#[test]
fn a_service_stays_if_its_file_names_the_node_or_others_use_its_files() {
    let hosts = Hosts::new();
    let named =
        format!("{ALONE}    deploy: {{placement: {{constraints: [node.hostname == n1]}}}}\n");
    hosts.deploy(&named).expect(0, &[]);
    hosts
        .relocate("db", "n2")
        .expect(6, &["its file names its node"]);
    hosts.deploy(ALONE).expect(0, &[]);
    hosts
        .deploy(&ALONE.replace("name: shop", "name: other"))
        .expect(0, &[]);
    hosts
        .relocate("shop", "n2")
        .expect(6, &["other/db also uses"]);
    hosts.one.ask(&["down", "other", "-y"]).expect(0, &[]);
    hosts.relocate("db", "n2").expect(0, &["runs on n2"]);
}

#[test]
fn rebalancing_brings_folders_along() {
    let hosts = Hosts::new();
    let service = |name: &str| {
        format!(
            "  {name}:\n    command: [sleep, '1000']\n    volumes: ['./{name}:/data']\n    \
             deploy: {{resources: {{reservations: {{cpus: '0.3'}}}}, update_config: {{monitor: 1s}}}}\n    \
             x-dunlin: {{runtime: process, rebalance: true}}\n"
        )
    };
    hosts
        .deploy(&format!(
            "name: shop\nservices:\n{}{}",
            service("a"),
            service("b")
        ))
        .expect(0, &[]);
    hosts.write("n1/a/rows", "rows");
    hosts.write("n1/b/rows", "rows");
    until("a move", || {
        hosts.one.ask(&["rebalance"]);
        hosts.ready_on("n2") == 1
    });
    assert_eq!(hosts.read("n2/a/rows") + &hosts.read("n2/b/rows"), "rows");
}
