//! The services that one deploy changes fail and go back together.

use std::fs;

use tempfile::TempDir;

use crate::daemon::{Daemon, Said, base, said, until};

/// `web` crashes in release 2, after the others have had the time to prove themselves.
const SHOP: &str = r#"
name: shop
services:
  web:
    command: [sh, -c, 'test RELEASE != 2 && exec sleep 1000; sleep 3; echo no such module; exit 3']
    configs: [settings]
    deploy: {update_config: {monitor: MONITOR, ACTION}}
    x-dunlin: {runtime: process}
  worker:
    command: [sh, -c, 'echo worker RELEASE $$(cat $$DUNLIN_CONFIGS_DIR/settings); exec sleep 1000']
    configs: [settings]
    depends_on: {AWAITED}
    x-dunlin: {runtime: process}
  nightly:
    command: [echo, nightly RELEASE]
    x-dunlin: {runtime: process, schedule: '0 3 * * *'}
  db:
    command: [sh, -c, 'echo db RELEASE; exec sleep 1000']
    volumes: ['rows:/data']
    x-dunlin: {runtime: process}
MIGRATE
volumes: {rows: {}}
configs: {settings: {content: setting-RELEASE}}
"#;

const MIGRATE: &str =
    "  migrate: {command: [echo, migration RELEASE], x-dunlin: {runtime: process, job: {}}}";

struct Shop {
    node: Daemon,
    folder: TempDir,
    file: String,
}

impl Shop {
    /// Deploys release 1.
    fn new(has_migration: bool, action: &str) -> Self {
        let (migrate, awaited) = if has_migration {
            (
                MIGRATE,
                "migrate: {condition: service_completed_successfully}",
            )
        } else {
            ("", "")
        };
        let file = SHOP.replace("MIGRATE", migrate).replace("AWAITED", awaited);
        let shop = Self {
            node: Daemon::start("n1", &[]),
            folder: tempfile::tempdir().expect("a folder"),
            file: file.replace("ACTION", action),
        };
        shop.run(1, "deploy").expect(0, &[]);
        shop
    }

    fn run(&self, release: u32, line: &str) -> Said {
        let monitor = if release == 2 { "1m" } else { "1s" };
        let text = self.file.replace("RELEASE", &release.to_string());
        let path = self.folder.path().join("compose.yaml");
        fs::write(path, text.replace("MONITOR", monitor)).expect("it is written");
        let host = self.node.host();
        let words: Vec<&str> = ["-H", &host].into_iter().chain(line.split(' ')).collect();
        let mut command = base(&words);
        command.current_dir(self.folder.path());
        said(command)
    }

    /// The releases of web, worker, nightly and db.
    fn releases(&self) -> [u32; 4] {
        ["web", "worker", "nightly", "db"].map(|name| {
            let key = format!("shop/{name}");
            let text = self.node.ask(&["inspect", "--json", &key]).text;
            let detail: serde_json::Value = serde_json::from_str(&text).expect("JSON");
            let command = detail[0]["spec"]["command"].to_string();
            let digit = command.chars().find_map(|one| one.to_digit(10));
            digit.expect("a release")
        })
    }

    fn last_line(&self, service: &str) -> String {
        let log = self.node.ask(&["logs", service]).text;
        log.lines().last().unwrap_or_default().to_owned()
    }
}

#[test]
fn a_crash_takes_the_release_back_and_leaves_the_database() {
    let shop = Shop::new(false, "");
    let said = [
        "no such module",
        "rolled back: web, worker, nightly",
        "db keeps the new version: it has data",
        "`dunlin rollback shop`",
    ];
    shop.run(2, "deploy").expect(1, &said);
    assert_eq!(shop.releases(), [1, 1, 1, 2]);
    until("the worker has its earlier config", || {
        shop.last_line("shop/worker")
            .ends_with("worker 1 setting-1")
    });
    let status = shop.node.ask(&["status"]).text;
    assert!(status.contains("`dunlin rollback shop`"), "{status}");
    assert!(status.contains("1 warning, 3 ok"), "{status}");

    let event = "goes back with shop/nightly, shop/worker; `dunlin rollback shop`";
    shop.node.ask(&["events"]).expect(0, &[event]);

    // As in `dunlin deploy || dunlin rollback web`.
    for service in ["shop/web", "shop/worker"] {
        shop.node.ask(&["rollback", service]).expect(0, &[]);
    }
    assert_eq!(shop.releases(), [1, 1, 1, 2]);
    shop.node.ask(&["rollback", "shop"]).expect(0, &[]);
    assert_eq!(shop.releases(), [1; 4]);
    let status = shop.node.ask(&["status"]).text;
    assert!(!status.contains("update failed"), "{status}");
    shop.run(3, "deploy").expect(0, &[]);
    assert_eq!(shop.releases(), [3; 4]);
}

