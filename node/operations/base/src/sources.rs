//! The addresses from which other nodes' datagrams arrive.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use dunlin_state::model::NodeId;

/// Maximum members tracked; further members are not checked.
const MAX_KNOWN: usize = 4_096;

/// The last source address of each member, which the API shows.
#[derive(Debug, Clone, Default)]
pub struct KnownSources(Arc<Mutex<BTreeMap<NodeId, SocketAddr>>>);

impl KnownSources {
    pub fn of(&self, node: NodeId) -> Option<SocketAddr> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(&node).copied()
    }

    /// Records the source address, and returns whether it differs from the previous one.
    pub fn has_changed(&self, sender: NodeId, from: SocketAddr) -> bool {
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= MAX_KNOWN && !known.contains_key(&sender) {
            return false;
        }
        let before = known.insert(sender, from);
        before.is_some_and(|before| before != from)
    }
}
