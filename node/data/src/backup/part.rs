//! Moves a restored file or folder into place in a volume.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Component, Path};

use dunlin_runtime::archive::discard;
use rustix::fs::{CWD, Mode, OFlags, RenameFlags, mkdirat, openat, renameat_with, syncfs};
use rustix::io::Errno;

const FOLDER: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// Swaps the content at a path of a volume with the restored content, and deletes the old. Symlinks in the path are not
/// followed, because replicas may have created them.
pub(super) fn put(volume: &Path, path: &Path, new: &Path) -> io::Result<()> {
    let mut names = path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name),
        _ => None,
    });
    let name = names.next_back().ok_or(io::ErrorKind::InvalidInput)?;
    let folder = folder(volume, names)?;
    // A restored file is inside the new folder, under its own name.
    let file = new.join(name);
    let is_file = std::fs::symlink_metadata(&file).is_ok_and(|found| !found.is_dir())
        && std::fs::read_dir(new)?.count() == 1;
    let from = if is_file { &*file } else { new };
    match renameat_with(CWD, from, &folder, name, RenameFlags::EXCHANGE) {
        Err(Errno::NOENT) => renameat_with(CWD, from, &folder, name, RenameFlags::NOREPLACE)?,
        exchanged => exchanged?,
    }
    syncfs(&folder)?;
    match discard(new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Opens a folder in a volume, and creates the missing components.
fn folder<'a>(volume: &Path, names: impl Iterator<Item = &'a OsStr>) -> io::Result<OwnedFd> {
    let mut folder = openat(CWD, volume, FOLDER, Mode::empty())?;
    for name in names {
        match mkdirat(&folder, name, Mode::from_raw_mode(0o755)) {
            Err(Errno::EXIST) | Ok(()) => {}
            Err(error) => return Err(error.into()),
        }
        folder = openat(&folder, name, FOLDER, Mode::empty())?;
    }
    Ok(folder)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn files_and_folders_take_the_place_of_old_ones_and_no_link_is_followed() {
        let top = tempfile::tempdir().unwrap();
        let at = |name: &str| top.path().join(name);
        let read = |name: &str| fs::read_to_string(at(name)).unwrap();
        fs::create_dir_all(at("volume/a")).unwrap();
        fs::write(at("volume/a/old"), "old").unwrap();
        fs::create_dir_all(at("new")).unwrap();
        fs::write(at("new/fresh"), "fresh").unwrap();
        put(&at("volume"), Path::new("/a"), &at("new")).unwrap();
        assert_eq!(read("volume/a/fresh"), "fresh");
        assert!(!at("volume/a/old").exists() && !at("new").exists());

        fs::create_dir_all(at("new")).unwrap();
        fs::write(at("new/note"), "note").unwrap();
        put(&at("volume"), Path::new("b/c/note"), &at("new")).unwrap();
        assert_eq!(read("volume/b/c/note"), "note");

        fs::create_dir_all(at("new")).unwrap();
        fs::write(at("new/note"), "out").unwrap();
        fs::create_dir_all(at("host")).unwrap();
        symlink(at("host"), at("volume/link")).unwrap();
        assert!(put(&at("volume"), Path::new("link/note"), &at("new")).is_err());
        assert!(!at("host/note").exists());
    }
}
