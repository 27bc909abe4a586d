//! Knows which blocks of a file cannot have changed, from the writes that its disk has completed.
//!
//! A block counts as unchanged only with proof: it lies at the same place of the disk as when it was last read, and no
//! write has reached that place since. All other blocks are read. The order matters: flush the file, collect the writes,
//! ask where the file lies, then read it.

mod extents;
#[cfg(test)]
mod tests;
mod trace;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags, fcntl_setfl, openat, statx};
use thiserror::Error;

use self::extents::{Extent, extents, flush};
use self::trace::Trace;
use super::BLOCK;
use super::blocks::PAGE;

/// Smaller files are read whole.
const LEAST_SIZE: u64 = 1 << 20;
/// Maximum number of written pages that are remembered: 4 GiB in two scans, which take about 30 MB.
const MAX_PAGES: usize = 1 << 20;
/// Time for a direct write whose data an audit has seen to complete.
const IN_FLIGHT: Duration = Duration::from_millis(500);

/// The reason why changed blocks are not tracked.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Untracked {
    #[error("{0}")]
    Unavailable(String),
    /// The copy was wrong until this scan.
    #[error("an audit has found a write that the tracker had missed")]
    Missed,
}

/// Where a file lay on its disk when it was read.
#[derive(Debug, Clone)]
pub(super) struct Layout {
    extents: Vec<Extent>,
    size: u64,
    /// See [`Tracker::epoch`].
    epoch: u64,
    /// The last collection of writes before the reading.
    collection: u64,
}

#[derive(Debug, Default)]
pub(super) struct Tracker {
    /// It starts with the first large file.
    trace: Option<Result<Trace, Untracked>>,
    /// Names a period in which no write was lost.
    epoch: u64,
    collection: u64,
    /// The last collection before the previous scan began.
    previous_round: u64,
    /// The pages of the file system's device that were written, each with the collection that last had it.
    written: BTreeMap<u64, u64>,
}

impl Tracker {
    pub(super) fn fault(&self) -> Option<&Untracked> {
        self.trace.as_ref()?.as_ref().err()
    }

    /// Forgets the writes from before the previous scan, which has read every file that they had changed.
    pub(super) fn begin_round(&mut self) {
        let previous = std::mem::replace(&mut self.previous_round, self.collection);
        self.written.retain(|_, collection| *collection > previous);
        self.collect();
    }

    /// Must come before a file is read. `None` if the file cannot be tracked.
    pub(super) fn locate(&mut self, root: &File, file: &File, size: u64) -> Option<Box<Layout>> {
        if size < LEAST_SIZE {
            return None;
        }
        if self.trace.is_none() {
            match self.start(root) {
                Ok(()) => tracing::info!("changed blocks of a volume are tracked"),
                Err(error) => {
                    tracing::warn!("'track_blocks' has no effect: {error}");
                    self.trace = Some(Err(Untracked::Unavailable(error.to_string())));
                }
            }
        }
        let device = self.trace.as_ref()?.as_ref().ok()?.device;
        if file.metadata().ok()?.dev() != device || !is_read_directly(file) {
            return None;
        }
        flush(file).ok()?;
        self.collect();
        Some(Box::new(Layout {
            extents: extents(file).ok()?,
            size,
            epoch: self.epoch,
            collection: self.collection,
        }))
    }

    /// Starts the trace, and checks that it shows a write of its own at the place where the file system has put it.
    fn start(&mut self, root: &File) -> io::Result<()> {
        self.trace = Some(Ok(Trace::start(root.metadata()?.dev())?));
        self.begin_epoch();
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let probe = File::from(openat(root, c".", flags, Mode::RUSR)?);
        probe.write_all_at(&[1; BLOCK], 0)?;
        flush(&probe)?;
        self.collect();
        let place = extents(&probe)
            .unwrap_or_default()
            .first()
            .map(|first| first.physical / PAGE as u64);
        match is_read_directly(&probe) && place.is_some_and(|page| self.written.contains_key(&page))
        {
            true => Ok(()),
            false => Err(io::Error::other(
                "it needs Linux 6.1, and ext4 or XFS directly on a disk or partition",
            )),
        }
    }

