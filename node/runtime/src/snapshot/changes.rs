//! Whether a file may have changed since it was read.
//!
//! Its times say so, by the nanosecond, but for three gaps. Two writes within a tick of the clock leave the same
//! time, and a large write sets it before the data arrives; so what changed shortly before it was read counts as
//! changed. A program that writes through memory sets the time only with its first write to a clean page; so all
//! pages are written out before a file is read. And some file systems do not tell at all.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rustix::fs::{Statx, fstatfs, syncfs};

/// A file that changed so shortly before it was read is read again. More than a tick of any file system's clock, and
/// than a write takes on a busy disk.
const UNSETTLED: Duration = Duration::from_secs(2);

/// When the times of a file tell that a program has written through memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// With the first write after the page was last written out.
    AtOnce,
    /// When the page is written out.
    WhenSynced,
    /// Not for sure: all content has to be compared.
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

/// Whether the times of files tell of all changes, once their file system is synced.
///
/// # Errors
/// When the directory cannot be opened.
pub fn times_are_reliable(directory: &Path) -> io::Result<bool> {
    Ok(Evidence::of(&File::open(directory)?)? != Evidence::Never)
}

/// What tells one state of a file from another.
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
}

/// One look at all files.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Look {
    /// What has changed before can be told from what changes after.
    settled: i64,
    compares_all: bool,
}

impl Look {
    /// Begins one, of files that are written to or of `frozen` ones.
    pub(crate) fn begin(directory: &File, evidence: Evidence, frozen: bool) -> io::Result<Self> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let before = now.unwrap_or_default().saturating_sub(UNSETTLED);
        if !frozen || evidence == Evidence::WhenSynced {
            syncfs(directory)?;
        }
        Ok(Self {
            settled: i64::try_from(before.as_secs()).unwrap_or(0),
            compares_all: frozen && evidence == Evidence::Never,
        })
    }

    /// Whether a file that is read now, with these times, is known to have changed when they do.
    pub(crate) fn is_settled(&self, stamp: &Stamp) -> bool {
        stamp.modified.0.max(stamp.changed.0) < self.settled
    }

    /// Whether a file has the content with which it was read.
    pub(crate) fn is_same(&self, known: Option<(Stamp, bool)>, now: &Stamp) -> bool {
        !self.compares_all && known.is_some_and(|(stamp, settled)| settled && stamp == *now)
    }
}
