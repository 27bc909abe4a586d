//! Distinguishes a slow connection from a stalled one.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, timeout};

use crate::Connection;

/// How long a connection may be idle while a response is pending. A suspended server keeps its connections open.
const STILL: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_secs(5);

/// Bytes transferred over a connection, in either direction.
#[derive(Debug, Clone, Default)]
pub(super) struct Moved(Arc<AtomicU64>);

impl Moved {
    fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The result of `work`; `None` if the connection stalls.
    pub(super) async fn or_still<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        let mut last = (0, Instant::now());
        loop {
            match timeout(LOOK, &mut work).await {
                Ok(done) => return Some(done),
                Err(_elapsed) if self.stands_still(&mut last, Instant::now()) => return None,
                Err(_elapsed) => {}
            }
        }
    }

    /// Whether the connection has stalled. `last` holds the byte count and the time of the last observed progress.
    fn stands_still(&self, last: &mut (u64, Instant), now: Instant) -> bool {
        let moved = self.0.load(Ordering::Relaxed);
        if moved != last.0 {
            *last = (moved, now);
        }
        now.saturating_duration_since(last.1) >= STILL
    }
}

/// A connection that counts its bytes.
pub(super) struct Counted {
    pub(super) stream: Connection,
    pub(super) moved: Moved,
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.moved.add(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Counted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.moved.add(written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices))?;
        self.moved.add(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn only_a_connection_that_stands_still_is_given_up() {
        let (ours, mut theirs) = tokio::io::duplex(16);
        let moved = Moved::default();
        let mut stream = Counted {
            stream: Box::new(ours),
            moved: moved.clone(),
        };
        let mut now = Instant::now();
        let mut last = (0, now);
        for _ in 0..9 {
            now += STILL - LOOK;
            theirs.write_all(b"a").await.unwrap();
            assert_eq!(stream.read_u8().await.unwrap(), b'a');
            assert!(!moved.stands_still(&mut last, now), "it is only slow");
        }
        stream.write_all(b"b").await.unwrap();
        now += STILL;
        assert!(!moved.stands_still(&mut last, now));
        assert!(moved.stands_still(&mut last, now + STILL));
        assert_eq!(moved.or_still(async { 7 }).await, Some(7));
    }
}
