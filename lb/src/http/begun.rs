//! Handles the start and the end of a client's connection, which hyper and h2 do not cover.
//!
//! The first bytes need a timeout, because the protocol is not known before they have come. At the end, a client
//! may still be sending a refused request. If the connection closed at once, the client's kernel might discard the
//! answer unread. In between, small writes join their thread's batch.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::batch::Turn;
use super::{Client, HEAD};
use crate::proxy::with_shared;

/// The first bytes of HTTP/2. They are shorter than any request.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// How long a client may go on sending after the last answer. nginx waits for 5 s.
pub(super) const LINGER: Duration = Duration::from_secs(2);

/// Most bytes of a small write. Its parts are joined, because the kernel takes one part faster than several.
pub(super) const SMALL: usize = 4 * 1024;

pub(super) struct Begun {
    stream: Box<dyn Client>,
    /// Bytes to be read again.
    unread: Bytes,
    seen: usize,
    turn: Turn,
    limit: Option<Pin<Box<Sleep>>>,
    /// Whether the client has sent a request with a body.
    uploads: Arc<AtomicBool>,
}

impl Begun {
    pub(super) fn new(stream: Box<dyn Client>, uploads: Arc<AtomicBool>) -> Self {
        Self {
            stream,
            unread: Bytes::new(),
            seen: 0,
            turn: Turn::default(),
            limit: None,
            uploads,
        }
    }

    /// Lets the connection begin again with these bytes.
    pub(super) fn unread(&mut self, bytes: Bytes) {
        self.seen = bytes.len();
        self.limit = None;
        self.unread = bytes;
    }

    /// Whether the connection begins as HTTP/2. The bytes that it reads to find out are read again.
    pub(super) async fn has_preface(&mut self) -> io::Result<bool> {
        let mut start = BytesMut::from(std::mem::take(&mut self.unread));
        while start.len() < PREFACE.len()
            && PREFACE.starts_with(&start)
            && self.read_buf(&mut start).await? > 0
        {}
        self.unread = start.freeze();
        Ok(self.unread.starts_with(PREFACE))
    }

    /// Reads and discards the client's remaining data until EOF or the timeout.
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let limit = self.limit.get_or_insert_with(|| Box::pin(sleep(LINGER)));
        with_shared(|shared| {
            while limit.as_mut().poll(cx).is_pending() {
                let mut buffer = ReadBuf::new(&mut *shared);
                let read = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer));
                if read.is_err() || buffer.filled().is_empty() {
                    break;
                }
            }
            Poll::Ready(())
        })
    }
}

impl AsyncRead for Begun {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.unread.is_empty() {
            let count = this.unread.len().min(buffer.remaining());
            buffer.put_slice(&this.unread.split_to(count));
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let polled = Pin::new(&mut this.stream).poll_read(cx, buffer);
        if this.seen >= PREFACE.len() {
            return polled;
        }
        if polled.is_ready() {
            this.seen += buffer.filled().len() - before;
            this.limit = this.limit.take().filter(|_| this.seen < PREFACE.len());
            return polled;
        }
        let limit = this.limit.get_or_insert_with(|| Box::pin(sleep(HEAD)));
        ready!(limit.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncWrite for Begun {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let stream = Pin::new(&mut this.stream);
        if slices.iter().map(|slice| slice.len()).sum::<usize>() > SMALL {
            return stream.poll_write_vectored(cx, slices);
        }
        ready!(this.turn.poll(cx));
        with_shared(|shared| {
            let mut joined = ReadBuf::new(shared);
            slices.iter().for_each(|slice| joined.put_slice(slice));
            stream.poll_write(cx, joined.filled())
        })
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
        match this.uploads.load(Ordering::Relaxed) {
            true => this.poll_linger(cx).map(Ok),
            false => Poll::Ready(Ok(())),
        }
    }
}
