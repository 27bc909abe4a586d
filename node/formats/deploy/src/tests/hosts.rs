//! Deploys from the node n6, whose disk has a folder `data`, a file `site.conf` and one that others may not read.
//!
//! A `disposable` folder does not become a volume, so a constraint keeps its service with it.

use dunlin_api::{ImageContent, Snapshot};
use dunlin_compose::RegularFile;
use dunlin_state::model::{ContainerOptions, ItemKind, ServiceSpec, VolumeMount};

use super::{id, known_service, node, read, volume};
use crate::{Deployment, Facts, OnDisk, Options, Pull, Refusal, Undecided, decide};

/// Name, specification and node of each service that was deployed before.
type Before<'a> = &'a [(&'a str, ServiceSpec, &'a str)];

fn on_disk(path: &str) -> OnDisk {
    let file = |text: &str, mode| {
        OnDisk::File(RegularFile {
            bytes: text.into(),
            mode,
            uid: 7,
            gid: 7,
        })
    };
    match path {
        "/p/site.conf" => file("listen 80", 0o644),
        "/p/users" => file("ann:x", 0o600),
        "/p/data" | "/empty" => OnDisk::EmptyFolder,
        "/filled" => OnDisk::Folder,
        "/mnt" | "/var/run/docker.sock" | "/etc/localtime" => OnDisk::Other,
        _ => OnDisk::Missing,
    }
}

fn decided(
    text: &str,
    before: Before<'_>,
    options: &Options,
    registry: &ImageContent,
) -> Result<Deployment, Refusal> {
    let mut nodes = vec![node("n1"), node("n6")];
    nodes[0].labels.insert("disk".to_owned(), "ssd".to_owned());
    nodes[1].this = true;
    for node in &mut nodes {
        let mark = ContainerOptions::FACT.to_owned();
        let devices = &mut node.facts.devices;
        devices.insert(mark, ContainerOptions::GENERATION);
    }
    let services = before.iter().map(|(name, spec, on)| {
        let mut known = known_service(&format!("p/{name}"), spec.clone());
        known.nodes.extend(
            nodes
                .iter()
                .filter(|node| node.name == *on)
                .map(|node| node.id),
        );
        known
    });
    let snapshot = Snapshot {
        services: services.collect(),
        nodes,
        volumes: vec![volume("p/kept", "n1")],
        ..Snapshot::default()
    };
    let project = read(text, "/p", Some("p"), Some("p"));
    let mounts = project.services.iter().flat_map(|one| &one.spec.volumes);
    let paths = mounts
        .filter(|mount| mount.kind().is_bind())
        .map(|mount| (mount.source.clone(), on_disk(&mount.source)));
    let mut facts = Facts {
        is_node: true,
        can_seed: true,
        paths: paths.collect(),
        ..Facts::default()
    };
    loop {
        match decide(
            &project,
            &Options {
                is_named: true,
                ..options.clone()
            },
            &facts,
            &snapshot,
        ) {
            Ok(deployment) => return Ok(deployment),
            Err(Undecided::Refused(refusal)) => return Err(refusal),
            Err(Undecided::Images(lookup)) => {
                facts
                    .images
                    .extend(lookup.questions.into_iter().map(|question| {
                        let answer = ImageContent {
                            image: question.image.clone(),
                            ..registry.clone()
                        };
                        (question, Some(answer))
                    }))
            }
            Err(other) => panic!("{other:?}"),
        }
    }
}

fn deploy(text: &str, before: Before<'_>) -> Result<Deployment, Refusal> {
    let registry = ImageContent {
        digest: Some("sha256:11".to_owned()),
        ..ImageContent::default()
    };
    decided(text, before, &Options::default(), &registry)
}

/// The constraint that names a node by its id.
fn on(name: &str) -> String {
    format!("node.id == {}", id(name))
}

