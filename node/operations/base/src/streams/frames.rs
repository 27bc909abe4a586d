//! Reads and writes command frames on a stream.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use dunlin_api::{ExecFrame, FrameReader};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::{Destination, unreachable};
use crate::{Answer, Failure};

/// Bytes read at a time.
const READ: usize = 64 * 1024;

/// Enough for a list of ten thousand images.
const MAX_OUTPUT: usize = 4 << 20;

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

    /// The next frame of a node's reply. A failure that it reports, the end of the stream and silence are errors.
    pub async fn reply(&mut self, from: &Destination, limit: Duration) -> Answer<ExecFrame> {
        match tokio::time::timeout(limit, self.next()).await {
            Ok(Ok(Some(ExecFrame::Failed(body)))) => Err(Failure(body)),
            Ok(Ok(Some(frame))) => Ok(frame),
            Ok(Ok(None)) => Err(unreachable(from, &"it has closed the stream")),
            Ok(Err(error)) => Err(unreachable(from, &error)),
            Err(_elapsed) => Err(unreachable(from, &"it does not answer")),
        }
    }

    /// The output of a reply that must end within `limit`.
    pub async fn output(&mut self, from: &Destination, limit: Duration) -> Answer<Vec<u8>> {
        let (began, mut output) = (tokio::time::Instant::now(), Vec::new());
        while output.len() <= MAX_OUTPUT && began.elapsed() <= limit {
            match self
                .reply(from, limit.saturating_sub(began.elapsed()))
                .await?
            {
                ExecFrame::Output(piece) => output.extend_from_slice(&piece),
                ExecFrame::Exit(_) => return Ok(output),
                _ => {}
            }
        }
        Err(unreachable(from, &"its answer does not end"))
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
