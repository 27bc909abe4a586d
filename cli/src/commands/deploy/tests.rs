//! Deploys of files with bind mounts, against a daemon that knows two nodes.

use dunlin_api::fake::{Answer, Asked, FakeDaemon};
use dunlin_api::{
    DeployRequest, DeployResponse, DeployedService, Exit, ImageList, ItemList, KnownService, Node,
    Snapshot, Volume, VolumeCopy,
};
use dunlin_state::model::{ItemKind, ServiceSpec, VolumeMount};
use tempfile::TempDir;

use crate::testing::{Ran, dunlin, node};

/// Name, specification and node of each service deployed before.
type Before = Vec<(&'static str, ServiceSpec, &'static str)>;

fn nodes() -> [Node; 2] {
    let docker = |name, key| Node {
        runtimes: vec!["docker".to_owned()],
        ..node(name, key)
    };
    let other = Node {
        labels: [("disk".to_owned(), "ssd".to_owned())].into(),
        ..docker("n1", 1)
    };
    let this = Node {
        this: true,
        ..docker("n6", 6)
    };
    [other, this]
}

fn known((name, spec, on): &(&str, ServiceSpec, &str)) -> KnownService {
    let nodes = nodes();
    let on = nodes.iter().filter(|node| node.name == *on);
    KnownService {
        local_on: Vec::new(),
        has_succeeded: false,
        has_failed: false,
        is_due: false,
        service: format!("p/{name}").parse().unwrap(),
        spec: spec.clone(),
        revision: "r".to_owned(),
        running: true,
        nodes: on.map(|node| node.id).collect(),
        changed_at: None,
        earlier_configs: Vec::new(),
    }
}

/// The volume `kept` has its copy on n1.
fn volumes() -> Vec<Volume> {
    let [n1, _] = nodes();
    let copy = VolumeCopy {
        own: false,
        node: n1.id,
        node_name: n1.name,
        reachable: true,
        counts: true,
        used: true,
        generation: 0,
        since: 0,
        backed_up: None,
    };
    vec![Volume {
        volume: "p/kept".parse().unwrap(),
        copies: vec![copy],
        standbys: Vec::new(),
        used_by: Vec::new(),
        protection: None,
    }]
}

fn daemon(before: Before) -> FakeDaemon {
    let answer = move |asked: &Asked| {
        let (method, path) = asked.line.split_once(' ').unwrap();
        let path = path.split('?').next().unwrap();
        match (method, path) {
            (_, "/v1/snapshot") => Answer::json(&Snapshot {
                nodes: nodes().into(),
                services: before.iter().map(known).collect(),
                volumes: volumes(),
                ..Snapshot::default()
            }),
            ("GET", "/v1/configs" | "/v1/secrets") => Answer::json(&ItemList::default()),
            (_, "/v1/plan") => Answer::json(&dunlin_api::DeployPlan {
                notes: Vec::new(),
                services: Vec::new(),
                question: None,
            }),
            (_, "/v1/deploy") => {
                let deploy: DeployRequest = serde_json::from_str(&asked.body).unwrap();
                let services = deploy.services.into_iter().map(|s| DeployedService {
                    service: s.service,
                    revision: "r".to_owned(),
                });
                Answer::json(&DeployResponse {
                    notes: Vec::new(),
                    changed: true,
                    services: services.collect(),
                })
            }
            (_, path) if path.starts_with("/v1/images/") => {
                Answer::json(&ImageList { images: Vec::new() })
            }
            _ => Answer::json(&dunlin_api::ChangeResponse { changed: true }),
        }
    };
    FakeDaemon::start(answer).unwrap()
}

/// A project with a folder `data`, a file `site.conf` and one that others may not read. `HERE` in its
/// Compose file is its own path.
fn project(text: &str) -> TempDir {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = TempDir::new().unwrap();
    let at = |name: &str| directory.path().join(name);
    std::fs::create_dir(at("data")).unwrap();
    std::fs::write(at("site.conf"), "listen 80").unwrap();
    std::fs::write(at("users"), "ann:x").unwrap();
    let private = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(at("users"), private).unwrap();
    let text = text.replace("HERE", directory.path().to_str().unwrap());
    std::fs::write(at("compose.yaml"), text).unwrap();
    directory
}

async fn deploy(daemon: &FakeDaemon, project: &TempDir) -> Ran {
    let file = project.path().join("compose.yaml");
    let file = file.to_str().unwrap();
    dunlin(daemon, &["deploy", "-d", "-p", "p", "-n", "p", file]).await
}

/// The specifications that the daemon was sent, in the order of the file.
#[track_caller]
fn sent(daemon: &FakeDaemon, ran: &Ran) -> Vec<ServiceSpec> {
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
    let asked = daemon.asked();
    let mut deploys = asked.iter().filter(|a| a.line == "POST /v1/deploy");
    let deploy = deploys.next().expect("a deploy");
    let deploy: DeployRequest = serde_json::from_str(&deploy.body).unwrap();
    deploy.services.into_iter().map(|s| s.spec).collect()
}

