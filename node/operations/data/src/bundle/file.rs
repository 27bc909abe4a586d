//! The bytes of a bundle: a first line, then parts. A part is a row of chunks, each after its length, and ends with an empty one.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dunlin_api::ExecFrame;
use dunlin_base::Answer;
use dunlin_base::ByteStream;
use dunlin_base::streams::frames;
use dunlin_base::streams::relay::Input;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::fs::File;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_util::io::StreamReader;

use super::refused;
use crate::backup::patiently;

const FIRST_LINE: &[u8; 16] = b"dunlin bundle 1\n";
const MAX_CHUNK: usize = 16_000;
const MAX_PARTS: usize = 512;
const MAX_JSON_BYTES: usize = 32 << 20;

pub(super) const DAMAGED: &str = "it is damaged; copy it again";

pub(super) struct Part {
    pub(super) path: PathBuf,
    pub(super) hash: String,
    bytes: usize,
}

async fn put(to: &mut DuplexStream, bytes: Vec<u8>) -> Answer<()> {
    frames::write(to, &ExecFrame::Output(bytes.into()))
        .await
        .map_err(refused)
}

pub(super) async fn begin(to: &mut DuplexStream) -> Answer<()> {
    put(to, FIRST_LINE.to_vec()).await
}

/// Returns the hash of the part.
pub(super) async fn write_part(to: &mut DuplexStream, mut pieces: ByteStream) -> Answer<String> {
    let mut hasher = blake3::Hasher::new();
    while let Some(piece) = patiently(to, pieces.try_next()).await.map_err(refused)? {
        hasher.update(&piece);
        for chunk in piece.chunks(MAX_CHUNK) {
            put(to, [&(chunk.len() as u16).to_be_bytes(), chunk].concat()).await?;
        }
    }
    put(to, vec![0; 2])
        .await
        .map(|()| hasher.finalize().to_string())
}

pub(super) async fn write_json(to: &mut DuplexStream, value: &impl Serialize) -> Answer<String> {
    let bytes = Bytes::from(serde_json::to_vec(value).map_err(refused)?);
    write_part(to, stream::iter([Ok(bytes)]).boxed()).await
}

/// The file in the frames of a request.
pub(super) fn uploaded(body: ByteStream) -> StreamReader<ByteStream, Bytes> {
    let pieces = stream::try_unfold(Input::from(body), async |mut input| {
        loop {
            match input.next().await.map_err(io::Error::other)? {
                Some(ExecFrame::Input(bytes)) => return Ok(Some((bytes, input))),
                Some(ExecFrame::Ping) => {}
                _ => return Ok(None),
            }
        }
    });
    StreamReader::new(pieces.boxed())
}

/// Writes each part to a file of its own.
pub(super) async fn spool(
    mut from: impl AsyncBufRead + Unpin,
    folder: &Path,
) -> io::Result<Vec<Part>> {
    let (mut first, mut parts, mut chunk) = ([0; FIRST_LINE.len()], Vec::new(), Vec::new());
    if from.read_exact(&mut first).await.is_err() || first != *FIRST_LINE {
        return Err(io::Error::other(
            "it is not a file of `dunlin bundle create`",
        ));
    }
    let cut = |_end| io::Error::other(DAMAGED);
    while !from.fill_buf().await?.is_empty() {
        if parts.len() == MAX_PARTS {
            return Err(io::Error::other(DAMAGED));
        }
        let path = folder.join(parts.len().to_string());
        let (mut file, mut hasher, mut bytes) =
            (File::create(&path).await?, blake3::Hasher::new(), 0);
        while let length @ 1.. = from.read_u16().await.map_err(cut)? {
            chunk.resize(length.into(), 0);
            bytes += from.read_exact(&mut chunk).await.map_err(cut)?;
            if !dunlin_storage::has_room(folder, length.into()) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            hasher.update(&chunk);
            file.write_all(&chunk).await?;
        }
        file.flush().await?;
        parts.push(Part {
            path,
            hash: hasher.finalize().to_string(),
            bytes,
        });
    }
    Ok(parts)
}

pub(super) async fn read_json<T: DeserializeOwned>(part: Option<&Part>) -> io::Result<T> {
    let part = part
        .filter(|part| part.bytes <= MAX_JSON_BYTES)
        .ok_or_else(|| io::Error::other(DAMAGED))?;
    serde_json::from_slice(&tokio::fs::read(&part.path).await?)
        .map_err(|_unreadable| io::Error::other(DAMAGED))
}
