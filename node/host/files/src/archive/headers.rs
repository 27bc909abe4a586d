//! Bounds the headers of an entry. The `tar` crate reads long names and extended attributes into memory, whatever size
//! they claim.

use std::cell::Cell;
use std::io::{self, Read};

/// Bytes between two entries. The longest real headers list the holes of a sparse file.
const MAX_HEADERS: usize = 8 << 20;

/// The bytes that may still be read before the next entry; `None` within an entry.
#[derive(Debug, Default)]
pub struct HeaderLimit(Cell<Option<usize>>);

impl HeaderLimit {
    /// Wraps the input of an archive.
    pub fn reader<R: Read>(&self, from: R) -> impl Read {
        Limited(self, from)
    }

    /// Wraps the entries of that archive. Content that the caller leaves unread counts as headers.
    pub fn entries<I: Iterator>(&self, mut entries: I) -> impl Iterator<Item = I::Item> {
        std::iter::from_fn(move || {
            self.0.set(Some(MAX_HEADERS));
            let entry = entries.next();
            self.0.set(None);
            entry
        })
    }
}

struct Limited<'a, R>(&'a HeaderLimit, R);

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Self(HeaderLimit(left), from) = self;
        if left.get() == Some(0) {
            let text = format!(
                "an entry has more than {} MiB of headers",
                MAX_HEADERS >> 20
            );
            return Err(io::Error::other(text));
        }
        let count = from.read(into)?;
        left.set(left.get().map(|left| left.saturating_sub(count)));
        Ok(count)
    }
}
