//! A file without any key of Dunlin's keeps its data, and its work does not run twice.

use std::fs;
use std::path::Path;

use dunlin_api::Volume;
use dunlin_state::model::{ClusterStatus, Finding};

use crate::daemon::{Daemon, until};

const IDLE: &str = "command: [sleep, '1000'], x-dunlin: {runtime: process}";
const ANONYMOUS: &str = "default/anonymous.data@db.0";

struct Pair {
    one: Daemon,
    two: Daemon,
}

impl Pair {
    fn with_role(role: &str) -> Self {
        let one = Daemon::start("n1", &[]);
        let two = Daemon::start("n2", &["--join", &one.ticket_for(role)]);
        until("a cluster of two", || one.sees(2) && two.sees(2));
        Self { one, two }
    }

    /// Two admins' hosts, of which the first runs the file.
    fn running(file: &str) -> Self {
        let pair = Self::with_role("admin");
        pair.deploy_on_first(file);
        pair
    }

    fn deploy_on_first(&self, file: &str) {
        self.one.ask(&["cordon", "n2"]).expect(0, &[]);
        self.one.deploy(file, &[]).expect(0, &[]);
        self.one.ask(&["uncordon", "n2"]).expect(0, &[]);
    }
}

/// Hosts take no default copies if less than a fifth of their disk is free.
fn lacks_room() -> bool {
    let disk = rustix::fs::statvfs(std::env::temp_dir()).expect("the disk's figures");
    let is_full = 3 * disk.f_bavail < disk.f_blocks - disk.f_bfree;
    if is_full {
        eprintln!("skipped: needs a quarter of the disk with temporary files");
    }
    is_full
}

fn findings(daemon: &Daemon, rule: &str) -> Vec<Finding> {
    let status = daemon.ask(&["--json", "status"]).text;
    let status: ClusterStatus = serde_json::from_str(&status).expect("a status");
    let all = status.incidents.into_iter().chain(status.risks);
    all.filter(|one| one.rule() == rule).collect()
}

fn first_line(daemon: &Daemon) -> String {
    let status = daemon.ask(&["status"]).text;
    status.lines().next().unwrap_or_default().to_owned()
}

fn volumes(daemon: &Daemon) -> Vec<Volume> {
    let listed = daemon.ask(&["--json", "volume", "ls"]).expect(0, &[]);
    serde_json::from_str(&listed.text).expect("volumes")
}

fn copied(daemon: &Daemon) -> Vec<String> {
    let mut all = volumes(daemon);
    all.retain(|one| !one.standbys.is_empty());
    all.iter().map(|one| one.volume.to_string()).collect()
}

fn write_rows(daemon: &Daemon, volume: &str) {
    let file = daemon.directory.join("volumes").join(volume).join("rows");
    fs::write(file, "order").expect("it is written");
}

fn rows(daemon: &Daemon, volume: &str) -> String {
    read(daemon.directory.join("volumes").join(volume).join("rows"))
}

fn read(file: impl AsRef<Path>) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

#[test]
fn what_a_service_writes_to_an_anonymous_volume_outlasts_its_host() {
    if lacks_room() {
        return;
    }
    let Pair { mut one, two } = Pair::running(&format!(
        "services: {{db: {{{IDLE}, volumes: [/data, /unused]}}}}"
    ));
    write_rows(&one, ANONYMOUS);
    until("a copy of the data", || copied(&two) == [ANONYMOUS]);
    assert!(!first_line(&two).contains("no second copy"));

    one.end();
    let promote = format!("dunlin volume promote {ANONYMOUS}");
    until("the advice", || {
        two.ask(&["status"]).text.contains(&promote)
    });
    let on_second = two.ask(&["ps", "--node", "n2"]).text;
    assert!(!on_second.contains("db.0"), "{on_second}");
    until("the node is known to be lost", || {
        two.ask(&["volume", "promote", ANONYMOUS]).code == Some(0)
    });
    until("the service on the other node", || {
        two.ask(&["ps", "--node", "n2"]).text.contains("ready")
    });
    assert_eq!(rows(&two, ANONYMOUS), "order");
}

