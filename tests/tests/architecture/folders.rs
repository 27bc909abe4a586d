//! Checks the layers that the folders below `node/` form. The picture in docs/internals/architecture.md gives their
//! order.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use super::workspace::{crates, root};

/// A box of the picture.
#[derive(Default)]
struct Layer {
    /// Counted from the top. Boxes side by side have the same row.
    row: usize,
    /// The folders of crates within it.
    members: BTreeSet<String>,
}

/// The boxes by their folders. A box's first line has its folder, and further lines name folders within that.
fn picture() -> BTreeMap<String, Layer> {
    let page = fs::read_to_string(root().join("docs/internals/architecture.md"));
    let page = page.expect("a readable page");
    let picture = page.split("```").nth(1).expect("a picture");
    let mut layers = BTreeMap::<String, Layer>::new();
    for (row, text) in picture.split('├').enumerate() {
        let mut lines = text.lines().filter_map(|line| line.strip_prefix('│'));
        let heads = lines.next().expect("a row of boxes").split('│');
        let folders: Vec<&str> = heads
            .filter_map(|head| head.split_whitespace().next())
            .collect();
        for folder in &folders {
            layers.entry((*folder).to_owned()).or_default().row = row;
        }
        for (cell, folder) in lines.flat_map(|line| line.split('│').zip(&folders)) {
            let names = cell
                .split_whitespace()
                .filter_map(|word| word.strip_suffix('/'));
            let layer = layers.entry((*folder).to_owned()).or_default();
            layer.members.extend(names.map(str::to_owned));
        }
    }
    layers
}

/// The box of a crate's folder, and the crate's own folder within it. The crates of tests have none.
fn place(folder: &str) -> Option<(String, Option<&str>)> {
    let mut parts = folder.split('/');
    let layer = match parts.next()? {
        "tests" => return None,
        "node" => format!("node/{}/", parts.next().unwrap_or("src")),
        top => format!("{top}/"),
    };
    Some((layer, parts.next()))
}

#[test]
fn the_picture_shows_the_tree() {
    let mut tree = BTreeMap::<String, BTreeSet<String>>::new();
    for (layer, member) in crates(None).iter().filter_map(|one| place(&one.folder)) {
        tree.entry(layer)
            .or_default()
            .extend(member.map(str::to_owned));
    }
    let shown = picture()
        .into_iter()
        .map(|(name, layer)| (name, layer.members));
    assert_eq!(shown.collect::<BTreeMap<_, _>>(), tree);
}

#[test]
fn a_crate_uses_only_its_own_layer_and_lower_ones() {
    let (picture, crates) = (picture(), crates(None));
    let layers: BTreeMap<&String, String> = crates
        .iter()
        .filter_map(|one| Some((&one.name, place(&one.folder)?.0)))
        .collect();
    let mut seen = 0;
    for one in &crates {
        for used in &one.dependencies {
            if let Some((own, other)) = layers.get(&one.name).zip(layers.get(used)) {
                assert!(
                    own == other || picture[own].row < picture[other].row,
                    "{} uses {used}, but {other} is not below {own}",
                    one.name
                );
                seen += 1;
            }
        }
    }
    assert!(seen > 100, "{seen} dependencies were checked");
}
