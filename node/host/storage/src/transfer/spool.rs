//! Spools point-in-time differences to the local disk, so that replicas never wait for the network.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::Source;
use crate::archive::{PIECE, discard, scratch};
use crate::snapshot::{
    Follows, Freezes, LOOK_EVERY, Moment, NoSnapshot, Pause, Round, check_reserve, follow,
};

/// Bytes of a spool that stay in memory, so that a small refresh writes nothing to the sender's disk.
const IN_MEMORY: usize = 1 << 20;

/// The differences that bring a copy up to a point-in-time state of its original. They use disk space until this value
/// is dropped.
#[derive(Debug)]
pub struct Spool {
    root: PathBuf,
    head: Vec<u8>,
    /// An unlinked file below `root` with the rest, and its length.
    rest: Option<(File, u64)>,
}

impl Spool {
    /// Writes the differences from their beginning; blocking.
    ///
    /// # Errors
    /// When they cannot be read or written.
    pub fn pour(&self, mut to: impl Write) -> io::Result<()> {
        self.head
            .chunks(PIECE)
            .try_for_each(|piece| to.write_all(piece))?;
        let Some((file, length)) = &self.rest else {
            return Ok(());
        };
        let mut buffer = vec![0; PIECE];
        for at in (0..*length).step_by(PIECE) {
            let piece = &mut buffer[..(length - at).min(PIECE as u64) as usize];
            file.read_exact_at(piece, at)?;
            to.write_all(piece)?;
        }
        Ok(())
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (file, length) = match &mut self.rest {
            Some(rest) => rest,
            None if self.head.len() + bytes.len() <= IN_MEMORY => return self.head.write(bytes),
            none => none.insert((unlinked_file(&self.root)?, 0)),
        };
        if *length % LOOK_EVERY < bytes.len() as u64 {
            check_reserve(file, *length)?;
        }
        let count = file.write(bytes)?;
        *length += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Spool {
    /// Closing the file frees its blocks, and so waits for a hung disk.
    fn drop(&mut self) {
        if let Some(rest) = self.rest.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            drop(runtime.spawn_blocking(move || drop(rest)));
        }
    }
}

fn unlinked_file(root: &Path) -> io::Result<File> {
    let directory = scratch(root)?;
    let file = File::create_new(directory.join("differences"));
    discard(&directory).and(file)
}

impl Follows for (Source, Spool) {
    fn update(&mut self, round: &Round) -> io::Result<bool> {
        Ok(self.0.write(round, &mut self.1)?.is_same)
    }
}

/// Spools the differences for the copies of directories below `root`. Each source then has the state that its copy
/// gets by them.
pub async fn spool(
    root: &Path,
    sources: Vec<Source>,
    pause: &Pause<'_>,
    runtimes: &impl Freezes,
) -> Result<Moment<(Source, Spool)>, NoSnapshot> {
    let empty = || Spool {
        root: root.to_owned(),
        head: Vec::new(),
        rest: None,
    };
    let copies = sources.into_iter().map(|source| (source, empty()));
    follow(copies.collect(), pause, runtimes).await
}
