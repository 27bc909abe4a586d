//! Reads and writes command frames on a stream.

use std::io;

use bytes::BytesMut;
use dunlin_api::{ExecFrame, FrameReader};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Bytes read at a time.
const READ: usize = 64 * 1024;

pub struct Frames<R> {
    from: R,
    reader: FrameReader,
    buffer: BytesMut,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    pub fn new(from: R) -> Self {
        Self {
            from,
            reader: FrameReader::default(),
            buffer: BytesMut::with_capacity(READ),
        }
    }

    /// The next frame; `None` at the end. This is cancel-safe.
    pub async fn next(&mut self) -> io::Result<Option<ExecFrame>> {
        loop {
            if let Some(frame) = self.reader.take().map_err(io::Error::other)? {
                return Ok(Some(frame));
            }
            self.buffer.reserve(READ);
            if self.from.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
            self.reader.push(&self.buffer.split());
        }
    }
}

/// Writes and flushes a frame.
pub async fn write(to: &mut (impl AsyncWrite + Unpin), frame: &ExecFrame) -> io::Result<()> {
    to.write_all(&frame.encode()).await?;
    to.flush().await
}

/// Sends the user a progress message that is not part of the response.
pub async fn note(to: &mut (impl AsyncWrite + Unpin), mut text: String) -> io::Result<()> {
    text.push('\n');
    write(to, &ExecFrame::Error(text.into())).await
}
