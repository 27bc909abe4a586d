//! Users learn which data is at risk before a host is lost, and no command gives up the newest copy.

use std::fs;
use std::path::Path;

use dunlin_state::model::ClusterStatus;

use crate::daemon::{Daemon, make_library, until};

const IDLE: &str = "command: [sleep, '1000'], x-dunlin: {runtime: process}";

/// Two nodes, of which only the first takes replicas until the second is uncordoned.
fn pair() -> (Daemon, Daemon) {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    one.ask(&["cordon", "n2"]).expect(0, &[]);
    (one, two)
}

/// The open risks of one rule, with their next steps.
fn risks(daemon: &Daemon, rule: &str) -> String {
    let status = daemon.ask(&["--json", "status"]).text;
    let status: ClusterStatus = serde_json::from_str(&status).expect("a status");
    let own = status.risks.iter().filter(|risk| risk.rule() == rule);
    Vec::from_iter(own.map(|risk| format!("{risk}; {:?}", risk.next))).join("\n")
}

fn add_target(daemon: &Daemon, name: &str, below: &Path) -> String {
    let address = below.join(name).display().to_string();
    let added = daemon.ask(&["backup", "target", "add", name, &address]);
    added.expect(0, &[]).text
}

fn read(file: impl AsRef<Path>) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

#[test]
fn each_place_that_nightly_backups_leave_out_is_a_risk_until_it_is_disposable() {
    let (place, one) = (
        tempfile::tempdir().expect("a folder"),
        Daemon::start("n1", &[]),
    );
    add_target(&one, "disk", place.path());
    one.ask(&["backup", "schedule", "nightly"]).expect(0, &[]);
    make_library(&place.path().join("postgres"));
    let folder = place.path().join("postgres").display().to_string();
    let file = |[db, agent]: [&str; 2]| {
        format!(
            "
services:
  db:
    command: [sleep, '1000']
    volumes: ['{folder}:/var/lib/rows', '/var/cache', 'named:/named', 'cache:/cache']
    x-dunlin: {{runtime: process, disposable: [{db}]}}
  agent: {{{IDLE}, volumes: ['own:/own'], deploy: {{mode: global}}}}
volumes:
  named:
  cache: {{x-dunlin: {{allow_empty: true}}}}
  own: {{{agent}}}"
        )
    };
    let places = [&folder, "default/p_own"];
    let said = one.deploy(&file(["", ""]), &[]).expect(0, &places).text;
    assert!(said.contains("risk: nightly backups"), "{said}");
    let listed = risks(&one, "unsaved-data");
    assert!(
        places.iter().all(|place| listed.contains(place)),
        "{listed}"
    );
    assert!(
        !listed.contains("more") && risks(&one, "no-backup").is_empty(),
        "{listed}"
    );

    one.deploy(&file(["/var/li", ""]), &[])
        .expect(0, &[&folder]);
    one.deploy(&file(["/var/lib", ""]), &[]).expect(0, &[]);
    let listed = risks(&one, "unsaved-data");
    assert!(
        !listed.contains(&folder) && listed.contains("p_own"),
        "{listed}"
    );
    let scheduled = "x-dunlin: {backup: {schedule: '0 3 * * *'}}";
    one.deploy(&file(["/var", scheduled]), &[]).expect(0, &[]);
    let saved = one.ask(&["backup", "run", "default"]).expect(0, &[]).text;
    assert!(!saved.contains(&folder), "{saved}");
    // The target is a folder of the same host.
    one.ask(&["status"]).expect(
        0,
        &["No incident, but 2 open risks", "the cluster has one host"],
    );
    one.deploy(&file(["cache", ""]), &[])
        .expect(2, &["not an absolute path"]);
}

