//! Unix permissions. Windows has none: there a new file inherits the access list of its folder.
#![cfg_attr(windows, allow(unused_mut, unused_variables))]

use std::fs::{DirBuilder, Metadata, OpenOptions};
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};

/// Options for writing a file, which gets this mode if it is created.
pub fn file(mode: u32) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true);
    #[cfg(unix)]
    options.mode(mode);
    options
}

pub fn folder(mode: u32) -> DirBuilder {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    builder.mode(mode);
    builder
}

/// A file's permission bits, user and group.
pub fn of(metadata: &Metadata) -> Option<(u32, u32, u32)> {
    #[cfg(unix)]
    return Some((metadata.mode() & 0o7777, metadata.uid(), metadata.gid()));
    #[cfg(not(unix))]
    None
}

/// When a file's content, name or access last changed, in milliseconds since the Unix epoch. Unlike the time of
/// modification, no program can set it back.
pub fn changed_at(metadata: &Metadata) -> Option<u64> {
    #[cfg(unix)]
    return u64::try_from(
        metadata.ctime().saturating_mul(1_000) + metadata.ctime_nsec() / 1_000_000,
    )
    .ok();
    #[cfg(not(unix))]
    None
}

/// The number of the file system that has a file.
pub fn device(metadata: &Metadata) -> Option<u64> {
    #[cfg(unix)]
    return Some(metadata.dev());
    #[cfg(not(unix))]
    None
}
