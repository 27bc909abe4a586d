//! Combines the Compose files of a project into one tree.
//!
//! A project can span several files in three ways: a later file overrides an earlier one ([`merge`]), a service starts
//! as a copy of another ([`extends`]), and a file pulls in the services of other files ([`include`]). As in Docker
//! Compose, each file is first interpolated, then its includes and `extends` are resolved, and then it is merged into
//! the preceding files. Paths relative to other directories are made absolute along the way ([`paths`]), because all
//! readers resolve paths from a single directory.

mod extends;
mod include;
mod merge;
mod paths;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::fault::Position;
use super::interpolate::Variables;
use super::read::View;
use super::report::Report;
use super::source::Source;
use super::tree::{self, Budget, Node, Pair, Value};
use super::{Context, Files, MAX_FILE_BYTES};

/// Maximum number of files in one project. Collections of development services have one file per service, and more than
/// a hundred services.
const MAX_FILES: usize = 1_000;

/// Returns the tree of a file (a mapping) with the override files merged in. Later files take precedence. Returns
/// `None` on failure, with the reason in the report.
pub(super) fn load_merged(
    text: &str,
    overrides: &[PathBuf],
    context: &Context<'_>,
    report: &mut Report,
) -> Option<Rc<Node>> {
    if !is_short(text.len(), Position::default(), report) {
        return None;
    }
    let mut loading = Loading {
        files: context.files,
        budget: Budget::default(),
        opened: BTreeMap::new(),
    };
    let place = Place {
        directory: context.directory.map(Path::to_path_buf),
        variables: context.variables,
        chain: Vec::new(),
    };
    let clean = report.is_clean();
    let mut whole = loading.layer(0, &place, None, report)?;
    for path in overrides {
        let file = loading.open(path, Position::default(), report)?;
        whole = loading.layer(file, &place, whole, report)?;
    }
    let Some(root) = whole else {
        if clean && report.is_clean() {
            report.error(Position::default(), "", "the file is empty");
        }
        return None;
    };
    let settled = merge::settled(&root)?;
    if !settled.is_bounded() {
        let text = "merged with the others, the file has too many values or levels";
        report.error(settled.at, "", text);
        return None;
    }
    Some(settled)
}

fn is_short(bytes: usize, at: Position, report: &mut Report) -> bool {
    if bytes <= MAX_FILE_BYTES {
        return true;
    }
    let (size, limit) = (bytes / 1024, MAX_FILE_BYTES / 1024);
    let text = format!("the file has {size} KiB; at most {limit} KiB are read");
    report.error(at, "", text);
    false
}

struct Place<'a> {
    /// Base directory for the file's relative paths. `None` for standard input.
    directory: Option<PathBuf>,
    variables: &'a Variables,
    /// Files that include this one, to detect cycles and limit the depth.
    chain: Vec<PathBuf>,
}

struct Loading<'a> {
    files: &'a dyn Files,
    budget: Budget,
    /// Index of each opened file, by path.
    opened: BTreeMap<PathBuf, u16>,
}

impl Loading<'_> {
    /// Opens a file that another file names, and returns its index. If it cannot be read, reports a fault at the
    /// reference and returns `None`.
    fn open(&mut self, path: &Path, at: Position, report: &mut Report) -> Option<u16> {
        if let Some(file) = self.opened.get(path) {
            return Some(*file);
        }
        if report.files() > MAX_FILES {
            let text = format!("a project has at most {MAX_FILES} files");
            report.error(at, "", text);
            return None;
        }
        let name = path.display().to_string();
        let text = match self.files.read(path) {
            Ok(text) => text,
            Err(error) => {
                report.unreadable(at, "", Path::new(&name), &error);
                return None;
            }
        };
        let file = report.add_source(Source::owned(name, text));
        self.opened.insert(path.to_path_buf(), file);
        Some(file)
    }

    /// Merges the documents of a file into the tree of the earlier files.
    fn layer(
        &mut self,
        file: u16,
        place: &Place<'_>,
        mut whole: Option<Rc<Node>>,
        report: &mut Report,
    ) -> Option<Option<Rc<Node>>> {
        let documents = tree::load(file, place.variables, &mut self.budget, report)?;
        for document in documents {
            if matches!(document.value, Value::Null) {
                continue;
            }
            let view = View::root(&document);
            if !view.is_map() {
                let text = "this is not a Compose file";
                report.fault_hint(&view, text, "it starts with 'services:'");
                return None;
            }
            let document = self.included(document, place, report)?;
            let document = self.extended(&document, file, place, report)?;
            whole = Some(match whole {
                None => document,
                Some(base) => merge::merged(&base, &document, &mut Vec::new(), report)?,
            });
        }
        Some(whole)
    }
}

pub(super) fn get<'n>(node: &'n Node, key: &str) -> Option<&'n Pair> {
    let Value::Map(pairs) = &node.value else {
        return None;
    };
    pairs.iter().find(|pair| &*pair.key == key)
}

/// A copy of the mapping with this key set, or removed if `None`.
fn with(node: &Node, key: &str, value: Option<Rc<Node>>) -> Rc<Node> {
    let Value::Map(pairs) = &node.value else {
        return Rc::new(Node::new(node.at, Value::Null));
    };
    let mut pairs = pairs.clone();
    match (pairs.iter().position(|pair| &*pair.key == key), value) {
        (Some(index), Some(value)) => pairs[index].value = value,
        (Some(index), None) => drop(pairs.remove(index)),
        (None, Some(value)) => pairs.push(Pair {
            key: Rc::from(key),
            at: value.at,
            value,
        }),
        (None, None) => {}
    }
    Rc::new(Node::new(node.at, Value::Map(pairs)).tagged(node.tag))
}
