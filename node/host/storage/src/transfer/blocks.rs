//! Compares the content of a file with the hashes of its copy's blocks.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Mutex;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::{BLOCK, Sum, sum};
use crate::snapshot::Round;

/// Blocks that are read at once. They fit into a processor's cache.
const PIECE: usize = 32;
/// Fewer blocks are not worth further threads.
const MANY_BLOCKS: usize = 512;
/// More threads would only wait for the memory or the disk.
const MAX_THREADS: usize = 8;
/// Direct reads need buffers and lengths that are multiples of this.
pub(super) const PAGE: usize = 4_096;

/// The blocks that are not holes, in order.
pub(super) type Hashes = [(u64, Sum)];

/// The first `size` bytes of a file. The copy gets that size even if the file shrinks meanwhile, so that it keeps every
/// block whose hash is remembered.
#[derive(Clone, Copy)]
pub(super) struct Content<'a> {
    pub(super) file: &'a File,
    pub(super) size: u64,
    pub(super) round: &'a Round,
}

pub(super) struct Buffer(Vec<u8>);

impl Default for Buffer {
    fn default() -> Self {
        Self(vec![0; PIECE * BLOCK + PAGE])
    }
}

impl Content<'_> {
    /// Reads up to one piece of these blocks, and less at the end of the file.
    fn read(self, blocks: Range<u64>, buffer: &mut Buffer) -> io::Result<&[u8]> {
        self.round.check()?;
        let at = blocks.start * BLOCK as u64;
        let wanted = (blocks.end - blocks.start).min(PIECE as u64) * BLOCK as u64;
        let wanted = wanted.min(self.size.saturating_sub(at)) as usize;
        let aligned = buffer.0.as_ptr().align_offset(PAGE);
        let buffer = &mut buffer.0[aligned..][..wanted.next_multiple_of(PAGE)];
        let mut filled = 0;
        while filled < wanted {
            match self.file.read_at(&mut buffer[filled..], at + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // A direct read has met the end of the file.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput && filled > 0 => break,
                Err(error) => return Err(error),
            }
        }
        Ok(&buffer[..filled.min(wanted)])
    }

    /// The first block with data from this one on. `None` if only a hole remains, or nothing.
    fn next_data(self, block: u64) -> io::Result<Option<u64>> {
        match seek(self.file, SeekFrom::Data(block * BLOCK as u64)) {
            Ok(found) => Ok(Some(found / BLOCK as u64)),
            Err(Errno::NXIO) => Ok(None),
            // This file system does not report holes.
            Err(Errno::INVAL) => Ok(Some(block)),
            Err(error) => Err(error.into()),
        }
    }

    /// Finds, on several threads, the ranges of blocks that still have their hashes. It leaves a small file to
    /// [`Self::compare`].
    pub(super) fn verify(self, known: &Hashes) -> io::Result<Vec<Range<u64>>> {
        if known.len() < MANY_BLOCKS {
            return Ok(Vec::new());
        }
        let runs = known.chunk_by(|one, next| one.0 + 1 == next.0);
        let pieces = Mutex::new(runs.flat_map(|run| run.chunks(PIECE)));
        let next = || pieces.lock().ok()?.next();
        let work = || {
            let (mut buffer, mut same) = (Buffer::default(), Vec::new());
            while let Some(piece @ [(first, _), ..]) = next() {
                let bytes = self.read(*first..first + piece.len() as u64, &mut buffer)?;
                let blocks = piece.iter().zip(bytes.chunks(BLOCK));
                let equal = blocks.filter(|((_, known), bytes)| *known == sum(bytes));
                same.extend(equal.map(|((block, _), _)| *block));
            }
            io::Result::Ok(same)
        };
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let mut same = std::thread::scope(|scope| {
            let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, work).ok();
            let others = Vec::from_iter((1..threads.min(MAX_THREADS)).filter_map(spawn));
            let mut same = work()?;
            for other in others {
                same.extend(
                    other
                        .join()
                        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?,
                );
            }
            io::Result::Ok(same)
        })?;
        same.sort();
        let runs = same.chunk_by(|one, next| one + 1 == *next);
        Ok(runs.map(|run| run[0]..run[0] + run.len() as u64).collect())
    }

    /// Reads all blocks outside the sorted ranges `same`, and passes on those that differ from `known`, a hole without
    /// bytes. Returns the present hashes.
    pub(super) fn compare(
        self,
        mut known: &Hashes,
        same: &[Range<u64>],
        buffer: &mut Buffer,
        differs: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<Box<Hashes>> {
        let mut found = Vec::with_capacity(known.len());
        let mut before = |block: u64| {
            let earlier;
            (earlier, known) = known.split_at(known.iter().take_while(|old| old.0 < block).count());
            earlier
        };
        let (mut next, end) = (0, self.size.div_ceil(BLOCK as u64));
        for skipped in same.iter().chain([&(u64::MAX..u64::MAX)]) {
            let until = skipped.start.min(end);
            while next < until
                && let Some(first) = self.next_data(next)?.filter(|first| *first < until)
            {
                let piece = self.read(first..until, buffer)?;
                for (block, bytes) in (first..).zip(piece.chunks(BLOCK)) {
                    if is_zero(bytes) {
                        continue;
                    }
                    before(block)
                        .iter()
                        .try_for_each(|(hole, _)| differs(*hole, &[]))?;
                    let now = (block, sum(bytes));
                    if before(block + 1) != [now] {
                        differs(block, bytes)?;
                    }
                    found.push(now);
                }
                next = first + PIECE as u64;
            }
            before(skipped.start)
                .iter()
                .try_for_each(|(hole, _)| differs(*hole, &[]))?;
            found.extend_from_slice(before(skipped.end));
            next = skipped.end;
        }
        Ok(found.into())
    }
}

fn is_zero(block: &[u8]) -> bool {
    /// Comparing with this block is faster than checking each byte.
    static ZEROS: [u8; BLOCK] = [0; BLOCK];
    block == &ZEROS[..block.len()]
}
