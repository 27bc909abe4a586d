//! A blocking HTTP/1.1 client.

mod moving;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body, Frame, SizeHint};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustix::net::sockopt;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use self::moving::{Counted, Moved};
use crate::address::Url;
use crate::{Connect, Connection, Network};

/// Connect timeout, including the DNS lookup and the TLS handshake.
const REACH: Duration = Duration::from_secs(20);
/// Maximum response size in bytes. Other programs write larger files than Dunlin does, but none this large.
const MAX_ANSWER: usize = 512 << 20;
/// Milliseconds until a server that vanished without closing the connection is detected.
const SILENCE_MS: u32 = 60_000;
/// Maximum number of idle connections kept for reuse.
const IDLE: usize = 8;

/// A body made of several buffers, which avoids copying them into one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pieces {
    pieces: VecDeque<Bytes>,
    bytes: u64,
}

impl From<Vec<Bytes>> for Pieces {
    fn from(pieces: Vec<Bytes>) -> Self {
        let bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
        let pieces = pieces.into();
        Self { pieces, bytes }
    }
}

impl Body for Pieces {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let piece = self.pieces.pop_front();
        if let Some(piece) = &piece {
            self.bytes -= piece.len() as u64;
        }
        Poll::Ready(piece.map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.pieces.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes)
    }
}

struct Open {
    sender: SendRequest<Pieces>,
    moved: Moved,
    _driver: AbortOnDropHandle<()>,
}

/// A client for one server, with its idle connections.
pub(crate) struct Http {
    runtime: Handle,
    connect: Connect,
    idle: Mutex<Vec<Open>>,
}

impl Http {
    pub(crate) fn new(runtime: Handle, connect: Connect) -> Self {
        Self {
            runtime,
            connect,
            idle: Mutex::default(),
        }
    }

    /// Creates a client for the server of `url`.
    pub(crate) fn to(url: &Url, network: &Network) -> io::Result<Self> {
        let tls = match url.tls {
            true => Some(network.tls.clone().map_err(io::Error::other)?),
            false => None,
        };
        let (host, port) = (url.host.clone(), url.port);
        let connect: Connect = Arc::new(move || {
            let (host, tls) = (host.clone(), tls.clone());
            Box::pin(async move {
                let bare = host.trim_start_matches('[').trim_end_matches(']');
                let stream = TcpStream::connect((bare, port)).await?;
                stream.set_nodelay(true)?;
                sockopt::set_tcp_user_timeout(&stream, SILENCE_MS)?;
                let Some(tls) = tls else {
                    return Ok(Box::new(stream) as Connection);
                };
                let name = ServerName::try_from(bare.to_owned()).map_err(io::Error::other)?;
                let stream = TlsConnector::from(tls).connect(name, stream).await?;
                Ok(Box::new(stream) as Connection)
            })
        });
        Ok(Self::new(network.runtime.clone(), connect))
    }

    /// Sends a request and reads the whole response.
    pub(crate) fn ask(&self, request: Request<Pieces>) -> io::Result<Response<Bytes>> {
        self.runtime.block_on(self.converse(request))
    }

    async fn converse(&self, request: Request<Pieces>) -> io::Result<Response<Bytes>> {
        let mut open = self.open().await?;
        let moved = open.moved.clone();
        let answered = moved.or_still(async {
            let answer = open.sender.send_request(request).await;
            let (head, body) = answer.map_err(io::Error::other)?.into_parts();
            let body = Limited::new(body, MAX_ANSWER).collect().await;
            Ok::<_, io::Error>((head, body.map_err(io::Error::other)?.to_bytes()))
        });
        let answered = answered.await;
        let (head, body) = answered.ok_or_else(|| late("it has stopped answering"))??;
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < IDLE {
            idle.push(open);
        }
        Ok(Response::from_parts(head, body))
    }

    async fn open(&self) -> io::Result<Open> {
        loop {
            let known = self.idle.lock();
            let known = known.unwrap_or_else(PoisonError::into_inner).pop();
            let Some(mut known) = known else {
                break;
            };
            // The server may have closed it meanwhile.
            if known.sender.ready().await.is_ok() {
                return Ok(known);
            }
        }
        let opened = timeout(REACH, (self.connect)()).await;
        let stream = opened.unwrap_or_else(|_elapsed| Err(late("it does not answer")))?;
        let moved = Moved::default();
        let stream = Counted {
            stream,
            moved: moved.clone(),
        };
        let (sender, connection) = handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        let driver = self.runtime.spawn(async move {
            // A connection error also fails the pending request, which reports it.
            let _ended = connection.await;
        });
        Ok(Open {
            sender,
            moved,
            _driver: AbortOnDropHandle::new(driver),
        })
    }
}

fn late(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, why)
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
