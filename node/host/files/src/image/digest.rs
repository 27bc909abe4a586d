//! Computes the digest of an entry while it passes.

use std::io::{self, Read, Write};

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

use crate::archive::PIECE;

/// The largest window of zstd, as a power of two: 32 MiB, which the best compression of image builders uses.
const MAX_WINDOW: u32 = 25;

/// Copies an entry, and returns the digest of its uncompressed content, by which configurations name a layer.
pub(super) fn copy(from: impl Read, to: impl Write) -> io::Result<String> {
    let mut copying = Copying(from, to);
    let mut magic = Vec::new();
    copying.by_ref().take(4).read_to_end(&mut magic)?;
    let whole = magic.as_slice().chain(&mut copying);
    let digest = match magic[..] {
        [0x1f, 0x8b, ..] => of(flate2::read::MultiGzDecoder::new(whole))?,
        [0x28, 0xb5, 0x2f, 0xfd] => {
            let mut decoder = zstd::Decoder::new(whole)?;
            decoder.window_log_max(MAX_WINDOW)?;
            of(decoder)?
        }
        _ => of(whole)?,
    };
    io::copy(&mut copying, &mut io::sink())?;
    Ok(digest)
}

pub(super) fn of(mut content: impl Read) -> io::Result<String> {
    let (mut hash, mut piece) = (Sha256::new(), vec![0; PIECE]);
    loop {
        match content.read(&mut piece)? {
            0 => return Ok(format!("sha256:{}", HEXLOWER.encode(&hash.finalize()))),
            count => hash.update(&piece[..count]),
        }
    }
}

struct Copying<R, W>(R, W);

impl<R: Read, W: Write> Read for Copying<R, W> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(into)?;
        self.1.write_all(&into[..count])?;
        Ok(count)
    }
}
