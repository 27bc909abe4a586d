//! The data of volumes as a tar archive, out of a directory and into one.
//!
//! What is packed may be written to by a hostile workload at that moment, so nothing on the way is
//! followed: directories are opened one below the other, never by a path. What is unpacked may come
//! from anywhere, and is written in the same way; whatever would reach outside the volume is refused.

mod pack;
mod pipe;
mod removed;
mod shelf;
#[cfg(test)]
mod tests;
mod tree;
mod unpack;
mod whole;

pub(crate) use pack::names;
pub use pack::{pack, pack_as};
pub use pipe::{PIECE, Piece, PieceReader, PieceWriter, Tee, pieces};
pub use removed::{KeptData, expire, forget, keep, kept};
pub use shelf::{discard, put_in_place, scratch, set_aside, sync};
pub(crate) use shelf::{recover, sweep};
pub(crate) use tree::Attributes;
pub use unpack::unpack;
pub use whole::{Output, build, explain, finish, open};

/// Directories below each other, at most: each holds a file descriptor open while it is packed.
pub(crate) const MAX_DEPTH: usize = 128;

/// Before the names of extended attributes in archives, as GNU tar, bsdtar and Docker write them.
const EXTENDED: &str = "SCHILY.xattr.";

/// Whether an extended attribute goes with a file: what programs keep there, access lists, and the
/// capabilities of programs. Others belong to the host.
pub(crate) fn is_kept(name: &str) -> bool {
    name.starts_with("user.")
        || name.starts_with("system.posix_acl_")
        || name == "security.capability"
}
