//! Counts the connections from peers to each replica of this node.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dunlin_model::SlotId;

/// Only replicas with open connections have an entry.
#[derive(Debug, Default)]
pub(super) struct Used(Mutex<BTreeMap<SlotId, u32>>);

impl Used {
    /// Counts a connection until the returned guard is dropped.
    pub(super) fn begin(self: &Arc<Self>, slot: SlotId) -> Using {
        *self.lock().entry(slot.clone()).or_default() += 1;
        Using {
            used: Arc::clone(self),
            slot,
        }
    }

    pub(super) fn contains(&self, slot: &SlotId) -> bool {
        self.lock().contains_key(slot)
    }

    /// Nothing panics while it holds this lock.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<SlotId, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(super) struct Using {
    used: Arc<Used>,
    slot: SlotId,
}

impl Drop for Using {
    fn drop(&mut self) {
        if let Entry::Occupied(mut entry) = self.used.lock().entry(self.slot.clone()) {
            *entry.get_mut() -= 1;
            if *entry.get() == 0 {
                entry.remove();
            }
        }
    }
}
