//! Moves a restored file or folder into place in a volume.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::path::{Component, Path};

use dunlin_backup::SQLITE_LOGS;
use dunlin_storage::archive::discard;
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, RenameFlags, fchmod, openat, renameat_with, statat,
    syncfs, unlinkat,
};
use rustix::io::Errno;

const FILE: OFlags = OFlags::RDONLY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::NONBLOCK)
    .union(OFlags::CLOEXEC);
const FOLDER: OFlags = FILE.union(OFlags::DIRECTORY);

/// Replaces a path of a volume with the same path of `new`, which `Repository::restore_with_parents` has filled, and
/// deletes `new`. Symlinks in the path are not followed, because replicas may have created them.
pub(super) fn graft(volume: &Path, path: &Path, new: &Path) -> io::Result<()> {
    let moved = replace(volume, path, new);
    // Leftovers are deleted at the next start.
    let _left = discard(new);
    moved
}

/// Files that mark the folder of a database server: PostgreSQL, MySQL and MariaDB, MongoDB, Redis, LevelDB and its kin.
const OF_SERVERS: [&str; 8] = [
    "PG_VERSION",
    "ibdata1",
    "aria_log_control",
    "WiredTiger",
    "dump.rdb",
    "appendonlydir",
    "appendonly.aof",
    "CURRENT",
];

/// Whether the path is one file that is no part of a database, so that replicas may run while it is replaced.
pub(super) fn is_single_file(volume: &Path, path: &Path, new: &Path) -> bool {
    let Some(name) = names(path).next_back() else {
        return false;
    };
    let parent = |root: &Path| {
        let mut above = names(path);
        above.next_back();
        let mut folders = Vec::from_iter(openat(CWD, root, FOLDER, Mode::empty()).ok());
        for name in above {
            let inner = folders
                .last()
                .and_then(|outer| openat(outer, name, FOLDER, Mode::empty()).ok());
            match inner {
                Some(inner) => folders.push(inner),
                None => return (None, is_of_server(&folders)),
            }
        }
        let is_of_server = is_of_server(&folders);
        (folders.pop(), is_of_server)
    };
    let ((present, is_used), (saved, was_used)) = (parent(volume), parent(new));
    let is_plain = |folder: &OwnedFd| is_file(folder, name) && !is_database(folder, name);
    let is_missing = |folder: &OwnedFd| statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).is_err();
    let is_log = |ending: &&str| name.as_encoded_bytes().ends_with(ending.as_bytes());
    !(SQLITE_LOGS.iter().any(is_log) || is_used || was_used)
        && saved.is_some_and(|folder| is_plain(&folder))
        && present.is_none_or(|folder| is_plain(&folder) || is_missing(&folder))
}

fn is_of_server(folders: &[OwnedFd]) -> bool {
    let has = |folder, name| statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).is_ok();
    folders
        .iter()
        .any(|folder| OF_SERVERS.into_iter().any(|name| has(folder, name)))
}

fn names(path: &Path) -> impl DoubleEndedIterator<Item = &OsStr> {
    path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name),
        _ => None,
    })
}

fn replace(volume: &Path, path: &Path, new: &Path) -> io::Result<()> {
    let mut parents = names(path);
    let name = parents.next_back().ok_or(io::ErrorKind::InvalidInput)?;
    let mut from = openat(CWD, new, FOLDER, Mode::empty())?;
    let mut to = openat(CWD, volume, FOLDER, Mode::empty())?;
    for parent in parents {
        to = match openat(&to, parent, FOLDER, Mode::empty()) {
            // A missing parent comes back as it was saved.
            Err(Errno::NOENT) => return swap(&from, &to, parent),
            Err(Errno::NOTDIR | Errno::LOOP) => {
                return Err(io::Error::other(format!(
                    "{parent:?} is not a folder in the volume"
                )));
            }
            opened => opened?,
        };
        from = openat(&from, parent, FOLDER, Mode::empty())?;
    }
    let has_logs = is_database(&from, name) || is_database(&to, name);
    swap(&from, &to, name)?;
    // SQLite would apply a newer log to the older database, and corrupt it.
    for log in SQLITE_LOGS
        .iter()
        .filter(|_| has_logs)
        .map(|ending| with(name, ending))
    {
        if is_file(&from, &log) {
            swap(&from, &to, &log)?;
        } else if is_file(&to, &log) {
            unlinkat(&to, &log, AtFlags::empty())?;
        }
    }
    Ok(syncfs(&to)?)
}

fn swap(from: &OwnedFd, to: &OwnedFd, name: &OsStr) -> io::Result<()> {
    // The folder may have been saved read-only.
    fchmod(from, Mode::RWXU)?;
    match renameat_with(from, name, to, name, RenameFlags::EXCHANGE) {
        Err(Errno::NOENT) => renameat_with(from, name, to, name, RenameFlags::NOREPLACE)?,
        exchanged => exchanged?,
    }
    Ok(syncfs(to)?)
}

