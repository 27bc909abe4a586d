//! The output file of an export. An existing file is replaced only once the archive is complete.

use std::fs::{self, File, OpenOptions};
use std::io;
#[cfg(unix)]
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use dunlin_files::{durable, modes};

/// The suffix of the temporary file. It is fixed, so that killed exports leave at most one such file, which the next
/// export reuses.
const PART: &str = ".part";

pub(super) struct Backup {
    /// The temporary file; `None` for a device or a pipe, which is written to directly.
    part: Option<PathBuf>,
    path: PathBuf,
}

impl Backup {
    /// Opens the output file, readable only by its owner.
    pub(super) fn create(path: &Path) -> io::Result<(Self, File)> {
        // A symlink stays, and its target is replaced.
        let path = fs::canonicalize(path).unwrap_or_else(|_absent| path.to_owned());
        let is_special = fs::metadata(&path).is_ok_and(|found| !found.is_file());
        if is_special {
            let file = OpenOptions::new().write(true).open(&path)?;
            return Ok((Self { part: None, path }, file));
        }
        let mut part = path.clone().into_os_string();
        part.push(PART);
        let file = modes::file(0o600)
            .create(true)
            .truncate(false)
            .open(&part)?;
        file.try_lock()
            .map_err(|_locked| io::Error::other("another export writes to it"))?;
        #[cfg(unix)]
        file.set_permissions(fs::Permissions::from_mode(0o600))?;
        file.set_len(0)?;
        let part = Some(part.into());
        Ok((Self { part, path }, file))
    }

    /// Moves the complete archive into place.
    pub(super) fn keep(mut self, file: &File) -> io::Result<()> {
        let Some(part) = &self.part else {
            return Ok(());
        };
        durable::replace(file, part, &self.path)?;
        self.part = None;
        Ok(())
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        if let Some(part) = &self.part {
            // If the removal fails, the next export reuses the file.
            let _left = fs::remove_file(part);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_backup_replaces_the_one_before_only_when_it_is_whole() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("db.tar");
        let link = folder.path().join("latest");
        fs::write(&path, "yesterday").unwrap();
        std::os::unix::fs::symlink("db.tar", &link).unwrap();

        let (backup, mut file) = Backup::create(&link).unwrap();
        file.write_all(b"half").unwrap();
        assert!(Backup::create(&path).is_err(), "two write at once");
        drop(backup);
        assert_eq!(fs::read_to_string(&path).unwrap(), "yesterday");

        drop(file);
        let (backup, mut file) = Backup::create(&link).unwrap();
        file.write_all(b"today").unwrap();
        backup.keep(&file).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "today");
        assert!(link.is_symlink());
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    }

    #[test]
    fn a_device_is_written_to_as_it_is() {
        let (backup, file) = Backup::create(Path::new("/dev/null")).unwrap();
        backup.keep(&file).unwrap();
        let found = fs::metadata("/dev/null").unwrap();
        assert!(!found.is_file());
    }
}
