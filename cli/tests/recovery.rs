//! Backups as sets, their verification, and the recovery of a lost cluster.

use std::fs;
use std::path::PathBuf;

use dunlin_api::Backup;
use tempfile::TempDir;

use crate::daemon::{Daemon, Said, base, program, said, until};

/// Holds repositories and their passphrase.
struct Shelf(TempDir);

impl Shelf {
    fn new() -> Self {
        let shelf = Self(tempfile::tempdir().expect("a directory"));
        fs::write(shelf.at("pass"), "several words").expect("it is written");
        shelf
    }

    fn at(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn add(&self, node: &Daemon, name: &str) {
        let (address, pass) = (self.at(name), self.at("pass"));
        run(
            node,
            &format!("backup target add {name} {address} --passphrase-file {pass}"),
        )
        .expect(0, &[]);
    }

    /// A new cluster with the target `t`.
    fn cluster(&self, name: &str) -> Daemon {
        let node = Daemon::start(name, &[]);
        self.add(&node, "t");
        node
    }

    fn deploy(&self, node: &Daemon, text: &str) {
        fs::write(self.at("compose.yaml"), text).expect("it is written");
        node.ask(&["deploy", "--yes", "-f", &self.at("compose.yaml")])
            .expect(0, &[]);
    }

    fn restic(&self, words: &str, input: &str) -> String {
        fs::write(self.at("input"), input).expect("it is written");
        let mut command = program("restic");
        command
            .args([
                "-q",
                "--no-cache",
                "-r",
                &self.at("t"),
                "-p",
                &self.at("pass"),
            ])
            .args(words.split(' '));
        command.stdin(fs::File::open(self.at("input")).expect("a file"));
        said(command).expect(0, &[]).text
    }
}

fn run(node: &Daemon, words: &str) -> Said {
    node.ask(&Vec::from_iter(words.split(' ')))
}

/// A project whose service has the volumes `a` and `b`.
fn project(name: &str, script: &str, keys_of_a: &str) -> String {
    format!(
        "name: {name}
services:
  db: {{command: [sh, -c, '{script}'], volumes: ['a:/a', 'b:/b'], x-dunlin: {{runtime: process}}}}
volumes: {{a: {{x-dunlin: {{{keys_of_a}}}}}, b: {{}}}}"
    )
}

const IDLE: &str = "exec sleep 1000";

fn file(node: &Daemon, volume: &str) -> PathBuf {
    node.directory.join("volumes").join(volume).join("f")
}

fn write(node: &Daemon, volume: &str, text: &str) {
    fs::write(file(node, volume), text).expect("it is written");
}

fn read(node: &Daemon, volume: &str) -> String {
    fs::read_to_string(file(node, volume)).unwrap_or_default()
}

fn backups(node: &Daemon, volume: &str) -> Vec<Backup> {
    serde_json::from_str(
        &run(node, &format!("--json backup ls {volume}"))
            .expect(0, &[])
            .text,
    )
    .expect("backups")
}

#[test]
fn a_set_is_of_one_moment_and_is_restored_only_if_complete() {
    let shelf = Shelf::new();
    let node = shelf.cluster("n1");
    let script =
        "while :; do echo >>$$DUNLIN_VOLUME_A/f; echo >>$$DUNLIN_VOLUME_B/f; sleep 0.01; done";
    shelf.deploy(&node, &project("p", script, ""));
    let said =
        run(&node, "backup run p/a").expect(0, &["p/p_b is in t", "the same host as the data"]);
    assert_eq!(said.text.matches("paused").count(), 1, "{said:?}");
    let rows = || ["p/p_a", "p/p_b"].map(|volume| read(&node, volume).len());
    let between = rows()[0];
    until("further writes", || rows()[1] > between);
    run(&node, "backup run p").expect(0, &[]);
    run(&node, "stop p").expect(0, &[]);
    let (a, b) = (backups(&node, "p/a"), backups(&node, "p/b"));
    fs::remove_file(shelf.at(&format!("t/snapshots/{}", b[1].full_id))).expect("a snapshot");
    run(&node, "backup ls").expect(0, &["incomplete set"]);
    let half = format!("backup restore p --at {}", a[1].full_id);
    run(&node, &half).expect(6, &["not complete", "--only"]);
    run(&node, "backup restore p/a").expect(0, &["p/p_b on n1 is restored"]);
    let [log, tables] = rows();
    assert!(log <= between && log - tables <= 1, "{log} {tables}");
    run(&node, &format!("{half} --only")).expect(0, &["different moments"]);
    assert!(rows()[0] > between && rows()[1] == tables);

    run(&node, &format!("backup rm {}", a[0].id)).expect(2, &["--yes"]);
    run(&node, &format!("backup rm -y {}", a[0].id)).expect(0, &[&b[0].id]);
    run(&node, "backup restore p/a").expect(5, &["no complete backup"]);
}

#[test]
fn a_restored_path_never_comes_from_a_safety_backup() {
    let shelf = Shelf::new();
    let node = shelf.cluster("n1");
    run(&node, "volume create p/v").expect(0, &[]);
    write(&node, "p/v", "sound");
    run(&node, "backup run p/v").expect(0, &[]);
    run(&node, "backup restore p/v --path typo").expect(5, &[]);
    for _ in 0..2 {
        write(&node, "p/v", "damaged");
        run(&node, "backup restore p/v --path f").expect(0, &[]);
        assert_eq!(read(&node, "p/v"), "sound");
    }
    let kinds = backups(&node, "p/v")
        .into_iter()
        .map(|backup| backup.safety);
    assert_eq!(Vec::from_iter(kinds), [false, true, true]);
}

#[test]
fn a_recovery_is_whole_or_says_what_lacks() {
    let shelf = Shelf::new();
    let lost = shelf.cluster("n1");
    shelf.add(&lost, "u");
    for (name, target) in [("p", "t"), ("q", "u")] {
        shelf.deploy(
            &lost,
            &project(
                name,
                IDLE,
                &format!("backup: {{schedule: '0 3 1 1 *', to: {target}}}"),
            ),
        );
    }
    write(&lost, "p/p_a", "real");
    for (order, rows) in [("q --to t", "old"), ("p", "old"), ("q", "new")] {
        write(&lost, "q/q_a", rows);
        run(&lost, &format!("backup run {order}")).expect(0, &[]);
    }

    let drill = shelf.cluster("n2");
    run(&drill, "backup recover --dry-run").expect(1, &["p/p_a would be restored"]);
    assert_eq!(read(&drill, "p/p_a"), "");
    run(&drill, "backup recover").expect(
        1,
        &[
            "p/db is deployed",
            "q/db is left stopped",
            "was backed up to u",
        ],
    );
    assert!(!drill.directory.join("volumes/q/q_a").exists());
    run(&drill, "start q/db").expect(6, &["has its backup"]);
    shelf.add(&drill, "u");
    run(&drill, "backup recover").expect(0, &["q/db is deployed"]);
    assert_eq!(
        [read(&drill, "p/p_a"), read(&drill, "q/q_a")],
        ["real", "new"]
    );
    until("both services", || {
        run(&drill, "ls").text.matches("1/1").count() == 2
    });

    run(&lost, "backup run p").expect(0, &[]);
    write(&drill, "p/p_a", "drill");
    run(&drill, "backup run p").expect(0, &[]);
    run(&lost, "backup restore p/a --as copy").expect(0, &[]);
    assert_eq!(read(&lost, "p/copy"), "real");
    let new = shelf.cluster("n3");
    shelf.add(&new, "u");
    run(&new, "backup recover").expect(6, &["several clusters", "--at ID"]);
    let first = &backups(&new, "p/a")[0].id;
    run(&new, &format!("backup recover --at {first}")).expect(0, &[]);
    assert_eq!([read(&new, "p/p_a"), read(&new, "q/q_a")], ["real", "old"]);
}

#[test]
fn the_volumes_of_a_restored_project_stay_together_through_rollbacks() {
    let shelf = Shelf::new();
    let node = shelf.cluster("n1");
    let service = |name| {
        format!(
            "{name}: {{command: [sleep, '1000'], volumes: ['{name}:/data'], x-dunlin: {{runtime: process}}}}"
        )
    };
    let (a, b) = (service("a"), service("b"));
    shelf.deploy(
        &node,
        &format!("name: p\nservices: {{{a}, {b}}}\nvolumes: {{a: {{}}, b: {{}}}}"),
    );
    let volumes = ["p/p_a", "p/p_b"];
    let fill = |rows| volumes.map(|volume| write(&node, volume, rows));
    fill("saved");
    run(&node, "backup run p").expect(0, &[]);
    run(&node, "stop p").expect(0, &[]);
    for rows in ["first", "second"] {
        fill(rows);
        let said = run(&node, "backup restore p").expect(0, &[]).text;
        assert_eq!(said.matches("dunlin rollback").count(), 1, "{said}");
    }
    for (volume, rows) in volumes
        .iter()
        .cycle()
        .zip(["second", "first", "second", "first"])
    {
        run(&node, &format!("rollback {volume}")).expect(0, &volumes);
        assert_eq!(volumes.map(|volume| read(&node, volume)), [rows; 2]);
    }
    run(&node, "backup restore p/p_a --path /data/f").expect(5, &["begin at the volume's root"]);
}

#[test]
fn a_recovery_names_the_constraints_that_it_drops() {
    let shelf = Shelf::new();
    let lost = shelf.cluster("n1");
    let tied = "db: {deploy: {placement: {constraints: [node.hostname == n1]}}, ";
    shelf.deploy(&lost, &project("p", IDLE, "").replace("db: {", tied));
    run(&lost, "backup run p").expect(0, &[]);
    run(&shelf.cluster("n2"), "backup recover")
        .expect(0, &["p/db no longer has the constraint 'node.hostname"]);
}

/// A project that only a node with the label `disk=ssd` can run.
fn project_for_ssd() -> String {
    let tied = "db: {deploy: {placement: {constraints: [node.labels.disk == ssd]}}, ";
    project("p", IDLE, "").replace("db: {", tied)
}

fn with_ssd(name: &str, first: &Daemon) -> Daemon {
    let node = Daemon::start(name, &["--join", &first.ticket(), "--label", "disk=ssd"]);
    until("a cluster of two", || first.sees(2) && node.sees(2));
    node
}

#[test]
fn data_is_restored_only_where_its_service_can_run() {
    let shelf = Shelf::new();
    let plain = shelf.cluster("n1");
    let mut lost = with_ssd("n2", &plain);
    shelf.deploy(&plain, &project_for_ssd());
    write(&lost, "p/p_a", "rows");
    run(&plain, "backup run p").expect(0, &[]);
    lost.end();
    until("status advises the restore of both volumes", || {
        plain.sees(1)
            && run(&plain, "status")
                .text
                .contains("`dunlin backup restore p`")
    });
    run(&plain, "backup restore p").expect(6, &["can run the services", "disk"]);
    run(&plain, "volume create --force p/a").expect(6, &["can run the services"]);
    assert_eq!(read(&plain, "p/p_a"), "");
    drop(plain);

    let asked = shelf.cluster("n3");
    let suitable = with_ssd("n4", &asked);
    run(&asked, "backup recover").expect(0, &[]);
    assert_eq!(read(&suitable, "p/p_a"), "rows");
    until("the service runs", || {
        let listed = run(&asked, "-n p ps").text;
        listed.contains("n4") && listed.contains("ready")
    });
}

#[test]
fn a_recovery_is_not_whole_while_a_hasty_deploy_ignores_the_data() {
    let shelf = Shelf::new();
    let (lost, new) = (shelf.cluster("n1"), shelf.cluster("n2"));
    shelf.deploy(&lost, &project("p", IDLE, ""));
    write(&lost, "p/p_a", "real");
    run(&lost, "backup run p").expect(0, &[]);
    let outdated = project("p", IDLE, "").replace("a: {x-", "old_a: {x-");
    let outdated = outdated.replace("'a:/a', 'b:/b'", "'old_a:/a'");
    shelf.deploy(&new, &outdated);
    let advice = ["p/db was here already", "p/p_a", "`dunlin rm p/db`"];
    run(&new, "backup recover").expect(1, &advice);
    run(&new, "status").expect(1, &["not finished"]);
    run(&new, "rm p/db").expect(0, &[]);
    run(&new, "backup recover").expect(0, &["p/db is deployed", "behind in p_old_a"]);
    run(&new, "inspect p/db").expect(0, &["p_b"]);
    assert!(
        !run(&new, "backup recover")
            .expect(0, &[])
            .text
            .contains(advice[0])
    );
    shelf.deploy(&new, &project("p", "exec sleep 2000", ""));
    run(&new, "backup recover").expect(0, &["keeps its own settings"]);
    let other = Daemon::start("n3", &[]);
    shelf.deploy(&other, &project("p", IDLE, ""));
    shelf.add(&other, "t");
    run(&other, "down p --volumes --yes").expect(0, &[]);
    let first = &backups(&lost, "p/a")[0].id;
    run(&other, &format!("backup recover --at {first}")).expect(0, &["p/db is deployed"]);
    assert_eq!(read(&other, "p/p_a"), "real");
}

#[test]
fn a_temporary_access_key_gets_a_warning() {
    let node = Daemon::start("n1", &[]);
    let mut add = base(&["-H", &node.host(), "backup", "target", "add", "t", "s3:"]);
    add.env("AWS_SESSION_TOKEN", "token");
    let text = said(add).text;
    assert!(text.contains("backups fail once it expires"), "{text}");
}

// docs/operate/security.md: Secrets stay secret
// docs/operate/security.md: secrets in plain text
#[test]
fn a_plain_node_can_neither_read_nor_forge_the_saved_state() {
    if program("restic").arg("version").output().is_err() {
        return println!("skipped: restic is not installed");
    }
    let shelf = Shelf::new();
    let admin = shelf.cluster("n1");
    shelf.deploy(&admin, &project("p", IDLE, ""));
    run(&admin, "backup run p").expect(0, &[]);
    let sealed = shelf.restic("dump --tag sealed latest /.dunlin/state", "");
    assert!(sealed.starts_with("dunlin sealed file"), "{sealed}");

    let plain = Daemon::start("n2", &["--join", &admin.ticket_for("node")]);
    // Without key files a passphrase opens nothing, so the node has something else.
    fs::rename(shelf.at("t/keys"), shelf.at("keys")).expect("it is renamed");
    fs::create_dir(shelf.at("t/keys")).expect("a folder");
    until("the repository's key", || {
        run(&plain, "backup ls").text.contains("p/p_a")
    });
    run(
        &plain,
        "--json secret inspect dunlin-recovery/passphrase-0538661423236a5d",
    )
    .expect(0, &["\"opens_here\": false"]);
    fs::rename(shelf.at("keys"), shelf.at("t/keys")).expect("it is renamed");

    let cluster = backups(&admin, "p/a").remove(0).cluster.expect("a tag");
    drop((plain, admin));
    let forge = "backup --stdin --stdin-filename /.dunlin/state";
    let forged = r#"{"services": [{"service": "x/forged", "spec": {"command": ["true"]}, "replicas": 1, "running": true}], "items": [], "quotas": {}, "rebalancing": {}}"#;
    shelf.restic(&format!("{forge} --tag from={cluster}"), forged);
    shelf.restic(&format!("{forge} --tag from={cluster},sealed"), &sealed);
    let new = shelf.cluster("n3");
    run(&new, "backup recover").expect(1, &["is not sealed", "time was changed", "db is deployed"]);
    assert!(!run(&new, "ls").text.contains("forged"));
}

#[test]
fn a_verification_runs_on_a_copy_and_its_result_is_recorded() {
    let shelf = Shelf::new();
    let node = shelf.cluster("n1");
    let keys = "backup: {schedule: '0 3 1 1 *', verify: {command: [sh, -c, 'grep saved $$DUNLIN_VOLUME_B/f && rm $$DUNLIN_VOLUME_B/f']}}";
    shelf.deploy(&node, &project("p", IDLE, keys));
    write(&node, "p/p_b", "saved");
    run(&node, "backup run p").expect(0, &[]);
    write(&node, "p/p_b", "live");
    run(&node, "backup verify p -- cat absent").expect(1, &["exit code 1", "absent"]);
    run(&node, "backup ls").expect(0, &["verification failed"]);
    run(&node, "backup run p").expect(0, &[]);
    assert!(run(&node, "doctor").text.contains("backup verification"));
    let first = &backups(&node, "p/a")[0].id;
    run(&node, &format!("backup verify p --at {first}")).expect(0, &["has succeeded for p/db"]);
    assert!(!run(&node, "doctor").text.contains("backup verification"));
    assert_eq!(read(&node, "p/p_b"), "live");
    fs::remove_dir_all(shelf.at("t/data")).expect("a folder");
    run(&node, "backup verify p -- true").expect(1, &["has failed its verification"]);
}

#[test]
fn the_next_daemon_runs_after_in_the_named_service() {
    let shelf = Shelf::new();
    let mut node = shelf.cluster("n1");
    let lock = shelf.at("lock");
    let keys = format!(
        "backup: {{schedule: '0 3 1 1 *', service: db, after: [rm, {lock}], before: [sh, -c, 'echo $$DUNLIN_SERVICE >{lock}; while [ -e {lock} ]; do sleep 0.1; done']}}"
    );
    let admin = "services:\n  admin: {command: [sleep, '1000'], volumes: ['a:/a'], x-dunlin: {runtime: process}}";
    shelf.deploy(
        &node,
        &project("p", IDLE, &keys).replace("services:", admin),
    );
    let host = node.host();
    let saving =
        std::thread::spawn(move || crate::daemon::dunlin(&["-H", &host, "backup", "run", "p"]));
    until("the lock of db", || {
        fs::read_to_string(&lock).is_ok_and(|text| text == "db\n")
    });
    node.restart(|_| {}, &[]);
    assert_ne!(saving.join().expect("it ends").code, Some(0));
    until("the end of the lock", || fs::metadata(&lock).is_err());
}

/// Two nodes, of which the second has the data of a stopped service.
fn with_idle_data() -> (Daemon, Daemon) {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("compose.yaml");
    let db = "{command: [sleep, '999'], volumes: ['data:/data'], x-dunlin: {runtime: process}}";
    fs::write(
        &file,
        format!("services: {{db: {db}}}\nvolumes: {{data: }}"),
    )
    .expect("a file");
    run(&one, "cordon n1").expect(0, &[]);
    run(&one, &format!("deploy -p p -f {}", file.display())).expect(0, &[]);
    run(&one, "uncordon n1").expect(0, &[]);
    run(&one, "stop p/db").expect(0, &[]);
    (one, two)
}

#[test]
fn the_api_lets_a_node_leave_with_data_only_by_force() {
    let (_one, two) = with_idle_data();
    let answer = std::process::Command::new("curl")
        .args([
            "-sS",
            "-XPOST",
            "http://localhost/v1/leave",
            "--unix-socket",
        ])
        .arg(two.directory.join("api.sock"))
        .output()
        .expect("curl runs");
    let text = String::from_utf8_lossy(&answer.stdout);
    assert!(
        text.contains("has the data of volume p/p_data"),
        "{answer:?}"
    );
    run(&two, "leave --force").expect(0, &["has left"]);
}

#[test]
fn the_removal_of_an_absent_node_names_its_volumes() {
    let (one, two) = with_idle_data();
    drop(two);
    run(&one, "node rm n2").expect(0, &["n2 had the data of volume p/p_data"]);
}

#[test]
fn a_node_does_not_go_with_the_data_of_a_stopped_service() {
    let (one, two) = with_idle_data();
    let data = ["has the data of volume p/p_data"];
    run(&one, "drain n2").expect(0, &data);
    run(&one, "node rm n2").expect(6, &data);
    run(&two, "leave").expect(6, &data);
    run(&one, "volume move p/p_data --node n1").expect(0, &[]);
    run(&two, "leave").expect(0, &[]);
    until("one node", || one.sees(1));
    run(&one, "leave").expect(0, &[]);
}

#[test]
fn a_voter_does_not_take_the_majority_with_it() {
    let one = Daemon::start("n1", &[]);
    let [two, three] = ["n2", "n3"].map(|name| Daemon::start(name, &["--join", &one.ticket()]));
    until("a cluster of three", || {
        [&one, &two, &three].iter().all(|node| node.sees(3))
    });
    let nodes: Vec<serde_json::Value> =
        serde_json::from_str(&run(&one, "nodes --json").text).expect("JSON");
    let voters = Vec::from_iter(nodes.iter().map(|node| &node["id"]));
    let file = serde_json::json!({"services": {"db": {
        "command": ["sleep", "3600"],
        "deploy": {"placement": {"constraints": ["node.hostname==n1"]}},
        "x-dunlin": {"runtime": "process", "singleton": {"voters": voters}},
    }}});
    two.deploy(&file.to_string(), &[]).expect(0, &[]);
    run(&three, "leave").expect(0, &[]);
    until("both know of it", || one.sees(2) && two.sees(2));
    let why = ["a majority of its voters only with n2"];
    run(&two, "leave").expect(6, &why);
    run(&one, "node rm n2").expect(6, &why);
    run(&two, "stop default/db").expect(0, &[]);
    run(&two, "leave").expect(0, &[]);
}

#[test]
fn a_node_does_not_leave_with_backups_unnoticed() {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    run(&one, "backup target add far node:n2").expect(0, &[]);
    until("its key", || {
        run(&two, "backup target ls").text.contains("ready")
    });
    run(&two, "leave").expect(6, &["backups of target far"]);
    run(&one, "node rm n2").expect(6, &["backups of target far"]);
    run(&two, "leave --force").expect(0, &["backups of target far"]);
    until("its true state", || {
        run(&one, "backup target ls")
            .text
            .contains("has left the cluster")
    });
}

mod long {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn schedules_save_prune_and_verify_beside_a_drill() {
        let shelf = Shelf::new();
        let real = shelf.cluster("n1");
        let receiver = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        run(
            &real,
            &format!(
                "alert add hook http://{}/",
                receiver.local_addr().expect("an address")
            ),
        )
        .expect(0, &[]);
        let keys = "backup: {schedule: '* * * * *', keep: {last: 1}, verify: {schedule: '* * * * *', command: ['false']}}";
        shelf.deploy(&real, &project("p", IDLE, keys));
        run(&real, "backup run p").expect(0, &[]);
        let drill = shelf.cluster("n2");
        run(&drill, "backup recover").expect(0, &[]);
        run(&drill, "backup run p").expect(0, &[]);
        let minute = || std::time::UNIX_EPOCH.elapsed().expect("a clock").as_secs() / 60;
        let began = minute();
        until("the next minute", || minute() > began);
        for node in [&real, &drill] {
            until("one scheduled set of each cluster", || {
                let (theirs, own): (Vec<_>, Vec<_>) = backups(node, "p")
                    .into_iter()
                    .partition(|backup| backup.foreign);
                theirs.len() == 2
                    && own.len() == 2
                    && own[0].at == own[1].at
                    && own.iter().any(|backup| backup.due.is_some())
            });
        }
        until("the alert", || {
            run(&real, "alert ls")
                .text
                .contains("failed its verification")
        });
    }

