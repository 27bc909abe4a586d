//! The end of an archive: two empty blocks say that it is whole.
//!
//! An archive that is cut between two entries looks like a shorter one. So one that could not be
//! finished gets no end, and one without an end is not taken.

use std::io::{self, Chain, Cursor, Read, Write};

use tar::{Archive, Builder};

const BLOCK: usize = 512;

/// How compressed files begin, and what unpacks them.
const COMPRESSED: [(&[u8], &str); 4] = [
    (b"\x1f\x8b", "gzip"),
    (b"BZh", "bzip2"),
    (b"\xfd7zXZ", "xz"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
];

/// Where an archive is written to, until that fails.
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

/// Fills an archive and ends it. One that cannot be filled gets no end, which its builder would
/// otherwise write when it is dropped.
///
/// # Errors
/// When it cannot be filled or written.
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

/// Begins to read an archive; [`finish`] it after its last entry.
///
/// # Errors
/// When there is none: no input at all, or a compressed one.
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

/// Checks that an archive ends where its entries do, and reads what follows: its sender waits for that.
///
/// # Errors
/// When it was cut, or reading fails.
pub fn finish(archive: Archive<impl Read>) -> io::Result<()> {
    let mut from = archive.into_inner();
    // The first of the two has told the library that no entry follows.
    let mut last = Vec::new();
    from.by_ref().take(BLOCK as u64).read_to_end(&mut last)?;
    if last.len() < BLOCK || last.iter().any(|byte| *byte != 0) {
        return Err(cut());
    }
    io::copy(&mut from, &mut io::sink()).map(drop)
}

/// Why an archive cannot be read on: nothing more comes, or what comes makes no sense.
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
