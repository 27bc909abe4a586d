//! Checks the licences of all linked crates against `deny.toml`, and that docs/operate/security.md names only tests
//! that exist.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn allowed() -> BTreeSet<String> {
    let text = std::fs::read_to_string(root().join("deny.toml")).unwrap();
    let list = text
        .split("allow = [")
        .nth(1)
        .and_then(|t| t.split(']').next());
    let quoted = list.unwrap().split('"').skip(1).step_by(2);
    quoted.map(str::to_owned).collect()
}

/// Whether the allowed licences satisfy an SPDX expression.
fn is_met(expression: &str, allowed: &BTreeSet<String>) -> bool {
    let expression = expression.replace('/', " OR ");
    let flat = expression.replace(['(', ')'], " ");
    // Handles the forms that crates use: an AND of parenthesised ORs, or an OR of ANDs without parentheses.
    let grouped = expression.contains('(');
    let (outer, inner) = if grouped {
        (" AND ", " OR ")
    } else {
        (" OR ", " AND ")
    };
    let holds = |part: &str| allowed.contains(part.trim());
    let mut parts = flat.split(outer).map(str::trim);
    if grouped {
        parts.all(|part| part.split(inner).any(holds))
    } else {
        parts.any(|part| part.split(inner).all(holds))
    }
}

#[test]
fn every_dependency_has_a_licence_that_is_allowed() {
    // Only this platform's crates are available locally; the rest would have to be fetched.
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version=1", "--locked"])
        .args(["--filter-platform", &platform])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let allowed = allowed();
    let mut refused = Vec::new();
    let packages = metadata["packages"].as_array().unwrap();
    assert!(packages.len() > 100, "{}", packages.len());
    for package in packages {
        let licence = package["license"].as_str().unwrap_or("none");
        if !is_met(licence, &allowed) {
            refused.push(format!("{} {licence}", package["name"]));
        }
    }
    assert!(refused.is_empty(), "{refused:#?}");
}

#[test]
fn expressions_are_read_as_they_are_meant() {
    let allowed: BTreeSet<String> = ["MIT", "Apache-2.0"].map(str::to_owned).into();
    let table = [
        ("MIT", true),
        ("MIT OR GPL-3.0", true),
        ("MIT/Apache-2.0", true),
        ("MIT AND Apache-2.0", true),
        ("MIT AND GPL-3.0", false),
        ("(MIT OR GPL-3.0) AND Apache-2.0", true),
        ("(MIT OR GPL-3.0) AND AGPL-3.0", false),
        ("GPL-3.0", false),
        ("none", false),
    ];
    for (expression, expected) in table {
        assert_eq!(is_met(expression, &allowed), expected, "{expression}");
    }
}

/// The security page names a test for each promise, and a comment on that test names the promise.
#[test]
fn every_promise_of_the_security_page_has_a_test() {
    const MARK: &str = "// docs/operate/security.md: ";
    let mut sources = String::new();
    for folder in ["node", "crdt-state", "gossip", "dns", "lb", "cli", "tests"] {
        read_all(&root().join(folder), &mut sources);
    }
    let lines: Vec<&str> = sources.lines().map(str::trim).collect();
    let mut tested = BTreeSet::new();
    for (at, line) in lines.iter().enumerate() {
        let Some(promise) = line.strip_prefix(MARK) else {
            continue;
        };
        let mut after = lines[at..].iter();
        let next = after.find(|line| !line.starts_with("//"));
        let is_test = next.is_some_and(|line| line.starts_with("#[") && line.contains("test"));
        assert!(is_test, "'{promise}' stands at something that is no test");
        let name = after.find_map(|line| line.split_once("fn ")?.1.split_once('('));
        tested.insert((promise, name.unwrap().0));
    }
    let page = std::fs::read_to_string(root().join("docs/operate/security.md")).unwrap();
    let tables = page.split("| test |\n|---|---|---|\n").skip(1);
    let rows = tables.flat_map(|table| table.lines().take_while(|line| line.starts_with('|')));
    let mut promised = BTreeSet::new();
    for row in rows {
        let cells: Vec<&str> = row
            .split('|')
            .map(|cell| cell.trim_matches([' ', '*']))
            .collect();
        for name in cells[3].split(", ").map(|name| name.trim_matches('`')) {
            assert!(
                tested.contains(&(cells[1], name)),
                "no test '{name}' has the comment `{MARK}{}`",
                cells[1]
            );
        }
        promised.insert(cells[1]);
    }
    assert!(promised.len() > 20, "{promised:?}");
    assert_eq!(
        promised,
        tested.iter().map(|(promise, _)| *promise).collect()
    );
}

fn read_all(folder: &Path, into: &mut String) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            if path.file_name().is_none_or(|name| name != "target") {
                read_all(&path, into);
            }
        } else if path.extension().is_some_and(|e| e == "rs") {
            into.push_str(&std::fs::read_to_string(&path).unwrap());
        }
    }
}
