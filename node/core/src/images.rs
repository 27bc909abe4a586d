//! Decisions about images that the daemon carries out. They read an engine and have no effects.

pub mod choice;
pub mod spares;
pub mod tags;

use dunlin_state::model::NodeId;

pub use crate::services::updates;

/// Rendezvous hashing. Nodes of all releases must choose the same node, so the hashed bytes never change.
pub(crate) fn rendezvous(key: &str, nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    nodes.max_by_key(|node| *blake3::hash(&[key.as_bytes(), node.as_bytes()].concat()).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_choice_is_that_of_earlier_releases() {
        let nodes = || (0..50).map(|n| NodeId::from_bytes([n; 32]));
        let earlier = nodes().max_by_key(|node| {
            let mut hasher = blake3::Hasher::new();
            hasher.update(b"shop/web").update(node.as_bytes());
            *hasher.finalize().as_bytes()
        });
        assert_eq!(rendezvous("shop/web", nodes().rev()), earlier);
    }
}
