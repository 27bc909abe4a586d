//! Detects whether a file may have changed since it was read.
//!
//! Its nanosecond timestamps show that, with three exceptions. First, two writes within one clock tick leave the same
//! time, and a large write sets the time before the data arrives, so a file that changed shortly before it was read
//! counts as changed. Second, a write through a memory mapping sets the time only on the first write to a clean page,
//! so a timestamp counts only if all pages were flushed after it. Third, some file systems do not update the time for such writes at
//! all.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rustix::fs::{Statx, fstatfs, syncfs};

/// A file that changed within this time before it was read is read again. This exceeds a tick of any file system's
/// clock, and the duration of a write on a busy disk.
const UNSETTLED: Duration = Duration::from_secs(2);

/// When a file's timestamps reflect a write through a memory mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// On the first write after the page was last flushed.
    AtOnce,
    /// When the page is flushed.
    WhenSynced,
    /// Not reliably, so all content must be compared.
    Never,
}

impl Evidence {
    pub(crate) fn of(directory: &File) -> io::Result<Self> {
        Ok(match i128::from(fstatfs(directory)?.f_type) & 0xffff_ffff {
            // ext4, XFS, Btrfs, F2FS
            0xef53 | 0x5846_5342 | 0x9123_683e | 0xf2f5_2010 => Self::AtOnce,
            // ZFS, bcachefs, overlays
            0x2fc1_2fc1 | 0xca45_1a4e | 0x794c_7630 => Self::WhenSynced,
            _ => Self::Never,
        })
    }
}

/// Whether file timestamps reflect all changes, once the file system is synced.
///
/// # Errors
/// When the directory cannot be opened.
pub fn times_are_reliable(directory: &Path) -> io::Result<bool> {
    Ok(Evidence::of(&File::open(directory)?)? != Evidence::Never)
}

/// The metadata that distinguishes one state of a file from another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) inode: u64,
    size: u64,
    /// Seconds and nanoseconds.
    modified: (i64, u32),
    changed: (i64, u32),
}

impl Stamp {
    pub(crate) fn new(stat: &Statx) -> Self {
        Self {
            inode: stat.stx_ino,
            size: stat.stx_size,
            modified: (stat.stx_mtime.tv_sec, stat.stx_mtime.tv_nsec),
            changed: (stat.stx_ctime.tv_sec, stat.stx_ctime.tv_nsec),
        }
    }

    /// The stamp as numbers, for storing it.
    pub(crate) fn to_words(self) -> [u64; 6] {
        let (modified, changed) = (self.modified, self.changed);
        [
            self.inode,
            self.size,
            modified.0.cast_unsigned(),
            modified.1.into(),
            changed.0.cast_unsigned(),
            changed.1.into(),
        ]
    }

    pub(crate) fn from_words(words: [u64; 6]) -> Option<Self> {
        let time = |at: usize| Some((words[at].cast_signed(), words[at + 1].try_into().ok()?));
        Some(Self {
            inode: words[0],
            size: words[1],
            modified: time(2)?,
            changed: time(4)?,
        })
    }

    /// Whether the file has changed so recently that a pause would have to read it again.
    pub(crate) fn is_recent(&self) -> bool {
        self.changed.0 >= settled_now()
    }

    /// Whether the last change certainly happened before this time, in milliseconds since the Unix epoch.
    pub(crate) fn is_before(&self, wall: u64) -> bool {
        let (seconds, nanoseconds) = self.changed;
        // Timestamps lag by up to a tick of the kernel's clock, and some file systems store whole seconds.
        let lag = if nanoseconds == 0 { 1_020 } else { 20 };
        let changed = i128::from(seconds) * 1_000 + i128::from(nanoseconds / 1_000_000);
        changed + lag < i128::from(wall)
    }
}

/// What the timestamps of one directory's files can prove.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Look {
    pub(crate) evidence: Evidence,
    /// Changes before this second can be distinguished from later changes.
    settled: i64,
    /// Whether the scan must flush before it reads a file.
    must_flush: bool,
    compares_all: bool,
}

impl Look {
    /// Begins a scan after an `earlier` one. `frozen` says whether the programs that write the files are frozen; they
    /// do not wait for a flush unless the timestamps need it.
    pub(crate) fn begin(directory: &File, earlier: Option<Self>, frozen: bool) -> io::Result<Self> {
        let evidence = Evidence::of(directory)?;
        let mut look = Self {
            evidence,
            // A clock that was set back gives new writes earlier times.
            settled: earlier.map_or(0, |earlier| earlier.settled.min(settled_now())),
            must_flush: !frozen || evidence == Evidence::WhenSynced,
            compares_all: frozen && evidence == Evidence::Never,
        };
        if evidence == Evidence::WhenSynced {
            look.prepare_reading(directory)?;
        }
        Ok(look)
    }

    /// Must come before a file's stamp is taken and the file is read. A scan that reads nothing thus writes nothing.
    pub(crate) fn prepare_reading(&mut self, directory: &File) -> io::Result<()> {
        if std::mem::take(&mut self.must_flush) {
            self.settled = settled_now();
            syncfs(directory)?;
        }
        Ok(())
    }

    /// Whether any later change to a file with these timestamps is certain to change them.
    pub(crate) fn is_settled(&self, stamp: &Stamp) -> bool {
        stamp.modified.0.max(stamp.changed.0) < self.settled
    }

    /// Whether a file is unchanged since it was read.
    pub(crate) fn is_same(&self, known: Option<(Stamp, bool)>, now: &Stamp) -> bool {
        !self.compares_all && known.is_some_and(|(stamp, settled)| settled && stamp == *now)
    }
}

fn settled_now() -> i64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(now.saturating_sub(UNSETTLED).as_secs()).unwrap_or(0)
}
