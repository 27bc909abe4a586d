//! Resolves paths that are relative to a directory other than the project's.

use std::path::Path;
use std::rc::Rc;

use super::super::tree::{Node, Pair, Value};
use super::{get, with};

/// Returns a file's tree with its relative paths resolved against `directory`.
pub(super) fn resolved(root: &Rc<Node>, directory: &Path) -> Rc<Node> {
    let mut root = Rc::clone(root);
    for section in ["secrets", "configs"] {
        root = each(&root, section, |item| {
            change(item, "file", |node| whole(node, directory))
        });
    }
    each(&root, "services", |service| {
        resolved_service(service, directory)
    })
}

pub(super) fn resolved_service(service: &Rc<Node>, directory: &Path) -> Rc<Node> {
    let mut service = Rc::clone(service);
    for key in ["env_file", "label_file"] {
        service = change(&service, key, |node| {
            items(node, |item| match &item.value {
                Value::Map(_) => change(item, "path", |path| whole(path, directory)),
                _ => whole(item, directory),
            })
        });
    }
    let service = change(&service, "extends", |node| {
        change(node, "file", |file| whole(file, directory))
    });
    let service = change(&service, "pre_start", |node| {
        items(node, |step| resolved_service(step, directory))
    });
    change(&service, "volumes", |node| {
        items(node, |item| mount(item, directory))
    })
}

fn mount(item: &Rc<Node>, directory: &Path) -> Rc<Node> {
    match &item.value {
        Value::Text(text) if text.starts_with('.') && text.contains(':') => {
            let (source, rest) = text.split_once(':').unwrap_or((text, ""));
            let source = directory.join(source);
            text_node(item, format!("{}:{rest}", source.display()))
        }
        Value::Map(_) if is_bind(item) => change(item, "source", |source| match &source.value {
            Value::Text(path) if !path.starts_with('~') => whole(source, directory),
            _ => Rc::clone(source),
        }),
        _ => Rc::clone(item),
    }
}

fn is_bind(mount: &Node) -> bool {
    let kind = get(mount, "type").map(|pair| &pair.value.value);
    matches!(kind, Some(Value::Text(kind)) if kind == "bind")
}

fn whole(node: &Rc<Node>, directory: &Path) -> Rc<Node> {
    match &node.value {
        // Joining leaves an absolute path as it is.
        Value::Text(path) if !path.is_empty() => {
            text_node(node, directory.join(path).display().to_string())
        }
        _ => Rc::clone(node),
    }
}

fn text_node(node: &Node, text: String) -> Rc<Node> {
    Rc::new(Node::new(node.at, Value::Text(text)).tagged(node.tag))
}

/// Transforms the value of a key, if the key is present.
fn change(node: &Rc<Node>, key: &str, with_value: impl Fn(&Rc<Node>) -> Rc<Node>) -> Rc<Node> {
    match get(node, key) {
        Some(pair) => with(node, key, Some(with_value(&pair.value))),
        None => Rc::clone(node),
    }
}

fn each(node: &Rc<Node>, key: &str, with_value: impl Fn(&Rc<Node>) -> Rc<Node>) -> Rc<Node> {
    change(node, key, |section| {
        let Value::Map(pairs) = &section.value else {
            return Rc::clone(section);
        };
        let pairs = pairs.iter().map(|pair| Pair {
            value: with_value(&pair.value),
            ..pair.clone()
        });
        let value = Value::Map(pairs.collect());
        Rc::new(Node::new(section.at, value).tagged(section.tag))
    })
}

/// Transforms each item of a list, or a single value written in place of a list.
fn items(node: &Rc<Node>, with_item: impl Fn(&Rc<Node>) -> Rc<Node>) -> Rc<Node> {
    let Value::List(items) = &node.value else {
        return with_item(node);
    };
    let value = Value::List(items.iter().map(with_item).collect());
    Rc::new(Node::new(node.at, value).tagged(node.tag))
}
