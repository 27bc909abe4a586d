//! Encodes an hour as a journal line: compressed JSON in base64, a third of the original size.

use std::io::{Read as _, Write as _};

use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use serde::{Deserialize, Serialize};

/// Maximum JSON size of one hour. Anything larger was not written by Dunlin.
const MAX: u64 = 8 * 1024 * 1024;

pub(super) fn line(value: &impl Serialize) -> Vec<u8> {
    let text = serde_json::to_vec(value).unwrap_or_default();
    let mut packed = ZlibEncoder::new(Vec::new(), Compression::default());
    // Writing to a vector cannot fail.
    let packed = packed.write_all(&text).and_then(|()| packed.finish());
    let mut line = data_encoding::BASE64.encode(&packed.unwrap_or_default());
    line.push('\n');
    line.into_bytes()
}

/// Decodes a journal. Skips lines that a power cut has corrupted.
pub(super) fn lines<T: for<'a> Deserialize<'a>>(text: &[u8]) -> impl Iterator<Item = T> + '_ {
    let lines = text.split(|byte| *byte == b'\n');
    lines.filter_map(|line| {
        let packed = data_encoding::BASE64.decode(line).ok()?;
        let mut text = Vec::new();
        let mut unpacked = ZlibDecoder::new(packed.as_slice()).take(MAX);
        unpacked.read_to_end(&mut text).ok()?;
        serde_json::from_slice(&text).ok()
    })
}
