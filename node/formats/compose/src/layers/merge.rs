//! Merges one file into another by the rules of the Compose specification.
//!
//! Mappings are merged key by key, lists are concatenated, and scalars are replaced. Keys that have a short and a long
//! form are first converted to the same form. If a list then names the same thing twice, the later entry wins. The
//! readers handle that, because a single file can contain such duplicates too.

use std::rc::Rc;

use super::super::report::Report;
use super::super::scalar::canonical;
use super::super::tree::{MergeTag, Node, Pair, Value};

/// How the values of a key are merged, where this differs from the default for their type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    Replace,
    /// A list of `KEY=VALUE`, or a mapping.
    Assignments,
    /// A list, or a string that stands for a list of one.
    Entries,
    /// Like `Entries`. A file that is named again keeps its place, which decides whose variables win.
    Files,
    /// A list of names, or a mapping from names to settings.
    Named,
    /// A string, or a mapping that holds the string under this key.
    Short(&'static str),
    /// Options are merged only if the driver is the same.
    Driver,
}

fn rule(path: &[Rc<str>]) -> Option<Rule> {
    let path: Vec<&str> = path.iter().map(|key| &**key).collect();
    match path[..] {
        ["services", _, "command" | "entrypoint"]
        | ["services", _, "healthcheck", "test"]
        | ["services", _, "ulimits", _] => Some(Rule::Replace),
        ["services", _, "build"] => Some(Rule::Short("context")),
        ["services", _, "logging"] => Some(Rule::Driver),
        ["services", _, "depends_on" | "networks" | "models"] => Some(Rule::Named),
        [
            "services",
            _,
            "dns" | "dns_opt" | "dns_search" | "label_file" | "tmpfs",
        ] => Some(Rule::Entries),
        ["services", _, "env_file"] => Some(Rule::Files),
        [
            "services",
            _,
            "annotations" | "environment" | "extra_hosts" | "labels" | "sysctls",
        ]
        | ["services", _, "build", "args" | "labels"]
        | ["services", _, "deploy", "labels"]
        | ["networks" | "volumes", _, "labels"] => Some(Rule::Assignments),
        _ => None,
    }
}

/// Merges `over` into `base`. Reports a fault and returns `None` if they cannot be merged.
pub(super) fn merged(
    base: &Rc<Node>,
    over: &Rc<Node>,
    path: &mut Vec<Rc<str>>,
    report: &mut Report,
) -> Option<Rc<Node>> {
    if over.tag != MergeTag::None {
        return Some(Rc::clone(over));
    }
    let rule = rule(path);
    let (base, over) = match rule {
        Some(Rule::Replace) => return Some(Rc::clone(over)),
        Some(Rule::Assignments) if is_map(base) != is_map(over) => (listed(base), listed(over)),
        Some(Rule::Entries | Rule::Files) => (listed(base), listed(over)),
        Some(Rule::Named) => (named(base), named(over)),
        Some(Rule::Short(key)) => (long(base, key), long(over, key)),
        Some(Rule::Driver) if !has_same_driver(base, over) => return Some(Rc::clone(over)),
        Some(Rule::Assignments | Rule::Driver) | None => (Rc::clone(base), Rc::clone(over)),
    };
    match (&base.value, &over.value) {
        (_, Value::Null) => Some(base),
        (Value::Map(earlier), Value::Map(later)) => {
            let pairs = pairs(earlier, later, path, report)?;
            Some(rebuilt(&base, Value::Map(pairs)))
        }
        (Value::List(earlier), Value::List(later)) if rule == Some(Rule::Files) => {
            Some(rebuilt(&base, Value::List(files(earlier, later))))
        }
        (Value::List(earlier), Value::List(later)) => {
            let items = earlier.iter().chain(later).cloned().collect();
            Some(rebuilt(&base, Value::List(items)))
        }
        (Value::Map(_) | Value::List(_), _) => {
            let name = path.join(".");
            let text = format!("{name} has another form here than before, so it cannot be merged");
            let related = (base.at, "it is given first");
            report.error_related(over.at, &name, text, related);
            None
        }
        (Value::Null | Value::Text(_) | Value::Faulty, _) => Some(over),
    }
}

fn pairs(
    earlier: &[Pair],
    later: &[Pair],
    path: &mut Vec<Rc<str>>,
    report: &mut Report,
) -> Option<Vec<Pair>> {
    let mut pairs = earlier.to_vec();
    for pair in later {
        let Some(known) = pairs.iter_mut().find(|known| known.key == pair.key) else {
            pairs.push(pair.clone());
            continue;
        };
        path.push(Rc::clone(&pair.key));
        let value = merged(&known.value, &pair.value, path, report);
        path.pop();
        *known = Pair {
            value: value?,
            ..pair.clone()
        };
    }
    Some(pairs)
}

