//! Buffers requests while they are sent, so that they can be retried if the replica fails.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body as _, Frame, SizeHint};
use hyper::http::request::Parts;
use hyper::{Method, Request};

use super::body::{BodyError, Upload};

/// Most body bytes to buffer, enough for forms and documents. Larger requests are not retried.
const MOST: usize = 64 * 1024;

/// Whether the method is idempotent (RFC 9110, 9.2.2).
pub(super) fn is_harmless(method: &Method) -> bool {
    let safe = [Method::GET, Method::HEAD, Method::OPTIONS, Method::TRACE];
    safe.contains(method) || [Method::PUT, Method::DELETE].contains(method)
}

/// Whether a body is certain to fit into the buffer.
pub(super) fn fits(size: &SizeHint) -> bool {
    size.upper().is_some_and(|bytes| bytes <= MOST as u64)
}

pub(super) struct Replay {
    head: Parts,
    kept: Arc<Mutex<Kept>>,
}

struct Kept {
    /// The unread part of the body.
    rest: Upload,
    read: Vec<Bytes>,
    bytes: usize,
    /// Whether `read` holds everything from the start of the body.
    whole: bool,
    /// Number of the current attempt. An abandoned attempt must not read any more of the body.
    turn: u32,
}

/// The body of a buffered request.
pub(super) struct Repeatable {
    kept: Arc<Mutex<Kept>>,
    turn: u32,
    next: usize,
}

impl Replay {
    pub(super) fn of(request: Request<Upload>) -> Self {
        let (head, rest) = request.into_parts();
        let kept = Kept {
            rest,
            read: Vec::new(),
            bytes: 0,
            whole: true,
            turn: 0,
        };
        Self {
            head,
            kept: Arc::new(Mutex::new(kept)),
        }
    }

    /// The request from its start, or `None` if it was too long to buffer.
    pub(super) fn request(&self) -> Option<Request<Upload>> {
        let mut kept = lock(&self.kept);
        kept.turn += 1;
        let body = Repeatable {
            kept: Arc::clone(&self.kept),
            turn: kept.turn,
            next: 0,
        };
        let request = Request::from_parts(self.head.clone(), Upload::Repeatable(body));
        kept.whole.then_some(request)
    }
}

/// Nothing panics while it holds this lock.
fn lock(kept: &Mutex<Kept>) -> MutexGuard<'_, Kept> {
    kept.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Repeatable {
    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let mut kept = lock(&self.kept);
        if kept.turn != self.turn {
            return Poll::Ready(Some(Err("the request was sent elsewhere".into())));
        }
        if let Some(piece) = kept.read.get(self.next) {
            self.next += 1;
            return Poll::Ready(Some(Ok(Frame::data(piece.clone()))));
        }
        let polled = Pin::new(&mut kept.rest).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            match frame.data_ref() {
                Some(piece) if kept.whole && kept.bytes + piece.len() <= MOST => {
                    kept.bytes += piece.len();
                    kept.read.push(piece.clone());
                    self.next += 1;
                }
                _ => {
                    kept.whole = false;
                    kept.read = Vec::new();
                }
            }
        }
        polled
    }

    pub(super) fn is_end_stream(&self) -> bool {
        let kept = lock(&self.kept);
        kept.read.len() <= self.next && kept.rest.is_end_stream()
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        let kept = lock(&self.kept);
        let read: usize = kept.read.iter().skip(self.next).map(Bytes::len).sum();
        match kept.rest.size_hint().exact() {
            Some(rest) => SizeHint::with_exact(read as u64 + rest),
            None => SizeHint::default(),
        }
    }
}
