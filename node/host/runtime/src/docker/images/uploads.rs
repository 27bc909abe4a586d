//! Keeps the archives of recent uploads that had only an image's upper layers.
//!
//! After an edit, the other nodes lack the same layers as this one did. An engine exports only whole images, which
//! takes far longer than the transfer of those layers, so the nodes get the user's archive instead.

use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

/// Bytes of all archives together.
const MAX_BYTES: usize = 32 << 20;

/// What an archive is good for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Purpose {
    /// The image's id in the engine.
    pub(super) image: String,
    /// The namespace of the upload. Its bytes go to no other.
    pub(super) namespace: String,
    /// The number of lower layers that the receiver must have.
    pub(super) omitted: usize,
}

/// The pieces of an archive, as long as it is small enough.
#[derive(Debug, Default)]
pub(super) struct Archive {
    pieces: Vec<Bytes>,
    bytes: usize,
}

impl Archive {
    pub(super) fn add(&mut self, piece: &io::Result<Bytes>) {
        let length = piece.as_ref().map_or(usize::MAX, Bytes::len);
        self.bytes = self.bytes.saturating_add(length);
        match piece {
            // A copy, since a piece may hold on to a larger buffer.
            Ok(piece) if self.bytes <= MAX_BYTES => self.pieces.push(Bytes::copy_from_slice(piece)),
            _ => self.pieces = Vec::new(),
        }
    }
}

#[derive(Debug)]
struct Upload {
    purpose: Purpose,
    archive: Archive,
}

/// The newest first.
#[derive(Debug, Default)]
pub(super) struct Uploads(Mutex<VecDeque<Upload>>);

impl Uploads {
    pub(super) fn keep(&self, purpose: Purpose, archive: Archive) {
        if archive.bytes > MAX_BYTES {
            return;
        }
        let mut all = self.all();
        all.push_front(Upload { purpose, archive });
        let mut total = 0;
        all.retain(|upload| {
            total += upload.archive.bytes;
            total <= MAX_BYTES
        });
    }

    pub(super) fn find(&self, purpose: &Purpose) -> Option<Vec<Bytes>> {
        let all = self.all();
        let found = all.iter().find(|upload| upload.purpose == *purpose)?;
        Some(found.archive.pieces.clone())
    }

    /// Frees the memory.
    pub(super) fn clear(&self) {
        self.all().clear();
    }

    fn all(&self) -> MutexGuard<'_, VecDeque<Upload>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn purpose(image: &str, namespace: &str, omitted: usize) -> Purpose {
        Purpose {
            image: image.to_owned(),
            namespace: namespace.to_owned(),
            omitted,
        }
    }

    fn archive(pieces: &[usize]) -> Archive {
        let mut archive = Archive::default();
        for length in pieces {
            archive.add(&Ok(vec![0; *length].into()));
        }
        archive
    }

    #[test]
    fn an_archive_serves_only_its_namespace_and_nodes_with_the_same_layers() {
        let uploads = Uploads::default();
        uploads.keep(purpose("a", "shop", 2), archive(&[1, 2]));
        assert_eq!(uploads.find(&purpose("a", "shop", 2)).unwrap().len(), 2);
        assert_eq!(uploads.find(&purpose("a", "blog", 2)), None);
        assert_eq!(uploads.find(&purpose("a", "shop", 1)), None);
    }

    #[test]
    fn old_archives_give_way_and_a_large_one_is_not_kept_in_part() {
        let uploads = Uploads::default();
        let has = |image| uploads.find(&purpose(image, "shop", 1)).is_some();
        uploads.keep(purpose("old", "shop", 1), archive(&[MAX_BYTES]));
        uploads.keep(purpose("new", "shop", 1), archive(&[1]));
        uploads.keep(purpose("large", "shop", 1), archive(&[MAX_BYTES, 1, 1]));
        assert_eq!(["old", "new", "large"].map(has), [false, true, false]);
    }
}
