//! Checks the architecture in docs/internals/architecture.md against the manifests and the sources: the
//! dependencies between crates and between modules, the places that use each heavy library, and that the decision logic has no clock,
//! socket, thread or randomness of its own.
//!
//! The lists are exact. A listed dependency that is no longer used also fails the test, so the lists describe the real
//! structure.

mod callers;
mod crates;
mod folders;
mod journals;
mod layers;
mod modules;
mod purity;
mod releases;
mod workspace;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use self::workspace::root;

/// The functions that docs/internals/architecture.md lists for a deploy exist in the files that it names.
#[test]
fn a_deploy_passes_the_functions_that_are_named() {
    let text =
        fs::read_to_string(root().join("docs/internals/architecture.md")).expect("a readable page");
    let section = text.split_once("## A deploy, step by step");
    let (_, steps) = section.expect("the section");
    let (steps, _) = steps.split_once("\n## ").expect("a section after it");
    let mut seen = 0;
    let rows = steps.lines().filter(|line| line.starts_with('|'));
    for row in rows.filter(|row| row.contains(".rs`")) {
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

fn of_tests(path: &Path) -> bool {
    let words = path.components().map(|c| c.as_os_str());
    path.ends_with("tests.rs") || words.into_iter().any(|word| word == "tests")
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
