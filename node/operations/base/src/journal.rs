//! An append-only log of lines, in two files of bounded size. When the current file is full, it replaces the older one.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// A journal's files. They are closed between writes and never synced. The kernel writes back within half a minute, so
/// a power cut loses at most that much.
#[derive(Debug)]
pub struct Journal {
    path: PathBuf,
    /// The size in bytes at which the file is rotated.
    max: u64,
}

impl Journal {
    pub fn new(path: PathBuf, max: u64) -> Self {
        Self { path, max }
    }

    fn older(&self) -> PathBuf {
        self.path.with_extension("older")
    }

    /// Appends complete lines, each with its newline.
    pub fn append(&self, lines: &[u8]) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .read(true)
            .mode(0o600)
            .open(&self.path)?;
        let length = file.metadata()?.len();
        if length > 0 && !ends_a_line(&mut file)? {
            // A power cut or a full disk has left a partial line.
            file.write_all(b"\n")?;
        }
        file.write_all(lines)?;
        if length + lines.len() as u64 > self.max {
            fs::rename(&self.path, self.older())?;
        }
        Ok(())
    }

    /// Reads both files, oldest first. Skips a file that cannot be read.
    pub fn read(&self) -> Vec<u8> {
        let mut all = Vec::new();
        for path in [self.older(), self.path.clone()] {
            let read = File::open(&path).and_then(|file| {
                // A file may exceed the limit by one batch.
                file.take(self.max.saturating_mul(2)).read_to_end(&mut all)
            });
            match read {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(path = %path.display(), %error, "a part of the journal cannot be read");
                }
            }
            if all.last().is_some_and(|last| *last != b'\n') {
                all.push(b'\n');
            }
        }
        all
    }

    /// Deletes the files.
    pub fn forget(path: &Path) {
        let journal = Self::new(path.to_owned(), 0);
        for path in [journal.older(), journal.path] {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(path = %path.display(), %error, "a file of the cluster that was left stays");
                }
                _removed_or_never_there => {}
            }
        }
    }
}

fn ends_a_line(file: &mut File) -> io::Result<bool> {
    let mut last = [0];
    file.seek(SeekFrom::End(-1))?;
    file.read_exact(&mut last)?;
    Ok(last == *b"\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_lines_stay_within_the_bound() {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::new(dir.path().join("j.log"), 100);
        for n in 0..100 {
            journal.append(format!("line {n}\n").as_bytes()).unwrap();
        }
        let text = String::from_utf8(journal.read()).unwrap();
        assert!(text.ends_with("line 98\nline 99\n"), "{text}");
        assert!((100..=220).contains(&text.len()), "{}", text.len());
        Journal::forget(&dir.path().join("j.log"));
        assert!(journal.read().is_empty());
    }

    #[test]
    fn half_a_line_spoils_only_itself() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("j.log");
        let journal = Journal::new(path.clone(), 1_000);
        journal.append(b"one\n").unwrap();
        fs::write(&path, b"one\ntw").unwrap();
        assert_eq!(journal.read(), b"one\ntw\n");
        journal.append(b"three\n").unwrap();
        assert_eq!(journal.read(), b"one\ntw\nthree\n");
    }
}
