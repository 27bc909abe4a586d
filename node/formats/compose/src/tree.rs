//! A YAML tree in which every node and key records its position.
//!
//! The tree is built from the events of `saphyr-parser`, the only maintained parser that follows YAML 1.2 and gives a
//! span with every event. Its own tree (`saphyr`) loses the spans of keys and expands aliases by copying, and
//! `marked-yaml` refuses anchors. In this tree an alias shares the node that it names, so aliases use no extra memory.
//! A budget on the *expanded* size rejects documents that would unfold into billions of nodes when traversed.

mod loader;

use std::rc::Rc;

use super::fault::Position;
pub(super) use loader::{Budget, load};
use loader::{MAX_DEPTH, MAX_NODES, MAX_TEXT_BYTES};

#[derive(Debug)]
pub struct Node {
    pub at: Position,
    pub value: Value,
    /// Whether the value is written without quotes and variables, so that YAML may parse it as a number.
    pub(super) plain: bool,
    /// The text as [`marked`](super::interpolate::marked) writes it, if a variable has left a gap in it.
    pub(super) marked: Option<Box<str>>,
    /// How this value merges with that of an earlier file.
    pub(super) tag: MergeTag,
    /// Number of nodes in this subtree, with aliases expanded.
    size: usize,
    /// Bytes of text in this subtree, with aliases expanded.
    bytes: usize,
    /// Height of this subtree, with aliases expanded.
    height: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum MergeTag {
    /// No tag: the key's own merge rule applies.
    #[default]
    None,
    /// `!reset`: both values are dropped.
    Reset,
    /// `!override`: this value replaces the earlier one.
    Override,
}

impl Node {
    /// Creates a node for the value written at this position.
    pub(super) fn new(at: Position, value: Value) -> Self {
        let children: Vec<&Rc<Self>> = match &value {
            Value::Null | Value::Text(_) | Value::Faulty => Vec::new(),
            Value::List(items) => items.iter().collect(),
            Value::Map(pairs) => pairs.iter().map(|p| &p.value).collect(),
        };
        let size = children
            .iter()
            .fold(1_usize, |sum, c| sum.saturating_add(c.size + 1));
        let own = match &value {
            Value::Text(text) => text.len(),
            Value::Map(pairs) => pairs.iter().map(|pair| pair.key.len()).sum(),
            Value::Null | Value::Faulty | Value::List(_) => 0,
        };
        let bytes = children
            .iter()
            .fold(own, |sum, c| sum.saturating_add(c.bytes));
        let height = children.iter().map(|c| c.height).max().unwrap_or(0) + 1;
        Self {
            at,
            value,
            plain: false,
            marked: None,
            tag: MergeTag::None,
            size,
            bytes,
            height,
        }
    }

    pub(super) fn tagged(self, tag: MergeTag) -> Self {
        Self { tag, ..self }
    }

    /// Whether the subtree is small enough to traverse.
    pub(super) fn is_bounded(&self) -> bool {
        self.size <= MAX_NODES && self.bytes <= MAX_TEXT_BYTES && self.height <= MAX_DEPTH
    }
}

#[derive(Debug)]
pub enum Value {
    /// Nothing, `~` or `null`.
    Null,
    /// Any other scalar, as written. The key determines its type.
    Text(String),
    /// A string that could not be interpolated. The fault has been reported and the value is unknown, so readers report
    /// nothing more about it.
    Faulty,
    List(Vec<Rc<Node>>),
    Map(Vec<Pair>),
}

#[derive(Debug, Clone)]
pub struct Pair {
    pub key: Rc<str>,
    pub at: Position,
    pub value: Rc<Node>,
}

pub(super) fn join(path: &str, key: &str) -> String {
    // A hostile file may have very long keys, and the path must stay readable.
    let key: String = key.chars().take(64).collect();
    if path.is_empty() {
        key
    } else {
        format!("{path}.{key}")
    }
}