#[test]
fn a_service_that_has_started_with_an_empty_anonymous_volume_can_go_back_to_its_data() {
    let (mut one, two) = pair();
    let volume = "default/anonymous.data@db.0";
    one.deploy(
        &format!("services: {{db: {{{IDLE}, volumes: [/data]}}}}"),
        &[],
    )
    .expect(0, &[]);
    let rows = one.directory.join("volumes").join(volume).join("rows");
    one.ask(&["uncordon", "n2"]).expect(0, &[]);
    until("n2 to know of the volume", || {
        let nodes = two.ask(&["nodes"]).text;
        two.ask(&["volume", "ls"]).text.contains("anonymous") && !nodes.contains("cordoned")
    });
    // The replica outlives its daemon, so no node hears of its first write.
    one.end();
    fs::write(&rows, "order").expect("it is written");
    until("the start on n2", || {
        two.ask(&["ps", "--node", "n2"]).text.contains("ready")
    });

    one.restart(|_| {}, &[]);
    until("n1 to be back", || one.sees(2) && two.sees(2));
    let promote = format!("volume promote {volume} --node n1 --force");
    until("the risk", || {
        risks(&two, "started-empty").contains(&promote)
    });
    two.ask(&["stop", "db"]).expect(0, &[]);
    two.ask(&Vec::from_iter(promote.split(' '))).expect(0, &[]);
    two.ask(&["start", "db"]).expect(0, &[]);
    two.ask(&["ps", "--node", "n1"])
        .expect(0, &["db.0", "ready"]);
    assert_eq!(
        (read(rows), risks(&two, "started-empty")),
        ("order".to_owned(), String::new())
    );
}

#[test]
fn a_named_volume_takes_the_place_and_the_data_of_an_anonymous_one() {
    let (one, two) = pair();
    let (old, new) = ("default/anonymous.data@db.0", "default/p_data");
    let file = |mount| {
        format!("services: {{db: {{{IDLE}, volumes: ['{mount}']}}}}\nvolumes: {{data: {{}}}}")
    };
    one.deploy(&file("/data"), &[]).expect(0, &[]);
    fs::write(
        one.directory.join("volumes").join(old).join("rows"),
        "order",
    )
    .expect("it is written");
    until("the risk", || risks(&one, "one-copy").contains(old));
    let advice = format!("dunlin volume export {old} | dunlin volume import {new}");
    one.deploy(&file("data:/data"), &[]).expect(6, &[&advice]);

    let place = tempfile::tempdir().expect("a folder");
    let archive = place.path().join("data.tar").display().to_string();
    one.ask(&["stop", "db"]).expect(0, &[]);
    one.ask(&["volume", "export", old, "-o", &archive])
        .expect(0, &[]);
    one.ask(&["volume", "import", new, "-i", &archive])
        .expect(0, &[]);
    one.deploy(&file("data:/data"), &["--accept", "other-data"])
        .expect(0, &[]);
    assert!(!risks(&one, "one-copy").contains(old));

    // The old volume neither moves along nor holds the service back.
    one.ask(&["uncordon", "n2"]).expect(0, &[]);
    one.ask(&["volume", "move", new, "--node", "n2"])
        .expect(0, &["runs on n2"]);
    assert_eq!(
        read(two.directory.join("volumes").join(new).join("rows")),
        "order"
    );
    one.ask(&["volume", "prune", "--force"])
        .expect(0, &[&format!("{old} stays"), "no other volume"]);
    one.ask(&["volume", "rm", old])
        .expect(0, &["removed from n1"]);
}

