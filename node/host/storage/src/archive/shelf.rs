//! Moves directories into and out of place atomically. After a crash or power failure at any point, one complete copy
//! is in place: the old data or the new. At worst there are leftovers to sweep.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{CWD, RenameFlags, renameat_with, syncfs};
use rustix::io::Errno;

/// Holds data that may be deleted after a crash. Starts with a dot, so that no namespace can have this name.
const SCRATCH: &str = ".scratch";
/// Holds data that is being replaced, where the file system cannot exchange two directories.
const REPLACED: &str = ".replaced";
/// Holds the leftovers of an earlier process until they are deleted.
const SWEPT: &str = ".swept";

/// Creates an empty directory on the same file system as the volumes, accessible only to the daemon.
///
/// # Errors
/// When the directory cannot be created.
pub fn scratch(root: &Path) -> io::Result<PathBuf> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let name = format!("{}-{number}", std::process::id());
    let path = root.join(SCRATCH).join(name);
    // An earlier process with the same PID may have left this path.
    discard(&path)?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&path)?;
    Ok(path)
}

/// Syncs the directory's whole file system, which is faster than syncing each file.
///
/// # Errors
/// When some data could not be written.
pub fn sync(directory: &Path) -> io::Result<()> {
    Ok(syncfs(File::open(directory)?)?)
}

/// Moves `new`, which must have been [synced](sync), into a volume's place. Returns the new path of the previous data,
/// which the caller may discard.
///
/// # Errors
/// When the directory cannot be moved. Either the old or the new data is then in place and complete, so the caller must
/// leave `new` for the next start instead of discarding it.
pub fn put_in_place(root: &Path, new: &Path, place: &Path) -> io::Result<Option<PathBuf>> {
    let parent = place.parent().unwrap_or(root);
    fs::create_dir_all(parent)?;
    let old = match renameat_with(CWD, new, CWD, place, RenameFlags::EXCHANGE) {
        Ok(()) => Some(new.to_owned()),
        Err(Errno::NOENT) => {
            fs::rename(new, place)?;
            None
        }
        // Some network file systems, and ZFS before 2.2.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
            replace(root, new, place, |from, to| fs::rename(from, to))?
        }
        Err(error) => return Err(error.into()),
    };
    // Make the rename durable before the old data is deleted.
    for directory in [parent, root] {
        File::open(directory)?.sync_all()?;
    }
    Ok(old)
}

