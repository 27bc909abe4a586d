//! Checks for disk space to copy a directory that programs keep writing to.

use std::fs::{self, DirEntry, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{fstatvfs, ioctl_ficlone};

const MIB: u64 = 1 << 20;

/// Bytes that are kept free for other writers to this disk, beside a small copy and beside a large one.
const LEAST_RESERVE: u64 = 64 * MIB;
const RESERVE: u64 = 256 * MIB;

fn reserve(bytes: u64) -> u64 {
    bytes.clamp(LEAST_RESERVE, RESERVE)
}

/// The free bytes that a copy of this size needs.
pub(crate) fn needed(bytes: u64) -> u64 {
    bytes.saturating_add(reserve(bytes))
}

/// Fails if a copy that has written these bytes has used up the reserve.
pub(crate) fn check_reserve(file: &File, written: u64) -> io::Result<()> {
    let found = fstatvfs(file)?;
    match found.f_bavail.saturating_mul(found.f_frsize) < reserve(written) {
        true => Err(no_room(written)),
        false => Ok(()),
    }
}

/// Checks for space for a copy in the directory `to`, which is empty and is left empty.
pub(crate) fn check_room(from: &Path, to: &Path) -> io::Result<()> {
    let bytes = (!shares(to)?).then(|| disk_usage(from));
    match bytes.filter(|bytes| !fits(to, *bytes)) {
        Some(bytes) => Err(no_room(bytes)),
        None => Ok(()),
    }
}

fn no_room(bytes: u64) -> io::Error {
    let text = format!(
        "the disk has no room for a copy of the volume, which is needed while it is written to, and for {} MiB beside it",
        reserve(bytes) / MIB
    );
    io::Error::new(io::ErrorKind::StorageFull, text)
}

/// Number of bytes written between checks of the free disk space.
pub(crate) const LOOK_EVERY: u64 = 16 * MIB;

/// A file that accepts writes only while enough disk space remains for other writers.
pub(crate) struct Guarded<'a> {
    file: &'a File,
    written: u64,
    next_look: u64,
}

impl<'a> Guarded<'a> {
    pub(crate) fn new(file: &'a File) -> Self {
        Self {
            file,
            written: 0,
            next_look: 0,
        }
    }
}

impl Write for Guarded<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.written >= self.next_look {
            check_reserve(self.file, self.written)?;
            self.next_look = self.written + LOOK_EVERY;
        }
        let count = self.file.write(bytes)?;
        self.written += count as u64;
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

/// Whether snapshots below `root` can share the blocks of their originals.
pub(crate) fn can_share(root: &Path) -> bool {
    let shared = crate::archive::scratch(root).and_then(|probe| {
        let shares = shares(&probe);
        crate::archive::discard(&probe).and(shares)
    });
    shared.unwrap_or(false)
}

/// The disk usage of a directory in bytes.
pub fn disk_usage(directory: &Path) -> u64 {
    let mut used = 0_u64;
    visit_files(directory, |_, found| {
        used = used.saturating_add(found.blocks().saturating_mul(512));
    });
    used
}

/// Entries that are unreadable or disappear are skipped, and the copy reports any errors.
pub(crate) fn visit_files(directory: &Path, mut visit: impl FnMut(&DirEntry, &Metadata)) {
    let mut left = vec![directory.to_owned()];
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(found) if found.is_dir() => left.push(entry.path()),
                Ok(found) => visit(&entry, &found),
                Err(_gone) => {}
            }
        }
    }
}

fn free(directory: &Path) -> u64 {
    rustix::fs::statvfs(directory)
        .map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Whether the disk of a directory can take these bytes, which may be a part of more, and keep its whole reserve.
pub fn has_room(directory: &Path, bytes: u64) -> bool {
    bytes.saturating_add(RESERVE) <= free(directory)
}

/// Whether the disk of a directory can take a whole copy of this size.
pub(crate) fn fits(directory: &Path, bytes: u64) -> bool {
    needed(bytes) <= free(directory)
}

/// Whether the disk of the volumes has room for standby copies as large as these folders and files; blocking.
pub fn copies_fit(root: &Path, data: &[PathBuf]) -> bool {
    let sizes = data.iter().map(|path| match fs::metadata(path) {
        Ok(found) if found.is_file() => found.len(),
        _ => disk_usage(path),
    });
    fits(root, sizes.fold(0, u64::saturating_add))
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
    // Walking the files takes longest.
    fits(root, directories.iter().map(of_disk).sum())
        || can_share(root)
        || fits(
            root,
            directories
                .iter()
                .map(|directory| disk_usage(directory))
                .sum(),
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_grows_with_the_copy() {
        let needs = [1, 100, 1_000].map(|size| needed(size * MIB) / MIB);
        assert_eq!(needs, [65, 200, 1_256]);
        assert_eq!(needed(u64::MAX), u64::MAX);
    }
}
