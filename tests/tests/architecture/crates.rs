//! Checks which crates depend on which, and that each heavy library has one owner.

use std::collections::{BTreeMap, BTreeSet};

use super::workspace::{Crate, all_sources, cargo, crates, root};
use super::{assert_same, set};

/// Workspace crates that each crate may depend on. Operations, fronts and the daemon need no entry: their layer limits
/// them.
const ALLOWED: &[(&str, &[&str])] = &[
    ("dunlin-trust", &[]),
    ("dunlin-model", &[]),
    ("dunlin-state", &["dunlin-trust", "dunlin-model"]),
    ("dunlin-flow", &[]),
    (
        "dunlin-gossip",
        &["dunlin-flow", "dunlin-trust", "dunlin-state"],
    ),
    (
        "dunlin-core",
        &[
            "dunlin-trust",
            "dunlin-state",
            "dunlin-gossip",
            "dunlin-workloads",
        ],
    ),
    ("dunlin-api", &["dunlin-trust", "dunlin-model"]),
    ("dunlin-workloads", &["dunlin-state"]),
    ("dunlin-files", &[]),
    (
        "dunlin-storage",
        &["dunlin-files", "dunlin-state", "dunlin-workloads"],
    ),
    ("dunlin-outbound", &["dunlin-clients"]),
    ("dunlin-backup", &["dunlin-outbound", "dunlin-model"]),
    ("rustic_cdc", &[]),
    ("dunlin-panel", &["dunlin-api", "dunlin-model"]),
    ("dunlin-dns", &["dunlin-model"]),
    ("dunlin-clients", &["dunlin-model"]),
    (
        "dunlin-lb",
        &["dunlin-clients", "dunlin-flow", "dunlin-model"],
    ),
    (
        "dunlin-runtime",
        &[
            "dunlin-trust",
            "dunlin-state",
            "dunlin-storage",
            "dunlin-workloads",
            "dunlin-clients",
            "dunlin-files",
            "dunlin-outbound",
        ],
    ),
    ("dunlin-compose", &["dunlin-state"]),
    ("dunlin-kubernetes", &["dunlin-compose", "dunlin-state"]),
    (
        "dunlin-deploy",
        &["dunlin-api", "dunlin-compose", "dunlin-state"],
    ),
    (
        "dunlin-swarm",
        &["dunlin-api", "dunlin-compose", "dunlin-state"],
    ),
    (
        "dunlin",
        &[
            "dunlin-api",
            "dunlin-compose",
            "dunlin-deploy",
            "dunlin-kubernetes",
            "dunlin-files",
            "dunlin-node",
            "dunlin-state",
            "dunlin-trust",
        ],
    ),
    (
        "dunlin-sim",
        &["dunlin-core", "dunlin-gossip", "dunlin-state"],
    ),
    (
        "dunlin-tests",
        &[
            "dunlin-compose",
            "dunlin-core",
            "dunlin-gossip",
            "dunlin-state",
            "dunlin-trust",
            "dunlin-api",
            // Their decoders are fed with hostile input.
            "dunlin-dns",
            "dunlin-files",
            "dunlin-kubernetes",
            "dunlin-lb",
            "dunlin-swarm",
        ],
    ),
    ("dunlin-bench", &["dunlin-api", "dunlin-tests"]),
    (
        "dunlin-sequences",
        &[
            "dunlin-api",
            "dunlin-base",
            "dunlin-compose",
            "dunlin-core",
            "dunlin-data",
            "dunlin-deploy",
            "dunlin-docker",
            "dunlin-gossip",
            "dunlin-images",
            "dunlin-ingress",
            "dunlin-lb",
            "dunlin-members",
            "dunlin-monitor",
            "dunlin-runtime",
            "dunlin-server",
            "dunlin-services",
            "dunlin-sim",
            "dunlin-state",
            "dunlin-storage",
            "dunlin-trust",
        ],
    ),
];

/// Additional workspace crates that each crate uses in its tests. A crate with test-only features lists itself.
const ALLOWED_IN_TESTS: &[(&str, &[&str])] = &[
    ("dunlin-api", &["dunlin-api"]),
    ("dunlin", &["dunlin-dns"]),
    ("dunlin-deploy", &["dunlin-kubernetes"]),
];

