//! Keeps a copy of a directory on another node up to date by sending differences.
//!
//! The sender remembers the receiver's state: file timestamps, to skip unchanged files, and a hash of each block, to
//! find the changes. It writes the differences as [`steps`], which name one directory entry at a time and never a path.
//! If the sender has lost that state, or a connection has broken, the receiver lists its copy, and again only the
//! differences are sent.
//!
//! The receiver applies the steps to its copy. Replaying them from the beginning gives the same result, so a complete
//! copy is updated atomically: all differences are first stored on disk and verified, then applied, and applied again
//! after a crash.
//!
//! The same steps make a [`Snapshot`] on this host. To scan less, a source can learn the changed files from [`events`],
//! and the changed blocks from the [`tracker`].
//!
//! A node keeps the hashes and timestamps of data that has moved away. When the data moves back, neither node reads the
//! files that have not changed.

mod apply;
mod blocks;
mod copies;
mod events;
pub mod folder;
mod forecast;
mod known;
mod mirror;
mod source;
mod spool;
mod steps;
#[cfg(test)]
mod tests;
mod tracker;
mod walk;

pub use copies::{Copies, CopyError, CopyState, InUse};
pub use forecast::{Forecast, forecast};
pub(crate) use mirror::copy_idle;
pub use mirror::{Snapshot, take_snapshots};
pub use source::{Differences, Shortcuts, Source};
pub use spool::{Spool, spool};
pub use tracker::Untracked;

/// The unit of comparison and transfer. Databases write pages of 4 to 16 KiB all over their files. Larger blocks would
/// send several times the changed data, and smaller ones take more memory (24 bytes each).
const BLOCK: usize = 16 * 1024;

/// A hash of content or attributes: 128 bits of BLAKE3.
type Sum = [u8; 16];

fn sum(bytes: &[u8]) -> Sum {
    let hash = blake3::hash(bytes);
    hash.as_bytes().first_chunk().copied().unwrap_or_default()
}
