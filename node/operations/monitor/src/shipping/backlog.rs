//! A queue of bounded size that drops its oldest records, and counts them.

use std::collections::VecDeque;

const MAX_BYTES: usize = 4 << 20;
const BATCH_BYTES: usize = 512 << 10;
/// What a record takes beside its text: its fields, and the names in them.
const RECORD_BYTES: usize = 200;

pub(super) struct Backlog<T> {
    records: VecDeque<(T, usize)>,
    bytes: usize,
    pub(super) lost: u64,
}

impl<T> Default for Backlog<T> {
    fn default() -> Self {
        Self {
            records: VecDeque::new(),
            bytes: 0,
            lost: 0,
        }
    }
}

impl<T> Backlog<T> {
    pub(super) fn push(&mut self, text_bytes: usize, record: T) {
        self.bytes += text_bytes + RECORD_BYTES;
        self.records.push_back((record, text_bytes + RECORD_BYTES));
        while self.bytes > MAX_BYTES && self.pop().is_some() {
            self.lost += 1;
        }
    }

    /// The oldest records: a whole batch, halved as often as given, but at least one.
    pub(super) fn take(&mut self, halvings: u32) -> Vec<T> {
        let rest = self.bytes.saturating_sub(BATCH_BYTES >> halvings);
        std::iter::from_fn(|| (self.bytes > rest).then(|| self.pop())?).collect()
    }

    fn pop(&mut self) -> Option<T> {
        let (record, bytes) = self.records.pop_front()?;
        self.bytes -= bytes;
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_record_is_taken_in_order_or_counted() {
        let (mut backlog, mut taken) = (Backlog::default(), Vec::new());
        for number in 0..20_000 {
            backlog.push(number % 3_000, number);
            assert!(backlog.bytes <= MAX_BYTES);
            if number % 5_000 == 0 {
                taken.extend(backlog.take(0));
            }
        }
        while backlog.bytes > 0 {
            taken.extend(backlog.take(10));
        }
        assert!(backlog.lost > 0 && taken.is_sorted() && taken.last() == Some(&19_999));
        assert_eq!(taken.len() as u64 + backlog.lost, 20_000);
    }
}
