//! Spools point-in-time differences to the local disk, so that replicas never wait for the network.

use crate::snapshot::Barrier;
use std::fs::File;
use std::io::{self, BufWriter, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use tokio::task::spawn_blocking;

use super::Source;
use crate::archive::{discard, scratch};
use crate::snapshot::{Follows, Freezes, Guarded, Limit, NoSnapshot, Set, Writers, follow};

/// The differences that bring a copy up to a point-in-time state of its original.
#[derive(Debug)]
pub struct Spool {
    /// Holds the copy's state after the differences are applied.
    pub source: Source,
    /// The differences, from the beginning. They use disk space until this value is dropped.
    pub file: File,
    pub bytes: u64,
    /// Must be dropped after `file`.
    pub last_close: LastClose,
}

/// Closes an unlinked file off the async workers. Its last close frees its blocks, and so waits for a hung disk.
#[derive(Debug)]
pub struct LastClose(Option<File>);

impl Drop for LastClose {
    fn drop(&mut self) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let file = self.0.take();
            drop(runtime.spawn_blocking(move || drop(file)));
        }
    }
}

impl Follows for Spool {
    fn update(&mut self, frozen: bool, limit: &Limit) -> io::Result<()> {
        let begin = self.file.stream_position()?;
        let mut to = BufWriter::new(Guarded::new(&self.file));
        let written = self.source.write(frozen, limit, &mut to);
        let written = written.and_then(|written| to.flush().map(|()| written.bytes));
        drop(to);
        match written {
            Ok(bytes) => {
                self.bytes += bytes;
                Ok(())
            }
            Err(error) => {
                // Partial differences are useless.
                self.file.set_len(begin)?;
                self.file.seek(SeekFrom::Start(begin))?;
                Err(error)
            }
        }
    }

    fn goes_on(&self) -> bool {
        !self.source.needs_list()
    }
}

/// Writes the differences for the copies of directories to unlinked files below `root`. Returns them with their common
/// time, in milliseconds since the Unix epoch.
pub async fn spool(
    root: &Path,
    sources: Vec<Source>,
    writers: &Writers<'_>,
    others: Option<&dyn Barrier>,
    runtimes: &impl Freezes,
) -> Result<(Vec<Spool>, u64), NoSnapshot> {
    let root = root.to_owned();
    let begun = spawn_blocking(move || {
        let all = sources.into_iter().map(|source| {
            let directory = scratch(&root)?;
            let mut options = File::options();
            let options = options.read(true).write(true).create_new(true);
            let file = options.open(directory.join("differences"));
            discard(&directory)?;
            let file = file?;
            Ok(Spool {
                source,
                last_close: LastClose(Some(file.try_clone()?)),
                file,
                bytes: 0,
            })
        });
        all.collect::<io::Result<_>>()
    });
    let begun = begun.await.map_err(io::Error::other)??;
    let (mut set, _paused) = follow(Set::new(begun), writers, others, runtimes).await?;
    for spool in &mut set.copies {
        spool.file.rewind()?;
    }
    Ok((set.copies, set.at))
}