#[test]
fn a_project_with_standby_copies_learns_what_would_not_start_elsewhere() {
    let (one, two) = pair();
    let settings = tempfile::NamedTempFile::new().expect("a file");
    let deploy = |more: &str| {
        let file = format!(
            "
services:
  cron: {{{IDLE}, volumes: ['html:/html']}}
  php: {{{IDLE}, {more}}}
volumes:
  html: {{x-dunlin: {{standby: {{every: 5s}}}}}}
  uploads:"
        );
        let flags = ["--yes", "--accept", "other-data", "--timeout", "60s"];
        one.deploy(&file, &flags).expect(0, &[]).text
    };
    deploy("volumes: ['html:/html']");
    one.ask(&["uncordon", "n2"]).expect(0, &[]);
    until("a copy", || {
        one.ask(&["volume", "ls"]).text.contains("s old")
    });
    assert_eq!(risks(&one, "no-failover"), "");
    let path = settings.path().display();
    let pinned = "deploy: {placement: {constraints: [node.hostname == n1]}}";
    for (more, why) in [
        (
            format!("volumes: ['html:/html'], {pinned}"),
            "on n2".to_owned(),
        ),
        (
            "volumes: ['html:/html', 'uploads:/up']".to_owned(),
            "p_uploads has no standby copy".to_owned(),
        ),
        (
            format!("volumes: ['html:/html', '{path}:/php.ini']"),
            format!("it mounts {path}"),
        ),
    ] {
        let said = deploy(&more);
        let title = "after a loss of n1, default/php would not start on another host";
        assert!(said.contains(title) && said.contains(&why), "{said}");
        until("the other node to agree", || {
            risks(&two, "no-failover").contains(&why)
        });
    }
}

#[test]
fn setup_adds_a_place_outside_the_cluster_and_fails_if_it_cannot_write_the_recovery_file() {
    let (place, one) = (
        tempfile::tempdir().expect("a folder"),
        Daemon::start("n1", &[]),
    );
    let [store, first, second] =
        ["store", "first", "second"].map(|name| place.path().join(name).display().to_string());
    one.ask(&["backup", "target", "add", "near", "node:n1"])
        .expect(0, &[]);
    one.ask(&["backup", "schedule", "nightly"]).expect(0, &[]);
    let setup = ["setup", "--yes", "--recovery-file"];
    one.ask(&[&setup[..], &[&first, "--backups", &store]].concat())
        .expect(0, &["Backups go to"]);
    assert!(read(&first).contains(&store));
    let targets = one.ask(&["backup", "target", "ls"]).text;
    let scheduled = Vec::from_iter(targets.lines().filter(|line| line.contains("* * *")));
    assert!(
        matches!(scheduled[..], [line] if line.starts_with("offsite")),
        "{targets}"
    );
    one.ask(&[&setup[..], &[&second]].concat())
        .expect(2, &["without the passphrase", "DUNLIN_PASSPHRASE"]);
}

#[test]
fn a_constraint_that_the_data_holds_back_is_a_risk_until_the_data_has_moved() {
    let (one, two) = pair();
    let deploy = |node: &str| {
        let file = format!(
            "
services:
  db: {{{IDLE}, volumes: ['data:/data'], deploy: {{placement: {{constraints: [node.hostname == {node}]}}}}}}
volumes: {{data: {{}}}}"
        );
        one.deploy(&file, &[]).expect(0, &[]).text
    };
    let title = "default/db is bound to its data on n1, which its constraints exclude";
    assert!(!deploy("n1").contains(title));
    one.ask(&["uncordon", "n2"]).expect(0, &[]);
    let said = deploy("n2");
    assert!(said.contains(title), "{said}");
    assert!(said.contains("volume move default/p_data"), "{said}");
    until("the other node to agree", || {
        risks(&two, "misplaced").contains(title)
    });
    one.ask(&["volume", "move", "p_data", "--node", "n2"])
        .expect(0, &[]);
    until("the risk to end", || risks(&one, "misplaced").is_empty());
}

