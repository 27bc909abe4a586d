//! Checks for disk space to copy a directory that programs keep writing to.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{fstatvfs, ioctl_ficlone};

/// Bytes that are kept free for other writers to this disk.
pub(crate) const RESERVE: u64 = 256 << 20;

const MIB: u64 = 1 << 20;

pub(super) struct FreeSpace {
    /// Whether files can share blocks (reflinks), so that a copy takes no space.
    pub(super) shares: bool,
}

impl FreeSpace {
    /// Checks for space in the directory `to`, which is empty and is left empty.
    pub(super) fn find(from: &Path, to: &Path) -> io::Result<Self> {
        let shares = shares(to)?;
        let found = fstatvfs(File::open(to)?)?;
        let free = found.f_bavail.saturating_mul(found.f_frsize);
        if !shares && disk_usage(from).saturating_add(RESERVE) > free {
            return Err(no_room());
        }
        Ok(Self { shares })
    }
}

pub(crate) fn no_room() -> io::Error {
    let text = format!(
        "the disk has no room for a copy of the volume, which is needed while it is written to, and for {} MiB beside it",
        RESERVE / MIB
    );
    io::Error::new(io::ErrorKind::StorageFull, text)
}

/// Number of bytes written between checks of the free disk space.
const LOOK_EVERY: u64 = 64 * MIB;

/// A file that accepts writes only while enough disk space remains for other writers.
pub(crate) struct Guarded<'a> {
    file: &'a File,
    unwatched: u64,
}

impl<'a> Guarded<'a> {
    pub(crate) fn new(file: &'a File) -> Self {
        let unwatched = 0;
        Self { file, unwatched }
    }
}

impl Write for Guarded<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unwatched == 0 {
            let found = fstatvfs(self.file)?;
            if found.f_bavail.saturating_mul(found.f_frsize) < RESERVE {
                return Err(no_room());
            }
            self.unwatched = LOOK_EVERY;
        }
        let count = self.file.write(bytes)?;
        self.unwatched = self.unwatched.saturating_sub(count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Whether this file system supports reflinks, as Btrfs, XFS and some others do.
fn shares(directory: &Path) -> io::Result<bool> {
    let paths = ["one", "two"].map(|name| directory.join(name));
    let create = |path: &Path| {
        File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(path)
    };
    let (one, two) = (create(&paths[0])?, create(&paths[1])?);
    one.write_all_at(b"shared", 0)?;
    let shares = ioctl_ficlone(&two, &one).is_ok();
    for path in paths {
        fs::remove_file(path)?;
    }
    Ok(shares)
}

/// The disk usage of a directory in bytes. Entries that are unreadable or disappear are skipped, and the copy reports
/// any errors.
pub fn disk_usage(directory: &Path) -> u64 {
    let (mut left, mut used) = (vec![directory.to_owned()], 0_u64);
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(found) if found.is_dir() => left.push(entry.path()),
                Ok(found) => used = used.saturating_add(found.blocks().saturating_mul(512)),
                Err(_gone) => {}
            }
        }
    }
    used
}

/// Whether the disk of a directory can take these bytes and keep its reserve.
pub fn has_room(directory: &Path, bytes: u64) -> bool {
    let free = rustix::fs::statvfs(directory)
        .map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    bytes.saturating_add(RESERVE) <= free
}

/// Whether the disk of the volumes has room for snapshots of these directories at once; blocking.
pub fn snapshots_fit(root: &Path, directories: &[PathBuf]) -> bool {
    let of_disk = |directory: &PathBuf| {
        rustix::fs::statvfs(directory).map_or(0, |disk| {
            disk.f_blocks
                .saturating_sub(disk.f_bfree)
                .saturating_mul(disk.f_frsize)
        })
    };
    let can_share = || {
        let probe = crate::archive::scratch(root)?;
        let shares = shares(&probe);
        crate::archive::discard(&probe).and(shares)
    };
    // Walking the files takes longest.
    has_room(root, directories.iter().map(of_disk).sum())
        || can_share().unwrap_or(false)
        || has_room(
            root,
            directories
                .iter()
                .map(|directory| disk_usage(directory))
                .sum(),
        )
}
