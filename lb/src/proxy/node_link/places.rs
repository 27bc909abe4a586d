//! Limits the streams that peers open to this node's replicas.
//!
//! The limit is shared with this node's own proxies. In a cluster of two, one peer may bring all the traffic, so a peer
//! is capped at a quarter of the places only when no more than a quarter is free. A peer that opens unlimited streams
//! therefore leaves that quarter to other peers and to this node.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dunlin_model::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A peer's share, and the reserve that it must leave free beyond its share, are each one in this many of the places.
const PARTS: usize = 4;

/// The number of places held by each peer. Peers without any have no entry.
#[derive(Debug)]
pub(super) struct Places {
    all: Arc<Semaphore>,
    share: usize,
    taken: Mutex<BTreeMap<NodeId, usize>>,
}

impl Places {
    /// All permits must still be free.
    pub(super) fn new(all: Arc<Semaphore>) -> Arc<Self> {
        Arc::new(Self {
            share: all.available_permits() / PARTS,
            all,
            taken: Mutex::default(),
        })
    }

    /// Takes a place for a stream of this peer, if one is available to it.
    pub(super) fn take(self: &Arc<Self>, peer: NodeId) -> Option<Place> {
        let mut taken = self.lock();
        let own = taken.get(&peer).copied().unwrap_or_default();
        if own >= self.share && self.all.available_permits() <= self.share {
            return None;
        }
        let permit = Arc::clone(&self.all).try_acquire_owned().ok()?;
        taken.insert(peer, own + 1);
        Some(Place {
            places: Arc::clone(self),
            peer,
            _permit: permit,
        })
    }

    /// Nothing panics while it holds this lock.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, usize>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Dropping it frees the place.
#[derive(Debug)]
pub(super) struct Place {
    places: Arc<Places>,
    peer: NodeId,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Entry::Occupied(mut entry) = self.places.lock().entry(self.peer) {
            *entry.get_mut() -= 1;
            if *entry.get() == 0 {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(places: &Arc<Places>, peer: u8) -> Vec<Place> {
        let peer = NodeId::from_bytes([peer; 32]);
        std::iter::from_fn(|| places.take(peer)).collect()
    }

    #[test]
    fn one_peer_may_have_much_and_never_all() {
        let all = Arc::new(Semaphore::new(100));
        let places = Places::new(Arc::clone(&all));
        let first = fill(&places, 1);
        assert_eq!(first.len(), 75);
        assert_eq!(all.available_permits(), 25, "for this node's own proxies");
        let second = fill(&places, 2);
        assert_eq!(second.len(), 25);
        // Places that the first peer releases go to peers below their share.
        drop(first);
        assert_eq!(places.lock().len(), 1);
        assert_eq!(fill(&places, 2).len(), 50);
    }
}
