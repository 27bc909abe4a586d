//! Restores lost or removed data: from a backup, from the one-day retention, and in a new cluster.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use dunlin_api::client::Client;
use dunlin_api::{Backup, BackupTargetAdded};

use crate::daemon::{Daemon, make_library, until};

const COMPOSE: &str = "
services:
  db:
    command: [sh, -c, 'cd $$DUNLIN_VOLUME_P_DATA; [ -e begun ] || echo one > begun; exec sleep 1000']
    volumes: ['data:/data']
    secrets: [key]
    x-dunlin:
      runtime: process
volumes:
  data:
secrets:
  key:
    environment: HOME
";

const VOLUME: &str = "default/p_data";

fn file(daemon: &Daemon) -> PathBuf {
    Path::new(&daemon.directory).join("volumes/default/p_data/begun")
}

fn content(daemon: &Daemon) -> String {
    fs::read_to_string(file(daemon)).unwrap_or_default()
}

fn stopped(daemon: &Daemon, act: impl FnOnce()) {
    daemon.ask(&["stop", "db"]).expect(0, &[]);
    act();
    daemon.ask(&["start", "db"]).expect(0, &[]);
}

#[test]
fn what_was_lost_comes_back() {
    let place = tempfile::tempdir().expect("a directory");
    let address = place.path().join("repository").display().to_string();
    let one = Daemon::start("n1", &[]);
    one.deploy(COMPOSE, &["--timeout", "60s"]).expect(0, &[]);
    until("its first word", || content(&one) == "one\n");

    one.ask(&["backup", "run", VOLUME])
        .expect(5, &["backup target add"]);
    let added = one.ask(&["--json", "backup", "target", "add", "offsite", &address]);
    let added: BackupTargetAdded =
        serde_json::from_str(&added.expect(0, &[]).text).expect("an answer");
    let phrase = added.passphrase.expect("a new one");
    one.ask(&["backup", "run", VOLUME]).expect(0, &["offsite"]);
    let listed = one.ask(&["--json", "backup", "ls"]).expect(0, &[]);
    let listed: Vec<Backup> = serde_json::from_str(&listed.text).expect("backups");
    let [saved] = &listed[..] else {
        panic!("{listed:?}")
    };
    assert_eq!(saved.files, 1, "{saved:?}");

    one.ask(&["backup", "check", VOLUME])
        .expect(0, &["offsite has no errors"]);

    fs::write(file(&one), "two\n").expect("it is written");
    let restore = ["backup", "restore", VOLUME];
    one.ask(&restore).expect(6, &["db.0 runs", "dunlin stop"]);
    let new = [&restore[..], &["--as", "other", "--at", &saved.id[..8]]].concat();
    one.ask(&new).expect(0, &["default/other"]);
    let other = one.directory.join("volumes/default/other/begun");
    assert_eq!(fs::read_to_string(other).expect("a file"), "one\n");
    stopped(&one, || {
        one.ask(&restore)
            .expect(0, &["dunlin rollback default/p_data"]);
        assert_eq!(content(&one), "one\n");
        one.ask(&restore)
            .expect(0, &["was also restored", "undoes this restore"]);
        one.ask(&["rollback", VOLUME])
            .expect(0, &["another `dunlin rollback default/p_data`"]);
        assert_eq!(content(&one), "one\n");
        one.ask(&["rollback", VOLUME])
            .expect(0, &["has its data again"]);
        assert_eq!(content(&one), "two\n");
    });

    one.ask(&["down", "p", "-v", "-y"])
        .expect(0, &["removed volume", "dunlin rollback p"]);
    assert_eq!(content(&one), "");
    one.ask(&["rollback", "p", "--timeout", "60s"])
        .expect(0, &["has its data again", "secret default/"]);
    assert_eq!(content(&one), "two\n");
    one.ask(&["rollback", "nothing"]).expect(5, &["nothing"]);

    recovered(&one, &address, &phrase);
}

#[test]
fn a_target_is_ready_only_while_it_can_be_read() {
    let place = tempfile::tempdir().expect("a directory");
    let [here, away] = ["disk", "unmounted"].map(|name| place.path().join(name));
    let one = Daemon::start("n1", &[]);
    one.ask(&["backup", "target", "add", "disk", &here.to_string_lossy()])
        .expect(0, &[]);
    let list = ["backup", "target", "ls"];
    one.ask(&list).expect(0, &["ready"]);

    fs::rename(&here, &away).expect("it is moved");
    let listed = one.ask(&list).expect(0, &["no repository"]).text;
    assert!(!listed.contains("ready"), "{listed}");
    one.ask(&["--json", "backup", "target", "ls"])
        .expect(0, &["\"fault\""]);

    fs::rename(&away, &here).expect("it is moved back");
    one.ask(&list).expect(0, &["ready"]);
}

