//! Projects with a real daemon: side by side, from other folders, with services that come and go.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;

use dunlin_api::client::Client;
use dunlin_api::{DeployRequest, DeployService, Replica};

use crate::daemon::{Daemon, Said, base, until};

struct Folders(tempfile::TempDir);

impl Folders {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a folder"))
    }

    fn deploy(&self, daemon: &Daemon, folder: &str, text: &str, more: &[&str]) -> Said {
        let folder = self.0.path().join(folder);
        fs::create_dir_all(&folder).expect("a folder");
        let file = folder.join("compose.yaml");
        fs::write(&file, text).expect("it is written");
        let file = file.display().to_string();
        daemon.ask(&[&["deploy", &file], more].concat())
    }
}

/// A service that prints the rows in its volume and appends one with its own name.
fn file(service: &str, more: &str) -> String {
    format!(
        "services:
  {service}:
    command: [sh, -c, 'trap exit TERM; cd $$(env | sed -n \"s/^DUNLIN_VOLUME_.*=//p\"); cat rows; echo row-of-{service} >> rows; while :; do sleep 0.1; done']
    volumes: ['data:/data']
    x-dunlin: {{runtime: process}}
{more}
volumes: {{data: {{}}}}
"
    )
}

fn logs(daemon: &Daemon, service: &str) -> String {
    daemon.ask(&["logs", service]).text
}

#[test]
fn projects_live_side_by_side_and_go_one_by_one() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    // Identical files are the same project unless they have different names.
    let text = |project: &str| format!("name: {project}\n{}", file("web", ""));
    for project in ["blog", "my_app"] {
        folders
            .deploy(&node, project, &text(project), &[])
            .expect(0, &["web runs, 1 of 1 ready"]);
    }
    let listed = node.ask(&["ls"]).expect(0, &["blog", "my_app"]).text;
    assert_eq!(
        listed.lines().filter(|l| l.starts_with("web ")).count(),
        2,
        "{listed}"
    );
    // A name that both projects have is refused with a list of the full names, and each of those works.
    node.ask(&["logs", "web"])
        .expect(6, &["'blog/web'", "'my-app-"]);
    node.ask(&["logs", "my_app/web"]).expect(0, &[]);
    node.ask(&["-n", "blog", "stop", "web"]).expect(0, &[]);
    // A deploy starts stopped services again, as `docker compose up` does.
    folders
        .deploy(&node, "blog", &text("blog"), &[])
        .expect(0, &["web is up to date"]);

    node.ask(&["down", "blog", "--volumes"])
        .expect(6, &["blog/blog_data", "--yes"]);
    node.ask(&["down", "blog"])
        .expect(0, &["removed service blog/web"]);
    node.ask(&["volume", "ls"]).expect(0, &["blog/blog_data"]);
    // The data was kept; only `--volumes` removes it.
    folders
        .deploy(&node, "blog", &text("blog"), &[])
        .expect(0, &[]);
    until("the row of the first time", || {
        logs(&node, "blog/web").contains("row-of-web")
    });
    node.ask(&["down", "blog", "--volumes", "--yes"])
        .expect(0, &["removed volume blog/blog_data"]);
    node.ask(&["down", "blog"])
        .expect(5, &["'blog'", "dunlin ls"]);
    // The other project is unchanged, and its service is now found by its plain name.
    node.ask(&["ps", "web"]).expect(0, &["my_app", "ready"]);
}

