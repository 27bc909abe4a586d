//! Tests of finding data and mapping it to volumes. Whole takeovers are tested in `cli/tests/takeover.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_compose::{self as compose, Disk, Project};

use super::find::{Container, containers, moves, place, steps};

const COMPOSE: &str = "
name: shop
services:
  db: {image: pg, volumes: ['data:/var/lib/pg', '/etc/x:/x']}
  cache: {image: redis, scale: 2}
  web: {image: web, depends_on: [db, cache], volumes: [/tmp/cache]}
  front: {image: nginx, depends_on: [web], volumes: ['certs:/certs']}
  agent: {image: agent, deploy: {mode: global}}
volumes:
  data: {}
  certs: {external: true, name: all-certs}
";

fn project() -> Project {
    read(COMPOSE)
}

pub(super) fn read(text: &str) -> Project {
    let variables = BTreeMap::new();
    let context = compose::Context {
        file: "compose.yaml",
        directory: Some(Path::new("/srv/shop")),
        project: None,
        namespace: Some("shop"),
        variables: &variables,
        files: &Disk,
    };
    compose::parse(text, &context).unwrap()
}

fn container(service: &str, number: u32, volumes: &[(&str, &str)]) -> Container {
    let volumes = volumes.iter();
    Container {
        id: format!("{service}-{number}"),
        name: format!("shop-{service}-{number}"),
        service: service.to_owned(),
        number,
        running: true,
        restart: "always".to_owned(),
        volumes: volumes
            .map(|(place, name)| ((*place).to_owned(), (*name).to_owned()))
            .collect(),
        folders: BTreeMap::new(),
        program: Default::default(),
    }
}

#[test]
fn every_volume_goes_to_the_one_that_its_service_will_have() {
    let containers = [
        container("db", 1, &[("/var/lib/pg", "shop_data"), ("/log", "a1")]),
        container("cache", 1, &[("/data", "a2")]),
        container("cache", 2, &[("/data", "a3")]),
        container("web", 1, &[("/tmp/cache", "a4"), ("/former", "shop_data")]),
        container("agent", 1, &[("/state", "a5")]),
        container("gone", 1, &[("/data", "a6")]),
    ];
    let volumes = BTreeSet::from(["shop_data", "shop_old", "all-certs", "a1", "a2"]);
    let moves = moves(&project(), "shop", &containers, &volumes);
    let moves: BTreeMap<String, &str> = moves
        .iter()
        .map(|one| (one.to.to_string(), one.from.as_str()))
        .collect();
    let expected = [
        ("shop/all-certs", "all-certs"),
        ("shop/anonymous.data@cache.0", "a2"),
        ("shop/anonymous.data@cache.1", "a3"),
        ("shop/anonymous.log@db.0", "a1"),
        ("shop/anonymous.state@agent.0", "a5"),
        ("shop/anonymous.tmp.cache@web.0", "a4"),
        ("shop/shop_data", "shop_data"),
    ];
    let expected = expected.map(|(to, from)| (to.to_owned(), from));
    assert_eq!(moves, expected.into());
}

#[test]
fn a_project_that_docker_calls_otherwise_is_found() {
    let volumes = BTreeSet::from(["caf_data"]);
    let moves = moves(&project(), "caf", &[], &volumes);
    assert_eq!(moves.len(), 1);
    assert_eq!(moves[0].from, "caf_data");
    assert_eq!(moves[0].to.to_string(), "shop/shop_data");
}

#[test]
fn a_folder_goes_to_the_volume_in_its_place() {
    let folders = ["/var/lib/pg/", "/other"].map(|at| (place(at).to_owned(), "/srv/x".to_owned()));
    let db = Container {
        folders: folders.into(),
        ..container("db", 1, &[])
    };
    let moves = moves(&project(), "shop", &[db], &BTreeSet::new());
    let moves: Vec<String> = moves
        .iter()
        .map(|m| format!("{} {}", m.from, m.to))
        .collect();
    assert_eq!(moves, ["/srv/x shop/shop_data"]);
}

#[test]
fn what_needs_another_one_stops_before_it() {
    let names = ["db", "cache", "cache", "web", "front", "gone"];
    let containers = names.map(|name| container(name, 1, &[])).to_vec();
    let steps = steps(&project(), containers);
    let steps: Vec<Vec<&str>> = steps
        .iter()
        .map(|step| step.iter().map(|c| c.service.as_str()).collect())
        .collect();
    let expected = [
        vec!["front", "gone"],
        vec!["web"],
        vec!["db", "cache", "cache"],
    ];
    assert_eq!(steps, expected);
}

#[test]
fn containers_are_read_as_docker_shows_them() {
    let text = r#"[
        {"Id": "1", "Name": "/shop-db-2", "State": {"Running": true}, "HostConfig": {"RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 3}},
         "Config": {"Labels": {"com.docker.compose.service": "db", "com.docker.compose.container-number": "2"}},
         "Mounts": [{"Type": "volume", "Name": "v", "Destination": "/data/"}, {"Type": "bind", "Source": "/x", "Destination": "/y"}]},
        {"Id": "2", "State": {"Running": false}, "HostConfig": {"RestartPolicy": {"Name": "no", "MaximumRetryCount": 0}},
         "Config": {"Labels": {"com.docker.compose.service": "db", "com.docker.compose.oneoff": "True"}}, "Mounts": []},
        {"Id": "3", "State": {"Running": true}, "Config": {"Labels": {"io.dunlin.cluster": "c"}}}
    ]"#;
    let read = containers(text).unwrap();
    let labels = [("service", "db"), ("container-number", "2")];
    let labels = labels.map(|(key, value)| (format!("com.docker.compose.{key}"), value.to_owned()));
    let first = Container {
        id: "1".to_owned(),
        program: dunlin_state::model::ServiceSpec {
            labels: labels.into(),
            ..Default::default()
        },
        restart: "on-failure:3".to_owned(),
        folders: [("/y".to_owned(), "/x".to_owned())].into(),
        ..container("db", 2, &[("/data", "v")])
    };
    assert_eq!(read.len(), 2);
    assert_eq!(read[0], first);
    assert!(read[0].restarts() && !read[1].restarts());
    assert_eq!((read[1].service.as_str(), read[1].running), ("", false));
    assert!(containers("{").is_err());
}
