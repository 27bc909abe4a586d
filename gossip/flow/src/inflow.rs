//! The receiving side of a stream: a task that empties the QUIC stream, and the reader of what it has taken.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::{fmt, io, mem};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use crate::backlog::Backlog;
use crate::ledger::{Entry, WINDOW};

/// The receiving half of a QUIC stream.
pub trait Source: Send + 'static {
    /// Passes the next pieces to `take`, none of them empty. Returns `false` at the end of the stream.
    fn poll_pieces(
        &mut self,
        cx: &mut Context<'_>,
        take: impl FnMut(Bytes),
    ) -> Poll<io::Result<bool>>;
}

/// Reads a stream. An error follows the bytes that arrived before it. Dropping it drops the source.
pub struct Inflow<S> {
    shared: Arc<Mutex<Shared<S>>>,
    _drain: AbortOnDropHandle<()>,
}

struct Shared<S> {
    /// `None` once the reader is gone.
    source: Option<S>,
    backlog: Backlog,
    end: Option<io::Result<()>>,
    entry: Arc<Entry>,
    /// How many bytes had been read at the last report.
    reported: u64,
    reader: Option<Waker>,
    /// The task, while it waits for the reader.
    drain: Option<Waker>,
}

impl<S: Source> Inflow<S> {
    pub(crate) fn new(source: S, entry: Arc<Entry>, runtime: &Handle) -> Self {
        let shared = Arc::new(Mutex::new(Shared {
            source: Some(source),
            backlog: Backlog::default(),
            end: None,
            entry,
            reported: 0,
            reader: None,
            drain: None,
        }));
        let drained = Arc::clone(&shared);
        let drain = std::future::poll_fn(move |cx| {
            let mut shared = lock(&drained);
            let ended = shared.poll_drain(cx);
            let is_readable = ended.is_ready() || !shared.backlog.is_empty();
            let reader = shared.reader.take_if(|_| is_readable);
            // The reader may be on another thread, where it would wait for the lock.
            drop(shared);
            if let Some(reader) = reader {
                reader.wake();
            }
            ended
        });
        Self {
            shared,
            _drain: AbortOnDropHandle::new(runtime.spawn(drain)),
        }
    }
}

impl<S> Inflow<S> {
    /// Fills `pieces` from the start, without a copy, and returns how many. At the end of the stream that is 0.
    pub fn poll_pieces(
        &mut self,
        cx: &mut Context<'_>,
        pieces: &mut [Bytes],
    ) -> Poll<io::Result<usize>> {
        let mut count = 0;
        ready!(lock(&self.shared).poll_take(cx, |backlog| {
            while let Some(place) = pieces.get_mut(count)
                && let Some(piece) = backlog.pop(usize::MAX)
            {
                *place = piece;
                count += 1;
            }
        }))?;
        Poll::Ready(Ok(count))
    }

    /// For anything but reading, such as telling the peer to stop.
    pub fn with_source<T>(&mut self, work: impl FnOnce(&mut S) -> T) -> Option<T> {
        lock(&self.shared).source.as_mut().map(work)
    }
}

impl<S> AsyncRead for Inflow<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        lock(&self.shared).poll_take(cx, |backlog| {
            while buffer.remaining() > 0
                && let Some(piece) = backlog.pop(buffer.remaining())
            {
                buffer.put_slice(&piece);
            }
        })
    }
}

impl<S> Drop for Inflow<S> {
    fn drop(&mut self) {
        let mut shared = lock(&self.shared);
        shared.source = None;
        let unread = mem::take(&mut shared.backlog);
        shared.entry.ledger.free(unread.len());
        // After its end, the peer has nothing more to write.
        if shared.end.is_none() {
            shared.entry.abandon();
        }
    }
}

impl<S> fmt::Debug for Inflow<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inflow").finish_non_exhaustive()
    }
}

impl<S: Source> Shared<S> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(source) = &mut self.source {
            let before = self.backlog.len();
            // Only a peer that ignores the reports gets this far. QUIC's own window then holds it up.
            if before > WINDOW || (before > 0 && self.entry.ledger.is_overrun()) {
                self.drain = Some(cx.waker().clone());
                return Poll::Pending;
            }
            let more = ready!(source.poll_pieces(cx, |piece| self.backlog.push(piece)));
            self.entry.ledger.hold(self.backlog.len() - before);
            if !matches!(more, Ok(true)) {
                self.end = Some(more.map(drop));
                break;
            }
        }
        Poll::Ready(())
    }
}

impl<S> Shared<S> {
    /// Waits for bytes and lets `take` have them. At the end of the stream it returns without a call.
    fn poll_take(
        &mut self,
        cx: &mut Context<'_>,
        take: impl FnOnce(&mut Backlog),
    ) -> Poll<io::Result<()>> {
        if self.backlog.is_empty() {
            return match &mut self.end {
                Some(Ok(())) => Poll::Ready(Ok(())),
                // Later reads fail too, so that none of them looks like a clean end.
                Some(Err(error)) => Poll::Ready(Err(mem::replace(error, error.kind().into()))),
                None => {
                    self.reader = Some(cx.waker().clone());
                    Poll::Pending
                }
            };
        }
        let before = self.backlog.len();
        take(&mut self.backlog);
        let count = before - self.backlog.len();
        self.entry.ledger.free(count);
        self.reported = self.entry.read(count, self.reported);
        if let Some(drain) = self.drain.take() {
            drain.wake();
        }
        Poll::Ready(Ok(()))
    }
}

/// Nothing panics while it holds this lock.
fn lock<S>(shared: &Mutex<Shared<S>>) -> MutexGuard<'_, Shared<S>> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
