//! Checks that links between pages, and the pages that sources name, exist.

use std::fs;

use super::{files, page, pages, prose, root};

/// The targets of a page's relative links and pictures.
fn links(page: &str) -> Vec<String> {
    let text: String = prose(page).split('`').step_by(2).collect();
    let mut found = Vec::new();
    for (start, end) in [("](", ')'), (" src=\"", '"'), (" srcset=\"", '"')] {
        let rests = text.split(start).skip(1);
        found.extend(rests.filter_map(|rest| Some(rest.split_once(end)?.0.to_owned())));
    }
    found.retain(|target| !target.contains("://"));
    found
}

/// The anchors that Git forges give to a page's headings.
fn anchors(page: &str) -> Vec<String> {
    let text = prose(page);
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let mut words = heading.trim_start_matches('#').trim().to_lowercase();
        words.retain(|c| c.is_alphanumeric() || " -_".contains(c));
        words.replace(' ', "-")
    };
    headings.map(anchor).collect()
}

#[test]
fn links_and_anchors_resolve() {
    let mut broken = Vec::new();
    for name in pages() {
        for link in links(&page(&name)) {
            let (file, anchor) = link.split_once('#').unwrap_or((link.as_str(), ""));
            let mut target = root().join(&name);
            if !file.is_empty() {
                target.pop();
                target.push(file);
            }
            let resolves = if anchor.is_empty() {
                target.exists()
            } else {
                let text = fs::read_to_string(&target).unwrap_or_default();
                anchors(&text).iter().any(|one| one == anchor)
            };
            if !resolves {
                broken.push(format!("{name}: {link}"));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// Pages in deeper folders, such as the decisions, have an index of their own.
#[test]
fn the_index_lists_every_page() {
    let listed = links(&page("docs/README.md"));
    for name in pages() {
        if name.matches('/').count() == 2 {
            let is_listed = listed.iter().any(|link| format!("docs/{link}") == name);
            assert!(is_listed, "the index lacks {name}");
        }
    }
}

#[test]
fn pages_that_sources_name_exist() {
    let folders = "cli crdt-state dns examples gossip lb node scripts tests";
    let mut missing = Vec::new();
    for name in folders.split(' ').flat_map(files) {
        // Files that are not text name no page.
        let text = fs::read_to_string(root().join(&name)).unwrap_or_default();
        for line in text.lines().filter(|line| line.contains("docs/")) {
            for word in line.split(|c: char| !c.is_alphanumeric() && !"/.-_".contains(c)) {
                let path = word.trim_matches(['.', '/']);
                let is_page = path.starts_with("docs/") && path.contains(".md");
                if is_page && !root().join(path).exists() {
                    missing.push(format!("{name}: {path}"));
                }
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn links_and_headings_are_read_outside_code() {
    let text = "## A `b`, c-d\n[`x`](x.md#y) `[n](o)` [w](https://w)\n```\n# no\n[n](o)\n```\n";
    assert_eq!(links(text), ["x.md#y"]);
    assert_eq!(anchors(text), ["a-b-c-d"]);
}