#[test]
fn scratch_space_gets_no_copy() {
    if lacks_room() {
        return;
    }
    let Pair { one, two } = Pair::running(&format!(
        "
services:
  db: {{{IDLE}, volumes: [/data]}}
  web: {{{IDLE}, volumes: [/data], deploy: {{replicas: 2}}}}
  render: {{command: [sleep, '1000'], volumes: [/data], x-dunlin: {{runtime: process, disposable: [/data]}}}}"
    ));
    for service in ["web", "render", "db"] {
        write_rows(&one, &format!("default/anonymous.data@{service}.0"));
    }
    until("a copy of the data", || copied(&two) == [ANONYMOUS]);
    let data = volumes(&one).into_iter().filter(|one| !one.is_scratch());
    let data: Vec<String> = data.map(|one| one.volume.to_string()).collect();
    assert_eq!(data, [ANONYMOUS]);
}

#[test]
fn the_deploy_names_anonymous_data_and_the_copies_of_a_new_project() {
    if lacks_room() {
        return;
    }
    let Pair { one, two: _two } = Pair::with_role("admin");
    let file = format!(
        "services: {{db: {{{IDLE}, volumes: [/data, 'files:/files']}}}}\nvolumes: {{files: {{}}}}"
    );
    let named = format!("{ANONYMOUS}: what its service writes to this anonymous volume is data");
    one.deploy(&file, &[])
        .expect(0, &[&named, "default/p_files: the ", "standby copy"]);
    until("the copy", || copied(&one) == ["default/p_files"]);
}

#[test]
fn data_without_a_second_copy_and_alerts_without_a_receiver_are_said_plainly() {
    if lacks_room() {
        return;
    }
    let one = Daemon::start("n1", &[]);
    let file =
        format!("services: {{db: {{{IDLE}, volumes: ['data:/data']}}}}\nvolumes: {{data: {{}}}}");
    let said = [
        "there is no second copy of default/p_data",
        "the cluster has one host",
        "alerts reach nobody",
    ];
    one.deploy(&file, &[]).expect(0, &said);
    one.ask(&["status"]).expect(0, &[]);
    let line = first_line(&one);
    assert!(
        line.ends_with("Data of default has no second copy, and alerts reach nobody."),
        "{line}"
    );

    let two = Daemon::start("n2", &["--join", &one.ticket_for("node")]);
    until("the reason", || {
        let risks = findings(&one, "one-copy");
        risks
            .iter()
            .any(|risk| risk.reason == "n2 is no admin's host")
    });
    assert_eq!(copied(&one), [""; 0]);
    one.ask(&["node", "promote", "n2"]).expect(0, &[]);
    until("the copy", || {
        findings(&two, "one-copy").is_empty() && !copied(&one).is_empty()
    });
    assert!(first_line(&one).ends_with(". Alerts reach nobody."));
}

#[test]
fn one_key_turns_the_defaults_off() {
    if lacks_room() {
        return;
    }
    let file = |top: &str| {
        format!(
            "{top}\nservices: {{db: {{{IDLE}, volumes: ['data:/data']}}}}\nvolumes: {{data: {{}}}}"
        )
    };
    let Pair { one, two } = Pair::running(&file("x-dunlin: {protect: false}"));
    until("the reason", || {
        let risks = findings(&two, "one-copy");
        risks
            .iter()
            .any(|risk| risk.reason.contains("protect: false"))
    });
    one.ask(&["volume", "protect"])
        .expect(0, &["Nothing changes"]);
    assert_eq!(copied(&one), [""; 0]);
    one.deploy(&file(""), &[]).expect(0, &[]);
    until("the copy", || copied(&two) == ["default/p_data"]);
}

#[test]
fn a_renamed_service_does_not_leave_its_anonymous_data_unasked() {
    let one = Daemon::start("n1", &[]);
    let file = |name: &str| format!("services: {{{name}: {{{IDLE}, volumes: [/data]}}}}");
    one.deploy(&file("db"), &[]).expect(0, &[]);
    write_rows(&one, ANONYMOUS);
    until("the data", || volumes(&one)[0].is_written);
    one.deploy(&file("pg"), &["--remove-orphans"])
        .expect(6, &["default/pg starts empty", ANONYMOUS]);
    one.deploy(&file("pg"), &["--remove-orphans", "--accept", "other-data"])
        .expect(0, &[]);
    assert_eq!(rows(&one, ANONYMOUS), "order");
}

