//! Passes a snapshot from the sender to the receiver of a copy, if both are this node. The snapshot then becomes the new
//! data, which saves packing and unpacking it, and half of the disk space.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use dunlin_state::model::NodeId;
use dunlin_storage::Snapshot;

/// Identifies a copy. With the leader in it, no node can reach the inbox of another's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CopyKey {
    pub(super) leader: NodeId,
    pub(super) number: u64,
}

#[derive(Default)]
pub(crate) struct Inboxes(Mutex<BTreeMap<CopyKey, Weak<Inbox>>>);

/// Its snapshots are deleted when the receiver ends.
pub(super) struct Inbox {
    /// Directories of the archive.
    wanted: BTreeSet<String>,
    snapshots: Mutex<BTreeMap<String, Snapshot>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Inboxes {
    pub(super) fn open(&self, key: CopyKey, wanted: BTreeSet<String>) -> Arc<Inbox> {
        let inbox = Arc::new(Inbox {
            wanted,
            snapshots: Mutex::default(),
        });
        let mut all = lock(&self.0);
        all.retain(|_, other| other.strong_count() > 0);
        all.insert(key, Arc::downgrade(&inbox));
        inbox
    }

    pub(super) fn find(&self, key: CopyKey) -> Option<Arc<Inbox>> {
        lock(&self.0).get(&key)?.upgrade()
    }
}

impl Inbox {
    pub(super) fn wants(&self, directory: &str) -> bool {
        self.wanted.contains(directory)
    }

    pub(super) fn put(&self, directory: &str, snapshot: Snapshot) {
        lock(&self.snapshots).insert(directory.to_owned(), snapshot);
    }

    pub(super) fn take(&self, directory: &str) -> Option<Snapshot> {
        lock(&self.snapshots).remove(directory)
    }
}