fn constraints(deployment: &Deployment) -> Vec<Vec<String>> {
    let specs = deployment.request.services.iter().map(|one| &one.spec);
    specs
        .map(|spec| {
            spec.placement
                .constraints
                .iter()
                .map(ToString::to_string)
                .collect()
        })
        .collect()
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

#[test]
fn a_file_that_another_service_writes_is_not_copied() {
    for (other, copies) in [("./data:/data", 1), ("./site.conf:/site", 0), (".:/all", 0)] {
        let text = format!(
            "services: {{web: {{image: a, volumes: ['./site.conf:/site:ro']}}, bot: {{image: b, volumes: ['{other}']}}}}"
        );
        let web = &deploy(&text, &[]).unwrap().request.services[0].spec;
        assert_eq!(
            (web.configs.len(), web.volumes.len()),
            (copies, 1 - copies),
            "{other}"
        );
    }
}

#[test]
fn a_written_folder_becomes_a_volume_that_begins_on_its_node() {
    let text = "services: {db: {image: pg, volumes: ['./data:/data']}}";
    let db = &deploy(text, &[]).unwrap().request.services[0].spec;
    let origins: Vec<_> = db.host_volumes().map(|whole| whole.origin).collect();
    assert_eq!(origins, [id("n6")]);
    assert_eq!(db.files_node(), None);
}

#[test]
fn a_service_stays_with_the_files_that_it_writes() {
    let text = "
services:
  db: {image: pg, volumes: ['/p/none:/data'], x-dunlin: {disposable: [/data]}}
  site: {image: web, volumes: ['./data:/www:ro']}
  agent: {image: a, volumes: ['./data:/data'], deploy: {mode: global}}
  each: {image: a, volumes: ['./data:/data'], deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}}
  nas: {image: a, volumes: [{type: bind, source: /mnt, target: /m, x-dunlin: {shared: true}}]}
  ui: {image: a, volumes: ['/var/run/docker.sock:/var/run/docker.sock', '/etc/localtime:/etc/localtime:ro']}
";
    let deployment = deploy(text, &[]).unwrap();
    let (all, notes) = (constraints(&deployment), deployment.notes.join("\n"));
    assert_eq!(all[..2], [[on("n6")], [on("n6")]]);
    assert!(all[2..].iter().all(Vec::is_empty), "{all:?}");
    assert!(
        notes.contains("db stays on n6, which has its files: /") && !notes.contains("warning"),
        "{notes}"
    );
}

#[test]
fn a_deploy_never_moves_a_service_away_from_its_files() {
    let text = "
services:
  db: {image: pg, volumes: ['/srv/pg:/data']}
  old: {image: pg, volumes: ['/srv/old:/data']}
  backup: {image: b, volumes: ['/srv/pg/wal:/wal']}
  named: {image: pg, volumes: ['/p/x:/data'], deploy: {placement: {constraints: ['node.hostname == n6']}}, x-dunlin: {disposable: [/data]}}
  kept: {image: pg, volumes: ['./conf:/conf', 'kept:/data'], x-dunlin: {disposable: [/conf]}}
  moved: {image: pg, volumes: ['/p/new:/data'], x-dunlin: {disposable: [/data]}}
volumes: {kept: {external: true}}
";
    let (mut said, home) = (bound("/srv/pg"), "node.hostname == n1".to_owned());
    said.placement.constraints.push(home.parse().unwrap());
    let before = [
        // The service has no replica listed, but its node still has the files.
        ("db", said.clone(), "nowhere"),
        ("old", bound("/srv/old"), "n1"),
        ("named", said, "n1"),
        // This service mounted another path before.
        ("moved", bound("/srv/old"), "n1"),
    ];
    // A constraint that an earlier release has stored stays unchanged, so that nothing restarts.
    let expected = [home.clone(), on("n1"), home, on("n6"), on("n1"), on("n6")];
    assert_eq!(
        constraints(&deploy(text, &before).unwrap()),
        expected.map(|one| [one])
    );
}

#[test]
fn constraints_of_the_file_hold() {
    let text = "services: {db: {image: pg, volumes: ['/srv/pg:/data'], deploy: {placement: {constraints: ['node.labels.disk == ssd']}}}}";
    // The folder is a volume, which keeps the service on the first node that meets them.
    let new = deploy(text, &[]).unwrap();
    assert_eq!(constraints(&new)[0][0], "node.labels.disk == ssd");
    let folder = new.request.services[0].spec.host_volumes().next();
    assert_eq!(folder.map(|folder| folder.origin), Some(id("n1")));
    let unprotected = format!("{text}\nx-dunlin: {{protect: false}}");
    assert_eq!(
        constraints(&deploy(&unprotected, &[]).unwrap()),
        [["node.labels.disk == ssd".to_owned(), on("n1")]]
    );
    let refusal = deploy(text, &[("db", bound("/srv/pg"), "n6")]).unwrap_err();
    assert!(
        refusal.advice().unwrap().contains("copy the files"),
        "{refusal:?}"
    );
}

#[test]
fn files_that_are_only_read_travel() {
    let text = "
services:
  web: {image: web, volumes: ['./site.conf:/etc/web/site.conf:ro,rslave', './users:/etc/web/users:ro,z']}
  db: {image: pg, volumes: ['./site.conf:/etc/pg.conf:ro', './data:/data'], x-dunlin: {disposable: [/data]}}
";
    let deployment = deploy(text, &[]).unwrap();
    let [web, db] = [0, 1].map(|index| &deployment.request.services[index].spec);
    assert!(
        web.volumes.is_empty()
            && !web
                .placement
                .constraints
                .iter()
                .any(|place| place.names_nodes())
    );
    assert_eq!(web.configs[0].target, "/etc/web/site.conf");
    // Only the mount options that control read access remain.
    assert_eq!(
        Vec::from_iter(web.container.as_ref().unwrap().mounts.keys()),
        ["/etc/web/users"]
    );
    let secret = &web.secrets[0];
    assert_eq!(
        (secret.target.as_str(), secret.mode, secret.uid),
        ("/etc/web/users", Some(0o400), Some(7))
    );
    // A service that stays on this host anyway keeps its bind mounts, and sees file changes at once.
    assert_eq!((db.volumes.len(), db.configs.len()), (2, 0));
    let value = |kind| {
        &deployment
            .project
            .items
            .iter()
            .find(|item| item.kind == kind)
            .unwrap()
            .value[..]
    };
    assert_eq!(
        [ItemKind::Config, ItemKind::Secret].map(value),
        [&b"listen 80"[..], b"ann:x"]
    );
}