#[test]
fn dependent_services_end_before_their_dependencies() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    let ends = folders.0.path().join("ends");
    let service = |name: &str, takes: &str, more: &str| {
        let end = format!("sleep {takes}; echo {name} >> {}; exit", ends.display());
        format!(
            "  {name}:
    command: [sh, -c, 'trap \"{end}\" TERM; while :; do sleep 0.1; done']
    x-dunlin: {{runtime: process}}
{more}"
        )
    };
    let text = [
        "services:\n".to_owned(),
        service("db", "0", ""),
        service("front", "0.4", "    depends_on: [web]\n"),
        service("web", "0.8", "    depends_on: [db]\n"),
    ];
    for words in [&["down", "shop"][..], &["rm", "db", "front", "web"]] {
        folders
            .deploy(&node, "shop", &text.concat(), &[])
            .expect(0, &[" run, 3 of 3 ready"]);
        node.ask(words).expect(0, &["front"]);
        // All services have stopped by the time the command returns.
        let ended = fs::read_to_string(&ends).expect("something has ended");
        assert_eq!(ended, "front\nweb\ndb\n", "{words:?}");
        fs::remove_file(&ends).expect("it is there");
    }
}

#[test]
fn a_refused_deploy_leaves_secrets_and_configs_as_they_are() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    // No replica starts, so the port is never bound.
    node.ask(&["cordon", "n1"]).expect(0, &[]);
    let deploy = |project: &str, content: &str, ports: &str| {
        fs::write(folders.0.path().join("content"), content).expect("it is written");
        let text = format!(
            "name: {project}
services:
  web: {{command: sleep 1, secrets: [s], configs: [c], ports: [{ports}], x-dunlin: {{runtime: process}}}}
secrets: {{s: {{file: ../content}}}}
configs: {{c: {{file: ../content}}}}
"
        );
        folders.deploy(&node, project, &text, &["--detach"])
    };
    let stored = || ["secret", "config"].map(|kind| node.ask(&["--json", kind, "ls"]).text);
    deploy("blog", "first", "'8090:80'").expect(0, &[]);
    deploy("shop", "first", "").expect(0, &[]);
    let before = stored();
    deploy("shop", "second", "'8090:80'").expect(6, &["cannot publish port 8090"]);
    assert_eq!(stored(), before);
    deploy("shop", "second", "").expect(0, &[]);
    assert_ne!(stored(), before);
}

#[test]
fn a_plan_knows_whether_a_secret_changes() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    node.ask(&["cordon", "n1"]).expect(0, &[]);
    let text = "name: shop
services: {web: {command: sleep 1, secrets: [s], x-dunlin: {runtime: process}}}
secrets: {s: {file: ../content}}
";
    let content =
        |value| fs::write(folders.0.path().join("content"), value).expect("it is written");
    let path = folders.0.path().join("shop/compose.yaml");
    let plan = || node.ask(&["plan", path.to_str().expect("a path")]);
    content("first");
    folders.deploy(&node, "shop", text, &["-d"]).expect(0, &[]);
    plan().expect(0, &["shop/s: unchanged", "web: unchanged"]);
    content("second");
    for _twice in 0..2 {
        plan().expect(0, &["shop/s: would change\n", "web: would change"]);
    }
    folders.deploy(&node, "shop", text, &["-d"]).expect(0, &[]);
    plan().expect(0, &["shop/s: unchanged", "web: unchanged"]);
}

