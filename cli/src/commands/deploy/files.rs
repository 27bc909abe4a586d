//! Collects the facts of a deploy that only this machine knows: the files of its bind mounts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

use dunlin_compose::{Disk, Files as _, RegularFile};
use dunlin_deploy::OnDisk;
use dunlin_state::model::{MAX_LARGE_ITEM_BYTES, is_system_path};

pub(super) fn look_at(paths: impl IntoIterator<Item = String>) -> BTreeMap<String, OnDisk> {
    let distinct = BTreeSet::from_iter(paths).into_iter();
    distinct
        .map(|path| (path.clone(), on_disk(Path::new(&path))))
        .collect()
}

fn on_disk(path: &Path) -> OnDisk {
    let metadata = match std::fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == ErrorKind::NotFound => return OnDisk::Missing,
        Err(_) => return OnDisk::Other,
    };
    if metadata.is_dir() {
        return folder(path);
    }
    let is_small = metadata.is_file() && metadata.len() <= MAX_LARGE_ITEM_BYTES as u64;
    let bytes = is_small.then(|| Disk.read_bytes(path).ok()).flatten();
    let (mode, uid, gid) = access(&metadata, bytes.as_deref().unwrap_or_default());
    match bytes {
        Some(bytes) if bytes.len() <= MAX_LARGE_ITEM_BYTES => OnDisk::File(RegularFile {
            bytes,
            mode,
            uid,
            gid,
        }),
        Some(_) | None if metadata.is_file() => OnDisk::LargeFile,
        Some(_) | None => OnDisk::Other,
    }
}

/// The permission bits, user and group of a file.
pub(super) fn access(metadata: &std::fs::Metadata, bytes: &[u8]) -> (u32, u32, u32) {
    // Windows does not mark programs, and a mounted script must be able to run.
    let guess = if bytes.starts_with(b"#!") {
        0o755
    } else {
        0o644
    };
    let (mode, uid, gid) = dunlin_files::modes::of(metadata).unwrap_or((guess, 0, 0));
    (mode & 0o777, uid, gid)
}

/// Counts only what this user may read: the folders of a database belong to its own user.
fn folder(path: &Path) -> OnDisk {
    let is_empty = std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
    if is_empty && !is_mount_point(path) {
        return OnDisk::EmptyFolder;
    }
    if is_system_path(path) || is_mount_point(path) {
        return OnDisk::Other;
    }
    let (mut open, mut files, mut bytes) = (vec![path.to_owned()], 0, 0);
    while let Some(folder) = open.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(found) if found.is_dir() => open.push(entry.path()),
                Ok(found) => bytes += found.len(),
                Err(_unreadable) => {}
            }
            files += 1;
            if bytes > OnDisk::LARGE_BYTES || files > OnDisk::MANY_FILES {
                return OnDisk::Other;
            }
        }
    }
    OnDisk::Folder
}

/// A whole disk may become as large as a media library.
fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| dunlin_files::modes::device(&std::fs::metadata(path).ok()?);
    device(path)
        .zip(device(&path.join("..")))
        .is_some_and(|(own, outer)| own != outer)
}
