//! The archive of a project's data: a manifest, and then a directory for each volume.

use std::io;

use tar::Header;

use super::whole::{BLOCK, build_part};

/// The name of the first entry. The archive of a single volume begins with a directory.
const MANIFEST: &str = "dunlin-project.json";

/// The bytes that tell the archive of a project from others.
pub const HEADER: usize = BLOCK;

/// Follows the last volume.
pub const END: [u8; 2 * BLOCK] = [0; 2 * BLOCK];

/// The start of an archive with this manifest. `at` is in seconds since the Unix epoch.
///
/// # Errors
/// When the entry cannot be encoded.
pub fn begin(manifest: &[u8], at: u64) -> io::Result<Vec<u8>> {
    let mut header = Header::new_gnu();
    header.set_size(manifest.len() as u64);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(at);
    let mut start = Vec::new();
    build_part(&mut start, |builder| {
        builder.append_data(&mut header, MANIFEST, manifest)
    })?;
    Ok(start)
}

/// The length of the manifest that follows the first [`HEADER`] bytes; `None` if they begin no archive of a project.
pub fn manifest_length(start: &[u8]) -> Option<usize> {
    let header = Header::from_byte_slice(start.get(..HEADER)?);
    let length = usize::try_from(header.size().ok()?).ok()?;
    (*header.path_bytes() == *MANIFEST.as_bytes()).then_some(length)
}