/// For each special-purpose library, the only crates that depend on it and the folders that use it.
const OWNERS: &[(&str, &str, &[&str])] = &[
    ("automerge", "dunlin-state", &["crdt-state/src/desired"]),
    ("foca", "dunlin-gossip", &["gossip/src/membership"]),
    ("libp2p", "dunlin-gossip", &["gossip/src/net/control"]),
    (
        "bollard",
        "dunlin-runtime",
        &["node/host/runtime/src/docker"],
    ),
    ("redb", "dunlin-node", &["node/src/store"]),
    (
        "axum",
        "dunlin-server",
        &[
            "node/fronts/server/src",
            "node/host/runtime/src/docker/execute/tests",
        ],
    ),
    (
        "quinn",
        "dunlin-gossip dunlin-lb",
        &["gossip/src/net", "lb/src/proxy", "lb/src/http"],
    ),
    (
        "saphyr-parser",
        "dunlin-compose",
        &["node/formats/compose/src"],
    ),
    ("rustic_core", "dunlin-backup", &["node/host/backup/src"]),
    ("reqwest", "dunlin-outbound", &["node/host/outbound/src"]),
    (
        "openidconnect",
        "dunlin-server",
        &["node/fronts/server/src/panel"],
    ),
    (
        "lettre",
        "dunlin-monitor",
        &["node/operations/monitor/src/alerts"],
    ),
    ("maud", "dunlin-panel", &["node/fronts/panel/src"]),
];

#[test]
fn crates_use_those_that_they_are_said_to_use() {
    for (kind, listed) in [(None, ALLOWED), (Some("dev"), ALLOWED_IN_TESTS)] {
        let mut listed = table(listed);
        for Crate {
            name,
            folder,
            dependencies,
        } in crates(kind)
        {
            let is_upper = folder == "node"
                || folder.starts_with("node/operations/")
                || folder.starts_with("node/fronts/");
            if is_upper && !listed.contains_key(&name) {
                continue;
            }
            assert!(
                ALLOWED.iter().any(|(crate_name, _)| *crate_name == name),
                "{name} is a new crate: give it a place in ALLOWED and in docs/internals/architecture.md"
            );
            let ours = |d: &String| d.starts_with("dunlin");
            let used: BTreeSet<String> = dependencies.into_iter().filter(ours).collect();
            let said = listed.remove(&name).unwrap_or_default();
            assert_same(&format!("{name} ({kind:?} dependencies)"), &used, &said);
        }
        assert!(listed.is_empty(), "there are no such crates: {listed:?}");
    }
}

#[test]
fn each_library_with_a_job_has_one_owner() {
    let (crates, sources) = (crates(None), all_sources());
    for (library, owner, folders) in OWNERS {
        let users = crates
            .iter()
            .filter(|one| one.dependencies.iter().any(|d| d == library));
        let users: Vec<&str> = users.map(|one| one.name.as_str()).collect();
        assert_eq!(users.join(" "), *owner, "who depends on {library}");
        let word = format!("{}::", library.replace('-', "_"));
        let mut unused: BTreeSet<&str> = folders.iter().copied().collect();
        for (path, text) in &sources {
            if !names(text, &word) {
                continue;
            }
            let module = path.with_extension("");
            let place = folders.iter().find(|f| module.starts_with(root().join(f)));
            let place = place.unwrap_or_else(|| panic!("{} names {library}", path.display()));
            unused.remove(place);
        }
        assert!(unused.is_empty(), "{library} is not named in {unused:?}");
    }
}

/// One feature that only tests turn on would build its crate again, and every crate that depends on it.
#[test]
fn tests_reuse_the_build_of_the_program() {
    let crates = |selection: &str| -> BTreeSet<String> {
        let format = "--format={p} {f}";
        let edges = match selection {
            "--workspace" => "--edges=normal,build,dev",
            _ => "--edges=normal,build",
        };
        let tree = cargo(&[
            "tree",
            selection,
            edges,
            format,
            "--prefix=none",
            "--offline",
        ]);
        let lines = tree.lines().map(|line| line.trim_end_matches(" (*)"));
        lines.map(str::to_owned).collect()
    };
    let (program, tests) = (crates("--package=dunlin"), crates("--workspace"));
    assert!(program.len() > 100, "{program:?}");
    let rebuilt: Vec<&String> = program.difference(&tests).collect();
    assert!(rebuilt.is_empty(), "tests add features to {rebuilt:#?}");
}

/// Whether a source names a library, and not merely an identifier with the same suffix.
fn names(text: &str, word: &str) -> bool {
    let whole = |at: usize| {
        let before = text[..at].chars().next_back();
        before.is_none_or(|c| !c.is_alphanumeric() && c != '_')
    };
    text.match_indices(word).any(|(at, _)| whole(at))
}

fn table(listed: &[(&str, &[&str])]) -> BTreeMap<String, BTreeSet<String>> {
    let lines = listed
        .iter()
        .map(|(name, uses)| ((*name).to_owned(), set(uses)));
    lines.collect()
}