#[test]
fn the_standby_copy_of_a_lost_node_outlasts_a_restore_and_a_forced_creation() {
    // The new data is on a third node, or on the one with the copy.
    for target in ["n3", "n2"] {
        let (mut one, two) = pair();
        let file = format!(
            "services: {{db: {{{IDLE}, volumes: ['data:/data']}}}}\nvolumes: {{data: {{x-dunlin: {{standby: {{every: 5s}}}}}}}}"
        );
        one.deploy(&file, &[]).expect(0, &[]);
        let rows = |daemon: &Daemon| daemon.directory.join("volumes/default/p_data/rows");
        let place = tempfile::tempdir().expect("a folder");
        add_target(&one, "disk", place.path());
        one.ask(&["backup", "run", "p_data"]).expect(0, &[]);
        fs::write(rows(&one), "newest").expect("it is written");
        one.ask(&["uncordon", "n2"]).expect(0, &[]);
        until("a copy", || {
            two.ask(&["volume", "ls"]).text.contains("s old")
        });
        let three = Daemon::start("n3", &["--join", &one.ticket()]);
        until("n3 to know of the copy", || {
            three.ask(&["volume", "ls"]).text.contains("s old")
        });
        one.ask(&["stop", "db"]).expect(0, &[]);
        one.end();
        until("n1 to be missed", || two.sees(2) && three.sees(2));

        match target {
            "n3" => two
                .ask(&[
                    "backup", "restore", "p_data", "--at", "0s", "--node", target,
                ])
                .expect(0, &["`dunlin rollback default/p_data` brings it back"]),
            _ => two
                .ask(&["volume", "create", "p_data", "--force", "--node", target])
                .expect(0, &[]),
        };
        until("the copy to be kept", || {
            two.ask(&["events"]).text.contains("is kept for a day")
        });
        until("the rollback", || {
            two.ask(&["rollback", "default/p_data"]).code == Some(0)
        });
        assert_eq!(read(rows(&two)), "newest", "{target}");
    }
}

/// A node with the project `blog`, whose two services share the saved volume `blog/db`.
fn blog(place: &Path) -> Daemon {
    let one = Daemon::start("n1", &[]);
    let service = format!("{{{IDLE}, volumes: ['db:/data']}}");
    let file = format!("services: {{php: {service}, cron: {service}}}\nvolumes: {{db: {{}}}}");
    fs::write(place.join("compose.yaml"), file).expect("it is written");
    deploy_as(&one, "blog", place).expect(0, &["risk: there is no second copy of blog/blog_db"]);
    let uploads = one.directory.join("volumes/blog/blog_db/uploads");
    fs::create_dir(&uploads).expect("it is made");
    fs::write(uploads.join("photo"), "first").expect("it is written");
    add_target(&one, "trial", place);
    one.ask(&["backup", "run", "blog"]).expect(0, &[]);
    one
}

fn deploy_as(daemon: &Daemon, project: &str, place: &Path) -> crate::daemon::Said {
    let file = place.join("compose.yaml").display().to_string();
    daemon.ask(&["deploy", "-p", project, &file, "--accept", "shared-data"])
}

#[test]
fn a_file_is_restored_while_its_services_run_and_a_folder_names_them_all() {
    let place = tempfile::tempdir().expect("a folder");
    let one = blog(place.path());
    let photo = one.directory.join("volumes/blog/blog_db/uploads/photo");
    fs::write(&photo, "defaced").expect("it is written");
    let restore = |path| one.ask(&["backup", "restore", "blog/db", "--path", path]);
    restore("uploads").expect(6, &["dunlin stop blog/cron blog/php"]);
    assert_eq!(read(&photo), "defaced");
    restore("uploads/photo").expect(
        0,
        &[
            "uploads/photo of blog/blog_db",
            "the previous data is saved as backup",
        ],
    );
    assert_eq!(read(&photo), "first");
    fs::write(one.directory.join("volumes/blog/blog_db/PG_VERSION"), "17").expect("it is written");
    restore("uploads/photo").expect(6, &["a database's file"]);
}

#[test]
fn a_project_does_not_start_empty_beside_the_data_that_was_meant_for_it() {
    let place = tempfile::tempdir().expect("a folder");
    let one = blog(place.path());
    one.ask(&["backup", "restore", "blog/db", "--as", "staging/db"])
        .expect(0, &["staging/staging_db"]);
    deploy_as(&one, "staging", place.path()).expect(0, &[]);
    assert_eq!(
        read(
            one.directory
                .join("volumes/staging/staging_db/uploads/photo")
        ),
        "first"
    );

    let archive = place.path().join("db.tar").display().to_string();
    one.ask(&["volume", "export", "blog/db", "-o", &archive])
        .expect(0, &[]);
    one.ask(&["volume", "import", "trial/db", "-i", &archive])
        .expect(0, &[]);
    deploy_as(&one, "trial", place.path())
        .expect(6, &["no service uses the data in trial/db", "'name: db'"]);
}

