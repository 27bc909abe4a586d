//! Reads project files from the local file system.

use std::fs::File;
use std::io::{Error, ErrorKind, Read};
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

use super::load::STDIN;
use super::volumes::normal;
use super::{Files, MAX_FILE_BYTES};

/// Reads local files, and `-` as standard input.
#[derive(Debug, Clone, Copy)]
pub struct Disk;

impl Files for Disk {
    fn read_bytes(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        match path == Path::new(STDIN) {
            true => standard_input(),
            false => read_file(path),
        }
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn is_file(&self, path: &Path) -> bool {
        path.is_file()
    }

    fn entries(&self, folder: &Path) -> Option<Vec<PathBuf>> {
        std::fs::read_dir(folder)
            .ok()?
            .map(|entry| Some(entry.ok()?.path()))
            .collect()
    }

    fn absolute(&self, path: &Path) -> std::io::Result<PathBuf> {
        let full = std::path::absolute(path)?;
        // Paths go into specifications, which Linux hosts read. Windows understands their form too, on the current
        // drive: `C:\shop` becomes `/shop`.
        let mut parts = full.components();
        match parts.next() {
            Some(drive @ Component::Prefix(_)) if std::env::current_dir()?.starts_with(drive) => {
                Ok(normal(parts.as_path()).into())
            }
            Some(Component::Prefix(_)) => Err(Error::other(
                "it is on another drive; run the command from there",
            )),
            _ => Ok(full),
        }
    }
}

/// Like `Disk`, for commands that only inspect a project and do not need the content of its secrets and configs.
pub(super) struct Look {
    pub(super) needs_variables: bool,
}

impl Files for Look {
    fn may_lack_variables(&self) -> bool {
        !self.needs_variables
    }

    fn read_bytes(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        Disk.read_bytes(path)
    }

    fn exists(&self, path: &Path) -> bool {
        Disk.exists(path)
    }

    fn is_file(&self, path: &Path) -> bool {
        Disk.is_file(path)
    }

    fn absolute(&self, path: &Path) -> std::io::Result<PathBuf> {
        Disk.absolute(path)
    }

    fn may_lack(&self) -> bool {
        true
    }
}

/// Reads a regular file or a pipe. A device could go on for ever.
fn read_file(path: &Path) -> std::io::Result<Vec<u8>> {
    let metadata = path.metadata()?;
    #[cfg(unix)]
    if std::os::unix::fs::FileTypeExt::is_fifo(&metadata.file_type()) {
        return read_pipe(path, &metadata);
    }
    match metadata.is_file() {
        true => read_bytes(File::open(path)?),
        false => Err(Error::new(
            ErrorKind::InvalidInput,
            "it is not a regular file",
        )),
    }
}

/// Tools for secrets offer env files as pipes. A pipe gives its bytes once, and a command reads a project several times.
#[cfg(unix)]
fn read_pipe(path: &Path, metadata: &std::fs::Metadata) -> std::io::Result<Vec<u8>> {
    use std::collections::BTreeMap;
    use std::os::unix::fs::MetadataExt as _;
    use std::sync::{Mutex, PoisonError};

    static READ: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());
    let mut read = READ.lock().unwrap_or_else(PoisonError::into_inner);
    let pipe = (metadata.dev(), metadata.ino());
    if let Some(bytes) = read.get(&pipe) {
        return Ok(bytes.clone());
    }
    let bytes = read_bytes(File::open(path)?)?;
    // The shell does not report that the tool has failed, and the deploy would drop all variables.
    if bytes.trim_ascii().is_empty() {
        return Err(Error::other(
            "it is a pipe that gave nothing; check the program that writes to it",
        ));
    }
    Ok(read.entry(pipe).or_insert(bytes).clone())
}

/// Reads standard input once, and returns the same bytes on every call.
fn standard_input() -> std::io::Result<Vec<u8>> {
    static READ: OnceLock<Vec<u8>> = OnceLock::new();
    if let Some(bytes) = READ.get() {
        return Ok(bytes.clone());
    }
    let bytes = read_bytes(std::io::stdin().lock())?;
    Ok(READ.get_or_init(|| bytes).clone())
}

fn read_bytes(reader: impl Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader
        .take(MAX_FILE_BYTES as u64 + 1)
        .read_to_end(&mut bytes)?;
    match bytes.len() > MAX_FILE_BYTES {
        true => Err(too_large()),
        false => Ok(bytes),
    }
}

pub(super) fn too_large() -> Error {
    let limit = MAX_FILE_BYTES / 1024;
    let text = format!("it has more than {limit} KiB");
    Error::new(ErrorKind::FileTooLarge, text)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn a_pipe_is_read_once_and_must_give_something() {
        for text in ["A=1", "", "\n"] {
            let (reader, mut writer) = std::io::pipe().unwrap();
            writer.write_all(text.as_bytes()).unwrap();
            drop(writer);
            let read = |folder| {
                Disk.read(Path::new(&format!("{folder}/{}", reader.as_raw_fd())))
                    .ok()
            };
            let expected = (!text.trim().is_empty()).then(|| text.to_owned());
            assert_eq!(
                [read("/dev/fd"), read("/proc/self/fd")],
                [expected.clone(), expected]
            );
        }
        assert!(Disk.read_bytes(Path::new("/dev/zero")).is_err());
    }
}
