//! The files of bind mounts move with their services. The second daemon has a mount namespace, so the same path leads
//! to other files there.

use std::fs;
use std::io::{self, Read as _};
use std::path::PathBuf;
use std::process::Stdio;

use tempfile::TempDir;

use crate::daemon::{Daemon, Said, base, can_set_apart, until};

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

/// What a deploy makes of the bind mounts.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Volumes,
    /// As a release before folders were volumes has deployed them. Disposable paths stay so.
    Plain,
}

fn with_each_kind(test: fn(Hosts)) {
    for kind in [Kind::Volumes, Kind::Plain] {
        if let Some(hosts) = Hosts::new(kind) {
            test(hosts);
        }
    }
}

struct Hosts {
    kind: Kind,
    // The daemon that may remove services ends first.
    one: Daemon,
    two: Daemon,
    disk: TempDir,
}

impl Hosts {
    fn new(kind: Kind) -> Option<Self> {
        if !can_set_apart() {
            eprintln!("skipped: needs mount namespaces");
            return None;
        }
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
        let hosts = Self {
            kind,
            one,
            two,
            disk,
        };
        hosts.write("n1/data/inner/rows", "rows");
        Some(hosts)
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
        let mut text = text.replace("PLACE", &place);
        if self.kind == Kind::Plain {
            text = text.replace("runtime: process", "runtime: process, disposable: [/]");
        }
        self.write("n1/compose.yaml", &text);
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
    with_each_kind(|hosts| {
        hosts.write("n1/state.json", "state");
        hosts.deploy(COMPOSE).expect(0, &[]);
        until("the first words", || {
            hosts.read("n1/data/log").contains("n1")
        });
        if hosts.kind == Kind::Plain {
            hosts
                .relocate("shop", "n2")
                .expect(6, &["shop/reader reads", "conf, which n2 does not have"]);
        }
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
            &["shop/shop_named", "state.json", "moved to n2", "run on n2"],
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
        let shown = hosts.one.ask(&["doctor"]).text;
        assert!(
            shown.contains("1 MiB") && shown.contains("/n1/data.before-move-"),
            "{shown}"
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
    });
}

#[test]
fn an_interrupted_move_back_can_be_repeated() {
    with_each_kind(|hosts| {
        hosts.deploy(ALONE).expect(0, &[]);
        hosts.relocate("db", "n2").expect(0, &["runs on n2"]);
        let mut noise = fs::File::open("/dev/urandom")
            .expect("it opens")
            .take(4 << 20);
        let mut file = fs::File::create(hosts.at("n2/data/noise")).expect("a file");
        io::copy(&mut noise, &mut file).expect("it is written");

        let host = hosts.one.host();
        let mut slow = base(&["-H", &host, "volume", "move", "db", "--node", "n1"]);
        let slow = slow.args(["--limit", "10kb"]).stdout(Stdio::null());
        let mut slow = slow.spawn().expect("it runs");
        let copies = hosts.one.directory.join("volumes/.copies/shop");
        until("the start of the copy", || {
            let mut copies = fs::read_dir(&copies).into_iter().flatten().flatten();
            copies.any(|copy| copy.path().join("state").exists())
        });
        slow.kill().expect("it is killed");
        slow.wait().expect("it ends");
        until("the end of the move", || {
            hosts.two.log().contains("it was cancelled")
        });

        hosts.relocate("db", "n1").expect(0, &["runs on n1"]);
        assert_eq!(hosts.read("n1/data/inner/rows"), "rows");
        let read = |name| fs::read(hosts.at(name)).expect("the file is there");
        assert!(read("n1/data/noise") == read("n2/data/noise"));
    });
}

#[test]
fn a_service_stays_if_its_file_names_the_node_or_others_use_its_files() {
    with_each_kind(|hosts| {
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
    });
}

#[test]
fn rebalancing_brings_folders_along() {
    with_each_kind(|hosts| {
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
    });
}

/// Each row goes to the folder, then to the volume, and then to a file that both hosts see.
const WRITER: &str = "
name: shop
services:
  db:
    command: [sh, -c, 'trap exit TERM; while :; do row=$$DUNLIN_NODE-$$(date +%s%N); for file in PLACE/data/log $$DUNLIN_VOLUME_SHOP_NAMED/log PLACE/../written; do echo $$row >> $$file; done; sleep 0.02; done']
    volumes: ['./data:/data', 'named:/named']
    x-dunlin: {runtime: process}
volumes:
  named:
";

impl Hosts {
    /// Kills the daemon of `victim` during a move to `to` as soon as `is_time` holds, and starts it again.
    fn crash(&mut self, (victim, to): (&str, &str), is_time: impl Fn(&Self) -> bool) {
        let host = self.one.host();
        let mut moving = base(&["-H", &host, "volume", "move", "db", "--node", to]);
        let mut moving = moving
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("it runs");
        while !is_time(self) && moving.try_wait().expect("a child").is_none() {
            std::thread::yield_now();
        }
        let (own, shared) = (self.at("n2"), self.at("n1"));
        match victim {
            "n1" => self.one.restart(|_| {}, &[]),
            _ => self.two.restart_apart(&own, &shared),
        }
        moving.wait().expect("it ends");
    }

    /// The node that writes now. Its folder and its volume have every row that was written anywhere.
    fn writer(&self) -> String {
        until("a cluster of two", || {
            self.one.sees(2) && self.two.sees(2) && self.one.ask(&["nodes"]).text.contains("n2")
        });
        until("one replica", || {
            self.ready_on("n1") + self.ready_on("n2") == 1
        });
        let before = self.read("written").len();
        until("another row", || self.read("written").len() > before);
        let written = self.read("written");
        let node = &written.lines().last().expect("a row")[..2];
        let daemon = if node == "n1" { &self.one } else { &self.two };
        let volume = daemon.directory.join("volumes/shop/shop_named/log");
        for path in [self.at(&format!("{node}/data/log")), volume] {
            let rows = fs::read_to_string(&path).expect("rows");
            let mut rows = rows.lines();
            let lost = written.lines().find(|row| !rows.any(|has| has == *row));
            assert_eq!(lost, None, "{}", path.display());
        }
        node.to_owned()
    }
}

#[test]
fn a_crash_of_either_daemon_in_a_move_loses_no_row() {
    with_each_kind(|mut hosts| {
        hosts.deploy(WRITER).expect(0, &[]);
        for (kills_sender, is_late) in [(true, false), (false, false), (true, true), (false, true)]
        {
            let from = hosts.writer();
            let to = if from == "n1" { "n2" } else { "n1" };
            let victim = if kills_sender { &from } else { to };
            let log = format!("{to}/data/log");
            let before = hosts.read(&log);
            let is_copying = |name: &String| name.starts_with(".dunlin-move-");
            hosts.crash((victim, to), |hosts| match is_late {
                true => hosts.read(&log) != before,
                false => hosts.names(to).iter().any(is_copying),
            });
        }
        hosts.writer();
    });
}