    fn begin_epoch(&mut self) {
        /// A layout can outlive its tracker, so no two share an epoch.
        static NEXT: AtomicU64 = AtomicU64::new(1);
        self.epoch = NEXT.fetch_add(1, Ordering::Relaxed);
        self.written.clear();
    }

    fn collect(&mut self) {
        let Some(Ok(trace)) = &mut self.trace else {
            return;
        };
        self.collection += 1;
        let drained = trace.drain(|bytes| {
            let pages = bytes.start / PAGE as u64..bytes.end.div_ceil(PAGE as u64);
            let room = MAX_PAGES.saturating_sub(self.written.len());
            self.written
                .extend(pages.take(room).map(|page| (page, self.collection)));
        });
        if drained.is_err() || self.written.len() >= MAX_PAGES {
            tracing::debug!(
                ?drained,
                "writes may be missing, so changed files are read in full"
            );
            self.begin_epoch();
        }
    }

    /// The sorted ranges of blocks that cannot have changed between two layouts. `None` if writes may be missing.
    pub(super) fn unwritten(&self, before: &Layout, now: &Layout) -> Option<Vec<Range<u64>>> {
        if before.epoch != self.epoch {
            return None;
        }
        let (size, mut same) = (before.size.min(now.size), Vec::<Range<u64>>::new());
        let mut keep = |bytes: Range<u64>| match same.last_mut() {
            _ if bytes.is_empty() => {}
            Some(last) if last.end == bytes.start => last.end = bytes.end,
            _ => same.push(bytes),
        };
        for extent in &now.extents {
            let first = before
                .extents
                .partition_point(|old| old.bytes.end <= extent.bytes.start);
            let old = before.extents[first..]
                .iter()
                .take_while(|old| old.bytes.start < extent.bytes.end);
            for old in old.filter(|old| old.shift() == extent.shift()) {
                let mut from = old.bytes.start.max(extent.bytes.start);
                let end = old.bytes.end.min(extent.bytes.end).min(size).max(from);
                let [first, last] =
                    [from, end].map(|at| at.wrapping_add(extent.shift()) / PAGE as u64);
                let pages = self.written.range(first..=last.max(first));
                for (page, _) in pages.filter(|(_, collection)| **collection > before.collection) {
                    // The first page may begin before the extent.
                    let (start, base) = (page * PAGE as u64, from.wrapping_add(extent.shift()));
                    keep(from..(from + start.saturating_sub(base)).min(end));
                    from += (start + PAGE as u64).saturating_sub(base);
                }
                keep(from..end);
            }
        }
        let blocks = same
            .iter()
            .map(|bytes| bytes.start.div_ceil(BLOCK as u64)..bytes.end / BLOCK as u64);
        Some(blocks.filter(|blocks| !blocks.is_empty()).collect())
    }

    /// Ends the tracking if a block has changed since the layout before this one, and no write explains that by now.
    pub(super) fn audit(&mut self, root: &File, file: &File, read: &Layout, changed: &[u64]) {
        if changed.is_empty() {
            return;
        }
        std::thread::sleep(IN_FLIGHT);
        let size = file.metadata().map_or(0, |found| found.len());
        let now = self.locate(root, file, size);
        let unwritten = now
            .and_then(|now| self.unwritten(read, &now))
            .unwrap_or_default();
        if changed.iter().any(|block| Self::covers(&unwritten, *block)) {
            self.trace = Some(Err(Untracked::Missed));
            self.begin_epoch();
        }
    }

    pub(super) fn covers(ranges: &[Range<u64>], block: u64) -> bool {
        let index = ranges.partition_point(|range| range.end <= block);
        ranges
            .get(index)
            .is_some_and(|range| range.contains(&block))
    }

    /// The cache can still have old data just after a direct write has completed.
    pub(super) fn bypass_cache(file: &File) -> bool {
        fcntl_setfl(file, OFlags::DIRECT).is_ok()
    }
}

/// Whether the file supports direct reads. One that does not may get its data by way of a journal.
fn is_read_directly(file: &File) -> bool {
    let found = statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN);
    found.is_ok_and(|found| (1..=PAGE as u32).contains(&found.stx_dio_offset_align))
}
