//! Checks which modules of a crate use which, against `architecture.txt`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use super::workspace::{all_sources, root, sources};
use super::{assert_same, code, of_tests, set};

/// The other modules of its crate that each module uses, excluding tests. Unlisted modules use none.
const MODULES: &str = include_str!("../architecture.txt");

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
fn a_module_is_in_a_file_of_its_name() {
    for (path, _) in all_sources() {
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
pub(super) fn first_names(path: &str) -> Vec<String> {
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

pub(super) fn modules(folder: &str) -> BTreeSet<String> {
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
pub(super) fn module_sources(folder: &str, module: &str) -> Vec<(PathBuf, String)> {
    let all = sources(&format!("{folder}/{module}")).into_iter();
    all.filter(|(path, _)| !of_tests(path)).collect()
}
