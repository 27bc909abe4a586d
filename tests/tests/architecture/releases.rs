//! Keeps guesses about releases, and decisions by the words of messages, out of the product.

use std::collections::BTreeSet;

use super::workspace::{crates, root, sources};
use super::{assert_same, code, of_tests, set};

/// Files that read the sentences of other programs: engines, git, the kernel, libraries.
const FOREIGN_WORDS: &[&str] = &[
    "node/operations/images/src/doctor.rs",
    // The syntax of Go's templates.
    "crdt-state/model/src/template.rs",
    "node/host/runtime/src/docker/execute.rs",
    "cli/src/commands/deploy/takeover/docker.rs",
    "cli/src/commands/doctor/engine_rules.rs",
    "cli/src/commands/doctor/firewall.rs",
    "cli/src/commands/doctor/managers.rs",
    "cli/src/commands/doctor/probe.rs",
    "cli/src/commands/https.rs",
    "node/interfaces/api/src/credential_helper.rs",
    "node/host/backup/src/fault.rs",
    "node/host/outbound/src/error.rs",
    "node/host/runtime/src/docker/bridges.rs",
    "node/host/runtime/src/docker/images/registry.rs",
    "node/host/runtime/src/docker/mount_test.rs",
    "node/host/runtime/src/docker/previous.rs",
    "node/host/runtime/src/docker/reach.rs",
    "node/host/runtime/src/docker/start.rs",
    "node/host/runtime/src/network/iptables.rs",
    "node/host/runtime/src/supervisor/freezer.rs",
    "node/host/storage/src/transfer/events.rs",
    "node/operations/services/src/git/repository.rs",
    "node/operations/services/src/git/repository/submodules.rs",
    "node/src/daemon/closed.rs",
    "crdt-state/model/src/constraint/parse.rs",
    "node/host/backup/src/store/s3.rs",
    "node/core/src/replicas/replica/end.rs",
    "node/core/src/services/updates.rs",
    "node/interfaces/workloads/src/images.rs",
    "node/operations/ingress/src/http_proxy/certificates/faults.rs",
    "node/operations/members/src/upgrade/installation.rs",
    "node/host/runtime/src/docker/images/borrow.rs",
    "node/host/runtime/src/docker/subnets.rs",
    "node/fronts/server/src/panel/openid.rs",
];

/// Files that search a message only to leave a repeated part out.
const REPETITIONS: &[&str] = &[
    "cli/src/commands/explain.rs",
    "gossip/src/net/control/task.rs",
    "node/operations/services/src/projects/detached.rs",
];

/// Files that read the sentences of released nodes, which send no typed cause. Add none.
const RELEASED_WORDS: &[&str] = &[
    "crdt-state/model/src/previous_release/phrase.rs",
    "node/src/daemon/trust.rs",
];

/// The product's files whose code, without comments and tests, has something.
pub(super) fn files_with(is_found: impl Fn(&str) -> bool) -> BTreeSet<String> {
    product_files(|text| is_found(&code(text)))
}

fn product_files(is_found: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let folders: Vec<String> = crates(None)
        .into_iter()
        .map(|one| one.folder + "/src")
        .collect();
    let product = folders
        .iter()
        .filter(|folder| !folder.starts_with("tests/"));
    let files = product.flat_map(|folder| sources(folder));
    let found = files.filter_map(|(path, text)| {
        let path = path.strip_prefix(root()).ok()?;
        (!of_tests(path) && is_found(&text)).then(|| path.display().to_string())
    });
    found.collect()
}

/// Whether the code searches a text for a literal of several words.
fn matches_words(code: &str) -> bool {
    let searches = [
        "contains(",
        "_with(",
        "strip_prefix(",
        "strip_suffix(",
        "split(",
        "split_once(",
        "== ",
        "!= ",
    ];
    let mut rests = searches
        .iter()
        .flat_map(|search| code.split(search).skip(1));
    rests.any(|rest| {
        let literal = rest
            .trim_start()
            .strip_prefix('"')
            .and_then(|rest| rest.split(['"', '\n']).next());
        let words = literal.unwrap_or_default().split(' ');
        words
            .filter(|word| word.contains(char::is_alphabetic))
            .count()
            > 1
    })
}