#[test]
fn backups_stay_with_the_first_target_when_another_is_added_or_it_is_changed() {
    let place = tempfile::tempdir().expect("a folder");
    let one = blog(place.path());
    let said = add_target(&one, "offsite", place.path());
    assert!(said.contains("all schedules keep their target"), "{said}");
    one.ask(&["backup", "target", "rekey", "trial"])
        .expect(0, &[]);
    let saved = one
        .ask(&["backup", "run", "blog"])
        .expect(0, &["trial"])
        .text;
    assert!(!saved.contains("offsite"), "{saved}");
    one.ask(&["backup", "schedule", "nightly"])
        .expect(1, &["name one with --to"]);
}

#[test]
fn a_lost_host_has_a_step_for_each_project() {
    let mut one = Daemon::start("n1", &[]);
    let file = "services:\n  db: {command: sleep 999, volumes: ['data:/data'], x-dunlin: {runtime: process}}\n\
                volumes: {data: {x-dunlin: {standby: {copies: 1}}}}\n";
    for namespace in ["blog", "shop"] {
        one.deploy_in(namespace, file, &[]).expect(0, &[]);
    }
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("both have copies", || {
        two.ask(&["volume", "ls"])
            .text
            .matches("standby copy")
            .count()
            == 2
    });
    one.stop();
    until("each project has its step", || {
        let said = two.ask(&["status"]).text;
        ["blog", "shop"].iter().all(|name| {
            said.lines()
                .any(|line| line.contains(&format!("next for {name}:")) && line.contains("promote"))
        })
    });
}

#[test]
fn a_drain_ends_when_the_moved_service_answers() {
    let one = Daemon::start("n1", &[]);
    let file = "services:\n  db:\n    command: sh -c 'rm -f $$DUNLIN_VOLUME_DATA/up; sleep 3; touch $$DUNLIN_VOLUME_DATA/up; exec sleep 999'\n    \
                healthcheck: {test: 'test -e $$DUNLIN_VOLUME_DATA/up', interval: 1s, start_period: 1m}\n    \
                volumes: ['data:/data']\n    x-dunlin: {runtime: process}\nvolumes: {data: {}}\n";
    one.deploy(file, &[]).expect(0, &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("they are two", || one.sees(2) && two.sees(2));
    one.ask(&["drain", "n1"])
        .expect(0, &["moving db", "n1 is empty"]);
    one.ask(&["status"]).expect(0, &["1 ok"]);
}

#[test]
fn a_recovery_ends_although_one_host_cannot_take_all_replicas() {
    let (lost, folder) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a folder"),
    );
    let [store, file] =
        ["store", "recovery.json"].map(|name| folder.path().join(name).display().to_string());
    let setup = [
        "setup",
        "--yes",
        "--backups",
        &store,
        "--recovery-file",
        &file,
    ];
    lost.ask(&setup).expect(0, &[]);
    let project = format!(
        "
services:
  db: {{{IDLE}, volumes: ['data:/data']}}
  web: {{{IDLE}, deploy: {{replicas: 2, placement: {{max_replicas_per_node: 1}}}}}}
volumes: {{data: {{}}}}"
    );
    lost.deploy(&project, &["--detach"]).expect(0, &[]);
    until("the backup", || {
        lost.ask(&["backup", "run", "p_data"]).code == Some(0)
    });
    let recover = ["backup", "recover", "--file", &file, "--timeout", "60s"];
    Daemon::start("n2", &[])
        .ask(&recover)
        .expect(0, &["warning: ", "1 of 2 replicas"]);
}
