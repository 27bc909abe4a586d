//! Changes that cannot be applied yet, and those that never will be.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::engine::{Hash, Incoming};

/// Maximum number of changes that wait for their dependencies. Pushes arrive out of order by only a few changes; a node
/// that lacks more gets them in order by anti-entropy.
const MAX_PENDING: usize = 512;

const MAX_PENDING_BYTES: usize = 4 * 1024 * 1024;

/// Maximum number of remembered refused changes. An attacker can evict older ones, which costs only another inspection.
const MAX_QUARANTINED: usize = 1024;

/// Changes that wait for their predecessors to arrive.
#[derive(Debug, Clone, Default)]
pub(super) struct Pending {
    changes: BTreeMap<Hash, Incoming>,
    order: VecDeque<Hash>,
    bytes: usize,
}

impl Pending {
    pub(super) fn has(&self, hash: &Hash) -> bool {
        self.changes.contains_key(hash)
    }

    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    /// Buffers a change, and evicts the oldest ones when the buffer is full.
    pub(super) fn push(&mut self, change: Incoming) {
        let hash = change.hash;
        let bytes = change.bytes.len();
        if self.changes.insert(hash, change).is_none() {
            self.order.push_back(hash);
            self.bytes += bytes;
        }
        while self.changes.len() > MAX_PENDING || self.bytes > MAX_PENDING_BYTES {
            let Some(oldest) = self.order.pop_front() else {
                return;
            };
            self.drop_change(&oldest);
        }
    }

    /// Removes and returns the changes for which all predecessors are `known`.
    pub(super) fn take_ready(&mut self, known: impl Fn(&Hash) -> bool) -> Vec<Incoming> {
        let ready: Vec<Hash> = self
            .order
            .iter()
            .filter(|hash| {
                let change = self.changes.get(*hash);
                change.is_some_and(|c| c.deps.iter().all(&known))
            })
            .copied()
            .collect();
        ready
            .iter()
            .filter_map(|hash| self.drop_change(hash))
            .collect()
    }

    /// The missing dependencies of pending changes. `known` changes are excluded, because a peer would resend them on
    /// every request and the sync would never end.
    pub(super) fn wanted(&self, known: impl Fn(&Hash) -> bool) -> BTreeSet<Hash> {
        let deps = self.changes.values().flat_map(|c| c.deps.iter().copied());
        deps.filter(|dep| !self.changes.contains_key(dep) && !known(dep))
            .collect()
    }

    /// Called when another document has replaced this node's document.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    fn drop_change(&mut self, hash: &Hash) -> Option<Incoming> {
        let change = self.changes.remove(hash)?;
        self.order.retain(|other| other != hash);
        self.bytes = self.bytes.saturating_sub(change.bytes.len());
        Some(change)
    }
}

/// Hashes of bytes that have been refused, so that they are not tried again.
#[derive(Debug, Clone, Default)]
pub(super) struct Quarantine {
    hashes: BTreeSet<[u8; 32]>,
    order: VecDeque<[u8; 32]>,
}

impl Quarantine {
    pub(super) fn insert(&mut self, bytes: &[u8]) {
        let hash = *blake3::hash(bytes).as_bytes();
        if self.hashes.insert(hash) {
            self.order.push_back(hash);
        }
        while self.order.len() > MAX_QUARANTINED {
            if let Some(oldest) = self.order.pop_front() {
                self.hashes.remove(&oldest);
            }
        }
    }

    /// The short name of these bytes, if they have been refused before.
    pub(super) fn find(&self, bytes: &[u8]) -> Option<String> {
        let hash = blake3::hash(bytes);
        let found = self.hashes.contains(hash.as_bytes());
        found.then(|| data_encoding::HEXLOWER.encode(&hash.as_bytes()[..8]))
    }
}
