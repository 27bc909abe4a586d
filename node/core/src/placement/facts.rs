//! Looks up the value of a constraint's key on a node.

use dunlin_state::model::Constraint;

use super::NodeView;

pub(super) fn value(key: &str, node: &NodeView) -> Option<String> {
    Constraint::value_on(key, node.id, &node.name, &node.labels, &node.facts)
}

/// Whether a key's values are amounts of bytes, which people read in larger units.
pub(super) fn is_bytes(key: &str) -> bool {
    ["node.memory", "node.disk"]
        .iter()
        .any(|known| key.eq_ignore_ascii_case(known))
}
