//! Checks that the modules of the core form the layers that docs/internals/architecture.md lists, without a cycle.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use super::modules::{first_names, module_sources, modules};
use super::workspace::root;
use super::{assert_same, code, set};

const CORE: &str = "node/core/src";

/// Each module with the other modules that it uses.
type Graph = BTreeMap<String, BTreeSet<String>>;

#[test]
fn the_modules_of_the_core_form_no_cycle() {
    if let Some(cycle) = cycle(&graph_of_core()) {
        panic!(
            "the core's modules form a cycle: {}; move the shared type or function to a lower module",
            cycle.join(" -> ")
        );
    }
}

#[test]
fn the_modules_of_the_core_use_no_higher_layer() {
    let (graph, layers) = (graph_of_core(), documented_layers());
    assert_same(
        "the core, whose layers docs/internals/architecture.md lists,",
        &graph.keys().cloned().collect(),
        &layers.keys().cloned().collect(),
    );
    for (module, uses) in &graph {
        for used in uses {
            assert!(
                layers[used] <= layers[module],
                "{module} uses {used}, which is in a higher layer"
            );
        }
    }
}

#[test]
fn a_cycle_is_found_and_named() {
    let find = |edges: &[(&str, &[&str])]| {
        let graph = edges.iter().map(|(from, to)| ((*from).to_owned(), set(to)));
        cycle(&graph.collect()).map(|cycle| cycle.join(" "))
    };
    let diamond = find(&[("a", &["b", "c"]), ("b", &["d"]), ("c", &["d"])]);
    assert_eq!(diamond, None);
    let pair = find(&[("a", &["b"]), ("b", &["a"])]);
    assert_eq!(pair.as_deref(), Some("a b a"));
    let behind_a_dead_end = find(&[
        ("a", &["b", "c"]),
        ("c", &["d"]),
        ("d", &["b", "e"]),
        ("e", &["c"]),
    ]);
    assert_eq!(behind_a_dead_end.as_deref(), Some("c d e c"));
}

#[test]
fn a_use_of_the_engine_from_below_would_be_a_cycle() {
    let mut graph = graph_of_core();
    graph.insert("hashing".to_owned(), set(&["engine"]));
    let cycle = cycle(&graph).expect("a cycle");
    assert!(cycle.join(" ").contains("hashing engine"), "{cycle:?}");
}

#[test]
fn a_reexport_or_a_relative_path_hides_no_use() {
    let exports =
        reexports("pub mod a;\npub use a::b;\npub use c::d::{E, f};\npub use g::h as i;\n");
    let text = "use crate::{b::X, f, i}; use super::near; use super::super::far::Y;";
    assert_eq!(uses(text, 2, &exports), set(&["a", "c", "far", "g"]));
    assert_eq!(uses("use super::near;", 1, &exports), set(&["near"]));
}

fn graph_of_core() -> Graph {
    let folder = root().join(CORE);
    let library = fs::read_to_string(folder.join("lib.rs")).expect("a readable source");
    let (exports, modules) = (reexports(&code(&library)), modules(CORE));
    let used_by = |module: &String| {
        let sources = module_sources(CORE, module).into_iter();
        let used = sources.flat_map(|(path, text)| {
            let depth = path.components().count() - folder.components().count();
            uses(&code(&text), depth, &exports)
        });
        let others = used.filter(|name| name != module && modules.contains(name));
        (module.clone(), others.collect())
    };
    modules.iter().map(used_by).collect()
}

/// The module behind each name that the crate's root exports again.
fn reexports(library: &str) -> BTreeMap<String, String> {
    let paths = library.split("pub use ").skip(1);
    let paths = paths.filter_map(|rest| rest.split(';').next()?.split_once("::"));
    let names = paths.flat_map(|(module, rest)| {
        let items = rest.split([',', '{', '}']).map(str::trim);
        let names = items.filter_map(|item| item.rsplit([':', ' ']).next());
        names.map(move |name| (name.to_owned(), module.to_owned()))
    });
    names.collect()
}

/// The names in the crate's root that a file uses. From a file at `depth`, that many `super::` lead to the root.
fn uses(code: &str, depth: usize, exports: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for root in ["crate::".to_owned(), "super::".repeat(depth)] {
        for (at, _) in code.match_indices(&root) {
            let names = first_names(&code[at + root.len()..]).into_iter();
            let names = names.filter(|name| !name.is_empty());
            found.extend(names.map(|name| exports.get(&name).cloned().unwrap_or(name)));
        }
    }
    found
}

/// The modules of one cycle, with the first one again at the end.
fn cycle(graph: &Graph) -> Option<Vec<String>> {
    let mut cleared = BTreeSet::new();
    let mut modules = graph.keys();
    modules.find_map(|module| cycle_from(module, graph, &mut Vec::new(), &mut cleared))
}

fn cycle_from(
    module: &str,
    graph: &Graph,
    path: &mut Vec<String>,
    cleared: &mut BTreeSet<String>,
) -> Option<Vec<String>> {
    if let Some(at) = path.iter().position(|step| step == module) {
        return Some([&path[at..], &path[at..=at]].concat());
    }
    if cleared.contains(module) {
        return None;
    }
    path.push(module.to_owned());
    let mut used = graph.get(module).into_iter().flatten();
    let found = used.find_map(|next| cycle_from(next, graph, path, cleared));
    cleared.extend(path.pop());
    found
}

/// Each module with the number of its row in the table of layers.
fn documented_layers() -> BTreeMap<String, usize> {
    let page = root().join("docs/internals/architecture.md");
    let text = fs::read_to_string(page).expect("a readable page");
    let (_, section) = text
        .split_once("### Layers of the core")
        .expect("the section");
    let rows = section.lines().skip_while(|line| !line.starts_with('|'));
    let rows = rows.take_while(|line| line.starts_with('|')).enumerate();
    rows.flat_map(|(layer, row)| {
        let names = row.split('`').skip(1).step_by(2);
        names.map(move |name| (name.to_owned(), layer))
    })
    .collect()
}