    #[test]
    fn postgresql_with_its_log_on_a_second_volume_starts_after_every_restore() {
        let Some(version) = fs::read_dir("/usr/lib/postgresql")
            .into_iter()
            .flatten()
            .flatten()
            .next()
        else {
            return println!("skipped: PostgreSQL is not installed");
        };
        let (shelf, bin) = (Shelf::new(), version.path().join("bin"));
        let node = shelf.cluster("n1");
        for folder in node.directory.ancestors().take(2).chain([shelf.0.path()]) {
            fs::set_permissions(folder, fs::Permissions::from_mode(0o711)).expect("a folder");
        }
        let sockets = shelf.at("sockets");
        fs::create_dir(&sockets).expect("a folder");
        fs::set_permissions(&sockets, fs::Permissions::from_mode(0o777)).expect("a folder");
        let script = format!(
            "PATH={}:$$PATH; cd $$DUNLIN_VOLUME_A; [ -d db ] || initdb -N -U postgres --wal-segsize 1 -X $$DUNLIN_VOLUME_B/wal db; \
             exec postgres -D db -k {sockets} -c listen_addresses= -c min_wal_size=2MB -c max_wal_size=4MB",
            bin.display()
        );
        let user = if rustix::process::geteuid().is_root() {
            "user: nobody,"
        } else {
            ""
        };
        shelf.deploy(
            &node,
            &project("p", &script, "").replace(
                "command:",
                &format!("{user} stop_signal: SIGQUIT, command:"),
            ),
        );
        let client = |name: &str, words: &[&str]| {
            let mut command = program(bin.join(name));
            command.env("PGDATABASE", "postgres");
            command.args(["-h", &sockets, "-U", "postgres"]).args(words);
            said(command)
        };
        let number = |query: &str| {
            client("psql", &["-Atc", query])
                .text
                .trim()
                .parse::<i64>()
                .ok()
        };
        let rows = || number("select count(*) from pgbench_history");
        until("the first start", || number("select 1").is_some());
        client("pgbench", &["-i"]).expect(0, &[]);
        for round in 0..20 {
            let before = rows().expect("a table");
            let acknowledged = std::thread::scope(|scope| {
                scope.spawn(|| client("pgbench", &["-n", "-c", "2", "-T", "120"]));
                until("the load", || rows() > Some(before + 200));
                let acknowledged = rows();
                run(&node, "backup run p").expect(0, &["paused"]);
                run(&node, "stop p").expect(0, &[]);
                acknowledged
            });
            run(&node, "backup restore p").expect(0, &[]);
            run(&node, "start --detach p").expect(0, &[]);
            until(&format!("start {round}"), || rows() >= acknowledged);
            let balance = "select sum(abalance) - (select sum(delta) from pgbench_history) from pgbench_accounts";
            assert_eq!(number(balance), Some(0), "round {round}");
        }
        run(&node, "backup verify p -- test -w db/PG_VERSION").expect(0, &[]);
    }
}
