//! A copy of a directory on another node, brought up to date by what differs.
//!
//! The sender remembers what the receiver has: the times of files, by which it leaves out what has not changed, and
//! a hash of each block, by which it finds what has. It writes the differences as [`steps`], which name one entry
//! below the other and never a path. Should it have forgotten, or a connection have broken, the receiver lists its
//! copy, and only what differs travels.
//!
//! The receiver changes its copy by the steps. They may be repeated from the beginning and have the same result, so
//! a whole copy is brought up to date in one step: first all differences are on the disk, verified, then they are
//! applied, again after a crash.

mod apply;
mod copies;
mod known;
mod source;
mod spool;
mod steps;
#[cfg(test)]
mod tests;

pub use copies::{Copies, CopyError, CopyState};
pub use source::{Differences, Source};
pub use spool::Spool;
pub(crate) use spool::spool;

/// What is compared, and travels, together. Databases write pages of 4 to 16 KiB all over their files: larger blocks
/// would send several times what has changed, smaller ones take memory (24 bytes each).
const BLOCK: usize = 16 * 1024;

/// A hash of content or attributes: 128 bits of BLAKE3.
type Sum = [u8; 16];

fn sum(bytes: &[u8]) -> Sum {
    let hash = blake3::hash(bytes);
    hash.as_bytes().first_chunk().copied().unwrap_or_default()
}