/// Whether the code searches a value that is named like a message, for whatever literal, constant or variable.
fn searches_message(code: &str) -> bool {
    const MESSAGES: [&str; 9] = [
        "message",
        "reason",
        "hint",
        "note",
        "why",
        "summary",
        "title",
        "warning",
        "error.to_string()",
    ];
    const SEARCHES: [&str; 8] = [
        "contains",
        "starts_with",
        "ends_with",
        "strip_prefix",
        "strip_suffix",
        "split_once",
        "find",
        "replace",
    ];
    let code: String = code.split_whitespace().collect();
    let calls = MESSAGES
        .iter()
        .flat_map(|message| SEARCHES.map(|search| format!("{message}.{search}(")));
    let arguments =
        Vec::from_iter(calls.flat_map(|call| Vec::from_iter(code.split(&call).skip(1))));
    let is_character = |argument: &&str| {
        ["char::", "'", "[", "|"]
            .iter()
            .any(|start| argument.starts_with(start))
    };
    !arguments.iter().all(is_character)
}

#[test]
fn no_further_code_decides_by_words() {
    assert!(matches_words(r#"why.contains("does not understand")"#));
    assert!(!matches_words(r#"line.strip_prefix("cpu ")"#));
    for code in [
        "body.message.contains(GONE)",
        r#"hint.replace("deploy", "save")"#,
        "run.reason\n.starts_with(&word)",
    ] {
        assert!(searches_message(code), "{code}");
    }
    assert!(!searches_message(
        r#"reason.replace(char::is_control, " ")"#
    ));
    let listed = set(&[FOREIGN_WORDS, REPETITIONS, RELEASED_WORDS].concat());
    let found = files_with(|code| matches_words(code) || searches_message(code));
    assert_same("matching of sentences", &found, &listed);
}

/// Whether the file belongs to a module that may know earlier releases.
fn may_know_releases(file: &str) -> bool {
    let module = file.trim_end_matches(".rs");
    module
        .split('/')
        .any(|name| ["migration", "previous_release"].contains(&name))
}

/// Whether code, comments or messages speak of an earlier release.
fn names_a_release(text: &str) -> bool {
    const AGES: [&str; 5] = ["earlier", "older", "former", "previous", "old"];
    let words: Vec<&str> = text
        .split(|c: char| !c.is_alphanumeric() && !['.', ',', '_'].contains(&c))
        .filter(|word| !word.is_empty())
        .map(|word| word.trim_end_matches(['.', ',']))
        .collect();
    let is_release = |word: &str| ["release", "releases"].contains(&word.to_lowercase().as_str());
    let is_version = |word: &&str| ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0"].contains(word);
    words.iter().any(is_version)
        || words
            .array_windows()
            .any(|[age, word]| AGES.contains(&age.to_lowercase().as_str()) && is_release(word))
}

#[test]
fn only_two_kinds_of_modules_know_earlier_releases() {
    assert!(names_a_release("/// Earlier\n/// releases ignore it."));
    assert!(names_a_release("// Absent in 0.4.0."));
    assert!(!names_a_release(
        "use previous_release::Phrase; // 10.1.0.0"
    ));
    assert!(!names_a_release(r#"["old", "release"]"#));
    let mut found = product_files(|text| {
        let product = text.split("#[cfg(test)]\nmod tests {").next();
        names_a_release(product.unwrap_or_default())
    });
    found.retain(|file| !may_know_releases(file));
    assert_same("knowledge of earlier releases", &found, &set(&[]));
}

#[test]
fn no_other_module_decides_by_a_release() {
    let signs = [
        "version.starts_with(",
        "version==\"",
        "feature_level<",
        "feature_level>",
        "get(ImageRef::FACT",
        "key(ImageRef::FACT",
        "get(ContainerOptions::FACT",
        "key(ContainerOptions::FACT",
    ];
    let mut found = files_with(|code| {
        let code: String = code.split_whitespace().collect();
        signs.iter().any(|sign| code.contains(sign))
    });
    found.retain(|file| !may_know_releases(file));
    assert_same("guessing a release", &found, &set(&[]));
}
