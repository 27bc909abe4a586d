//! A bounded cache that keeps upstream answers for their TTL.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Key;
use super::stored::Stored;

/// Most answers in the cache: more than a host's programs ask for in an hour.
const MAX_ENTRIES: usize = 4_096;

const MAX_BYTES: usize = 2 * 1_024 * 1_024;

/// Evicts in FIFO order: a cache of this size is seldom full, and the next query restores a popular entry.
#[derive(Debug, Default)]
pub(super) struct Cache {
    entries: HashMap<Arc<Key>, Entry>,
    /// Keys in insertion order, each with the sequence number of its entry.
    order: VecDeque<(Arc<Key>, u64)>,
    bytes: usize,
    next: u64,
}

#[derive(Debug)]
struct Entry {
    stored: Arc<Stored>,
    since: Instant,
    number: u64,
}

impl Cache {
    /// The answer, if it has not expired, and its age.
    pub(super) fn get(&mut self, key: &Key, now: Instant) -> Option<(&Arc<Stored>, Duration)> {
        let entry = self.entries.get(key)?;
        let age = now.saturating_duration_since(entry.since);
        (age < entry.stored.keep).then_some((&entry.stored, age))
    }

    pub(super) fn put(&mut self, key: Arc<Key>, stored: Arc<Stored>, now: Instant) {
        if !stored.is_kept() {
            return;
        }
        self.remove(&key);
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        self.bytes += size(&key, &stored);
        self.order.push_back((key.clone(), number));
        self.entries.insert(
            key,
            Entry {
                stored,
                since: now,
                number,
            },
        );
        while self.entries.len() > MAX_ENTRIES
            || self.bytes > MAX_BYTES
            || self.order.len() > 2 * MAX_ENTRIES
        {
            let Some((oldest, number)) = self.order.pop_front() else {
                return;
            };
            if self
                .entries
                .get(&oldest)
                .is_some_and(|e| e.number == number)
            {
                self.remove(&oldest);
            }
        }
    }

    fn remove(&mut self, key: &Key) {
        if let Some((key, old)) = self.entries.remove_entry(key) {
            self.bytes = self.bytes.saturating_sub(size(&key, &old.stored));
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }
}

fn size(key: &Key, stored: &Stored) -> usize {
    key.name.len() + stored.size()
}