#[test]
fn a_backup_is_neither_overlooked_nor_taken_for_the_newest() {
    let place = tempfile::tempdir().expect("a directory");
    let one = Daemon::start("n1", &[]);
    let mut two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    one.ask(&["cordon", "n2"]).expect(0, &[]);
    let file = "services: {db: {command: [sleep, '1000'], volumes: ['data:/data'], x-dunlin: {runtime: process}}}\nvolumes: {data: {}}";
    one.deploy(file, &[]).expect(0, &[]);
    for (name, address) in [
        ("near", &*place.path().to_string_lossy()),
        ("far", "node:n2"),
    ] {
        one.ask(&["backup", "target", "add", name, address])
            .expect(0, &[]);
        one.ask(&["backup", "run", VOLUME, "--to", name])
            .expect(0, &[]);
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let client = Client::from_host(&one.host()).expect("a client");
    let service = "default/db".parse().expect("a name");
    let spec = runtime
        .block_on(client.inspect(&service))
        .expect("it exists")
        .spec;
    let request = serde_json::json!({"services": [{"service": service, "spec": spec}]});
    let request = serde_json::from_value(request).expect("a request");
    one.ask(&["down", "p", "-v", "-y", "--now"]).expect(0, &[]);
    for refused in [
        runtime.block_on(client.plan(&request)).map(drop),
        runtime.block_on(client.deploy(&request)).map(drop),
    ] {
        let refused = refused.expect_err("the API refuses it too").to_string();
        assert!(refused.contains("no node has volume"), "{refused}");
    }
    one.deploy(file, &[])
        .expect(6, &["no node has volume", "dunlin backup restore"]);
    two.end();
    until("the loss of n2", || {
        one.ask(&["backup", "ls"])
            .text
            .contains("n2, which has it, is down")
    });
    one.ask(&["backup", "restore", VOLUME])
        .expect(6, &["may have a newer backup", "--from near"]);
    one.ask(&["backup", "restore", VOLUME, "--from", "near"])
        .expect(0, &[]);
    one.deploy(file, &[]).expect(0, &[]);
}

#[test]
fn a_backup_of_a_project_names_the_folders_that_it_leaves_out() {
    let (one, place) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a directory"),
    );
    let at = |name: &str| place.path().join(name).display().to_string();
    let file = "name: shop\nservices: {db: {command: [sleep, '1000'], volumes: ['./photos:/photos'], x-dunlin: {runtime: process}}, \
                web: {command: [sleep, '1000'], volumes: ['data:/data'], x-dunlin: {runtime: process}}}\nvolumes: {data: {}}";
    fs::write(at("compose.yaml"), file).expect("it is written");
    make_library(&place.path().join("photos"));
    one.ask(&["deploy", "--detach", "-f", &at("compose.yaml")])
        .expect(0, &[]);
    until("the volume", || {
        one.ask(&["ls"]).text.matches("1/1").count() == 2
    });
    one.ask(&["backup", "target", "add", "attic", &at("attic")])
        .expect(0, &[]);
    one.ask(&["backup", "run", "shop"]).expect(
        1,
        &[
            "shop/db keeps data in the folder",
            "photos, which is not saved",
            "is in attic",
        ],
    );
    one.ask(&["backup", "run", "shop/data"]).expect(0, &[]);
}

/// A host that returns may start a backup before it learns that another copy has taken over.
#[test]
fn data_that_is_replaced_during_its_backup_is_not_saved() {
    let place = tempfile::tempdir().expect("a directory");
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    one.ask(&["volume", "create", VOLUME, "--node", "n1"])
        .expect(0, &[]);
    one.ask(&[
        "backup",
        "target",
        "add",
        "attic",
        &place.path().to_string_lossy(),
    ])
    .expect(0, &[]);
    one.ask(&["backup", "run", VOLUME]).expect(0, &[]);
    // A pipe among the index files holds the next backup up; lists of backups do not read them.
    let index = fs::read_dir(place.path().join("index"))
        .expect("a folder")
        .flatten()
        .next();
    let (index, aside) = (index.expect("an index").path(), place.path().join("aside"));
    fs::rename(&index, &aside).expect("it is renamed");
    assert!(
        Command::new("mkfifo")
            .arg(&index)
            .status()
            .expect("it runs")
            .success()
    );
    std::thread::scope(|scope| {
        let saving = scope.spawn(|| one.ask(&["backup", "run", VOLUME]));
        let mut pipe = fs::File::create(&index).expect("the daemon reads it");
        two.ask(&["volume", "create", VOLUME, "--force", "--node", "n2"])
            .expect(0, &[]);
        until("word of the new copy", || {
            one.ask(&["volume", "ls"]).text.contains("n2")
        });
        let content = fs::read(&aside).expect("the index");
        fs::rename(&aside, &index).expect("it is renamed");
        pipe.write_all(&content).expect("it is written");
        drop(pipe);
        saving
            .join()
            .expect("it ends")
            .expect(6, &["another node has the active copy"]);
    });
    let listed = one.ask(&["--json", "backup", "ls"]).expect(0, &[]);
    let listed: Vec<Backup> = serde_json::from_str(&listed.text).expect("backups");
    assert_eq!(listed.len(), 1, "{listed:?}");
}

