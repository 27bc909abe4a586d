//! The end marker of an archive: two empty blocks show that it is complete.
//!
//! An archive that is truncated between two entries looks like a shorter archive. Therefore an archive that could not
//! be finished gets no end marker, and an archive without the marker is rejected.

use std::io::{self, Chain, Cursor, Read, Write};

use tar::{Archive, Builder};

pub(super) const BLOCK: usize = 512;

/// Magic numbers of compressed files, each with the program that decompresses it.
const COMPRESSED: [(&[u8], &str); 4] = [
    (b"\x1f\x8b", "gzip"),
    (b"BZh", "bzip2"),
    (b"\xfd7zXZ", "xz"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
];

/// The writer of an archive. It is dropped after a failure.
pub struct Output<W>(Option<W>);

impl<W: Write> Write for Output<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let out = self.0.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), Write::flush)
    }
}

/// Fills an archive and writes its end marker. If filling fails, the marker is suppressed, because the builder would
/// otherwise write it on drop.
///
/// # Errors
/// When the archive cannot be filled or written.
pub fn build<W: Write, T>(
    out: W,
    fill: impl FnOnce(&mut Builder<Output<W>>) -> io::Result<T>,
) -> io::Result<T> {
    let mut builder = Builder::new(Output(Some(out)));
    let filled = fill(&mut builder);
    if filled.is_err() {
        builder.get_mut().0 = None;
    } else {
        builder.into_inner()?.flush()?;
    }
    filled
}

/// Like [`build`], but without the end marker, for an archive that further entries continue.
///
/// # Errors
/// As for [`build`].
pub fn build_part<W: Write, T>(
    out: W,
    fill: impl FnOnce(&mut Builder<Output<W>>) -> io::Result<T>,
) -> io::Result<T> {
    let mut builder = Builder::new(Output(Some(out)));
    let filled = fill(&mut builder).and_then(|filled| builder.get_mut().flush().map(|()| filled));
    builder.get_mut().0 = None;
    filled
}

/// Opens an archive for reading. Call [`finish`] after the last entry.
///
/// # Errors
/// When the input is empty or compressed.
pub fn open<R: Read>(mut from: R) -> io::Result<Archive<Chain<Cursor<Vec<u8>>, R>>> {
    let mut start = Vec::new();
    from.by_ref().take(BLOCK as u64).read_to_end(&mut start)?;
    if start.is_empty() {
        let text = "no archive has come, only the end of the input";
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
    }
    if let Some((_, program)) = COMPRESSED
        .iter()
        .find(|(magic, _)| start.starts_with(magic))
    {
        let text = format!("it is compressed: pass it through `{program} -dc` first");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(Archive::new(Cursor::new(start).chain(from)))
}

/// Checks that the end marker follows the last entry, and drains the remaining input, because the sender waits for
/// that.
///
/// # Errors
/// When the archive is truncated, or reading fails.
pub fn finish(archive: Archive<impl Read>) -> io::Result<()> {
    let mut from = archive.into_inner();
    // The library has already consumed the first of the two empty blocks.
    let mut last = Vec::new();
    from.by_ref().take(BLOCK as u64).read_to_end(&mut last)?;
    if last.len() < BLOCK || last.iter().any(|byte| *byte != 0) {
        return Err(cut());
    }
    io::copy(&mut from, &mut io::sink()).map(drop)
}

/// Explains a read error: the archive is either truncated or damaged.
pub fn explain(archive: Archive<impl Read>, error: &io::Error) -> io::Error {
    match archive.into_inner().read(&mut [0]) {
        Ok(0) => cut(),
        Ok(_) => io::Error::other(format!("it is damaged or not a tar archive: {error}")),
        Err(error) => error,
    }
}

fn cut() -> io::Error {
    let text = "the archive is cut: its two closing empty blocks are missing";
    io::Error::new(io::ErrorKind::UnexpectedEof, text)
}
