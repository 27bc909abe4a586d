//! Finds where variables that are not set leave gaps in a project, also through anchors, `extends` and other files.

use std::collections::BTreeSet;

use dunlin_state::model::ItemKind;

use super::interpolate::{GAP, Variables};
use super::read::View;
use super::report::Report;
use super::tree::{Node, Value};

/// Bounds the work for a file that is made of such variables.
const MAX_GAPS: usize = 10_000;

/// Characters that are kept of the text on each side of a gap.
const NEAR: usize = 5;

/// Marks the start and the end of a text.
const EDGE: char = '\u{1}';

/// The place of a variable that is not set and has no default.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gap {
    pub variable: String,
    pub owner: GapOwner,
    pub place: GapPlace,
    /// Whether the file only passes the variable on if it is set, as `environment: [NAME]` does.
    pub is_optional: bool,
    /// The text around the gap, without blanks and quotes.
    near: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum GapOwner {
    /// A service, by its name in the file.
    Service(String),
    /// A `pre_start` step of a service, by its index.
    Step(String, usize),
    /// Each service that has this value from an `env_file`.
    EnvFile(String),
    /// A secret or config, by its name in the file, or the `name` that it is given there.
    Item(ItemKind, String),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum GapPlace {
    Variable(String),
    Label(String),
    /// Any other key of a service, such as `command`.
    Key(String),
}

impl Gap {
    /// Whether a deployed text has this gap too, so that the variable had no value then either.
    pub fn is_in(&self, text: &str) -> bool {
        let text: String = bare(text).collect();
        format!("{EDGE}{text}{EDGE}").contains(&self.near)
    }
}

/// The characters that stay when a command is split into arguments.
fn bare(text: &str) -> impl DoubleEndedIterator<Item = char> {
    text.chars()
        .filter(|c| !c.is_whitespace() && !matches!(c, '"' | '\'' | '\\'))
}

struct Search<'a> {
    variables: &'a Variables,
    found: BTreeSet<Gap>,
}

pub(super) fn find(root: &View<'_>, report: &Report, variables: &Variables) -> Vec<Gap> {
    let mut search = Search {
        variables,
        found: BTreeSet::new(),
    };
    for (section, entries) in root.pairs() {
        for (name, entry) in entries.pairs() {
            match section {
                "services" => search.service(&GapOwner::Service(name.to_owned()), &entry),
                "secrets" => search.item(ItemKind::Secret, name, &entry),
                "configs" => search.item(ItemKind::Config, name, &entry),
                _ => {}
            }
        }
    }
    for (name, text) in &report.marked {
        let owner = GapOwner::EnvFile(text.split(GAP).step_by(2).collect());
        search.add(&owner, &GapPlace::Variable(name.clone()), text);
    }
    search.found.into_iter().collect()
}

/// The scalars of a tree, in the order of the file.
fn scalars(node: &Node) -> Vec<&Node> {
    match &node.value {
        Value::List(items) => items.iter().flat_map(|item| scalars(item)).collect(),
        Value::Map(pairs) => pairs.iter().flat_map(|pair| scalars(&pair.value)).collect(),
        Value::Text(_) => vec![node],
        Value::Null | Value::Faulty => Vec::new(),
    }
}

fn text(node: &Node) -> Option<&str> {
    let Value::Text(text) = &node.value else {
        return None;
    };
    Some(node.marked.as_deref().unwrap_or(text))
}

impl Search<'_> {
    fn service(&mut self, owner: &GapOwner, entry: &View<'_>) {
        for (key, field) in entry.pairs() {
            match (key, owner, &field.node.value) {
                ("environment" | "labels", ..) => self.assignments(owner, key, &field),
                ("command" | "entrypoint", ..) => self.arguments(owner, key, field.node),
                ("pre_start", GapOwner::Service(name), Value::List(steps)) => {
                    for (index, step) in steps.iter().enumerate() {
                        self.service(&GapOwner::Step(name.clone(), index), &View::root(step));
                    }
                }
                ("healthcheck" | "deploy", ..) => {
                    for (inner, field) in field.pairs() {
                        match inner {
                            "test" => self.arguments(owner, key, field.node),
                            "labels" => self.assignments(owner, inner, &field),
                            _ => self.each(owner, inner, field.node),
                        }
                    }
                }
                _ => self.each(owner, key, field.node),
            }
        }
    }

    fn item(&mut self, kind: ItemKind, name: &str, entry: &View<'_>) {
        let fields = entry.pairs();
        let field = |wanted| fields.iter().find(|(key, _)| *key == wanted);
        let given = field("name").and_then(|(_, view)| view.as_text());
        let owner = GapOwner::Item(kind, given.unwrap_or(name).to_owned());
        if let Some((key, content)) = field("content") {
            self.each(&owner, key, content.node);
        }
    }

    fn each(&mut self, owner: &GapOwner, key: &str, node: &Node) {
        for scalar in scalars(node) {
            let text = text(scalar).unwrap_or_default();
            self.add(owner, &GapPlace::Key(key.to_owned()), text);
        }
    }

    fn arguments(&mut self, owner: &GapOwner, key: &str, node: &Node) {
        let words = scalars(node).into_iter().filter_map(text);
        let line: String = words
            .skip_while(|word| matches!(*word, "CMD" | "CMD-SHELL"))
            .collect();
        self.add(owner, &GapPlace::Key(key.to_owned()), &line);
    }

    fn assignments(&mut self, owner: &GapOwner, key: &str, field: &View<'_>) {
        for (name, value) in field.pairs() {
            self.assignment(owner, key, name, text(value.node));
        }
        let Value::List(items) = &field.node.value else {
            return;
        };
        for item in items {
            let Value::Text(plain) = &item.value else {
                continue;
            };
            let text = text(item).unwrap_or_default();
            match plain.split_once('=') {
                Some((name, _)) => {
                    let value = text.strip_prefix(&plain[..=name.len()]).unwrap_or(text);
                    self.assignment(owner, key, name, Some(value));
                }
                None if text == plain => self.assignment(owner, key, text, None),
                None => self.add(owner, &GapPlace::Key(key.to_owned()), text),
            }
        }
    }

    fn assignment(&mut self, owner: &GapOwner, key: &str, name: &str, value: Option<&str>) {
        let place = if key == "labels" {
            GapPlace::Label(name.to_owned())
        } else {
            GapPlace::Variable(name.to_owned())
        };
        if let Some(value) = value {
            self.add(owner, &place, value);
        } else if key != "labels" && !self.variables.contains_key(name) {
            self.found.insert(Gap {
                variable: name.to_owned(),
                owner: owner.clone(),
                place,
                is_optional: true,
                near: [EDGE, EDGE].iter().collect(),
            });
        }
    }

    fn add(&mut self, owner: &GapOwner, place: &GapPlace, marked: &str) {
        // Texts and the names of variables take turns.
        let parts: Vec<&str> = marked.split(GAP).collect();
        let room = MAX_GAPS.saturating_sub(self.found.len());
        for index in (1..parts.len()).step_by(2).take(room) {
            let before = parts[..index].iter().rev().step_by(2);
            let before = before.flat_map(|part| bare(part).rev()).chain([EDGE]);
            let before: Vec<char> = before.take(NEAR).collect();
            let after = parts[index + 1..].iter().step_by(2);
            let after = after.flat_map(|part| bare(part)).chain([EDGE]).take(NEAR);
            self.found.insert(Gap {
                variable: parts[index].to_owned(),
                owner: owner.clone(),
                place: place.clone(),
                is_optional: false,
                near: before.into_iter().rev().chain(after).collect(),
            });
        }
    }
}