/// The constraint that names a node by its id.
fn on(name: &str) -> String {
    let nodes = nodes();
    let node = nodes.iter().find(|node| node.name == name).unwrap();
    format!("node.id == {}", node.id)
}

fn constraints(spec: &ServiceSpec) -> Vec<String> {
    let constraints = spec.placement.constraints.iter();
    constraints.map(ToString::to_string).collect()
}

fn bound(path: &str) -> ServiceSpec {
    let mount = VolumeMount {
        source: path.to_owned(),
        target: "/data".to_owned(),
        ..VolumeMount::default()
    };
    ServiceSpec {
        volumes: vec![mount],
        ..ServiceSpec::default()
    }
}

#[tokio::test]
async fn a_service_stays_with_the_files_that_it_writes() {
    let project = project(
        "
services:
  db: {image: pg, volumes: ['HERE/none:/data']}
  site: {image: web, volumes: ['./data:/www:ro']}
  agent: {image: a, volumes: ['./data:/data'], deploy: {mode: global}}
  each: {image: a, volumes: ['./data:/data'], deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}}
  nas: {image: a, volumes: [{type: bind, source: /mnt, target: /m, x-dunlin: {shared: true}}]}
  ui: {image: a, volumes: ['/var/run/docker.sock:/var/run/docker.sock', '/etc/localtime:/etc/localtime:ro']}
",
    );
    let daemon = daemon(Vec::new());
    let ran = deploy(&daemon, &project).await;
    let specs = sent(&daemon, &ran);
    assert_eq!(constraints(&specs[0]), [on("n6")]);
    assert_eq!(constraints(&specs[1]), [on("n6")]);
    for free in &specs[2..] {
        assert_eq!(constraints(free), [""; 0], "{:?}", free.volumes);
    }
    assert!(
        ran.err.contains("db stays on n6, which has its files: /"),
        "{}",
        ran.err
    );
    assert!(!ran.err.contains("warning"), "{}", ran.err);
}

#[tokio::test]
async fn a_deploy_never_moves_a_service_away_from_its_files() {
    let project = project(
        "
services:
  db: {image: pg, volumes: ['/srv/pg:/data']}
  old: {image: pg, volumes: ['/srv/old:/data']}
  backup: {image: b, volumes: ['/srv/pg/wal:/wal']}
  named: {image: pg, volumes: ['HERE/x:/data'], deploy: {placement: {constraints: ['node.hostname == n6']}}}
  kept: {image: pg, volumes: ['./conf:/conf', 'kept:/data']}
  moved: {image: pg, volumes: ['HERE/new:/data']}
volumes: {kept: {external: true}}
",
    );
    let mut said = bound("/srv/pg");
    let home = "node.hostname == n1".parse().unwrap();
    said.placement.constraints.push(home);
    let daemon = daemon(vec![
        // The service has no replica listed, but its node still has the files.
        ("db", said.clone(), "nowhere"),
        ("old", bound("/srv/old"), "n1"),
        ("named", said, "n1"),
        // This service mounted another path before.
        ("moved", bound("/srv/old"), "n1"),
    ]);
    let ran = deploy(&daemon, &project).await;
    let specs = sent(&daemon, &ran);
    // A constraint stored by an earlier release stays unchanged, so that nothing restarts.
    assert_eq!(constraints(&specs[0]), ["node.hostname == n1"]);
    assert_eq!(constraints(&specs[1]), [on("n1")]);
    assert_eq!(constraints(&specs[2]), ["node.hostname == n1"]);
    assert_eq!(constraints(&specs[3]), [on("n6")]);
    // The first service follows the data of its named volume; the last follows the Compose file.
    assert_eq!(constraints(&specs[4]), [on("n1")]);
    assert_eq!(constraints(&specs[5]), [on("n6")]);
}

#[tokio::test]
async fn constraints_of_the_file_hold() {
    let text = "
services:
  db: {image: pg, volumes: ['/srv/pg:/data'], deploy: {placement: {constraints: ['node.labels.disk == ssd']}}}
";
    let project = project(text);
    let new = daemon(Vec::new());
    let ran = deploy(&new, &project).await;
    let both = ["node.labels.disk == ssd".to_owned(), on("n1")];
    assert_eq!(constraints(&sent(&new, &ran)[0]), both);
    // The service's files are on the other node.
    let known = daemon(vec![("db", bound("/srv/pg"), "n6")]);
    let ran = deploy(&known, &project).await;
    assert_eq!(ran.exit, Exit::Refused, "{}", ran.err);
    assert!(ran.err.contains("nothing was changed"), "{}", ran.err);
    assert!(ran.err.contains("copy the files"), "{}", ran.err);
    assert!(
        known
            .asked()
            .iter()
            .all(|asked| asked.line.starts_with("GET"))
    );
}