#[test]
fn a_missing_folder_is_made_and_a_missing_file_is_a_fault() {
    let text = "services: {web: {image: web, volumes: ['./new:/new', './nginx.conf:/etc/nginx/nginx.conf:ro', './Caddyfile:/etc/caddy/Caddyfile']}}";
    let refusal = deploy(text, &[]).unwrap_err().message;
    assert!(
        refusal.contains("nginx.conf (of web)") && refusal.contains("Caddyfile (of web)"),
        "{refusal}"
    );
    let deployment = deploy(
        "services: {web: {image: web, volumes: ['./new:/new']}}",
        &[],
    )
    .unwrap();
    assert_eq!(deployment.folders, [std::path::Path::new("/p/new")]);
}

/// Deploys a service that is constrained to `node` but has its files on n1.
fn deploy_to(node: &str, path: &str) -> Result<Deployment, Refusal> {
    let text = format!(
        "services: {{db: {{image: pg, volumes: ['{path}:/data'], deploy: {{placement: {{constraints: ['node.hostname == {node}']}}}}}}}}"
    );
    let mut before = bound(path);
    before.placement.constraints.push(on("n1").parse().unwrap());
    deploy(&text, &[("db", before, "n1")])
}

#[test]
fn a_host_without_the_files_is_refused() {
    for path in ["/absent", "/empty"] {
        let refusal = deploy_to("n6", path).unwrap_err().message;
        assert!(
            refusal.contains(&format!("the files of p/db are on n1 ({path})")),
            "{refusal}"
        );
    }
    assert_eq!(
        constraints(&deploy_to("n6", "/filled").unwrap()),
        [[on("n6")]]
    );
}

#[test]
fn the_name_of_a_host_may_change() {
    assert_eq!(
        constraints(&deploy_to("old-name", "/srv/pg").unwrap()),
        [[on("n1")]]
    );
}

#[test]
fn a_silent_registry_blocks_no_deploy_but_a_missing_tag_does() {
    let text = "services: {web: {image: 'nginx:1'}, old: {image: 'a:1@sha256:00'}}";
    let images = |deployment: &Deployment| {
        Vec::from_iter(
            deployment
                .request
                .services
                .iter()
                .map(|one| one.spec.image.clone()),
        )
    };
    assert_eq!(
        images(&deploy(text, &[]).unwrap()),
        ["nginx:1@sha256:11", "a:1@sha256:00"]
    );
    let silent = ImageContent {
        reason: Some("it does not answer".to_owned()),
        ..ImageContent::default()
    };
    let deployment = decided(text, &[], &Options::default(), &silent).unwrap();
    assert_eq!(images(&deployment)[0], "nginx:1");
    assert!(deployment.notes.concat().contains("it does not answer"));
    decided(
        text,
        &[],
        &Options {
            pull: Some(Pull::Never),
            ..Options::default()
        },
        &silent,
    )
    .unwrap_err();
    let refusal = decided(
        text,
        &[],
        &Options::default(),
        &ImageContent {
            absent: true,
            ..silent
        },
    )
    .unwrap_err();
    assert!(
        refusal.message.contains("the registry has no nginx:1"),
        "{refusal}"
    );
}

#[test]
fn a_service_that_calls_its_host_stays_there() {
    let file = |more: &str| {
        format!("services: {{web: {{image: a, extra_hosts: ['outer:host-gateway'], {more}}}}}")
    };
    let pins = |more: &str, before: Before<'_>| {
        let all = constraints(&deploy(&file(more), before).unwrap()).remove(0);
        let pins = all.into_iter().filter(|one| one.starts_with("node.id"));
        pins.collect::<Vec<_>>().join(" and ")
    };
    assert_eq!(pins("", &[]), on("n6"));
    assert_eq!(pins("deploy: {mode: global}", &[]), "");
    let labelled = "deploy: {placement: {constraints: [node.labels.disk == ssd]}}";
    assert_eq!(pins(labelled, &[]), "");

    let pinned = deploy(&file(""), &[]).unwrap().request.services.remove(0);
    assert_eq!(pins("", &[("web", pinned.spec.clone(), "")]), on("n6"));
    let mut unpinned = pinned.spec;
    let all = &mut unpinned.placement.constraints;
    all.retain(|one| !one.names_nodes());
    assert_eq!(pins("", &[("web", unpinned, "n1")]), on("n1"));
}
