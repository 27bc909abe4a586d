//! Recently seen changes.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

/// Number of changes to remember. A push reaches all nodes within a second or two, so this covers thousands of changes
/// per second. Forgetting a change only costs decoding it again.
const CAPACITY: usize = 8_192;

/// A bounded set of hashes that forgets the oldest.
#[derive(Debug, Default)]
pub(super) struct Seen {
    hashes: BTreeSet<[u8; 16]>,
    order: VecDeque<[u8; 16]>,
}

impl Seen {
    pub(super) fn contains(&self, change: &Bytes) -> bool {
        self.hashes.contains(&hash(change))
    }

    pub(super) fn insert(&mut self, change: &Bytes) {
        let hash = hash(change);
        if !self.hashes.insert(hash) {
            return;
        }
        self.order.push_back(hash);
        if self.order.len() > CAPACITY
            && let Some(oldest) = self.order.pop_front()
        {
            self.hashes.remove(&oldest);
        }
    }

    /// The caller clears it when the document is replaced.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

fn hash(change: &Bytes) -> [u8; 16] {
    let mut hash = [0; 16];
    hash.copy_from_slice(&blake3::hash(change).as_bytes()[..16]);
    hash
}