#[test]
fn the_rollback_of_the_next_deploy_leaves_the_database_as_it_found_it() {
    let shop = Shop::new(false, "");
    shop.run(2, "deploy").expect(1, &[]);
    shop.run(3, "deploy").expect(0, &[]);
    shop.node.ask(&["rollback", "shop"]).expect(0, &[]);
    assert_eq!(shop.releases(), [1, 1, 1, 2]);
    shop.node.ask(&["restart", "shop/worker"]).expect(0, &[]);
    until("the worker has the config of its own release", || {
        shop.last_line("shop/worker")
            .ends_with("worker 1 setting-1")
    });
    shop.node.ask(&["rollback", "shop"]).expect(0, &[]);
    assert_eq!(shop.releases(), [1; 4]);
}

#[test]
fn a_detached_deploy_goes_back_too_and_compose_up_does_not() {
    let shop = Shop::new(false, "");
    shop.run(2, "deploy --detach").expect(0, &[]);
    until("the release is back", || shop.releases() == [1, 1, 1, 2]);
    shop.run(2, "compose up -d");
    until("the update has paused", || {
        shop.node.ask(&["ps", "shop/web"]).text.contains("paused")
    });
    assert_eq!(shop.releases(), [2; 4]);
}

#[test]
fn a_migration_pauses_the_release() {
    let shop = Shop::new(true, "");
    let said = [
        "rollout paused",
        "no such module",
        "web is not rolled back: shop/migrate may have migrated data",
        "`dunlin rollback shop`",
    ];
    shop.run(2, "deploy").expect(1, &said);
    assert_eq!(shop.releases(), [2; 4]);
}

#[test]
fn one_rollback_undoes_two_failed_deploys() {
    let mut shop = Shop::new(true, "");
    shop.run(2, "deploy").expect(1, &[]);
    shop.file = shop.file.replace("RELEASE != 2", "RELEASE != 3");
    shop.file = shop.file.replace("MONITOR", "1m");
    shop.run(3, "deploy").expect(1, &[]);
    shop.node.ask(&["rollback", "shop"]).expect(0, &[]);
    assert_eq!(shop.releases(), [1; 4]);
}

#[test]
fn a_written_rollback_follows_a_migration_without_repeating_it() {
    let shop = Shop::new(true, "failure_action: rollback");
    let said = ["migrate keeps the new version: going back would run it again"];
    shop.run(2, "deploy").expect(1, &said);
    assert_eq!(shop.releases(), [1, 1, 1, 2]);
    assert!(shop.last_line("shop/migrate").ends_with("migration 2"));
}

#[test]
fn the_orphans_of_a_release_that_goes_back_stay() {
    let mut shop = Shop::new(false, "");
    shop.file = shop.file.replace("  nightly:", "  weekly:");
    let said = ["not removed, since the deploy was rolled back"];
    shop.run(2, "deploy --remove-orphans").expect(1, &said);
    assert_eq!(shop.releases(), [1, 1, 1, 2]);
}

#[test]
fn a_new_service_that_fails_takes_nothing_back() {
    let mut shop = Shop::new(false, "");
    let new = "  mailer: {command: 'false', restart: 'no', x-dunlin: {runtime: process}}\n  db:";
    shop.file = shop.file.replace("  db:", new);
    let said = ["mailer: failed", "`dunlin rollback shop` undoes it"];
    shop.run(3, "deploy").expect(1, &said);
    assert_eq!(shop.releases(), [3; 4]);
}
