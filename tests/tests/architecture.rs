//! Checks the architecture in docs/internals/architecture.md against the manifests and the sources: the
//! dependencies between crates and between modules, the places that use each heavy library, and that the decision logic has no clock,
//! socket, thread or randomness of its own.
//!
//! The lists are exact. A listed dependency that is no longer used also fails the test, so the lists describe the real
//! structure.

mod releases;
mod workspace;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use self::workspace::{cargo, manifests, root, sources};

/// Workspace crates that each crate may depend on.
const ALLOWED: &[(&str, &[&str])] = &[
    ("dunlin-trust", &[]),
    ("dunlin-model", &[]),
    ("dunlin-state", &["dunlin-trust", "dunlin-model"]),
    ("dunlin-gossip", &["dunlin-trust", "dunlin-state"]),
    (
        "dunlin-core",
        &["dunlin-trust", "dunlin-state", "dunlin-gossip"],
    ),
    ("dunlin-api", &["dunlin-trust", "dunlin-model"]),
    ("dunlin-files", &[]),
    ("dunlin-outbound", &[]),
    ("dunlin-backup", &["dunlin-outbound"]),
    ("dunlin-panel", &["dunlin-api", "dunlin-model"]),
    ("dunlin-dns", &["dunlin-model"]),
    ("dunlin-clients", &["dunlin-model"]),
    ("dunlin-lb", &["dunlin-clients", "dunlin-model"]),
    (
        "dunlin-runtime",
        &[
            "dunlin-trust",
            "dunlin-state",
            "dunlin-core",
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
            "dunlin-kubernetes",
            "dunlin-lb",
            "dunlin-monitor",
            "dunlin-runtime",
            "dunlin-services",
            "dunlin-state",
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

/// The daemon's crates, from the bottom. Each uses only lower layers, so no cycle between subjects can form.
const LAYERS: &[&[&str]] = &[
    &["dunlin-base"],
    &[
        "dunlin-images",
        "dunlin-data",
        "dunlin-ingress",
        "dunlin-plugins",
    ],
    &["dunlin-monitor", "dunlin-services"],
    &["dunlin-members", "dunlin-docker"],
    &["dunlin-server"],
    &["dunlin-node"],
];

/// The only places that may make a caller with rights: each has authenticated it, or acts for a stored trigger.
const CALLERS: &[(&str, &[&str])] = &[
    (
        "Caller::local(",
        &[
            // Writes a backup to a target of the cluster, and gives the deployer no data.
            "node/data/src/operations/backups/updates.rs",
            "node/docker/src/migration.rs",
            // Publishes the authority with which an admin's node signs identities, and withdraws those of former admins.
            "node/ingress/src/identities/signer.rs",
            "node/members/src/rights.rs",
            "node/server/src/local.rs",
            // Adds and removes previews. Their files are deployed with the owner's rights, within one namespace.
            "node/services/src/git/previews.rs",
            // Renews a stored registry login.
            "node/services/src/helpers.rs",
        ],
    ),
    ("Caller::absent(", &["node/base/src/owner.rs"]),
    (
        "Caller::git_records(",
        &["node/services/src/git/records.rs"],
    ),
    (
        "Caller::permitted(",
        &[
            "node/base/src/access.rs",
            "node/members/src/access/roles.rs",
        ],
    ),
    (
        "Caller::certified(",
        &["node/base/src/streams/admission.rs"],
    ),
    (
        ".key_holder(",
        &[
            "node/base/src/authority.rs",
            "node/plugins/src/replicas/token.rs",
        ],
    ),
    (
        "Caller::image_trigger(",
        &[
            "node/base/src/streams/admission.rs",
            "node/services/src/tags.rs",
        ],
    ),
    (
        "Caller::login(",
        &[
            "node/members/src/access/logins.rs",
            "node/members/src/access/upkeep.rs",
            "node/members/src/access/users.rs",
        ],
    ),
    (
        "Caller::viewer(",
        &[
            "node/monitor/src/alerts/rules.rs",
            "node/server/src/scrape.rs",
        ],
    ),
];

/// For each special-purpose library, the only crates that depend on it and the folders that use it.
const OWNERS: &[(&str, &str, &[&str])] = &[
    ("automerge", "dunlin-state", &["crdt-state/src/desired"]),
    ("foca", "dunlin-gossip", &["gossip/src/membership"]),
    ("libp2p", "dunlin-gossip", &["gossip/src/net/control"]),
    ("bollard", "dunlin-runtime", &["node/runtime/src/docker"]),
    ("redb", "dunlin-node", &["node/src/store"]),
    (
        "axum",
        "dunlin-server",
        &["node/server/src", "node/runtime/src/docker/execute/tests"],
    ),
    (
        "quinn",
        "dunlin-gossip dunlin-lb",
        &["gossip/src/net", "lb/src/proxy", "lb/src/http"],
    ),
    ("saphyr-parser", "dunlin-compose", &["node/compose/src"]),
    ("rustic_core", "dunlin-backup", &["node/backup/src"]),
    ("reqwest", "dunlin-outbound", &["node/outbound/src"]),
    ("openidconnect", "dunlin-server", &["node/server/src/panel"]),
    ("lettre", "dunlin-monitor", &["node/monitor/src/alerts"]),
    ("maud", "dunlin-panel", &["node/panel/src"]),
];

/// The other modules of its crate that each module uses, excluding tests. Unlisted modules use none.
const MODULES: &str = include_str!("architecture.txt");

/// The source folders of each crate. Integration tests may use any library.
const CRATE_FOLDERS: &[&str] = &[
    "crdt-state/trust/src",
    "crdt-state/model/src",
    "crdt-state/src",
    "gossip/src",
    "node/core/src",
    "node/compose/src",
    "node/backup/src",
    "node/deploy/src",
    "node/kubernetes/src",
    "node/api/src",
    "node/panel/src",
    "node/runtime/src",
    "dns/src",
    "lb/clients/src",
    "lb/src",
    "node/files/src",
    "node/outbound/src",
    "node/base/src",
    "node/images/src",
    "node/data/src",
    "node/ingress/src",
    "node/plugins/src",
    "node/monitor/src",
    "node/services/src",
    "node/members/src",
    "node/swarm/src",
    "node/docker/src",
    "node/server/src",
    "node/src",
    "cli/src",
    "tests/sim/src",
    "tests/bench/src",
    "tests/sequences/src",
    "tests/src",
];

/// Crates that must have no I/O library anywhere in their dependency tree.
const PURE_CRATES: &[&str] = &[
    "dunlin-trust",
    "dunlin-model",
    "dunlin-state",
    "dunlin-core",
    "dunlin-gossip",
];
const WORLDLY: &[&str] = &[
    "tokio", "mio", "socket2", "libp2p", "quinn", "bollard", "redb", "axum", "hyper",
];

/// Folders and files that must not name a clock, a socket, a thread, a file, an unordered
/// collection or unseeded randomness.
const PURE_PLACES: &[&str] = &[
    "crdt-state/trust/src",
    "crdt-state/model/src",
    "crdt-state/src",
    "node/core/src",
    "node/deploy/src",
    "node/kubernetes/src",
    "node/swarm/src",
    "gossip/src/membership",
    "gossip/src/replication",
    "gossip/src/overlay",
    "gossip/src/paths",
    "dns/src/zone",
    "dns/src/wire",
    "dns/src/respond",
    "dns/src/answer",
    "dns/src/suffix",
    "lb/src/balance",
];
const IMPURE_WORDS: &[&str] = &[
    "Instant::now",
    "SystemTime::now",
    "std::fs",
    "std::thread",
    "std::process",
    "UdpSocket",
    "TcpStream",
    "TcpListener",
    "HashMap",
    "HashSet",
    "rand::rng(",
    "thread_rng",
    "getrandom",
    "unbounded",
    "println!",
];

#[test]
fn crates_use_those_that_they_are_said_to_use() {
    for (kind, listed) in [(None, ALLOWED), (Some("dev"), ALLOWED_IN_TESTS)] {
        let mut listed = table(listed);
        for (name, dependencies) in manifests(kind) {
            if layer(&name).is_some() {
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

fn layer(name: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&name))
}

#[test]
fn subjects_use_only_lower_layers() {
    let mut seen = 0;
    for (name, dependencies) in manifests(None) {
        let Some(own) = layer(&name) else {
            continue;
        };
        seen += 1;
        for used in dependencies {
            assert!(
                layer(&used).is_none_or(|other| other < own),
                "{name} uses {used}"
            );
        }
    }
    assert_eq!(seen, LAYERS.concat().len());
}

#[test]
fn callers_are_made_only_where_they_are_checked() {
    let sources = sources("node");
    for (constructor, places) in CALLERS {
        let found = sources
            .iter()
            .filter(|(path, text)| !of_tests(path) && code(text).contains(constructor));
        let found: BTreeSet<_> = found.map(|(path, _)| path.clone()).collect();
        assert_eq!(
            found,
            places.iter().map(|place| root().join(place)).collect()
        );
    }
}

#[test]
fn modules_use_those_that_they_are_said_to_use() {
    for crate_text in MODULES.split("\n\n") {
        let mut lines = crate_text.lines().filter(|line| !line.starts_with('#'));
        let folder = lines.next().expect("a folder");
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let mut listed: BTreeMap<String, BTreeSet<String>> = lines
            .map(|line| line.split_once(": ").expect("a module and what it uses"))
            .map(|(module, uses)| (module.to_owned(), words(uses)))
            .collect();
        let modules: BTreeSet<String> = modules(folder);
        for module in &modules {
            let mut used = BTreeSet::new();
            for (path, text) in module_sources(folder, module) {
                let top = path.parent() == Some(&root().join(folder));
                used.extend(named_modules(&code(&text), top));
            }
            used.retain(|name| name != module && modules.contains(name));
            let said = listed.remove(module).unwrap_or_default();
            assert_same(&format!("{folder}/{module}"), &used, &said);
        }
        assert!(
            listed.is_empty(),
            "{folder} has no such modules: {listed:?}"
        );
    }
}

#[test]
fn each_library_with_a_job_has_one_owner() {
    let manifests = manifests(None);
    for (library, owner, folders) in OWNERS {
        let users = manifests
            .iter()
            .filter(|(_, used)| used.iter().any(|d| d == library));
        let users: Vec<&str> = users.map(|(name, _)| name.as_str()).collect();
        assert_eq!(users.join(" "), *owner, "who depends on {library}");
        let word = format!("{}::", library.replace('-', "_"));
        let mut unused: BTreeSet<&str> = folders.iter().copied().collect();
        for crate_folder in CRATE_FOLDERS {
            for (path, text) in sources(crate_folder) {
                if !names(&text, &word) {
                    continue;
                }
                let module = path.with_extension("");
                let place = folders.iter().find(|f| module.starts_with(root().join(f)));
                let place = place.unwrap_or_else(|| panic!("{} names {library}", path.display()));
                unused.remove(place);
            }
        }
        assert!(unused.is_empty(), "{library} is not named in {unused:?}");
    }
}

#[test]
fn crates_that_decide_cannot_reach_the_world() {
    for name in PURE_CRATES {
        let tree = cargo(&[
            "tree",
            "-p",
            name,
            "-e",
            "normal",
            "--prefix",
            "none",
            "--offline",
        ]);
        for line in tree.lines() {
            let dependency = line.split(' ').next().unwrap_or_default();
            assert!(
                !WORLDLY.contains(&dependency),
                "{name} reaches {dependency}"
            );
        }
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

#[test]
fn sources_that_decide_name_no_clock_socket_or_chance() {
    for place in PURE_PLACES {
        for (path, text) in sources(place)
            .into_iter()
            .filter(|(path, _)| !of_tests(path))
        {
            for (number, line) in code(&text).lines().enumerate() {
                for word in IMPURE_WORDS {
                    let place = format!("{}:{}", path.display(), number + 1);
                    assert!(!line.contains(word), "{place} names {word}");
                }
            }
        }
    }
}

/// The functions that docs/internals/architecture.md lists for a deploy exist in the files that it names.
#[test]
fn a_deploy_passes_the_functions_that_are_named() {
    let text =
        fs::read_to_string(root().join("docs/internals/architecture.md")).expect("a readable page");
    let section = text.split_once("## A deploy, step by step");
    let (_, steps) = section.expect("the section");
    let (steps, _) = steps.split_once("\n## ").expect("a section after it");
    let mut seen = 0;
    for row in steps.lines().filter(|line| line.contains(".rs`")) {
        let mut names = row.split('`').skip(1).step_by(2);
        let file = names.next().expect("a file");
        let code = fs::read_to_string(root().join(file)).unwrap_or_else(|e| panic!("{file}: {e}"));
        for name in names {
            let has = |end: &str| code.contains(&format!("fn {name}{end}"));
            assert!(has("(") || has("<"), "{file} has no function {name}");
            seen += 1;
        }
    }
    assert!(seen > 20, "{seen} functions are named");
}

#[test]
fn a_module_is_in_a_file_of_its_name() {
    for (path, _) in CRATE_FOLDERS.iter().flat_map(|folder| sources(folder)) {
        assert!(!path.ends_with("mod.rs"), "{}", path.display());
    }
}

#[test]
fn only_tests_and_comments_are_passed_over() {
    let text = "use crate::a;\n#[cfg(test)]\nmod tests;\nuse crate::{b::{self, x}, c}; // crate::d\n\
                use super::e::Y;\n#[cfg(test)]\nmod tests {\n    use crate::f;\n}\n";
    let shown = code(text);
    assert_eq!(shown.lines().count(), 5, "{shown}");
    assert_eq!(named_modules(&shown, true), set(&["a", "b", "c", "e"]));
    assert_eq!(named_modules(&shown, false), set(&["a", "b", "c"]));
}

/// A file's code without comments and tests. Lines keep their numbers.
fn code(text: &str) -> String {
    // An inline test module is at the end of the file. Tests in other files are only declared here.
    let code = text.split("#[cfg(test)]\nmod tests {").next();
    let code = code.unwrap_or_default();
    let lines = code
        .lines()
        .map(|l| l.split("//").next().unwrap_or_default());
    lines.collect::<Vec<_>>().join("\n")
}

/// Whether a source names a library, and not merely an identifier with the same suffix.
fn names(text: &str, word: &str) -> bool {
    let whole = |at: usize| {
        let before = text[..at].chars().next_back();
        before.is_none_or(|c| !c.is_alphanumeric() && c != '_')
    };
    text.match_indices(word).any(|(at, _)| whole(at))
}

/// The first segments of all paths that begin at the crate's root.
fn named_modules(code: &str, top: bool) -> BTreeSet<String> {
    let roots: &[&str] = if top {
        &["crate::", "super::"]
    } else {
        &["crate::"]
    };
    let mut found = BTreeSet::new();
    for root in roots {
        for (at, _) in code.match_indices(root) {
            found.extend(first_names(&code[at + root.len()..]));
        }
    }
    found
}

/// The first segment of a path, or of each path in a `{…}` list.
fn first_names(path: &str) -> Vec<String> {
    let name = |text: &str| -> String {
        let letters = text.trim_start().chars();
        letters
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .collect()
    };
    let Some(list) = path.strip_prefix('{') else {
        return vec![name(path)];
    };
    let (mut depth, mut found, mut rest) = (0, vec![name(list)], list);
    while let Some(at) = rest.find(['{', '}', ',']) {
        let after = &rest[at + 1..];
        match (rest.as_bytes()[at], depth) {
            (b'}', 0) => break,
            (b'}', _) => depth -= 1,
            (b'{', _) => depth += 1,
            (_, 0) => found.push(name(after)),
            (_, _) => {}
        }
        rest = after;
    }
    found
}

fn modules(folder: &str) -> BTreeSet<String> {
    let entries = fs::read_dir(root().join(folder)).expect("a readable folder");
    let names = entries.map(|entry| entry.expect("a readable folder").path());
    let stem = |path: PathBuf| path.file_stem()?.to_str().map(str::to_owned);
    let not = ["lib", "main", "bin", "tests"];
    names
        .filter_map(stem)
        .filter(|name| !not.contains(&name.as_str()))
        .collect()
}

/// The sources of a module that are not tests.
fn module_sources(folder: &str, module: &str) -> Vec<(PathBuf, String)> {
    let all = sources(&format!("{folder}/{module}")).into_iter();
    all.filter(|(path, _)| !of_tests(path)).collect()
}

fn of_tests(path: &Path) -> bool {
    let words = path.components().map(|c| c.as_os_str());
    path.ends_with("tests.rs") || words.into_iter().any(|word| word == "tests")
}

fn table(listed: &[(&str, &[&str])]) -> BTreeMap<String, BTreeSet<String>> {
    let lines = listed
        .iter()
        .map(|(name, uses)| ((*name).to_owned(), set(uses)));
    lines.collect()
}

fn set(words: &[&str]) -> BTreeSet<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn assert_same(who: &str, used: &BTreeSet<String>, said: &BTreeSet<String>) {
    let new: Vec<_> = used.difference(said).collect();
    assert!(
        new.is_empty(),
        "{who} uses {new:?}, which the list does not say: is that meant?"
    );
    let dead: Vec<_> = said.difference(used).collect();
    assert!(
        dead.is_empty(),
        "{who} does not use {dead:?} any more: take it off the list"
    );
}