#[test]
fn two_renames_at_once_leave_one_writer() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    // The old service ends only when this file exists.
    let gate = folders.0.path().join("gate");
    let waits = format!(
        "trap \"until [ -e {} ]; do sleep 0.05; done; exit\" TERM",
        gate.display()
    );
    let old = file("old", "    stop_grace_period: 5m").replace("trap exit TERM", &waits);
    folders
        .deploy(&node, "old", &old, &["-p", "shop"])
        .expect(0, &[]);
    until("it handles signals", || {
        node.directory.join("volumes/shop/shop_data/rows").exists()
    });
    let rename = |name: &str| {
        let path = folders.0.path().join(format!("{name}.yaml"));
        fs::write(&path, file(name, "")).expect("it is written");
        let mut command = base(&["-H", &node.host(), "deploy", "-p", "shop", "-d"]);
        let command = command
            .arg(path)
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut deploy = command.spawn().expect("it runs");
        let notes = BufReader::new(deploy.stderr.take().expect("a pipe"));
        let mut notes = notes.lines().map_while(Result::ok);
        assert!(notes.any(|note| note.contains("continues with")));
        (deploy, notes)
    };
    let first = rename("first");
    until("it is stopping", || {
        node.ask(&["ps"]).text.contains("stopping")
    });
    let second = rename("second");
    assert_eq!(node.ask(&["ls", "-q"]).text, "old\n");
    fs::write(&gate, "").expect("it is written");
    let mut ends = [first, second].map(|(mut deploy, notes)| {
        let is_overtaken = notes.filter(|note| note.contains("came first")).count() > 0;
        (deploy.wait().expect("it ends").code(), is_overtaken)
    });
    ends.sort_unstable();
    assert_eq!(ends, [(Some(0), false), (Some(6), true)]);
    assert_eq!(node.ask(&["ls", "-q"]).text.lines().count(), 2);
    let listed = node.ask(&["ls"]).text;
    let old = listed.lines().find(|line| line.starts_with("old "));
    assert!(old.is_some_and(|line| line.contains("stopped")), "{listed}");
}

#[test]
fn a_plan_names_the_orphans_and_the_question_of_its_deploy() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    node.ask(&["cordon", "n1"]).expect(0, &[]);
    let file = |replicas: u32, other: &str| {
        format!(
            "name: shop
services:
  db: {{command: sleep 1, volumes: ['data:/data'], scale: {replicas}, x-dunlin: {{runtime: process}}}}
  {other}: {{command: sleep 1, x-dunlin: {{runtime: process}}}}
volumes: {{data: {{}}}}
"
        )
    };
    folders
        .deploy(&node, "shop", &file(1, "old"), &["--detach"])
        .expect(0, &[]);
    folders
        .deploy(&node, "shop", &file(2, "new"), &["--detach"])
        .expect(6, &[]);
    let path = folders.0.path().join("shop/compose.yaml");
    let plan = |flag| node.ask(&["plan", path.to_str().expect("a path"), flag]);
    plan("--remove-orphans").expect(0, &["old: would be removed", "would ask first"]);
    let only = plan("--only=new").expect(0, &["new: would be created"]);
    assert!(!only.text.contains("would ask"), "{}", only.text);
}

#[test]
fn a_renamed_checkout_does_not_start_anew_on_its_own_folder() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    let text = "services: {db: {command: [sleep, '1000'], volumes: ['./rows:/rows'], x-dunlin: {runtime: process}}}";
    for checkout in ["reg", "reg-new"] {
        fs::create_dir_all(folders.0.path().join(checkout).join("rows")).expect("a folder");
    }
    folders.deploy(&node, "reg", text, &[]).expect(0, &[]);
    folders
        .deploy(&node, "reg-new", text, &[])
        .expect(6, &["nothing was changed", "-p reg`", "-p reg-new`"]);
    folders
        .deploy(&node, "reg-new", text, &["-p", "reg-new"])
        .expect(0, &[]);
}

#[test]
fn another_application_in_a_folder_of_the_same_name_replaces_nothing() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    let service = |name: &str, seconds: u32| {
        format!("{name}: {{command: [sleep, '{seconds}'], x-dunlin: {{runtime: process}}}}")
    };
    let text = |web| {
        format!(
            "services: {{{}, {}}}",
            service("web", web),
            service("db", 900)
        )
    };
    let deploy = |folder, web, more| folders.deploy(&node, folder, &text(web), more);
    deploy("blog/docker", 1000, &[]).expect(0, &[]);
    deploy("shop/docker", 2000, &[]).expect(6, &["blog/docker", "-p docker`"]);
    node.ask(&["inspect", "docker/web"]).expect(0, &["1000"]);
    deploy("shop/docker", 2000, &["-p", "shop"]).expect(0, &[]);
    // A second checkout has the same files, and may change them after its first deploy.
    deploy("copy/docker", 1000, &[]).expect(0, &[]);
    deploy("copy/docker", 3000, &[]).expect(0, &[]);
    // The first checkout stays the project's, and `-p` makes any other one its own.
    deploy("blog/docker", 4000, &[]).expect(0, &[]);
    deploy("next/docker", 5000, &[]).expect(6, &[]);
    deploy("next/docker", 5000, &["-p", "docker"]).expect(0, &[]);
    deploy("next/docker", 6000, &[]).expect(0, &[]);
}

