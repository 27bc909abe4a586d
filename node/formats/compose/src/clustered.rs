//! Recognizes clustered software in a file that does not declare it.
//!
//! One image is not enough: applications also use it for a server and its ordinary callers, which need the proxy.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{ImageRef, Mode};

use super::ProjectService;
use super::service::Read;

/// The value of `quorum` and `peers` that turns recognition off.
const OFF: &str = "false";
/// Words in the names of services that stand in for each other.
const REDUNDANT: &[&str] = &[
    "arbiter",
    "follower",
    "leader",
    "master",
    "primary",
    "replica",
    "secondary",
    "seed",
    "slave",
    "standby",
];
/// Words in the names of services that tell others about each other.
const COORDINATING: &[&str] = &["coordinator", "head", "node", "peer"];
/// Programs whose roles often have different images: the words in the names of those, and their commands.
const PROGRAMS: &[(&str, &[&str], &[&str])] = &[
    (
        "redis",
        &["redis", "valkey", "keydb", "sentinel"],
        &[
            "redis-server",
            "redis-sentinel",
            "valkey-server",
            "valkey-sentinel",
        ],
    ),
    (
        "hadoop",
        &[
            "hadoop", "hdfs", "hbase", "hive", "spark", "pyspark", "flink",
        ],
        &["hdfs", "spark-class", "spark-submit"],
    ),
    (
        "dask",
        &["dask"],
        &["dask", "dask-scheduler", "dask-worker"],
    ),
    ("nats", &["nats"], &["nats-server"]),
    ("consul", &["consul"], &["consul"]),
];

/// Sets `quorum` and `peers` of the services that do not say them.
pub(super) fn recognize(found: &mut [Read]) {
    let mut services: Vec<&mut ProjectService> =
        found.iter_mut().map(|read| &mut read.service).collect();
    let mut images: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    let mut programs: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, service) in services.iter().enumerate() {
        let Some(image) = image(service) else {
            continue;
        };
        if let Some(program) = program(service, &image) {
            programs.entry(program).or_default().push(index);
        }
        images.entry(image).or_default().push(index);
    }
    let mut groups: Vec<(String, Vec<usize>)> = programs
        .into_iter()
        .map(|(name, all)| (name.to_owned(), all))
        .collect();
    for (image, users) in &images {
        let name = last_part(image);
        mark_quorums(&mut services, users, name);
        groups.push((name.to_owned(), peers_among(&services, users)));
    }
    for (name, members) in groups.into_iter().filter(|(_, members)| members.len() > 1) {
        for index in members {
            services[index].spec.policy.peers.insert(name.clone());
        }
    }
    for service in services {
        let policy = &mut service.spec.policy;
        policy.quorum.take_if(|name| name == OFF);
        policy.peers.extend(policy.quorum.clone());
        if policy.peers.contains(OFF) {
            policy.peers.clear();
        }
    }
}

/// The same for all versions of an image, and for services that build the same one.
fn image(service: &ProjectService) -> Option<String> {
    if let Some(build) = &service.build {
        let recipe = (
            &build.dockerfile,
            &build.dockerfile_inline,
            &build.target,
            &build.args,
        );
        return Some(format!("{recipe:?}/{}", build.context));
    }
    let image = &service.spec.image;
    (!image.is_empty()).then(|| ImageRef::new(image).repository())
}

fn last_part(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn words(name: &str) -> impl Iterator<Item = &str> {
    name.split(|c: char| !c.is_ascii_alphabetic())
        .filter(|word| !word.is_empty())
}

fn program(service: &ProjectService, image: &str) -> Option<&'static str> {
    let line = service.spec.entrypoint.iter().chain(&service.spec.command);
    let line: BTreeSet<&str> = line
        .flat_map(|part| part.split_whitespace())
        .map(last_part)
        .collect();
    let found = PROGRAMS.iter().find(|(_, images, commands)| {
        words(last_part(image)).any(|word| images.contains(&word))
            || commands.iter().any(|command| line.contains(command))
    });
    found.map(|(name, ..)| *name)
}

/// A service's name without its number or role: `db` for `db2`, `db-b` and `db-replica-1`.
fn stem(name: &str) -> String {
    let kept = words(name)
        .enumerate()
        .filter(|(at, word)| !REDUNDANT.contains(word) && (*at == 0 || word.len() > 1));
    kept.map(|(_, word)| word).collect::<Vec<_>>().join("-")
}

/// Finds quorums among the users of one image.
fn mark_quorums(services: &mut [&mut ProjectService], users: &[usize], image: &str) {
    let mut stems: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for index in users {
        let spec = &services[*index].spec;
        if spec.policy.quorum.is_none() && spec.job.is_none() && spec.mode == Mode::Replicated {
            stems
                .entry(stem(services[*index].key.name()))
                .or_default()
                .push(*index);
        }
    }
    for (stem, members) in stems {
        for index in &members {
            let spec = &mut services[*index].spec;
            let is_numbered = spec
                .hostname
                .as_ref()
                .is_some_and(|name| name.contains(".Task.Slot"));
            if members.len() > 1 || is_numbered {
                spec.policy.quorum = Some(if stem.is_empty() {
                    image.to_owned()
                } else {
                    stem.clone()
                });
            }
        }
    }
}

/// The users of one image that are parts of one cluster.
fn peers_among(services: &[&mut ProjectService], users: &[usize]) -> Vec<usize> {
    let mut names = users
        .iter()
        .flat_map(|index| words(services[*index].key.name()));
    if names.any(|word| REDUNDANT.contains(&word) || COORDINATING.contains(&word)) {
        return users.to_vec();
    }
    let mut twins: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for index in users {
        let spec = &services[*index].spec;
        if !spec.command.is_empty() {
            twins
                .entry((&spec.entrypoint, &spec.command, &spec.environment))
                .or_default()
                .push(*index);
        }
    }
    twins
        .into_values()
        .filter(|twins| twins.len() > 1)
        .flatten()
        .collect()
}
