//! The versions of HTTP that a replica is known to speak.

use std::sync::atomic::{AtomicU8, Ordering};

#[derive(Debug, Default)]
pub(crate) struct HttpVersions {
    pub(crate) one: Support,
    pub(crate) two: Support,
}

/// Whether a replica speaks a version. Every request reads it, so it takes no lock.
#[derive(Debug, Default)]
pub(crate) struct Support(AtomicU8);

const UNKNOWN: u8 = 0;
const YES: u8 = 1;
const NO: u8 = 2;

impl HttpVersions {
    pub(crate) fn forget(&self) {
        self.one.0.store(UNKNOWN, Ordering::Relaxed);
        self.two.0.store(UNKNOWN, Ordering::Relaxed);
    }
}

impl Support {
    pub(crate) fn get(&self) -> Option<bool> {
        let state = self.0.load(Ordering::Relaxed);
        (state != UNKNOWN).then_some(state == YES)
    }

    pub(crate) fn set(&self, speaks: bool) {
        // A write at each answer would take the cache line from the other threads.
        if self.get() != Some(speaks) {
            let state = if speaks { YES } else { NO };
            self.0.store(state, Ordering::Relaxed);
        }
    }
}
