//! A minimal HTTP/1.1 client for requests without a body, which runs in the request's own task.
//!
//! hyper's client has a task per connection, and passing a request to it and the response back costs more than writing
//! and reading them. Most requests have no body, so they can be retried whenever their method allows it. Uploads,
//! HTTP/2 and upgrades still use hyper.

use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use httparse::{ParserConfig, Status};
use hyper::body::{Frame, SizeHint};
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue, TRANSFER_ENCODING,
};
use hyper::{Method, Request, Response, StatusCode};
use tokio::io::AsyncWriteExt as _;
use tokio_util::io::poll_read_buf;
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::super::batch::Turn;
use super::super::body::{BodyError, Upload};
use super::super::headers;
use super::super::identity::Identity;
use super::super::tasks::Tasks;
use super::idle::Idle;
use super::stream::Stream;
use super::{Call, Line, Speech, Upstreams, Way};
use crate::proxy::{Lease, TargetEnds};

/// Largest response head in bytes, and most headers in it. nginx accepts 8 kB by default.
const MAX_HEAD: usize = 64 * 1024;
const MAX_HEADERS: usize = 128;

/// Read size in bytes: initially, and at most for long responses.
const ROOM: usize = 8 * 1024;
const MOST_ROOM: usize = 128 * 1024;

/// Most bytes of a chunk-size line with its extensions, and of trailers.
const MAX_CHUNK_LINE: usize = 4 * 1024;
const MAX_TRAILERS: usize = 16 * 1024;

/// Most interim responses, such as `103 Early Hints`, before the final one.
const MAX_INTERIM: usize = 16;

pub(super) struct Connection {
    stream: Stream,
    /// Bytes read but not yet passed on.
    buffer: BytesMut,
    room: usize,
    /// The request buffer, reused between requests.
    request: Vec<u8>,
    /// The emptied headers of the previous request, whose memory the next response uses.
    spare: HeaderMap,
    /// Completes when the replica has left and its drain time is over.
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Completes when the replica may be lost. That ends the wait for a response that has not begun.
    lost: Pin<Box<WaitForCancellationFutureOwned>>,
}

/// The event that aborts a wait for the replica's next bytes.
#[derive(Debug, Clone, Copy)]
enum Until {
    Cut,
    Lost,
}

impl Line for Box<Connection> {
    fn idle(upstreams: &Upstreams) -> &Idle<Self> {
        &upstreams.plain
    }

    async fn on(stream: Stream, _way: Way, (ends, _): (&TargetEnds, &Tasks)) -> io::Result<Self> {
        Ok(Self::new(Connection::new(stream, ends)))
    }

    fn speech(_call: &Call<'_>, _lease: &Lease) -> Speech {
        Speech::One
    }

    /// A connection is reusable if it is open and has no unread data.
    fn is_usable(&mut self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        self.buffer.is_empty() && self.poll_fill(Until::Lost, &mut cx).is_pending()
    }
}

/// The remaining part of a response body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rest {
    Nothing,
    Bytes(u64),
    ChunkSize,
    Chunk(u64),
    ChunkEnd,
    Trailers,
    /// Everything until the replica closes the connection.
    UntilClosed,
}

#[derive(Debug)]
pub(super) struct Answered {
    pub(super) head: Response<()>,
    pub(super) rest: Rest,
    /// Whether another request may follow on this connection.
    pub(super) lasts: bool,
}