#[tokio::test]
async fn files_that_are_only_read_travel() {
    let text = "
services:
  web: {image: web, volumes: ['./site.conf:/etc/web/site.conf:ro,rslave', './users:/etc/web/users:ro,z']}
  db: {image: pg, volumes: ['./site.conf:/etc/pg.conf:ro', './data:/data']}
";
    let project = project(text);
    let daemon = daemon(Vec::new());
    let ran = deploy(&daemon, &project).await;
    let specs = sent(&daemon, &ran);
    let web = &specs[0];
    let mut places = web.placement.constraints.iter();
    assert!(web.volumes.is_empty() && !places.any(|place| place.names_nodes()));
    assert_eq!(web.configs[0].target, "/etc/web/site.conf");
    assert!(web.configs[0].source.starts_with("site.conf."));
    // Only the mount options that control read access remain.
    let mounts = &web.container.as_ref().expect("options").mounts;
    assert_eq!(mounts.keys().collect::<Vec<_>>(), ["/etc/web/users"]);
    let secret = &web.secrets[0];
    assert_eq!(
        (secret.target.as_str(), secret.mode),
        ("/etc/web/users", Some(0o400))
    );
    assert!(secret.uid.is_some());
    // A service that stays on this host anyway keeps its bind mounts, and sees file changes at once.
    assert_eq!((specs[1].volumes.len(), specs[1].configs.len()), (2, 0));
    let asked = daemon.asked();
    let put = |kind: ItemKind| {
        let start = format!("PUT /v1/{kind}s/p/");
        let mut puts = asked.iter().filter(|asked| asked.line.starts_with(&start));
        puts.next().expect("the file").body.clone()
    };
    assert!(put(ItemKind::Config).contains(&data_encoding::BASE64.encode(b"listen 80")));
    assert!(put(ItemKind::Secret).contains(&data_encoding::BASE64.encode(b"ann:x")));
}

#[tokio::test]
async fn a_missing_folder_is_made_and_a_missing_file_is_a_fault() {
    let text = "
services:
  web: {image: web, volumes: ['./new:/new', './nginx.conf:/etc/nginx/nginx.conf:ro', './Caddyfile:/etc/caddy/Caddyfile']}
";
    let faulty = project(text);
    let daemon = daemon(Vec::new());
    let ran = deploy(&daemon, &faulty).await;
    assert_eq!(ran.exit, Exit::Usage, "{}", ran.err);
    for name in ["nginx.conf (of web)", "Caddyfile (of web)"] {
        assert!(ran.err.contains(name), "{}", ran.err);
    }
    assert!(
        daemon
            .asked()
            .iter()
            .all(|asked| asked.line.starts_with("GET"))
    );
    assert!(!faulty.path().join("new").exists());
    for name in ["nginx.conf", "Caddyfile"] {
        std::fs::write(faulty.path().join(name), "x").unwrap();
    }
    let ran = deploy(&daemon, &faulty).await;
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
    assert!(faulty.path().join("new").is_dir());
}

/// Deploys a service that is constrained to `node` but has its files on n1.
async fn deploy_to(node: &str, path: &str) -> (FakeDaemon, Ran) {
    let text = format!(
        "
services:
  db: {{image: pg, volumes: ['{path}:/data'], deploy: {{placement: {{constraints: ['node.hostname == {node}']}}}}}}
"
    );
    let mut before = bound(path);
    before.placement.constraints.push(on("n1").parse().unwrap());
    let daemon = daemon(vec![("db", before, "n1")]);
    let ran = deploy(&daemon, &project(&text)).await;
    (daemon, ran)
}

#[tokio::test]
async fn a_host_without_the_files_is_refused() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("pg").to_str().unwrap().to_owned();
    let (daemon, ran) = deploy_to("n6", &path).await;
    assert_eq!(ran.exit, Exit::Refused, "{}", ran.err);
    let text = format!("the files of p/db are on n1 ({path})");
    assert!(ran.err.contains(&text), "{}", ran.err);
    let mut asked = daemon.asked().into_iter();
    assert!(asked.all(|asked| asked.line.starts_with("GET")));
    // An empty folder does not count as the files.
    std::fs::create_dir(&path).unwrap();
    assert_eq!(deploy_to("n6", &path).await.1.exit, Exit::Refused);
    std::fs::write(folder.path().join("pg/rows"), "1").unwrap();
    let (daemon, ran) = deploy_to("n6", &path).await;
    assert_eq!(constraints(&sent(&daemon, &ran)[0]), [on("n6")]);
}

#[tokio::test]
async fn the_name_of_a_host_may_change() {
    let (daemon, ran) = deploy_to("old-name", "/srv/pg").await;
    assert_eq!(constraints(&sent(&daemon, &ran)[0]), [on("n1")]);
    assert!(ran.err.contains("db stays on n1"), "{}", ran.err);
}
