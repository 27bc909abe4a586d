//! Checks in tests that a script for `nft` has no name that a later `nft` could reserve.

/// Panics unless the script declares something, and only under safe names.
pub(super) fn assert_avoided(script: &str) {
    let declared: Vec<_> = script.lines().filter_map(declaration).collect();
    assert!(!declared.is_empty(), "nothing is declared in:\n{script}");
    for (kind, name) in declared {
        assert!(
            is_safe(kind, name),
            "nft may reserve the name of the {kind} {name}"
        );
    }
}

/// A set may instead end with a long hexadecimal id.
fn is_safe(kind: &str, name: &str) -> bool {
    let is_id = |id: &str| id.len() >= 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let has_id = name.rsplit_once('_').is_some_and(|(_, id)| is_id(id));
    name.starts_with("dunlin-") || name.starts_with("dunlin_") || kind == "set" && has_id
}

/// The kind and the name of the object that a line declares.
fn declaration(line: &str) -> Option<(&str, &str)> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words[..] {
        ["add", "rule" | "element", ..] => None,
        ["add", kind @ "table", _, name, ..]
        | ["add", kind, _, _, name, ..]
        | [kind @ "table", _, name, "{", ..]
        | [
            kind @ ("chain" | "set" | "map" | "counter" | "quota" | "limit" | "flowtable"),
            name,
            "{",
            ..,
        ] => Some((kind, name)),
        _ => None,
    }
}

#[test]
fn a_plain_word_is_found_in_each_form_of_declaration() {
    for line in [
        "add table ip tunnel",
        "table ip tunnel {",
        "add chain inet dunlin-rules tunnel",
        "add set inet dunlin-rules tunnel { type ipv4_addr; }",
        "  chain tunnel {",
        "counter tunnel { }",
    ] {
        let (kind, name) = declaration(line).unwrap();
        assert_eq!(name, "tunnel");
        assert!(!is_safe(kind, name), "{line}");
    }
}
