//! Serves the simplest HTTP/1.1 requests without hyper, whose server takes a sixth of their processor time.
//!
//! A request is simple if it is a `GET` or `HEAD` that arrives alone, in one read, and asks nothing of its connection.
//! It is answered like any other. At the first bytes that are anything else, valid or not, hyper or h2 gets these bytes
//! and keeps the connection. So only they decide where a body ends, and what is an error.

mod head;

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use hyper::body::Body as _;
use hyper::header::HeaderMap;
use hyper::{Method, Request, Response};
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::CancellationToken;

use self::head::Framing;
use super::begun::{Begun, SMALL};
use super::body::{Answer, Upload};
use super::serve::Arrival;
use super::{FIRST, HEAD, HttpProxy, headers};
use crate::proxy::with_shared;

/// Most bytes of one read, and so of a simple request.
const ROOM: usize = 16 * 1024;

/// What happens to a connection after its simple requests.
pub(super) enum Next {
    Close,
    /// Other requests of HTTP/1.
    Hyper,
    /// HTTP/2.
    Two,
}

struct Simple<'a> {
    stream: &'a mut Begun,
    /// Bytes that came before the previous request was answered.
    early: Option<Bytes>,
    /// Small parts of the answer that are not written yet.
    out: Vec<u8>,
    /// The emptied headers of the previous answer, whose memory the next request uses.
    spare: HeaderMap,
}

/// Serves simple requests until another kind comes, or the connection ends. The caller must poll it when `stop` is
/// cancelled.
pub(super) async fn serve(
    proxy: &Arc<HttpProxy>,
    stream: &mut Begun,
    arrival: &Arrival,
    stop: &CancellationToken,
) -> io::Result<Next> {
    let mut simple = Simple {
        stream,
        early: None,
        out: Vec::new(),
        spare: HeaderMap::new(),
    };
    let (mut idle, mut is_new) = (pin!(sleep(HEAD)), true);
    while let Some(bytes) = simple.next(idle.as_mut(), stop).await? {
        let Some(mut request) = head::read(&bytes, &mut simple.spare) else {
            simple.stream.unread(bytes);
            let is_two = is_new && simple.stream.has_preface().await?;
            return Ok(if is_two { Next::Two } else { Next::Hyper });
        };
        if !simple.answer(proxy, &mut request, (arrival, stop)).await? {
            break;
        }
        is_new = false;
        idle.as_mut().reset(Instant::now() + HEAD);
    }
    simple.stream.shutdown().await?;
    Ok(Next::Close)
}

impl Simple<'_> {
    /// The client's next bytes. `None` if it has finished or has been idle for too long, or if the proxy stops.
    async fn next(
        &mut self,
        mut idle: Pin<&mut Sleep>,
        stop: &CancellationToken,
    ) -> io::Result<Option<Bytes>> {
        if let Some(early) = self.early.take() {
            return Ok(Some(early));
        }
        poll_fn(|cx| {
            if let Poll::Ready(bytes) = poll_bytes(self.stream, cx) {
                return Poll::Ready(bytes);
            }
            if stop.is_cancelled() {
                let end = idle.deadline().min(Instant::now() + FIRST);
                idle.as_mut().reset(end);
            }
            idle.as_mut().poll(cx).map(|()| Ok(None))
        })
        .await
    }

    /// Answers a request. Returns whether another may follow.
    async fn answer(
        &mut self,
        proxy: &Arc<HttpProxy>,
        request: &mut Request<Upload>,
        (arrival, stop): (&Arrival, &CancellationToken),
    ) -> io::Result<bool> {
        let of_head = request.method() == Method::HEAD;
        let mut answering = pin!(proxy.answer_at_port(request, arrival));
        let Ok(answer) = poll_fn(|cx| self.unless_gone(answering.as_mut().poll(cx), cx)).await?;
        let lasts = !stop.is_cancelled() && !head::says_close(answer.headers());
        let framing = head::write(&mut self.out, &answer, of_head, lasts);
        let (mut head, body) = Response::into_parts(answer);
        self.spare = headers::emptied(&mut head.headers);
        let written = self.body(body, framing).await;
        // A body that broke off has no end mark, or is shorter than its length says.
        self.write(&[]).await?;
        self.out.shrink_to(SMALL);
        written.map(|()| lasts)
    }

    async fn body(&mut self, mut body: Answer, mut framing: Framing) -> io::Result<()> {
        while framing != Framing::Length(0) {
            let polled = poll_fn(|cx| match Pin::new(&mut body).poll_frame(cx) {
                Poll::Pending if !self.out.is_empty() => Poll::Ready(Ok(Poll::Pending)),
                frame => self.unless_gone(frame, cx).map_ok(Poll::Ready),
            });
            let Poll::Ready(frame) = polled.await? else {
                // The client gets what is there, since the rest may take long.
                self.write(&[]).await?;
                continue;
            };
            let Some(frame) = frame else {
                return framing.end(&mut self.out);
            };
            // Trailers are dropped, as the header that announces them is.
            let data = frame.map_err(io::Error::other)?.into_data();
            let Some(data) = data.ok().filter(|data| !data.is_empty()) else {
                continue;
            };
            let after = framing.piece(&mut self.out, data.len())?;
            match self.out.len() + data.len() > SMALL {
                true => self.write(&data).await?,
                false => self.out.extend_from_slice(&data),
            }
            self.out.extend_from_slice(after);
        }
        Ok(())
    }

    /// Writes the collected parts, and then `more`.
    async fn write(&mut self, more: &[u8]) -> io::Result<()> {
        let mut all = self.out.as_slice().chain(more);
        let written = self.stream.write_all_buf(&mut all).await;
        self.out.clear();
        written?;
        self.stream.flush().await
    }

    /// Passes a result on. While there is none, fails if the client has left, which ends the request at its replica.
    fn unless_gone<T>(&mut self, polled: Poll<T>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        if polled.is_pending() && self.early.is_none() {
            let early = ready!(poll_bytes(self.stream, cx))?;
            self.early = Some(early.ok_or(io::ErrorKind::UnexpectedEof)?);
        }
        polled.map(Ok)
    }
}

/// Reads into the thread's buffer, so that an idle connection needs none.
fn poll_bytes(stream: &mut Begun, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
    with_shared(|shared| {
        let mut buffer = ReadBuf::new(&mut shared[..ROOM]);
        ready!(Pin::new(stream).poll_read(cx, &mut buffer))?;
        let bytes = Some(buffer.filled()).filter(|bytes| !bytes.is_empty());
        Poll::Ready(Ok(bytes.map(Bytes::copy_from_slice)))
    })
}
