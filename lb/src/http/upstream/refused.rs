//! Uploads that a replica refuses before reading them: it sends a response and closes the connection.
//!
//! hyper gives up at the first failed write and drops a response that has already arrived, such as `413`. So this
//! wrapper discards further writes and reports success until the replica's side has been read to its end.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::stream::Stream;

pub(super) struct Refusable {
    stream: Stream,
    is_refused: bool,
}

impl Refusable {
    pub(super) fn new(stream: Stream) -> Self {
        Self {
            stream,
            is_refused: false,
        }
    }

    /// Runs a write of `length` bytes. Once a write has failed, reports all bytes as written.
    fn written(
        &mut self,
        length: usize,
        write: impl FnOnce(Pin<&mut Stream>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if !self.is_refused {
            let polled = write(Pin::new(&mut self.stream));
            if !matches!(polled, Poll::Ready(Err(_))) {
                return polled;
            }
            self.is_refused = true;
        }
        Poll::Ready(Ok(length))
    }
}

impl AsyncRead for Refusable {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Refusable {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.written(bytes.len(), |stream| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = slices.iter().map(|slice| slice.len()).sum();
        let this = self.get_mut();
        this.written(length, |stream| stream.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flush = |stream: Pin<&mut Stream>| stream.poll_flush(cx).map_ok(|()| 0);
        this.written(0, flush).map_ok(|_none| ())
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