#[test]
fn an_alias_that_a_former_service_hides_is_named() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    folders
        .deploy(&node, "shop", &file("old", ""), &[])
        .expect(0, &[]);
    let renamed = file("new", "    networks: {default: {aliases: [old]}}");
    let warning = "the name 'old' leads to the former service, not to 'new'";
    folders
        .deploy(&node, "shop", &renamed, &[])
        .expect(0, &[warning]);
    let said = folders.deploy(&node, "shop", &renamed, &["--remove-orphans"]);
    assert!(!said.expect(0, &["removed"]).text.contains(warning));
}

#[test]
fn another_folder_does_not_cost_the_data() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    let text = file("db", "");
    folders
        .deploy(&node, "release-1", &text, &[])
        .expect(0, &[]);
    folders
        .deploy(&node, "release-2", &text, &[])
        .expect(6, &["nothing was changed", "-p release-1", "-p release-2"]);
    folders
        .deploy(
            &node,
            "release-2",
            &format!("{text}# new\n"),
            &["-p", "release-1"],
        )
        .expect(0, &[]);
    folders
        .deploy(&node, "release-2", &text, &["-p", "release-2"])
        .expect(0, &[]);
    let volumes = node
        .ask(&["volume", "ls"])
        .expect(0, &["release-1/release-1_data"])
        .text;
    assert!(volumes.contains("release-2/release-2_data"), "{volumes}");
    // Folders with names in any writing system are separate projects.
    for folder in ["项目", "商店"] {
        folders
            .deploy(&node, folder, &file("db", ""), &["-p", folder])
            .expect(2, &["is not a project name"]);
        let text = text.replace("db", "other");
        let named = format!("{text}# {folder}\n");
        let said = folders
            .deploy(&node, folder, &named, &["--dry-run"])
            .expect(0, &["project-"]);
        assert!(!said.text.contains("default_data"), "{}", said.text);
    }
}

#[test]
fn a_renamed_service_hands_on_its_port_and_its_data() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    // Nothing listens on the port, so the deploy does not wait.
    let port = "    ports: ['18082:80']";
    folders
        .deploy(&node, "shop", &file("old", port), &["-d"])
        .expect(0, &[]);
    until("its first row", || {
        Path::new(&node.directory)
            .join("volumes/shop/shop_data/rows")
            .exists()
    });
    folders
        .deploy(&node, "shop", &file("new", port), &["-d"])
        .expect(
            0,
            &[
                "'old'",
                "port 18082 goes to 'new'",
                "'new' continues with 'shop_data'",
            ],
        );
    until("the rows of the old one", || {
        logs(&node, "new").contains("row-of-old")
    });
    let listed = node.ask(&["ls"]).text;
    let old = listed.lines().find(|line| line.starts_with("old "));
    assert!(old.is_some_and(|line| line.contains("stopped")), "{listed}");

    let third = file("third", "").replace("data", "more");
    folders
        .deploy(&node, "shop", &third, &["-d"])
        .expect(0, &["'new', 'old'", "--remove-orphans"]);
    folders
        .deploy(&node, "shop", &third, &["-d", "--remove-orphans"])
        .expect(0, &["removed"]);
    let listed = node.ask(&["ls", "-q"]).text;
    assert_eq!(listed.trim(), "third");
}