#[test]
fn a_backup_goes_to_the_other_host_and_counts_only_while_that_answers() {
    if lacks_room() {
        return;
    }
    let Pair { one, mut two } = Pair::running(&format!(
        "services: {{db: {{{IDLE}, volumes: ['data:/data']}}}}\nvolumes: {{data: {{}}}}"
    ));
    until("the copy", || copied(&one) == ["default/p_data"]);
    one.ask(&["backup", "run", "default"])
        .expect(0, &["on-n2-"]);
    two.end();
    until("the risk", || {
        let mut risks = findings(&one, "one-copy").into_iter();
        risks.any(|risk| {
            risk.next
                .is_some_and(|next| next.starts_with("start n2 again"))
        })
    });
}

#[test]
fn a_drain_ends_when_the_other_host_has_the_schedules() {
    let file = "services: {bill: {command: ['true'], x-dunlin: {runtime: process, schedule: '*/2 * * * * *'}}}";
    let Pair { mut one, two } = Pair::running(file);
    let runs_on = |node: &str| {
        let listed = two.ask(&["ps", "--node", node]).text;
        listed.matches("completed").count()
    };
    until("a run", || runs_on("n1") + runs_on("n2") > 0);
    two.ask(&["drain", "n2"]).expect(0, &[]);
    two.ask(&["uncordon", "n2"]).expect(0, &[]);
    two.ask(&["drain", "n1"]).expect(0, &[]);
    one.end();
    let before = runs_on("n2");
    until("runs on the second host", || runs_on("n2") > before + 1);
}

/// A service that appends the name of its node to a file on storage that both hosts have.
fn writer(shared: &Path) -> String {
    let shared = shared.display();
    format!(
        "
services:
  db:
    command: [sh, -c, 'echo $$DUNLIN_NODE >> {shared}/starts; exec sleep 1000']
    volumes: [{{type: bind, source: {shared}, target: /data, x-dunlin: {{shared: true}}}}]
    x-dunlin: {{runtime: process}}"
    )
}

#[test]
fn of_two_hosts_only_a_person_passes_shared_storage_over() {
    let shared = tempfile::tempdir().expect("a folder");
    let starts = shared.path().join("starts");
    let Pair { mut one, two } = Pair::running(&writer(shared.path()));
    two.ask(&["node", "release", "n1"]).expect(6, &["answers"]);

    // Its workload goes on, as behind a cut cable.
    one.end();
    until("the alert", || !findings(&two, "held-back").is_empty());
    two.ask(&["status"])
        .expect(1, &["default/db is held back", "dunlin node release n1"]);
    assert_eq!(read(&starts), "n1\n");
    until("the release", || {
        two.ask(&["node", "release", "n1"]).code == Some(0)
    });
    until("the start on the other host", || {
        read(&starts) == "n1\nn2\n"
    });
}

#[test]
fn of_two_hosts_one_goes_on_with_a_schedule_and_the_other_asks() {
    let place = tempfile::tempdir().expect("a folder");
    let log = place.path().join("log");
    let file = format!(
        "
services:
  bill:
    command: [sh, -c, 'echo $$DUNLIN_SCHEDULED_AT >> {}']
    x-dunlin: {{runtime: process, schedule: '*/2 * * * * *'}}",
        log.display()
    );
    let runs = || read(&log).lines().count();
    let Pair { mut one, mut two } = Pair::running(&file);
    let is_held = |daemon: &Daemon| !findings(daemon, "held-back").is_empty();
    let goes_on = |daemon: &Daemon| {
        until("the loss", || {
            daemon.ask(&["nodes"]).text.contains(" down ")
        });
        let before = runs();
        until("runs or an alert", || {
            runs() > before + 1 || is_held(daemon)
        });
        !is_held(daemon)
    };
    until("a run", || runs() > 0);

    // Neither host has data, so the schedule may belong to either.
    two.end();
    let is_of_first = goes_on(&one);
    two.restart(|_| {}, &[]);
    until("both hosts", || one.sees(2) && two.sees(2));
    one.end();
    assert_ne!(goes_on(&two), is_of_first);

    if !is_of_first {
        one.restart(|_| {}, &[]);
        until("both hosts", || one.sees(2) && two.sees(2));
        two.end();
        assert!(!goes_on(&one));
    }
    let away = if is_of_first { "n1" } else { "n2" };
    let other = if is_of_first { &two } else { &one };
    let before = runs();
    until("the release", || {
        other.ask(&["node", "release", away]).code == Some(0)
    });
    until("runs on the other host", || runs() > before + 1);
    let log = read(&log);
    let mut instants: Vec<&str> = log.lines().collect();
    instants.sort_unstable();
    assert!(instants.is_sorted_by(|a, b| a < b), "{log}");
}
