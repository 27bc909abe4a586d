//! Blocking HTTP requests that fail when they stall, but not when they are slow.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dunlin_model::Url;
use dunlin_outbound::{Body, Client, Error, read};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, SizeHint};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::fault::locked;
use crate::{Connect, Network};

/// How long a request may make no progress. A suspended server keeps its connections open.
const STALL: Duration = Duration::from_secs(30);
/// Bytes of an upload that are handed over at once. A whole pack would hide the progress on a slow link.
const FRAME: usize = 16 << 10;
/// Maximum response size in bytes. Other programs write larger files than Dunlin does, but none this large.
const MAX_ANSWER: usize = 512 << 20;
/// Maximum number of idle connections kept for reuse.
const IDLE: usize = 8;

/// When a request last sent or received a part of a body.
type Progress = Arc<Mutex<Instant>>;

/// A body made of several buffers, which avoids copying them into one.
struct Upload {
    pieces: VecDeque<Bytes>,
    progress: Progress,
}

impl hyper::body::Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        *locked(&self.progress) = Instant::now();
        let piece = match self.pieces.front_mut() {
            Some(piece) if piece.len() > FRAME => Some(piece.split_to(FRAME)),
            _ => self.pieces.pop_front(),
        };
        Poll::Ready(piece.map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.pieces.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.pieces.iter().map(|piece| piece.len() as u64).sum())
    }
}

/// A stream to a member, and the task that drives it.
type Open = (SendRequest<Body>, AbortOnDropHandle<hyper::Result<()>>);

enum Server {
    /// With its origin, such as `https://nas:8000`.
    Outside(Client, String),
    /// With its idle streams. The outgoing client can use only sockets of its own.
    Member(Connect, Mutex<Vec<Open>>),
}

/// A client for one server.
pub(crate) struct Http {
    runtime: Handle,
    server: Server,
}

impl Http {
    pub(crate) fn new(runtime: Handle, connect: Connect) -> Self {
        let server = Server::Member(connect, Mutex::default());
        Self { runtime, server }
    }

    /// Creates a client for the server of `url`.
    pub(crate) fn to(url: &Url, network: &Network) -> Self {
        Self {
            runtime: network.runtime.clone(),
            server: Server::Outside(Client::pooled(IDLE), url.origin()),
        }
    }

    /// Sends a request and reads the whole response.
    pub(crate) fn ask(&self, request: Request<Vec<Bytes>>) -> io::Result<Response<Bytes>> {
        self.runtime.block_on(self.server.ask(request, STALL))
    }
}

impl Server {
    async fn ask(
        &self,
        request: Request<Vec<Bytes>>,
        stall: Duration,
    ) -> io::Result<Response<Bytes>> {
        let progress = Arc::new(Mutex::new(Instant::now()));
        let deadline = || *locked(&progress) + stall;
        let mut exchange = pin!(self.exchange(request, Arc::clone(&progress)));
        while Instant::now() < deadline() {
            if let Ok(done) = timeout_at(deadline(), &mut exchange).await {
                return done.map_err(|error| match error {
                    Error::Io(error) => error,
                    Error::Timeout => io::Error::new(io::ErrorKind::TimedOut, error),
                    _ => io::Error::new(io::ErrorKind::InvalidInput, error),
                });
            }
        }
        let text = "it has stopped answering";
        Err(io::Error::new(io::ErrorKind::TimedOut, text))
    }

    async fn exchange(
        &self,
        request: Request<Vec<Bytes>>,
        progress: Progress,
    ) -> Result<Response<Bytes>, Error> {
        let mut request = request.map(|pieces| {
            let (pieces, progress) = (pieces.into(), Arc::clone(&progress));
            Body::wrap(Upload { pieces, progress })
        });
        let note = move |frame| {
            *locked(&progress) = Instant::now();
            frame
        };
        let watch = |body: Body| Body::wrap(body.map_frame(note));
        match self {
            Self::Outside(client, origin) => {
                let uri = format!("{origin}{}", request.uri()).parse();
                *request.uri_mut() = uri.map_err(io::Error::other)?;
                read(client.send(request).await?.map(watch), MAX_ANSWER).await
            }
            Self::Member(connect, idle) => {
                let (mut sender, driver) = open(connect, idle).await?;
                let answer = sender.send_request(request).await;
                let answer = answer.map_err(io::Error::other)?.map(Body::wrap);
                let answer = read(answer.map(watch), MAX_ANSWER).await?;
                let mut idle = locked(idle);
                idle.push((sender, driver));
                idle.truncate(IDLE);
                Ok(answer)
            }
        }
    }
}

async fn open(connect: &Connect, idle: &Mutex<Vec<Open>>) -> io::Result<Open> {
    let next = || locked(idle).pop();
    while let Some((mut sender, driver)) = next() {
        // The member may have closed it meanwhile.
        if sender.ready().await.is_ok() {
            return Ok((sender, driver));
        }
    }
    let stream = TokioIo::new(connect().await?);
    let (sender, connection) = handshake(stream).await.map_err(io::Error::other)?;
    // A connection error also fails the pending request, which reports it.
    Ok((sender, AbortOnDropHandle::new(tokio::spawn(connection))))
}

/// The kind of error that a status means; `None` for success.
pub(crate) fn kind(status: StatusCode) -> Option<io::ErrorKind> {
    match status.as_u16() {
        200..=299 => None,
        401 | 403 => Some(io::ErrorKind::PermissionDenied),
        404 => Some(io::ErrorKind::NotFound),
        507 => Some(io::ErrorKind::StorageFull),
        // The file has been truncated.
        416 => Some(io::ErrorKind::InvalidData),
        408 | 429 | 500..=599 => Some(io::ErrorKind::Other),
        _ => Some(io::ErrorKind::InvalidInput),
    }
}

/// Percent-encodes a part of a path or query. Slashes are kept if `slashes` is set.
pub(crate) fn encoded(text: &str, slashes: bool) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => {
                out.push(char::from(byte));
            }
            b'/' if slashes => out.push('/'),
            _ => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}

#[cfg(test)]
mod tests;