fn broken(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl Connection {
    pub(super) fn new(stream: Stream, ends: &TargetEnds) -> Self {
        Self {
            stream,
            buffer: BytesMut::with_capacity(2 * ROOM),
            room: ROOM,
            request: Vec::with_capacity(1024),
            spare: HeaderMap::new(),
            cut: Box::pin(ends.cut.clone().cancelled_owned()),
            lost: Box::pin(ends.lost.clone().cancelled_owned()),
        }
    }

    /// Sends a request and reads the head of its answer. An answered request may lose its headers.
    pub(super) async fn ask(
        &mut self,
        request: &mut Request<Upload>,
        identity: Option<Identity<'_>>,
    ) -> io::Result<Answered> {
        // Each response starts at the front of the buffer, which is likely to be in the processor's cache.
        let _reclaimed = self.buffer.try_reclaim(2 * ROOM);
        self.request.clear();
        write_head(&mut self.request, request, identity);
        let mut turn = Turn::default();
        std::future::poll_fn(|cx| turn.poll(cx)).await;
        self.stream.write_all(&self.request).await?;
        self.stream.flush().await?;
        for _interim in 0..MAX_INTERIM {
            let answered = self.answer(request.method() == Method::HEAD).await?;
            if answered.head.status() == StatusCode::SWITCHING_PROTOCOLS {
                return Err(broken(
                    "it switches protocols although the request did not ask for that",
                ));
            }
            if !answered.head.status().is_informational() {
                self.spare = headers::emptied(request.headers_mut());
                return Ok(answered);
            }
        }
        Err(broken("its answer never comes"))
    }

    async fn answer(&mut self, of_head: bool) -> io::Result<Answered> {
        loop {
            if let Some(answered) = read_head(&mut self.buffer, &mut self.spare, of_head)? {
                return Ok(answered);
            }
            if self.buffer.len() > MAX_HEAD {
                return Err(broken("the head of its answer is too long"));
            }
            if std::future::poll_fn(|cx| self.poll_fill(Until::Lost, cx)).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Reads more data. Zero bytes means EOF.
    fn poll_fill(&mut self, until: Until, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.buffer.reserve(self.room);
        let free = self.buffer.capacity() - self.buffer.len();
        let read = poll_read_buf(Pin::new(&mut self.stream), cx, &mut self.buffer);
        if let Poll::Ready(read) = read {
            if read.as_ref().is_ok_and(|count| *count == free) {
                self.room = (self.room * 2).min(MOST_ROOM);
            }
            return Poll::Ready(read);
        }
        let end = match until {
            Until::Cut => &mut self.cut,
            Until::Lost => &mut self.lost,
        };
        ready!(end.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
    }

    /// Frees the memory that a long answer took.
    pub(super) fn shrink(&mut self) {
        if self.room > ROOM {
            self.room = ROOM;
            self.buffer = BytesMut::with_capacity(2 * ROOM);
        }
    }

    /// The next piece of an answer's body.
    pub(super) fn poll_body(
        &mut self,
        rest: &mut Rest,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            match self.next(rest) {
                Ok(Next::Frame(frame)) => return Poll::Ready(Some(Ok(frame))),
                Ok(Next::End) => return Poll::Ready(None),
                Ok(Next::More) => {}
                Err(error) => return Poll::Ready(Some(Err(error.into()))),
            }
            match ready!(self.poll_fill(Until::Cut, cx)) {
                Ok(0) if *rest == Rest::UntilClosed => *rest = Rest::Nothing,
                Ok(0) => {
                    let error = io::Error::from(io::ErrorKind::UnexpectedEof);
                    return Poll::Ready(Some(Err(error.into())));
                }
                Ok(_) => {}
                Err(error) => return Poll::Ready(Some(Err(error.into()))),
            }
        }
    }

    /// Parses the next piece of the body from the buffer.
    fn next(&mut self, rest: &mut Rest) -> io::Result<Next> {
        loop {
            match *rest {
                Rest::Nothing => return Ok(Next::End),
                _ if self.buffer.is_empty() => return Ok(Next::More),
                Rest::UntilClosed => return Ok(self.piece(u64::MAX).1),
                Rest::Bytes(left) => {
                    let (left, piece) = self.piece(left);
                    *rest = if left == 0 {
                        Rest::Nothing
                    } else {
                        Rest::Bytes(left)
                    };
                    return Ok(piece);
                }
                Rest::Chunk(left) => {
                    let (left, piece) = self.piece(left);
                    *rest = if left == 0 {
                        Rest::ChunkEnd
                    } else {
                        Rest::Chunk(left)
                    };
                    return Ok(piece);
                }
                Rest::ChunkEnd if self.buffer.len() < 2 => return Ok(Next::More),
                Rest::ChunkEnd if self.buffer.starts_with(b"\r\n") => {
                    self.buffer.advance(2);
                    *rest = Rest::ChunkSize;
                }
                Rest::ChunkEnd => return Err(broken("a chunk is longer than it says")),
                Rest::ChunkSize => match httparse::parse_chunk_size(&self.buffer) {
                    Ok(Status::Complete((line, size))) => {
                        self.buffer.advance(line);
                        *rest = if size == 0 {
                            Rest::Trailers
                        } else {
                            Rest::Chunk(size)
                        };
                    }
                    Ok(Status::Partial) if self.buffer.len() < MAX_CHUNK_LINE => {
                        return Ok(Next::More);
                    }
                    Ok(Status::Partial) | Err(_) => return Err(broken("a chunk has no length")),
                },
                Rest::Trailers => return self.trailers(rest),
            }
        }
    }

    fn piece(&mut self, left: u64) -> (u64, Next) {
        let length = usize::try_from(left).map_or(self.buffer.len(), |l| l.min(self.buffer.len()));
        let piece = self.buffer.split_to(length).freeze();
        (left - length as u64, Next::Frame(Frame::data(piece)))
    }

    fn trailers(&mut self, rest: &mut Rest) -> io::Result<Next> {
        let mut room = [httparse::EMPTY_HEADER; 16];
        let (length, trailers) = match httparse::parse_headers(&self.buffer, &mut room) {
            Ok(Status::Complete((length, found))) => {
                let mut trailers = HeaderMap::new();
                for header in found {
                    let name = HeaderName::from_bytes(header.name.as_bytes());
                    let value = HeaderValue::from_bytes(header.value);
                    if let (Ok(name), Ok(value)) = (name, value) {
                        trailers.append(name, value);
                    }
                }
                (length, trailers)
            }
            Ok(Status::Partial) if self.buffer.len() < MAX_TRAILERS => return Ok(Next::More),
            Ok(Status::Partial) | Err(_) => return Err(broken("its trailers cannot be read")),
        };
        self.buffer.advance(length);
        *rest = Rest::Nothing;
        match trailers.is_empty() {
            true => Ok(Next::End),
            false => Ok(Next::Frame(Frame::trailers(trailers))),
        }
    }
}

enum Next {
    Frame(Frame<Bytes>),
    End,
    /// More data must be read first.
    More,
}

impl Rest {
    pub(super) fn size_hint(self) -> SizeHint {
        match self {
            Self::Nothing => SizeHint::with_exact(0),
            Self::Bytes(left) => SizeHint::with_exact(left),
            _ => SizeHint::default(),
        }
    }
}

fn write_head(out: &mut Vec<u8>, request: &Request<Upload>, identity: Option<Identity<'_>>) {
    let path = request
        .uri()
        .path_and_query()
        .map_or("/", |path| path.as_str());
    for part in [request.method().as_str(), " ", path, " HTTP/1.1\r\n"] {
        out.extend_from_slice(part.as_bytes());
    }
    let mut says_length = request.method() == Method::PUT;
    for (name, value) in request.headers() {
        if name == CONTENT_LENGTH {
            says_length = true;
        } else {
            headers::write_line(out, name, value);
        }
    }
    if let Some(identity) = identity {
        identity.write(out);
    }
    // There is no body, whatever length an HTTP/2 client declared.
    if says_length {
        out.extend_from_slice(b"Content-Length: 0\r\n");
    }
    out.extend_from_slice(b"\r\n");
}

/// Parses and removes the response head from the buffer, once it is complete.
fn read_head(
    buffer: &mut BytesMut,
    spare: &mut HeaderMap,
    of_head: bool,
) -> io::Result<Option<Answered>> {
    if buffer.is_empty() {
        return Ok(None);
    }
    let mut room = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let mut parsed = httparse::Response::new(&mut []);
    let config = ParserConfig::default();
    let read = config.parse_response_with_uninit_headers(&mut parsed, buffer, &mut room);
    let Status::Complete(length) = read.map_err(|_bad| broken("its answer is not HTTP"))? else {
        return Ok(None);
    };
    let start = buffer.as_ptr() as usize;
    let place = |part: &[u8]| -> Range<usize> {
        let at = part.as_ptr() as usize - start;
        at..at + part.len()
    };
    let mut places = Vec::with_capacity(parsed.headers.len());
    let mut framing = Framing::default();
    for header in parsed.headers.iter() {
        let name = HeaderName::from_bytes(header.name.as_bytes());
        let name = name.map_err(|_bad| broken("it has an invalid header name"))?;
        // Many servers send this with every response. It changes nothing, and would be removed later.
        if name == CONNECTION && header.value == b"keep-alive" {
            continue;
        }
        framing.note(&name, header.value);
        places.push((name, place(header.value)));
    }
    let status = parsed.code.and_then(|code| StatusCode::from_u16(code).ok());
    let status = status.ok_or_else(|| broken("its answer has no status"))?;
    let is_new = parsed.version == Some(1);
    // The values share the memory of the buffer.
    let bytes = buffer.split_to(length).freeze();
    let mut head = Response::new(());
    *head.status_mut() = status;
    let headers = head.headers_mut();
    std::mem::swap(headers, spare);
    headers.reserve(places.len());
    for (name, place) in places {
        let value = HeaderValue::from_maybe_shared(bytes.slice(place));
        headers.append(name, value.map_err(|_bad| broken("a header has no text"))?);
    }
    let rest = framing.body(status, of_head)?;
    if rest == Rest::ChunkSize {
        headers.remove(CONTENT_LENGTH);
    }
    let lasts = is_new && rest != Rest::UntilClosed && !framing.closes;
    Ok(Some(Answered { head, rest, lasts }))
}

/// What the headers of an answer say about its end, and about the end of its connection.
#[derive(Debug, Default)]
struct Framing {
    /// Whether the last transfer coding is `chunked`.
    chunked: Option<bool>,
    length: Option<u64>,
    /// What is wrong with the length. That matters only if nothing else ends the body.
    fault: Option<&'static str>,
    closes: bool,
}

impl Framing {
    fn note(&mut self, name: &HeaderName, value: &[u8]) {
        let mut words = value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
        if name == CONTENT_LENGTH {
            words.for_each(|word| self.note_length(word));
        } else if name == TRANSFER_ENCODING {
            let last = words.next_back().unwrap_or_default();
            self.chunked = Some(last.eq_ignore_ascii_case(b"chunked"));
        } else if name == CONNECTION {
            self.closes |= words.any(|word| word.eq_ignore_ascii_case(b"close"));
        }
    }

    fn note_length(&mut self, digits: &[u8]) {
        let length = digits.iter().try_fold(0_u64, |length, digit| {
            let digit = char::from(*digit).to_digit(10)?;
            length.checked_mul(10)?.checked_add(digit.into())
        });
        match length.filter(|_| !digits.is_empty()) {
            None => self.fault = Some("the length of its answer is not a number"),
            Some(length) if *self.length.get_or_insert(length) != length => {
                self.fault = Some("its answer has two lengths");
            }
            Some(_) => {}
        }
    }

    /// How the body ends (RFC 9112, 6.3).
    fn body(&self, status: StatusCode, of_head: bool) -> io::Result<Rest> {
        let none = [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED];
        if of_head || status.is_informational() || none.contains(&status) {
            return Ok(Rest::Nothing);
        }
        Ok(match (self.chunked, self.fault, self.length) {
            (Some(true), ..) => Rest::ChunkSize,
            (Some(false), ..) | (None, None, None) => Rest::UntilClosed,
            (None, Some(fault), _) => return Err(broken(fault)),
            (None, None, Some(0)) => Rest::Nothing,
            (None, None, Some(length)) => Rest::Bytes(length),
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    async fn pair() -> (Box<Connection>, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await;
        let (far, _) = listener.accept().await.unwrap();
        let stream = Stream::Tcp(near.unwrap());
        (
            Box::new(Connection::new(stream, &TargetEnds::default())),
            far,
        )
    }

    fn request(method: Method) -> Request<Upload> {
        let mut request = Request::new(Upload::Nothing);
        *request.method_mut() = method;
        *request.uri_mut() = "/a?b".parse().unwrap();
        let host = HeaderValue::from_static("a.lan");
        request.headers_mut().insert("x-forwarded-host", host);
        request
    }

    /// Feeds `pieces` as the response to a request with this method. Returns the status, the body, and whether the
    /// connection is reusable.
    async fn read(method: Method, pieces: &[&str]) -> Result<(u16, String, bool), String> {
        let (mut near, mut far) = pair().await;
        let pieces: Vec<String> = pieces.iter().map(|piece| (*piece).to_owned()).collect();
        let served = tokio::spawn(async move {
            let mut asked = [0; 1024];
            let count = far.read(&mut asked).await.unwrap();
            assert!(asked[..count].ends_with(b"\r\n\r\n"));
            for piece in pieces {
                far.write_all(piece.as_bytes()).await.unwrap();
                far.flush().await.unwrap();
                tokio::task::yield_now().await;
            }
            far
        });
        let answered = near.ask(&mut request(method), None).await;
        let Answered {
            head,
            mut rest,
            lasts,
        } = answered.map_err(|error| error.to_string())?;
        // Closes the server's end for bodies that end with their connection.
        let far = served.await.unwrap();
        let _open = lasts.then_some(far);
        let mut body = Vec::new();
        while let Some(frame) = std::future::poll_fn(|cx| near.poll_body(&mut rest, cx)).await {
            let frame = frame.map_err(|error| error.to_string())?;
            if let Ok(data) = frame.into_data() {
                body.extend_from_slice(&data);
            }
        }
        assert!(!lasts || near.is_usable());
        let text = String::from_utf8(body).unwrap();
        Ok((head.status().as_u16(), text, lasts))
    }

    #[tokio::test]
    async fn answers_end_as_they_say() {
        let ok = "HTTP/1.1 200 OK\r\n";
        let chunked = "Transfer-Encoding: chunked\r\n\r\n";
        for (pieces, expected) in [
            (vec![ok, "Content-Length: 5\r\n\r\nhello"], ("hello", true)),
            (
                vec![ok, "Content-Length: 5\r\n\r\nhe", "llo"],
                ("hello", true),
            ),
            (vec![ok, "Content-Length: 0\r\n\r\n"], ("", true)),
            (vec![ok, "Content-Length: 2, 2\r\n\r\nhi"], ("hi", true)),
            (vec![ok, "\r\nhello", " you"], ("hello you", false)),
            (
                vec![ok, "Connection: X, Close\r\nContent-Length: 1\r\n\r\na"],
                ("a", false),
            ),
            (
                vec!["HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\na"],
                ("a", false),
            ),
            (
                vec![ok, chunked, "5\r\nhel", "lo\r\n", "1;x=y\r\n!\r\n0\r\n\r\n"],
                ("hello!", true),
            ),
            (
                vec![ok, chunked, "2\r\nhi\r\n0\r\nServer-Timing: x\r\n\r\n"],
                ("hi", true),
            ),
            (
                vec![
                    "HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n",
                    ok,
                    "Content-Length: 1\r\n\r\na",
                ],
                ("a", true),
            ),
        ] {
            let (status, text, lasts) = read(Method::GET, &pieces).await.unwrap();
            assert_eq!(
                (status, text.as_str(), lasts),
                (200, expected.0, expected.1),
                "{pieces:?}"
            );
        }
        let head = read(Method::HEAD, &[ok, "Content-Length: 5\r\n\r\n"]).await;
        assert_eq!(head, Ok((200, String::new(), true)));
        let none = "HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n";
        assert_eq!(
            read(Method::GET, &[none]).await,
            Ok((304, String::new(), true))
        );
    }

    #[tokio::test]
    async fn what_is_no_answer_is_refused() {
        let ok = "HTTP/1.1 200 OK\r\n";
        for bad in [
            vec!["hello\r\n\r\n"],
            vec![ok, "Content-Length: 1\r\nContent-Length: 2\r\n\r\nab"],
            vec![ok, "Content-Length: +1\r\n\r\na"],
            vec![ok, "Transfer-Encoding: chunked\r\n\r\nx\r\n"],
            vec![ok, "Transfer-Encoding: chunked\r\n\r\n1\r\nabc\r\n"],
            vec!["HTTP/1.1 101 Switching Protocols\r\n\r\n"],
        ] {
            let answer = read(Method::GET, &bad).await;
            assert!(answer.is_err(), "{bad:?}: {answer:?}");
        }
    }

    #[test]
    fn a_request_is_written_as_others_write_it() {
        let mut out = Vec::new();
        write_head(&mut out, &request(Method::GET), None);
        assert_eq!(out, b"GET /a?b HTTP/1.1\r\nX-Forwarded-Host: a.lan\r\n\r\n");
        out.clear();
        write_head(&mut out, &request(Method::PUT), None);
        assert!(out.ends_with(b"\r\nContent-Length: 0\r\n\r\n"));
    }
}
