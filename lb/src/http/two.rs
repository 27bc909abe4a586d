//! HTTP/2: serves all requests of a connection in the connection's own task.
//!
//! hyper's server gives each request a task, which costs more processor time, and lets threads compete for the lock that
//! h2 keeps for a connection.

use std::error::Error;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use hyper::body::{Body as _, Frame, SizeHint};
use hyper::header::{CONTENT_LENGTH, DATE, HeaderMap, HeaderValue};
use hyper::{Method, Request, Response};
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::begun::{Begun, LINGER};
use super::body::{Answer, BodyError, Source, Upload};
use super::{Arrival, FINISH, HEAD, HttpProxy, MAX_HEAD, STREAMS, batch, headers, stopping};

/// Send buffer per stream, in bytes.
const SEND_BUFFER: usize = 64 * 1024;

/// Bytes of uploads that a client may send ahead, on one stream and on all together.
const WINDOW: u32 = 1024 * 1024;

/// Serves a connection that begins with the preface, until it ends.
pub(super) async fn serve(
    proxy: &Arc<HttpProxy>,
    stream: Begun,
    uploads: &AtomicBool,
    (arrival, stop): (&Arrival, &CancellationToken),
) -> Result<(), h2::Error> {
    let mut connection = Builder::new()
        .initial_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .max_header_list_size(MAX_HEAD as u32)
        .max_send_buffer_size(SEND_BUFFER)
        .max_concurrent_streams(STREAMS)
        .handshake(stream)
        .await?;
    let pings = connection.ping_pong();
    let (mut streams, asked) = (FuturesUnordered::new(), Notify::new());
    // Also writes what the streams have sent.
    let accept = |connection: &mut Connection<Begun, Bytes>,
                  streams: &FuturesUnordered<_>,
                  cx: &mut Context<'_>| {
        while let Some((request, respond)) = ready!(connection.poll_accept(cx)).transpose()? {
            if streams.is_empty() {
                asked.notify_one();
            }
            streams.push(serve_stream(proxy, (request, respond), uploads, arrival));
        }
        Poll::Ready(Ok(()))
    };
    // A stream that has something to send wakes this task again.
    let advance = |streams: &mut FuturesUnordered<_>, cx: &mut Context<'_>| {
        while let Poll::Ready(Some(answered)) = streams.poll_next_unpin(cx) {
            if let Err::<(), h2::Error>(error) = answered {
                debug!(%error, client = %arrival.from, "an answer by HTTP/2 broke off");
            }
        }
    };
    let mut poll = |connection: &mut Connection<Begun, Bytes>, cx: &mut Context<'_>| {
        if let Poll::Ready(ended) = accept(connection, &streams, cx) {
            return Poll::Ready(ended);
        }
        if streams.len() < batch::ENOUGH as usize {
            advance(&mut streams, cx);
            return Poll::Pending;
        }
        batch::gather(|| advance(&mut streams, cx));
        batch::release(|| {
            let ended = accept(connection, &streams, cx);
            advance(&mut streams, cx);
            ended
        })
    };
    tokio::select! {
        biased;
        ended = poll_fn(|cx| poll(&mut connection, cx)) => return ended,
        () = silent(pings) => return Ok(()),
        () = stopping(stop, &asked) => connection.graceful_shutdown(),
    }
    let rest = poll_fn(|cx| poll(&mut connection, cx));
    timeout(FINISH, rest).await.unwrap_or(Ok(()))
}

/// Completes when the client leaves a ping unanswered.
async fn silent(pings: Option<PingPong>) {
    let Some(mut pings) = pings else { return };
    loop {
        sleep(HEAD).await;
        if !matches!(timeout(HEAD, pings.ping(Ping::opaque())).await, Ok(Ok(_))) {
            return;
        }
    }
}

/// No `async fn`, whose future would hold the request twice.
fn serve_stream(
    proxy: &Arc<HttpProxy>,
    (request, mut respond): (Request<RecvStream>, SendResponse<Bytes>),
    uploads: &AtomicBool,
    arrival: &Arrival,
) -> impl Future<Output = Result<(), h2::Error>> {
    let (head, body) = request.into_parts();
    let body = Some(body).filter(|body| !body.is_end_stream());
    if body.is_some() {
        uploads.store(true, Ordering::Relaxed);
    }
    let mut request = Request::from_parts(head, Upload::Nothing);
    async move {
        let Some(body) = body else {
            return answer(proxy, &mut request, &mut respond, arrival).await;
        };
        // Boxed, so that other requests have a smaller future.
        Box::pin(serve_upload(
            proxy,
            (&mut request, body),
            &mut respond,
            arrival,
        ))
        .await
    }
}