/// Exchanges the directories with two renames. After a crash between them, [`recover`] restores the old data.
fn replace(
    root: &Path,
    new: &Path,
    place: &Path,
    rename: impl Fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<Option<PathBuf>> {
    let old = replaced(root, place)?;
    // Any leftover here is stale: other data has been in place since.
    discard(&old)?;
    fs::create_dir_all(old.parent().unwrap_or(root))?;
    rename(place, &old)?;
    if let Err(error) = rename(new, place) {
        rename(&old, place)?;
        return Err(error);
    }
    Ok(Some(old))
}

/// The path that holds the old data of `place` while it is being replaced.
fn replaced(root: &Path, place: &Path) -> io::Result<PathBuf> {
    let name = place.strip_prefix(root).map_err(io::Error::other)?;
    Ok(root.join(REPLACED).join(name))
}

/// Moves a directory out of the way, if it exists.
///
/// # Errors
/// When the directory cannot be moved. It then stays in place.
pub fn set_aside(root: &Path, place: &Path) -> io::Result<Option<PathBuf>> {
    // The data behind a link belongs to the container engine.
    if place.is_symlink() {
        fs::remove_file(place)?;
    }
    if !fs::exists(place)? {
        return Ok(None);
    }
    // Recovery must not restore older data in place of the removed directory.
    discard(&replaced(root, place)?)?;
    // A directory may be renamed over an empty one.
    let aside = scratch(root)?;
    fs::rename(place, &aside)?;
    Ok(Some(aside))
}

/// Completes operations that a crash interrupted. Called when the daemon starts. The next [`sweep`] deletes the
/// leftovers.
///
/// # Errors
/// When a directory cannot be moved.
pub(crate) fn recover(root: &Path) -> io::Result<()> {
    let replaced = root.join(REPLACED);
    for namespace in list(&replaced)? {
        for old in list(&namespace)? {
            let name = old.strip_prefix(&replaced).map_err(io::Error::other)?;
            let place = root.join(name);
            if !fs::exists(&place)? {
                fs::rename(&old, &place)?;
            }
        }
    }
    for left in [replaced, root.join(SCRATCH)] {
        if fs::exists(&left)? {
            fs::rename(left, unused(&root.join(SWEPT))?)?;
        }
    }
    Ok(())
}

/// Creates `directory` and returns an unused name in it. An interrupted sweep may have left entries there.
fn unused(directory: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(directory)?;
    let mut number = 0;
    loop {
        let path = directory.join(number.to_string());
        if !fs::exists(&path)? {
            return Ok(path);
        }
        number += 1;
    }
}

/// Deletes the leftovers of an earlier process. This may take a long time.
///
/// # Errors
/// When some of them cannot be deleted.
pub(crate) fn sweep(root: &Path) -> io::Result<()> {
    discard(&root.join(SWEPT))
}

/// The entries of a directory. Empty if the directory does not exist.
pub(crate) fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Deletes a directory recursively. Does nothing if it does not exist.
///
/// # Errors
/// When an entry cannot be deleted.
pub fn discard(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use tempfile::TempDir;

    use super::*;

    fn copy(root: &Path, content: &str) -> PathBuf {
        let new = scratch(root).unwrap();
        fs::write(new.join("file"), content).unwrap();
        new
    }

    fn content(place: &Path) -> String {
        fs::read_to_string(place.join("file")).unwrap_or_default()
    }

    fn names(directory: &Path) -> Vec<PathBuf> {
        let mut names = list(directory).unwrap();
        names.sort();
        names
    }

    #[test]
    fn new_data_takes_the_place_of_the_old() {
        let root = TempDir::new().unwrap();
        let root = root.path();
        let place = root.join("shop/data");
        let new = copy(root, "one");
        assert_eq!(put_in_place(root, &new, &place).unwrap(), None);
        assert_eq!(content(&place), "one");
        let new = copy(root, "two");
        let old = put_in_place(root, &new, &place).unwrap().unwrap();
        assert_eq!(
            (content(&place), content(&old)),
            ("two".into(), "one".into())
        );
        // Simulate a crash at this point: both copies are complete, and the new one stays.
        recover(root).unwrap();
        sweep(root).unwrap();
        assert_eq!(content(&place), "two");
        assert_eq!(names(root), [root.join("shop")]);
    }

    /// Where two directories cannot be exchanged, a crash may come between any two steps.
    #[test]
    fn a_crash_at_any_point_leaves_a_whole_copy() {
        for (crash_at, expected) in [(0, "old"), (1, "old"), (2, "new")] {
            let root = TempDir::new().unwrap();
            let root = root.path();
            let place = root.join("shop/data");
            put_in_place(root, &copy(root, "old"), &place).unwrap();
            let new = copy(root, "new");
            let steps = Cell::new(0);
            let replaced = catch_unwind(AssertUnwindSafe(|| {
                let old = replace(root, &new, &place, |from, to| {
                    assert_ne!(steps.replace(steps.get() + 1), crash_at, "it crashes");
                    fs::rename(from, to)
                });
                old.unwrap()
            }));
            assert_eq!(replaced.is_err(), crash_at < 2);
            recover(root).unwrap();
            assert_eq!(content(&place), expected, "at step {crash_at}");
            sweep(root).unwrap();
            assert_eq!(names(root), [root.join("shop")]);
        }
    }

    #[test]
    fn what_was_removed_does_not_come_back() {
        let root = TempDir::new().unwrap();
        let root = root.path();
        let place = root.join("shop/data");
        put_in_place(root, &copy(root, "old"), &place).unwrap();
        replace(root, &copy(root, "new"), &place, |from, to| {
            fs::rename(from, to)
        })
        .unwrap();
        set_aside(root, &place).unwrap();
        recover(root).unwrap();
        assert!(!place.exists());
    }
}
