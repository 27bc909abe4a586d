//! A rollback replaces live data only on request.

use std::process::Stdio;

use super::*;
use crate::daemon::base;

/// Both volumes had "live" before a restore gave them "saved".
fn restored(mut db: Value) -> Shop {
    let shop = Shop::new();
    let target = shop.folder.path().join("target");
    shop.run(&format!("backup target add t {}", target.display()))
        .expect(0, &[]);
    for version in ["1", "2"] {
        db["environment"]["VERSION"] = json!(version);
        shop.deploy(&json!({"db": db, "files": database("data2")}), "")
            .expect(0, &[]);
    }
    let fill = |rows| ["data", "data2"].map(|volume| shop.fill(volume, rows));
    fill("saved");
    shop.run("backup run shop").expect(0, &[]);
    fill("live");
    for line in ["stop shop", "backup restore shop", "start shop"] {
        shop.run(line).expect(0, &[]);
    }
    assert_eq!([shop.rows("data"), shop.rows("data2")], ["saved"; 2]);
    shop
}

#[test]
fn a_restore_is_undone_before_the_deploy_that_preceded_it() {
    let shop = restored(database("data"));
    let other = shop.other_node();
    for line in ["rollback shop", "rollback shop/shop_data"] {
        let said = ["Undoing the restore", "would replace the data", "--data"];
        run(&other, line).expect(6, &said);
    }
    assert_eq!(shop.rows("data"), "saved");
    run(&other, "rollback shop --data").expect(0, &[]);
    assert_eq!([shop.rows("data"), shop.rows("data2")], ["live"; 2]);
    assert_eq!(shop.versions(&["db", "files"]), "2 1");

    shop.run("rollback shop").expect(0, &["Undoing the deploy"]);
    assert_eq!([shop.versions(&["db"]), shop.rows("data")], ["1", "live"]);
}

#[test]
fn a_later_deploy_is_undone_before_the_restore() {
    let shop = restored(database("data"));
    let mut db = database("data");
    db["environment"]["VERSION"] = json!("3");
    shop.deploy(&json!({"db": db, "files": database("data2")}), "")
        .expect(0, &[]);
    shop.run("rollback shop").expect(0, &["Undoing the deploy"]);
    assert_eq!([shop.versions(&["db"]), shop.rows("data")], ["2", "saved"]);

    let question = shop.press("do=rollback");
    assert!(question.contains("would replace the data"), "{question}");
    assert_eq!(shop.rows("data"), "saved");
    let answer = format!("do=rollback&data=true&basis={}", field(&question, "basis"));
    shop.press(&answer);
    assert_eq!(shop.rows("data"), "live");
}

#[test]
fn a_rollback_with_data_brings_back_the_version_with_its_rows_and_password() {
    let shop = Shop::new();
    let target = shop.folder.path().join("target");
    shop.run(&format!("backup target add t {}", target.display()))
        .expect(0, &[]);
    for version in ["first", "second", "third"] {
        let mut db = database("data");
        db["environment"]["DB_PASSWORD"] = json!(version);
        let file = json!({
            "x-dunlin": {"backup_before_update": true},
            "services": {"db": db},
            "volumes": {"data": {}},
        });
        shop.deploy_file(&file, "--accept changed-password")
            .expect(0, &[]);
        shop.fill("data", version);
    }
    shop.run("rollback shop --data")
        .expect(0, &["Undoing the deploy", "gives up the writes"]);
    let password = shop.variable("db", "DB_PASSWORD");
    assert_eq!([password, shop.rows("data")], ["second"; 2]);
    // Its restore is no operation of its own.
    shop.run("rollback shop --dry-run")
        .expect(0, &["Undoing the deploy"]);
}

#[test]
fn an_update_that_was_not_saved_does_not_get_the_backup_of_an_earlier_one() {
    let shop = Shop::new();
    let target = shop.folder.path().join("target");
    shop.run(&format!("backup target add t {}", target.display()))
        .expect(0, &[]);
    let deploy = |version: &str, is_saved: bool| {
        let mut db = database("data");
        db["environment"]["VERSION"] = json!(version);
        let file = json!({
            "x-dunlin": {"backup_before_update": is_saved},
            "services": {"db": db},
            "volumes": {"data": {}},
        });
        shop.deploy_file(&file, "").expect(0, &[]);
    };
    deploy("1", false);
    shop.fill("data", "old");
    deploy("2", true);
    shop.run("rollback shop --data").expect(0, &[]);
    shop.fill("data", "new");
    deploy("3", false);
    shop.run("rollback shop --data")
        .expect(6, &["was not saved before its last update"]);
    assert_eq!(shop.rows("data"), "new");
}

#[test]
fn a_restore_is_undone_after_the_next_deploy_has_gone_back_with_its_data() {
    let shop = restored(database("data"));
    let mut db = database("data");
    for version in ["3", "4"] {
        db["environment"]["VERSION"] = json!(version);
        let file = json!({
            "x-dunlin": {"backup_before_update": true},
            "services": {"db": db, "files": database("data2")},
            "volumes": {"data": {}, "data2": {}},
        });
        shop.deploy_file(&file, "").expect(0, &[]);
        shop.fill("data", version);
        shop.run("rollback shop --data")
            .expect(0, &["Undoing the deploy"]);
        assert_eq!(shop.rows("data"), "saved");
    }
    shop.run("rollback shop --data")
        .expect(0, &["Undoing the restore"]);
    assert_eq!([shop.rows("data"), shop.rows("data2")], ["live"; 2]);
    assert_eq!(shop.versions(&["db"]), "2");
}

#[test]
fn the_next_daemon_finishes_an_interrupted_rollback() {
    let signals = tempfile::tempdir().expect("a folder");
    let path = |name| signals.path().join(name);
    let script = format!(
        "cd {}; trap 'touch stopping; while [ -e hold ]; do sleep 0.05; done; exit' TERM; while :; do sleep 0.05; done",
        signals.path().display()
    );
    let mut db = database("data");
    db["command"] = json!(["sh", "-c", script]);
    db["stop_grace_period"] = json!("5m");
    let mut shop = restored(db);
    fs::remove_file(path("stopping")).expect("it has stopped before");
    fs::write(path("hold"), "").expect("it is written");

    let mut command = base(&["-H", &shop.node.host(), "rollback", "shop", "--data"]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn().expect("it starts");
    until("the stop signal", || path("stopping").exists());
    child.kill().expect("it runs");
    child.wait().expect("it ends");
    shop.node.restart(|_| {}, &[]);
    fs::remove_file(path("hold")).expect("it is removed");

    until("the services' start", || {
        let runs = |name| shop.run(&format!("exec shop/{name} true")).code == Some(0);
        shop.rows("data") == "live" && runs("db") && runs("files")
    });
    assert_eq!(shop.rows("data2"), "live");
}