/// Answers a request that has a body, and discards the part that the service does not read. That part would otherwise
/// fill the connection's window. And h2 would reset the stream at once, which makes curl drop the answer.
async fn serve_upload(
    proxy: &Arc<HttpProxy>,
    (request, body): (&mut Request<Upload>, RecvStream),
    respond: &mut SendResponse<Bytes>,
    arrival: &Arrival,
) -> Result<(), h2::Error> {
    let body = Arc::new(Mutex::new(body));
    let length = request.headers().get(CONTENT_LENGTH);
    let received = Received {
        left: length.and_then(|length| length.to_str().ok()?.parse().ok()),
        stream: Arc::clone(&body).lock_owned().await,
    };
    *request.body_mut() = Upload::of(Source::Two(received));
    let mut answering = pin!(answer(proxy, request, respond, arrival));
    let mut discarding = pin!(async {
        let mut rest = body.lock().await;
        while let Some(Ok(data)) = rest.data().await {
            let _gone = rest.flow_control().release_capacity(data.len());
        }
    });
    tokio::select! {
        biased;
        answered = &mut answering => answered?,
        () = &mut discarding => return answering.await,
    }
    let _still_sends = timeout(LINGER, discarding).await;
    Ok(())
}

/// The rest of a request's body.
pub(super) struct Received {
    stream: OwnedMutexGuard<RecvStream>,
    /// Bytes to come, if the client has stated a length. h2 holds the client to it.
    left: Option<u64>,
}

impl Received {
    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(data) = ready!(self.stream.poll_data(cx)?) else {
            let trailers = ready!(self.stream.poll_trailers(cx))?;
            return Poll::Ready(trailers.map(Frame::trailers).map(Ok));
        };
        self.stream.flow_control().release_capacity(data.len())?;
        self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        self.left.map(SizeHint::with_exact).unwrap_or_default()
    }
}

/// Answers a request. If the client resets the stream, the request ends at its replica too.
async fn answer(
    proxy: &Arc<HttpProxy>,
    request: &mut Request<Upload>,
    respond: &mut SendResponse<Bytes>,
    arrival: &Arrival,
) -> Result<(), h2::Error> {
    let of_head = request.method() == Method::HEAD;
    let Ok(answer) = {
        let mut answering = pin!(proxy.answer_at_port(request, arrival));
        poll_fn(|cx| unless_reset(answering.as_mut().poll(cx), || respond.poll_reset(cx))).await?
    };
    // Lets go of a refused upload.
    *request.body_mut() = Upload::Nothing;
    let (mut head, mut body) = answer.into_parts();
    complete(&mut head.headers, &body);
    let is_whole = of_head || body.is_end_stream();
    let mut stream = respond.send_response(Response::from_parts(head, ()), is_whole)?;
    match is_whole {
        true => Ok(()),
        false => send(&mut body, &mut stream).await,
    }
}

/// Removes the headers that HTTP/2 forbids, which a route's steps may have set, and adds missing ones.
fn complete(headers: &mut HeaderMap, body: &Answer) {
    headers::strip(headers);
    if !headers.keys().any(|name| name == DATE) {
        let now = HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now()));
        headers.extend(now.map(|now| (DATE, now)));
    }
    if let Some(length @ 1..) = body.size_hint().exact()
        && !headers.keys().any(|name| name == CONTENT_LENGTH)
    {
        headers.insert(CONTENT_LENGTH, length.into());
    }
}

async fn send(body: &mut Answer, stream: &mut SendStream<Bytes>) -> Result<(), h2::Error> {
    loop {
        let next = poll_fn(|cx| {
            let frame = Pin::new(&mut *body).poll_frame(cx);
            unless_reset(frame, || stream.poll_reset(cx))
        });
        let data = match next.await?.map(|frame| frame.map(Frame::into_data)) {
            None => return stream.send_data(Bytes::new(), true),
            Some(Ok(Ok(data))) if body.is_end_stream() => return stream.send_data(data, true),
            Some(Ok(Ok(data))) => data,
            Some(Ok(Err(frame))) => {
                return stream.send_trailers(frame.into_trailers().unwrap_or_default());
            }
            // The client must not mistake a partial body for a complete one.
            Some(Err(error)) => {
                stream.send_reset(reason_of(&*error));
                return Ok(());
            }
        };
        // Only a stream that has data asks for room, which all streams share. h2 buffers the bytes that do not fit.
        stream.reserve_capacity(1);
        while stream.capacity() == 0 {
            let room = poll_fn(|cx| stream.poll_capacity(cx)).await;
            room.ok_or(Reason::CANCEL)??;
        }
        stream.send_data(data, false)?;
    }
}

/// Passes a result on. While there is none, fails if the client has reset the stream.
fn unless_reset<T>(
    polled: Poll<T>,
    reset: impl FnOnce() -> Poll<Result<Reason, h2::Error>>,
) -> Poll<Result<T, h2::Error>> {
    match polled {
        Poll::Ready(result) => Poll::Ready(Ok(result)),
        Poll::Pending => reset().map(|reason| Err(reason?.into())),
    }
}

/// The replica's own reason, if it has reset its stream: gRPC derives a call's status from it.
fn reason_of(error: &(dyn Error + 'static)) -> Reason {
    std::iter::successors(Some(error), |&error| error.source())
        .find_map(|error| error.downcast_ref::<h2::Error>()?.reason())
        .filter(|reason| *reason != Reason::NO_ERROR)
        .unwrap_or(Reason::INTERNAL_ERROR)
}