fn files(earlier: &[Rc<Node>], later: &[Rc<Node>]) -> Vec<Rc<Node>> {
    let path = |item: &Node| {
        let long = super::get(item, "path").map(|pair| &*pair.value);
        match &long.unwrap_or(item).value {
            Value::Text(path) => Some(path.trim_start_matches("./").to_owned()),
            Value::Null | Value::Faulty | Value::List(_) | Value::Map(_) => None,
        }
    };
    let mut files = earlier.to_vec();
    for item in later {
        let named = path(item);
        match files
            .iter_mut()
            .find(|known| named.is_some() && path(known) == named)
        {
            Some(known) => *known = Rc::clone(item),
            None => files.push(Rc::clone(item)),
        }
    }
    files
}

fn rebuilt(base: &Node, value: Value) -> Rc<Node> {
    Rc::new(Node::new(base.at, value).tagged(base.tag))
}

fn is_map(node: &Node) -> bool {
    matches!(node.value, Value::Map(_))
}

fn text(at: &Pair, text: String) -> Rc<Node> {
    Rc::new(Node::new(at.at, Value::Text(text)))
}

fn assignment(pair: &Pair) -> Rc<Node> {
    let key = &pair.key;
    let text = format!("{key}={}", canonical(&pair.value));
    let mut node = Node::new(pair.at, Value::Text(text));
    let marked = pair.value.marked.as_ref();
    node.marked = marked.map(|value| format!("{key}={value}").into());
    Rc::new(node)
}

/// Assignments as a list of `KEY=VALUE`, and a string as a list of one.
fn listed(node: &Rc<Node>) -> Rc<Node> {
    let items = match &node.value {
        Value::Map(pairs) => pairs
            .iter()
            .flat_map(|pair| {
                let key = &pair.key;
                let values: Vec<String> = match &pair.value.value {
                    Value::Text(_) => return vec![assignment(pair)],
                    Value::List(items) => items.iter().map(|i| canonical(i).into_owned()).collect(),
                    Value::Null | Value::Faulty | Value::Map(_) => {
                        return vec![text(pair, key.to_string())];
                    }
                };
                let values = values.into_iter();
                values
                    .map(|value| text(pair, format!("{key}={value}")))
                    .collect()
            })
            .collect(),
        Value::Text(_) => vec![Rc::clone(node)],
        Value::List(_) | Value::Null | Value::Faulty => return Rc::clone(node),
    };
    Rc::new(Node::new(node.at, Value::List(items)).tagged(node.tag))
}

/// Converts a list of names to a mapping with null values.
fn named(node: &Rc<Node>) -> Rc<Node> {
    let Value::List(items) = &node.value else {
        return Rc::clone(node);
    };
    let pairs = items.iter().filter_map(|item| match &item.value {
        Value::Text(name) => Some(Pair {
            key: Rc::from(name.as_str()),
            at: item.at,
            value: Rc::new(Node::new(item.at, Value::Null)),
        }),
        Value::Null | Value::Faulty | Value::List(_) | Value::Map(_) => None,
    });
    Rc::new(Node::new(node.at, Value::Map(pairs.collect())))
}

fn long(node: &Rc<Node>, key: &'static str) -> Rc<Node> {
    if !matches!(node.value, Value::Text(_)) {
        return Rc::clone(node);
    }
    let pair = Pair {
        key: Rc::from(key),
        at: node.at,
        value: Rc::clone(node),
    };
    Rc::new(Node::new(node.at, Value::Map(vec![pair])))
}

fn has_same_driver(base: &Node, over: &Node) -> bool {
    let driver = |node: &Node| match super::get(node, "driver").map(|pair| &pair.value.value) {
        Some(Value::Text(driver)) => Some(driver.clone()),
        Some(Value::Null | Value::Faulty | Value::List(_) | Value::Map(_)) | None => None,
    };
    match (driver(base), driver(over)) {
        (Some(one), Some(other)) => one == other,
        (None, _) | (_, None) => true,
    }
}

/// Removes the values tagged `!reset` from the tree. Returns `None` if nothing is left.
pub(super) fn settled(node: &Rc<Node>) -> Option<Rc<Node>> {
    if node.tag == MergeTag::Reset {
        return None;
    }
    let value = match &node.value {
        Value::Map(pairs) => Value::Map(
            pairs
                .iter()
                .filter_map(|pair| {
                    let value = settled(&pair.value)?;
                    Some(Pair {
                        value,
                        ..pair.clone()
                    })
                })
                .collect(),
        ),
        Value::List(items) => Value::List(items.iter().filter_map(settled).collect()),
        Value::Null | Value::Text(_) | Value::Faulty => return Some(Rc::clone(node)),
    };
    Some(Rc::new(Node::new(node.at, value)))
}
