use std::collections::BTreeMap;

use dunlin_compose::{Asked, load_from};

use super::*;
use crate::tests::known_service;

/// `files` are `compose.yaml`, its override file and `web.env`. `is_set` says whether `V` and `DB_PASSWORD` have values.
fn load(files: [&str; 3], is_set: bool) -> Project {
    let folder = tempfile::tempdir().unwrap();
    let paths = ["compose.yaml", "more.yaml", "web.env"].map(|name| folder.path().join(name));
    for (path, text) in paths.iter().zip(files) {
        std::fs::write(path, text).unwrap();
    }
    let names = ["V", "DB_PASSWORD"].into_iter().filter(|_| is_set);
    let variables: BTreeMap<_, _> = names
        .map(|name| (name.to_owned(), "hunter2".to_owned()))
        .collect();
    let asked = Asked {
        project: Some("shop"),
        ..Asked::default()
    };
    let used = if files[1].is_empty() { 1 } else { 2 };
    load_from(&dunlin_compose::Disk, &paths[..used], &asked, &variables).unwrap()
}

fn web(keys: &str, is_set: bool) -> Project {
    let text = format!("services: {{web: {{image: a, {keys}}}}}");
    load([&text, "", ""], is_set)
}

/// The names of the risks of deploying `new` where `old` runs.
fn names(old: Option<&Project>, new: &Project) -> String {
    let running = old.into_iter().flat_map(|old| &old.services);
    let snapshot = Snapshot {
        services: running
            .map(|one| known_service(&one.key.to_string(), one.spec.clone()))
            .collect(),
        ..Snapshot::default()
    };
    let all = risks(new, &Facts::default(), &snapshot);
    assert!(!format!("{all:?}").contains("hunter2"));
    all.iter().map(Risk::name).collect()
}

const USES: [&str; 12] = [
    "environment: {KEY: '${V}'}",
    "environment: ['KEY=a-$V-b']",
    "environment: [V]",
    "environment: {V: null}",
    "command: 'serve --key ${V} --port 1'",
    "command: [serve, '${V}']",
    "entrypoint: [sh, -c, 'serve \"${V}\"']",
    "healthcheck: {test: [CMD, ping, '${V}']}",
    "healthcheck: {test: 'ping ${V}'}",
    "labels: {site: '${V}.example.org'}",
    "user: '${V}'",
    "volumes: ['/srv/${V}/conf:/conf:ro']",
];

#[test]
fn a_value_in_use_is_not_emptied_anywhere() {
    for keys in USES {
        let unset = web(keys, false);
        assert_eq!(
            names(Some(&web(keys, true)), &unset),
            "empty-variable:V",
            "{keys}"
        );
        assert_eq!(names(None, &unset), "", "a first deploy with {keys}");
        assert_eq!(names(Some(&unset), &unset), "", "again with {keys}");
    }
}

#[test]
fn a_default_or_a_label_states_the_intent() {
    for keys in [
        "environment: {KEY: '${V:-}'}",
        "environment: {KEY: '${V:+on}'}",
        "environment: {DB_PASSWORD: '${DB_PASSWORD-}'}",
        "environment: {KEY: '${V}'}, labels: {dunlin.accept: 'empty-variable:V'}",
    ] {
        let unset = web(keys, false);
        assert_eq!(names(Some(&web(keys, true)), &unset), "", "{keys}");
        assert_eq!(names(None, &unset), "", "{keys}");
    }
}

#[test]
fn an_edit_beside_a_gap_neither_hides_it_nor_asks_again() {
    let old = "command: 'serve --key=${V} --verbose --port 1'";
    let new = web(
        "command: 'serve --key=${V} --verbose --port 8080 --more'",
        false,
    );
    assert_eq!(names(Some(&web(old, true)), &new), "empty-variable:V");
    assert_eq!(names(Some(&web(old, false)), &new), "");
}

#[test]
fn a_new_password_is_not_empty() {
    for (keys, expected) in [
        ("environment: {A: '${DB_PASSWORD}'}", "DB_PASSWORD"),
        ("environment: {ROOT_PASSWORD: '${V}'}", "V"),
        ("environment: {URL: 'postgres://app:${V}@db/shop'}", "V"),
        ("command: 'redis-server --requirepass ${V}'", "V"),
    ] {
        let unset = web(keys, false);
        let expected = format!("empty-variable:{expected}");
        assert_eq!(names(None, &unset), expected, "{keys}");
        assert_eq!(names(Some(&web("", false)), &unset), expected, "{keys}");
        assert_eq!(names(Some(&unset), &unset), "", "again with {keys}");
    }
    assert_eq!(names(None, &web("environment: [DB_PASSWORD]", false)), "");
}

#[test]
fn a_gap_is_followed_through_anchors_merges_and_files() {
    let plain = "services: {web: {image: a, environment: {KEY: '${V}'}}}";
    let more = "services: {web: {environment: [OTHER=1]}}";
    let replaced = "services: {web: {environment: [KEY=1]}}";
    let anchored =
        "x-a: &a {KEY: '${V}'}\nservices: {db: {image: b}, web: {image: a, environment: {<<: *a}}}";
    let step = "services: {web: {image: a, pre_start: [{command: 'migrate ${V}'}]}}";
    let with_file = "services: {web: {image: a, env_file: web.env}}";
    for (files, expected) in [
        ([plain, more, ""], "empty-variable:V"),
        ([plain, replaced, ""], ""),
        ([anchored, "", ""], "empty-variable:V"),
        ([step, "", ""], "empty-variable:V"),
        ([with_file, "", "KEY=a${V}"], "empty-variable:V"),
    ] {
        let found = names(Some(&load(files, true)), &load(files, false));
        assert_eq!(found, expected, "{files:?}");
    }
}

#[test]
fn a_config_keeps_its_values() {
    let text =
        "services: {web: {image: a, configs: [site]}}\nconfigs: {site: {content: 'key=${V}'}}";
    let unset = load([text, "", ""], false);
    for (is_set, count) in [(true, 1), (false, 0)] {
        let old = load([text, "", ""], is_set).items.remove(0);
        let snapshot = Snapshot {
            configs: vec![dunlin_api::ItemSummary {
                content: Facts::default().content_of(&old).unwrap(),
                name: old.key,
                version: 1,
                updated: 0,
                labels: BTreeMap::new(),
                used_by: Vec::new(),
            }],
            ..Snapshot::default()
        };
        assert_eq!(risks(&unset, &Facts::default(), &snapshot).len(), count);
    }
}
