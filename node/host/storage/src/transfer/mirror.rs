//! Snapshots: copies of directories on this host, to which a scan applies its steps directly.

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::task::spawn_blocking;

use super::Source;
use super::apply::Copy;
use super::known::Directory;
use crate::archive::{discard, scratch};
use crate::snapshot::{Follows, Freezes, NoSnapshot, Pause, Round, Writing, check_room, follow};

/// A copy of a directory, which is deleted when this is dropped.
#[derive(Debug)]
pub struct Snapshot {
    directory: PathBuf,
    paused: Duration,
    at: u64,
}

impl Snapshot {
    /// When the original had this content, in milliseconds since the Unix epoch.
    pub fn at(&self) -> u64 {
        self.at
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// How long replicas were frozen for this copy.
    pub fn paused(&self) -> Duration {
        self.paused
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        let directory = std::mem::take(&mut self.directory);
        // Any leftovers are deleted at the daemon's next start.
        let delete = move || drop(discard(&directory));
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(delete)),
            Err(_outside) => delete(),
        }
    }
}

/// The snapshot moves with the scan, so that its directory is deleted only after writing has stopped.
impl Follows for (Source, Snapshot) {
    fn update(&mut self, round: &Round) -> io::Result<bool> {
        let mut copy = Copy::open(&self.1.directory, true)?;
        self.0.scan(round, &mut copy).map(|_is_same| false)
    }
}

/// The source for a copy in the empty directory `to`. If `from` is a file, it becomes the only entry of the copy.
fn source(from: &Path, to: &Path) -> io::Result<Source> {
    check_room(from, to)?;
    let mut source = Source::of_volume(from)?;
    source.assume(Directory::default());
    Ok(source)
}

/// Copies directories, as they are at one moment, to new ones beside the volumes, below `root`.
pub async fn take_snapshots(
    (root, from): (&Path, &[PathBuf]),
    pause: &Pause<'_>,
    runtimes: &impl Freezes,
) -> Result<Vec<Snapshot>, NoSnapshot> {
    let (root, from) = (root.to_owned(), from.to_owned());
    let begun = spawn_blocking(move || {
        let all = from.iter().map(|from| {
            let snapshot = Snapshot {
                directory: scratch(&root)?,
                paused: Duration::ZERO,
                at: 0,
            };
            Ok((source(from, &snapshot.directory)?, snapshot))
        });
        all.collect::<io::Result<_>>()
    });
    let begun = begun.await.map_err(io::Error::other)??;
    let moment = follow(begun, pause, runtimes).await?;
    let taken = moment.copies.into_iter().map(|(_, mut snapshot)| {
        (snapshot.paused, snapshot.at) = (moment.paused, moment.at);
        snapshot
    });
    Ok(taken.collect())
}

/// Copies a directory that nothing writes to into the empty directory `to`; blocking.
pub(crate) fn copy_idle(from: &Path, to: &Path) -> io::Result<()> {
    let round = Round::new(Writing::Frozen(None), &[]);
    let mut source = source(from, to)?;
    source.scan(&round, &mut Copy::open(to, true)?).map(drop)
}
