//! Small files that survive a power loss.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use thiserror::Error;

#[derive(Debug, Error)]
#[error("cannot {action} {path}: {source}")]
pub struct FileError {
    action: &'static str,
    path: PathBuf,
    pub source: io::Error,
}

/// Writes a file so that after a crash it holds either the old content or the new one, readable by
/// its owner only.
pub fn write_durably(path: &Path, content: &[u8]) -> Result<(), FileError> {
    write_with_mode(path, content, 0o600)
}

/// Like [`write_durably`], with other permissions.
pub fn write_with_mode(path: &Path, content: &[u8], mode: u32) -> Result<(), FileError> {
    let temporary = path.with_added_extension("new");
    // One that a crash has left may have another mode.
    let _absent = fs::remove_file(&temporary);
    let mut file = crate::modes::file(mode)
        .create_new(true)
        .open(&temporary)
        .map_err(io_error("create", &temporary))?;
    file.write_all(content)
        .map_err(io_error("write", &temporary))?;
    replace(&file, &temporary, path).map_err(io_error("replace", path))
}

/// Syncs a complete file, renames it, and syncs the new name.
pub fn replace(file: &File, temporary: &Path, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(temporary, path)?;
    // `File::open` cannot open a folder there.
    if cfg!(windows) {
        return Ok(());
    }
    let folder = path.parent().filter(|folder| *folder != Path::new(""));
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

/// Wraps an I/O error with the action and the path.
pub fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FileError {
    let path = path.to_owned();
    move |source| FileError {
        action,
        path,
        source,
    }
}
