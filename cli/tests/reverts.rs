//! A host returns with an older disk, and only a backup has the later writes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::daemon::{Daemon, end_supervisors, until};

const COMPOSE: &str = "name: shop
services:
  db:
    command: [sleep, '1000']
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.hostname == n1]}}
    x-dunlin: {runtime: process}
volumes: {data: {}}
";

struct Shop {
    holder: Daemon,
    /// Has the backup target and the snapshot.
    shelf: TempDir,
}

impl Shop {
    fn new(holder: Daemon) -> Self {
        let shelf = tempfile::tempdir().expect("a directory");
        let target = shelf.path().join("target");
        holder
            .ask(&["backup", "target", "add", "t", &target.to_string_lossy()])
            .expect(0, &[]);
        Self { holder, shelf }
    }

    fn deploy(&self) {
        let file = self.shelf.path().join("compose.yaml");
        fs::write(&file, COMPOSE).expect("it is written");
        self.holder
            .ask(&["deploy", "-f", &file.to_string_lossy()])
            .expect(0, &[]);
    }

    fn rows(&self) -> PathBuf {
        self.holder.directory.join("volumes/shop/shop_data/rows")
    }

    fn save(&self, rows: &str) {
        fs::write(self.rows(), rows).expect("it is written");
        self.holder.ask(&["backup", "run", "shop"]).expect(0, &[]);
    }

    fn read(&self) -> String {
        fs::read_to_string(self.rows()).expect("the rows")
    }

    fn snapshot(&mut self) {
        let snapshot = self.shelf.path().join("snapshot");
        self.holder.restart(|disk| copy(disk, &snapshot), &[]);
    }

    /// With `loses_target`, only peers know of the later backup.
    fn revert(&mut self, loses_target: bool) {
        let shelf = self.shelf.path();
        let revert = |disk: &Path| {
            end_supervisors(disk);
            fs::remove_dir_all(disk).expect("it is removed");
            copy(&shelf.join("snapshot"), disk);
            if loses_target {
                fs::rename(shelf.join("target"), shelf.join("away")).expect("it is renamed");
            }
        };
        self.holder.restart(revert, &[]);
    }

    fn runs(&self) -> bool {
        self.holder
            .ask(&["-n", "shop", "ps"])
            .text
            .contains("ready")
    }

    /// Returns the commands that `status` advises.
    fn until_halted(&self) -> Vec<String> {
        let status = || self.holder.ask(&["status"]).text;
        until("the service is halted", || {
            status().contains("n1 has gone back to older data") && !self.runs()
        });
        let text = status();
        let commands = text
            .split('`')
            .filter_map(|part| part.strip_prefix("dunlin "));
        commands.map(str::to_owned).collect()
    }

    fn follow(&self, advice: &[String], verb: &str) {
        let command = advice.iter().find(|command| command.starts_with(verb));
        let words: Vec<&str> = command.expect(verb).split_whitespace().collect();
        self.holder.ask(&words).expect(0, &[]);
    }
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status();
    assert!(copied.expect("it runs").success());
}

fn with_peer() -> (Shop, Daemon) {
    let holder = Daemon::start("n1", &[]);
    let peer = Daemon::start("n2", &["--join", &holder.ticket()]);
    until("a cluster of two", || holder.sees(2) && peer.sees(2));
    (Shop::new(holder), peer)
}

fn until_seen(peer: &Daemon) {
    until("the peer knows the backup", || {
        peer.ask(&["--json", "volume", "ls"])
            .text
            .contains("backed_up")
    });
}

#[test]
fn a_lone_host_stops_and_its_newer_backup_comes_back() {
    let mut shop = Shop::new(Daemon::start("n1", &[]));
    shop.deploy();
    shop.save("old");
    shop.snapshot();
    shop.save("new");
    shop.holder.restart(|_disk| {}, &[]);
    until("a restart is no revert", || shop.runs());
    shop.holder.ask(&["backup", "run", "shop"]).expect(0, &[]);

    shop.revert(false);
    let advice = shop.until_halted();
    assert_eq!(shop.read(), "old");
    shop.holder
        .ask(&["backup", "run", "shop"])
        .expect(6, &["is older than"]);
    for verb in ["stop", "backup restore", "start"] {
        shop.follow(&advice, verb);
    }
    assert_eq!(shop.read(), "new");
    shop.save("later");
}

#[test]
fn a_peer_stops_the_host_and_a_person_confirms_the_older_data() {
    let (mut shop, peer) = with_peer();
    shop.deploy();
    fs::write(shop.rows(), "old").expect("it is written");
    shop.snapshot();
    shop.save("new");
    until_seen(&peer);

    shop.revert(true);
    let advice = shop.until_halted();
    shop.follow(&advice, "volume promote");
    assert_eq!(shop.read(), "old");
    shop.holder.restart(|_disk| {}, &[]);
    until("the confirmation lasts", || {
        shop.holder.sees(2) && shop.runs() && !peer.ask(&["status"]).text.contains("gone back")
    });
}

#[test]
fn a_host_from_before_the_deploy_does_not_serve_an_empty_volume() {
    let (mut shop, peer) = with_peer();
    shop.snapshot();
    shop.deploy();
    shop.save("new");
    until_seen(&peer);

    shop.revert(false);
    let advice = shop.until_halted();
    for verb in ["stop", "backup restore", "start"] {
        shop.follow(&advice, verb);
    }
    assert_eq!(shop.read(), "new");
}
