//! Estimates what a snapshot would cost, without pausing anything.

use std::fs::File;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::blocks::Content;
use super::{BLOCK, Sum};
use crate::snapshot::{Round, Writing, can_share, fits, visit_files};

/// A file that has changed within this time is likely to change again just before a pause.
const BUSY: Duration = Duration::from_secs(30);
/// Bytes of the largest such file that are read to measure the speed.
const SAMPLE: u64 = 64 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forecast {
    pub pause: Duration,
    /// Whether the disk would still have room if the data grew by a quarter.
    pub has_room: bool,
}

/// The cost of one snapshot of these directories below `root`; blocking.
pub fn forecast(root: &Path, directories: &[PathBuf]) -> Forecast {
    let ((bytes, busy, largest), examining) = when_cached(|| {
        let (mut bytes, mut busy, mut largest) = (0_u64, 0_u64, (0, PathBuf::new()));
        for directory in directories {
            visit_files(directory, |entry, found| {
                let size = found.blocks().saturating_mul(512);
                bytes = bytes.saturating_add(size);
                if found
                    .modified()
                    .is_ok_and(|at| at.elapsed().unwrap_or_default() < BUSY)
                {
                    busy = busy.saturating_add(size);
                    largest = std::mem::take(&mut largest).max((size, entry.path()));
                }
            });
        }
        (bytes, busy, largest)
    });
    let has_room = fits(root, bytes.saturating_add(bytes / 4));
    if has_room && busy < SAMPLE || can_share(root) {
        return Forecast {
            pause: examining,
            has_room: true,
        };
    }
    let sample = largest.0.clamp(1, SAMPLE);
    let (_, reading) = when_cached(|| read(&largest.1, sample));
    let pause = examining + reading.mul_f64(busy as f64 / sample as f64);
    Forecast { pause, has_room }
}

/// Times a second run, since the rounds before a pause fill the kernel's caches too.
fn when_cached<T>(run: impl Fn() -> T) -> (T, Duration) {
    run();
    let begun = Instant::now();
    (run(), begun.elapsed())
}

/// Reads the beginning of a file as a pause would.
fn read(path: &Path, size: u64) -> Option<()> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = &File::options()
        .read(true)
        .custom_flags(flags)
        .open(path)
        .ok()?;
    let round = &Round::new(Writing::GoesOn, &[]);
    let known = Vec::from_iter((0..SAMPLE / BLOCK as u64).map(|block| (block, Sum::default())));
    Content { file, size, round }.verify(&known).ok().map(drop)
}