/// Deploys a file into `default` without a project name, as releases without projects did.
async fn deploy_as_before(daemon: &Daemon, folders: &Folders, folder: &str, text: &str) {
    let meant = folders.deploy(daemon, folder, text, &["--dry-run", "-n", "default"]);
    let meant = meant.expect(0, &[]).text;
    let mut services: Vec<DeployService> = serde_json::from_str(&meant).expect("services");
    for service in &mut services {
        service.spec.policy.project = None;
    }
    let client = Client::from_host(&daemon.host()).expect("a host");
    let request = DeployRequest {
        services,
        ..DeployRequest::default()
    };
    client.deploy(&request).await.expect("it is taken");
}

#[tokio::test]
async fn what_an_earlier_release_made_is_updated_where_it_is() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    let text = file("db", "");
    deploy_as_before(&node, &folders, "shop", &text).await;
    until("its first row", || {
        Path::new(&node.directory)
            .join("volumes/default/shop_data/rows")
            .exists()
    });
    let before = node.ask(&["ps", "--json", "db"]).text;
    // A service with another command may belong to another project.
    let other = text.replace("row-of-db", "row-of-blog");
    folders
        .deploy(&node, "blog", &other, &[])
        .expect(6, &["nothing was changed", "-p shop", "-p blog"]);
    folders
        .deploy(&node, "shop", &text, &[])
        .expect(0, &["stays in the namespace 'default'"]);
    // Only the service's project has changed, so its replica keeps running.
    assert_eq!(
        started(&node.ask(&["ps", "--json", "db"]).text),
        started(&before)
    );
    let changed = text.replace("row-of-db", "row-of-changed");
    let said = folders.deploy(&node, "shop", &changed, &[]).expect(0, &[]);
    assert!(!said.text.contains("stays in"), "{}", said.text);
    until("the rows of before", || {
        logs(&node, "db").contains("row-of-db")
    });
    // The other project gets its own service of the same name.
    folders
        .deploy(&node, "blog", &other, &["-p", "blog"])
        .expect(0, &[]);
    node.ask(&["logs", "db"])
        .expect(6, &["'blog/db'", "'default/db'"]);
    node.ask(&["down", "shop"])
        .expect(0, &["removed service default/db"]);
}

fn started(replicas: &str) -> Vec<Option<u64>> {
    let replicas: Vec<Replica> = serde_json::from_str(replicas).expect("replicas");
    replicas.iter().map(|replica| replica.started_at).collect()
}

#[test]
fn a_large_project_comes_and_goes_in_several_changes() {
    let node = Daemon::start("n1", &[]);
    let service = |n| format!("  s{n}: {{image: x, deploy: {{replicas: 0}}}}\n");
    let text: String = (0..130).map(service).collect();
    node.deploy(&format!("services:\n{text}"), &["-d"])
        .expect(0, &["s129"]);
    assert_eq!(node.ask(&["ls", "-q"]).text.lines().count(), 130);
    node.ask(&["down", "p"]).expect(0, &["s129"]);
    assert_eq!(node.ask(&["ls", "-q"]).text, "");
}

#[test]
fn the_rollback_of_a_failed_change_of_mounts_needs_no_consent() {
    let (node, folders) = (Daemon::start("n1", &[]), Folders::new());
    let file = |volume: &str, command: &str| {
        format!(
            "services: {{db: {{command: [sh, -c, '{command}'], volumes: ['{volume}:/data'], x-dunlin: {{runtime: process}}}}}}\nvolumes: {{{volume}: {{}}}}"
        )
    };
    let deploy = |text: String| folders.deploy(&node, "shop", &text, &["--accept", "other-data"]);
    deploy(file("real", "exec sleep 1000")).expect(0, &[]);
    deploy(file("wrong", "exit 1")).expect(1, &["dunlin rollback"]);
    node.ask(&["rollback", "shop/db"]).expect(0, &[]);
    deploy(file("other", "exec sleep 1000")).expect(0, &[]);
    node.ask(&["rollback", "shop/db"])
        .expect(6, &["--accept other-data"]);
}
