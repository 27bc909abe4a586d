use std::io::BufRead as _;

use super::*;

/// Faults for the judge of copies.
impl Tracker {
    pub(in crate::transfer) fn is_running(&self) -> bool {
        matches!(self.trace, Some(Ok(_)))
    }

    /// Loses the writes in the ring without a mark, so that only the disk's counter shows the loss.
    pub(in crate::transfer) fn lose_writes(&mut self) {
        if let Some(Ok(trace)) = &mut self.trace {
            (&mut trace.pipe)
                .lines()
                .map_while(Result::ok)
                .for_each(drop);
        }
    }

    /// Loses the writes after they were counted, which no self-check can notice.
    pub(in crate::transfer) fn overlook_writes(&mut self) {
        self.collect();
        self.written.clear();
    }
}

/// Extents as first block, length in blocks and first block on the device.
fn layout(extents: &[(u64, u64, u64)], size: u64) -> Layout {
    let block = BLOCK as u64;
    let extents = extents.iter().map(|(first, length, physical)| Extent {
        bytes: first * block..(first + length) * block,
        physical: physical * block,
    });
    Layout {
        extents: extents.collect(),
        size,
        epoch: 0,
        collection: 5,
    }
}

#[test]
fn only_whole_blocks_that_stayed_in_place_and_were_not_written_are_skipped() {
    let (block, pages) = (BLOCK as u64, (BLOCK / PAGE) as u64);
    let before = layout(&[(0, 10, 100), (20, 10, 50), (30, 5, 200)], 35 * block - 1);
    let mut tracker = Tracker::default();
    let same = |tracker: &Tracker, now| tracker.unwritten(&before, &layout(now, 40 * block));
    let grown = [(0, 10, 100), (20, 10, 50), (30, 10, 200)];
    assert_eq!(same(&tracker, &grown), Some(vec![0..10, 20..34]));
    let moved = [(0, 4, 100), (6, 4, 106), (20, 10, 70)];
    assert_eq!(same(&tracker, &moved), Some(vec![0..4, 6..10]));

    let writes = [
        (103 * pages + 1, 6),
        (104 * pages, 5),
        (110 * pages, 6),
        (50 * pages, 7),
    ];
    tracker.written.extend(writes);
    assert_eq!(same(&tracker, &grown), Some(vec![0..3, 4..10, 21..34]));
    tracker.begin_epoch();
    assert_eq!(same(&tracker, &grown), None);
}