#[test]
fn an_import_does_not_replace_data_that_has_arrived_during_its_upload() {
    let place = tempfile::tempdir().expect("a directory");
    let one = Daemon::start("n1", &[]);
    one.ask(&["volume", "create", VOLUME]).expect(0, &[]);
    let archive = place.path().join("archive");
    let path = archive.to_string_lossy();
    // More than a pipe and the streams hold, so that the node is reading when the write returns.
    fs::write(file(&one), vec![b'a'; 32 << 20]).expect("it is written");
    one.ask(&["volume", "export", VOLUME, "-o", &path])
        .expect(0, &[]);
    let slow = fs::read(&archive).expect("the archive");
    fs::write(file(&one), "of a colleague").expect("it is written");
    one.ask(&["volume", "export", VOLUME, "-o", &path])
        .expect(0, &[]);

    let pipe = place.path().join("pipe");
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .expect("it runs")
            .success()
    );
    let import = |from: &str| one.ask(&["volume", "import", VOLUME, "--force", "-i", from]);
    std::thread::scope(|scope| {
        let importing = scope.spawn(|| import(&pipe.to_string_lossy()));
        let mut upload = fs::File::create(&pipe).expect("the command reads it");
        let (most, rest) = slow.split_at(31 << 20);
        upload.write_all(most).expect("it is written");
        import(&path).expect(0, &[]);
        upload.write_all(rest).expect("it is written");
        drop(upload);
        let refused = importing.join().expect("it ends");
        refused.expect(6, &["changed meanwhile"]);
    });
    assert_eq!(content(&one), "of a colleague");
}

/// A new cluster recovers the old one's state.
fn recovered(one: &Daemon, address: &str, phrase: &str) {
    let sealed = one.directory.join("state").display().to_string();
    let secret = one.directory.join("phrase").display().to_string();
    fs::write(&secret, phrase).expect("it is written");
    let with_phrase = ["--passphrase-file", &secret];
    one.ask(&[&["state", "export", &sealed], &with_phrase[..]].concat())
        .expect(0, &["1 service and"]);

    let new = Daemon::start("n9", &[]);
    let add = ["backup", "target", "add", "offsite", address];
    new.ask(&add).expect(6, &["--passphrase-file"]);
    new.ask(&[&add[..], &with_phrase[..]].concat())
        .expect(0, &["with "]);
    new.ask(&["backup", "restore", VOLUME])
        .expect(0, &["on n9 is restored to its state"]);
    assert_eq!(content(&new), "one\n");
    new.ask(&[&["state", "import", &sealed], &with_phrase[..]].concat())
        .expect(0, &["db is deployed"]);
    until("the service", || {
        new.ask(&["ps", "db"]).text.contains("ready")
    });
    assert_eq!(content(&new), "one\n");
}

#[test]
fn backup_commands_run_only_in_the_service_that_declares_them() {
    let place = tempfile::tempdir().expect("a directory");
    let (marker, repository) = (place.path().join("marker"), place.path().join("repository"));
    let node = Daemon::start("n1", &[]);
    node.ask(&[
        "backup",
        "target",
        "add",
        "disk",
        &repository.to_string_lossy(),
    ])
    .expect(0, &[]);
    let deploy = |name: &str, volume: &str| {
        let file = format!(
            "services:
  {name}: {{command: [sleep, '1000'], environment: [NAME={name}], volumes: ['data:/data'], x-dunlin: {{runtime: process}}}}
volumes: {{data: {{name: shared, {volume}}}}}"
        );
        node.deploy(&file, &["--yes"]).expect(0, &[]);
    };
    deploy("db", "");
    let before = format!("[sh, -c, 'echo $$NAME >> {}']", marker.display());
    deploy(
        "guest",
        &format!("x-dunlin: {{backup: {{schedule: '0 3 1 1 *', before: {before}}}}}"),
    );

    node.ask(&["backup", "run", "default/shared"])
        .expect(0, &[]);
    node.ask(&["stop", "guest"]).expect(0, &[]);
    node.ask(&["backup", "run", "default/shared"])
        .expect(0, &[]);
    assert_eq!(fs::read_to_string(marker).expect("it has run"), "guest\n");
}

#[test]
fn only_the_backups_of_a_removed_volume_are_marked_and_deleted_together() {
    let place = tempfile::tempdir().expect("a directory");
    let address = place.path().join("repository").display().to_string();
    let one = Daemon::start("n1", &[]);
    one.deploy(COMPOSE, &["--timeout", "60s"]).expect(0, &[]);
    one.ask(&["backup", "target", "add", "offsite", &address])
        .expect(0, &[]);
    one.ask(&["backup", "run", VOLUME]).expect(0, &[]);
    let remove = ["backup", "rm", "--removed", "--yes"];
    // The data of a removed service stays, and so do its backups.
    one.ask(&["rm", "db"]).expect(0, &[]);
    one.ask(&remove)
        .expect(0, &["no removed volume has a backup"]);

    one.ask(&["volume", "rm", VOLUME]).expect(0, &[]);
    one.ask(&["backup", "ls"])
        .expect(0, &["volume removed", "take about", "backup rm --removed"]);
    one.ask(&remove).expect(0, &["is deleted from offsite"]);
    assert_eq!(one.ask(&["--json", "backup", "ls"]).text.trim(), "[]");
}
