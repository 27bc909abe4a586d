//! Packs the data of a volume into a tar archive, and unpacks an archive into a directory.
//!
//! A hostile workload may write to a volume while it is being packed, so symbolic links are never followed: each
//! directory is opened relative to its parent, never by path. An archive may come from anywhere, so it is unpacked in
//! the same way, and entries that would escape the volume are refused.

pub mod exact;
mod exchange;
mod pack;
mod removed;
mod shelf;
#[cfg(test)]
mod tests;
mod tree;
mod unpack;

pub use dunlin_files::archive::{
    PIECE, Piece, PieceReader, PieceWriter, Tee, build, build_part, explain, finish, open, pieces,
    project,
};
pub use exchange::Exchange;
pub(crate) use pack::names;
pub use pack::{pack, pack_as, pack_part};
pub use removed::{delete_kept, discard_aside, kept, kept_path, record_kept};
pub use shelf::{discard, put_in_place, scratch, set_aside, sync};
pub(crate) use shelf::{list, recover, sweep};
pub(crate) use tree::Attributes;
pub use unpack::{unpack, unpack_selected};

/// Maximum directory depth. Each level holds a file descriptor open while it is packed.
pub(crate) const MAX_DEPTH: usize = 128;

/// Prefix of extended attribute names in archives, as written by GNU tar, bsdtar and Docker.
const EXTENDED: &str = "SCHILY.xattr.";

/// bsdtar's prefix for the same attributes in base 64. The `tar` crate cannot read a plain value with a line break.
const ENCODED: &str = "LIBARCHIVE.xattr.";

/// Whether an extended attribute is archived with its file: user attributes, ACLs and file capabilities. All others
/// belong to the host.
pub(crate) fn is_kept(name: &str) -> bool {
    name.starts_with("user.")
        || name.starts_with("system.posix_acl_")
        || name == "security.capability"
}

/// Backups and copies keep more extended attributes than archives do.
pub(crate) fn is_backed_up(name: &str) -> bool {
    is_kept(name) || name.starts_with("trusted.") || name == "security.NTACL"
}