fn with(name: &OsStr, ending: &str) -> OsString {
    [name, OsStr::new(ending)].into_iter().collect()
}

fn is_file(folder: &OwnedFd, name: &OsStr) -> bool {
    let about = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW);
    about.is_ok_and(|about| FileType::from_raw_mode(about.st_mode) == FileType::RegularFile)
}

/// Whether a file belongs to SQLite. Of an encrypted database, only the write-ahead log shows that.
fn is_database(folder: &OwnedFd, name: &OsStr) -> bool {
    let begins = |name: &OsStr, magic: &[u8]| {
        let mut head = vec![0; magic.len()];
        let mut read =
            || File::from(openat(folder, name, FILE, Mode::empty())?).read_exact(&mut head);
        is_file(folder, name) && read().is_ok() && head == magic
    };
    begins(name, b"SQLite format 3\0") || begins(&with(name, "-wal"), &[0x37, 0x7f, 0x06])
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

    use tempfile::TempDir;

    use super::*;

    /// Makes files that hold their own paths after `head`.
    fn files(head: &str, paths: &[&str]) -> TempDir {
        let top = tempfile::tempdir().unwrap();
        for path in paths {
            let file = top.path().join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, format!("{head}{path}")).unwrap();
        }
        top
    }

    fn restore(top: &TempDir, path: &str) -> io::Result<()> {
        let done = graft(
            &top.path().join("old"),
            Path::new(path),
            &top.path().join("new"),
        );
        assert!(!top.path().join("new").exists());
        done
    }

    /// Whether a file of the volume is the restored one; `None` if it is absent.
    fn is_new(top: &TempDir, path: &str) -> Option<bool> {
        let text = fs::read_to_string(top.path().join("old").join(path)).ok()?;
        Some(text.ends_with(&format!("new/{path}")))
    }

    #[test]
    fn a_folder_with_one_file_of_its_own_name_stays_a_folder() {
        let top = files("", &["old/conf/extra", "old/other", "new/conf/conf"]);
        restore(&top, "/conf").unwrap();
        let found = ["conf/conf", "conf/extra", "other"].map(|path| is_new(&top, path));
        assert_eq!(found, [Some(true), None, Some(false)]);
    }

    #[test]
    fn only_a_file_that_is_no_database_is_replaced_under_running_replicas() {
        let top = files(
            "",
            &[
                "old/a/same",
                "old/folder/x",
                "new/a/same",
                "new/a/b/lost",
                "new/folder",
                "new/app.db",
                "new/x-wal",
            ],
        );
        fs::write(top.path().join("old/app.db"), "SQLite format 3\0").unwrap();
        let [old, new] = ["old", "new"].map(|name| top.path().join(name));
        for (path, expected) in [
            ("a/same", true),
            ("/a/b/lost", true),
            ("a", false),
            ("folder", false),
            ("app.db", false),
            ("x-wal", false),
        ] {
            assert_eq!(
                is_single_file(&old, Path::new(path), &new),
                expected,
                "{path}"
            );
        }
    }

    #[test]
    fn only_missing_parents_come_from_the_backup() {
        let top = files("", &["old/a/other", "new/a/b/c/note"]);
        for (folder, mode) in [("old/a", 0o750), ("new/a", 0o500), ("new/a/b", 0o710)] {
            fs::set_permissions(top.path().join(folder), fs::Permissions::from_mode(mode)).unwrap();
        }
        restore(&top, "a/b/c/note").unwrap();
        let mode = |path| top.path().join(path).metadata().unwrap().mode() & 0o777;
        assert_eq!(["old/a", "old/a/b"].map(mode), [0o750, 0o710]);
        assert_eq!(is_new(&top, "a/b/c/note"), Some(true));
    }

    #[test]
    fn only_a_database_takes_its_logs_along() {
        for (head, wal, shm) in [("SQLite format 3\0", true, None), ("", false, Some(false))] {
            let top = files(
                head,
                &["old/db", "old/db-wal", "old/db-shm", "new/db", "new/db-wal"],
            );
            restore(&top, "db").unwrap();
            let found = ["db", "db-wal", "db-shm"].map(|path| is_new(&top, path));
            assert_eq!(found, [Some(true), Some(wal), shm]);
        }
    }

    #[test]
    fn no_link_is_followed() {
        let top = files("", &["old/other", "host/other", "new/link/note"]);
        symlink(top.path().join("host"), top.path().join("old/link")).unwrap();
        assert!(restore(&top, "link/note").is_err());
        assert!(!top.path().join("host/note").exists());
    }
}
