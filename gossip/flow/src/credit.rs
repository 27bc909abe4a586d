//! The sending side of a stream.

use std::sync::Arc;
use std::task::{Context, Poll};

use crate::ledger::Entry;

/// Says how much a stream's writer may write.
#[derive(Debug)]
pub struct Credit {
    entry: Arc<Entry>,
    written: u64,
}

impl Credit {
    pub(crate) fn new(entry: Arc<Entry>) -> Self {
        Self { entry, written: 0 }
    }

    /// Waits until at least one byte may be written, and returns how many. The wait also ends when the reader or the
    /// connection is gone, so that the next write can fail.
    pub fn poll_room(&self, cx: &mut Context<'_>) -> Poll<usize> {
        if let room @ 1.. = self.room() {
            return Poll::Ready(room);
        }
        self.entry.account.writer.register(cx.waker());
        match self.room() {
            0 => Poll::Pending,
            room => Poll::Ready(room),
        }
    }

    pub fn spend(&mut self, count: usize) {
        self.written += count as u64;
    }

    fn room(&self) -> usize {
        let room = self.entry.write_limit().saturating_sub(self.written);
        usize::try_from(room).unwrap_or(usize::MAX)
    }
}
