use dunlin_state::model::{ContentId, FileMount};

use super::*;
use crate::tests::{known_service, read, volume};

const TEXT: &str = "
services:
  web:
    image: nginx
    secrets: [pw, {source: cert, target: tls.pem}, own]
    configs: [site]
    volumes: ['data:/data', 'shared:/shared', 'named:/named']
secrets: {pw: {external: true}, cert: {external: true}, own: {environment: OWN}}
configs: {site: {external: true}}
volumes: {data: {}, shared: {external: true}, named: {name: named}}
";

#[test]
fn a_secret_of_default_stays_in_use_if_the_caller_does_not_see_it() {
    let mut project = read(TEXT, "/srv/shop", None, None);
    let mut running = known_service("shop/web", project.services[0].spec.clone());
    running.spec.secrets[0].source = "default/pw".to_owned();
    let snapshot = Snapshot {
        services: vec![running],
        ..Snapshot::default()
    };
    find(&mut project, &snapshot);
    assert_eq!(project.services[0].spec.secrets[0].source, "default/pw");
}

#[test]
fn what_is_external_is_of_the_project_or_else_of_default() {
    let mut project = read(TEXT, "/srv/shop", None, None);
    let item = |name: &&str| ItemSummary {
        name: name.parse().unwrap(),
        version: 1,
        content: ContentId::of(b"x"),
        updated: 0,
        labels: Default::default(),
        used_by: Vec::new(),
    };
    let items = |names: &[&str]| names.iter().map(item).collect();
    let volumes = [
        "default/shop_data",
        "default/shared",
        "default/named",
        "shop/named",
    ];
    let snapshot = Snapshot {
        secrets: items(&["default/pw", "default/cert", "shop/cert", "default/own"]),
        configs: items(&["other/site"]),
        volumes: volumes.iter().map(|name| volume(name, "n1")).collect(),
        ..Snapshot::default()
    };
    find(&mut project, &snapshot);
    let spec = &project.services[0].spec;
    let files = |mounts: &[FileMount]| -> Vec<String> {
        let each = mounts.iter();
        each.map(|m| format!("{} as {}", m.source, m.file_name()))
            .collect()
    };
    assert_eq!(
        files(&spec.secrets),
        ["default/pw as pw", "cert as tls.pem", "own as own"]
    );
    assert_eq!(files(&spec.configs), ["site as site"]);
    let sources: Vec<&str> = spec.volumes.iter().map(|m| m.source.as_str()).collect();
    assert_eq!(sources, ["shop_data", "default/shared", "named"]);
}
