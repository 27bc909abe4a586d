//! Relays bytes in both directions until both have ended.
//!
//! A half-close is relayed as a half-close and a reset as a reset, so that no program mistakes partial data for
//! complete data. If a server stops reading, its last response still reaches the client. Each direction is read only as
//! fast as the other side accepts data, and holds at most one buffer, only while that side is slow. An idle connection
//! holds no buffer, since all connections of a thread share one.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use quinn::{VarInt, WriteError};
use rustix::net::{SendFlags, send};
use tokio::io::{AsyncRead, AsyncWriteExt as _, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::time::{sleep, timeout};
use tokio_util::io::poll_read_buf;
use tokio_util::sync::CancellationToken;

use super::counters::{Counters, Turn, add};
use super::node_link::{RecvStream, SendStream, stop};

/// Bytes read at a time: a fast sender fills it, and it fits into a core's cache.
const BUFFER: usize = 64 * 1024;

/// Most stream chunks (one per packet) to write with one system call: about as many as a fast sender delivers between
/// two polls.
const CHUNKS: usize = 32;

/// The code with which a stream between nodes is reset when the connection that it carries is.
const RESET: VarInt = VarInt::from_u32(1);

/// How long a client may keep sending after the last response of a server that stopped reading. If the connection
/// closed at once, the client's kernel might discard that response unread.
const LINGER: Duration = Duration::from_secs(2);

thread_local! {
    static SHARED: RefCell<Box<[u8]>> = RefCell::new(vec![0; BUFFER].into_boxed_slice());
}

/// Runs `work` with a buffer that all tasks of the thread share.
pub(crate) fn with_shared<T>(work: impl FnOnce(&mut [u8]) -> T) -> T {
    SHARED.with_borrow_mut(|shared| work(shared))
}

#[derive(Debug)]
pub(crate) enum Wire {
    Tcp(TcpStream),
    NodeLink(SendStream, RecvStream),
}

impl Wire {
    /// Makes the peer see a reset instead of a clean close.
    pub(crate) fn reset(&mut self) {
        match self {
            Self::Tcp(stream) => {
                let _gone_already = stream.set_zero_linger();
            }
            Self::NodeLink(send, recv) => {
                let _gone_already = send.reset(RESET);
                let _gone_already = stop(recv, RESET);
            }
        }
    }

    /// Makes the peer see a reset once it has read what has been sent.
    fn reset_after_data(&mut self) {
        // Setting this option sends the bytes that `move_some` held back for a clean end.
        if let Self::Tcp(stream) = self {
            let _gone_already = stream.set_nodelay(true);
        }
        // Resetting the send stream would discard data in flight, so the opposite stream signals the reset.
        if let Self::NodeLink(send, recv) = self
            && stop(recv, RESET)
        {
            let _gone_already = send.finish();
            return;
        }
        self.reset();
    }

    /// Completes when the peer stops reading. Yields whether that was a reset.
    fn stopped(&self) -> impl Future<Output = bool> + use<> {
        let stopped = match self {
            Self::Tcp(_) => None,
            Self::NodeLink(send, _) => Some(send.stopped()),
        };
        async move {
            match stopped {
                Some(stopped) => stopped.await == Ok(Some(RESET)),
                None => false,
            }
        }
    }

    fn split(&mut self) -> (Source<'_>, Sink<'_>) {
        match self {
            Self::Tcp(stream) => {
                let (read, write) = stream.split();
                (Source::Tcp(read), Sink::Tcp(write))
            }
            Self::NodeLink(send, recv) => (Source::NodeLink(recv), Sink::NodeLink(send)),
        }
    }
}

enum Source<'a> {
    Tcp(ReadHalf<'a>),
    NodeLink(&'a mut RecvStream),
}

enum Sink<'a> {
    Tcp(WriteHalf<'a>),
    NodeLink(&'a mut SendStream),
}

/// Whether the peer of a stream between nodes has reset the relayed connection. Call it at the end of the peer's data.
pub(crate) fn was_reset(send: &SendStream, cx: &mut Context<'_>) -> bool {
    pin!(send.stopped()).poll(cx) == Poll::Ready(Ok(Some(RESET)))
}

/// Which side of a direction broke.
enum Fault {
    Source(io::Error),
    Sink(io::Error),
}

impl From<WriteError> for Fault {
    fn from(error: WriteError) -> Self {
        Self::Sink(match error {
            // The peer only stopped reading.
            WriteError::Stopped(code) if code != RESET => io::ErrorKind::BrokenPipe.into(),
            error => error.into(),
        })
    }
}

impl Sink<'_> {
    async fn end(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(to) => to.shutdown().await,
            Self::NodeLink(to) => to.finish().map_err(io::Error::other),
        }
    }
}

#[derive(Debug)]
pub(crate) enum End {
    /// Both sides finished sending.
    Done,
    Broken(io::Error),
    Idle,
    /// The replica left, and the drain time was over.
    Cut,
}

#[derive(Debug, Default)]
pub(crate) struct Carried {
    up: AtomicU64,
    down: AtomicU64,
    touched: AtomicBool,
    turn: Turn,
}

impl Carried {
    /// Bytes from the client.
    pub(crate) fn up(&self) -> u64 {
        self.up.load(Ordering::Relaxed)
    }

    /// Bytes to the client.
    pub(crate) fn down(&self) -> u64 {
        self.down.load(Ordering::Relaxed)
    }
}

struct Meter<'a> {
    bytes: &'a AtomicU64,
    touched: &'a AtomicBool,
    total: &'a AtomicU64,
    turn: &'a Turn,
    /// Counts requests; set only for the direction from the client.
    requests: Option<&'a AtomicU64>,
}

impl Meter<'_> {
    fn add(&self, count: usize) {
        let count = count as u64;
        add(self.bytes, count);
        add(self.total, count);
        self.touched.store(true, Ordering::Relaxed);
        match self.requests {
            Some(requests) => self.turn.ask(requests),
            None => self.turn.answer(),
        }
    }
}

/// Resets both sides unless the connection ended cleanly, even when its task is aborted. A peer that sees a clean close
/// assumes that its data is complete.
struct Both<'a> {
    client: &'a mut Wire,
    server: &'a mut Wire,
    done: bool,
    /// Whether the server sent data before it broke the connection.
    answered: bool,
}

impl Drop for Both<'_> {
    fn drop(&mut self) {
        if !self.done {
            match self.answered {
                true => self.client.reset_after_data(),
                false => self.client.reset(),
            }
            self.server.reset();
        }
    }
}

/// Relays a connection until it ends, has been idle for between `idle` and twice that, or `cut` is cancelled. Unless it
/// ends cleanly, both sides are reset.
pub(crate) async fn relay(
    client: &mut Wire,
    server: &mut Wire,
    carried: &Carried,
    counters: &Counters,
    idle: Duration,
    cut: &CancellationToken,
) -> End {
    let mut ends = Both {
        client,
        server,
        done: false,
        answered: false,
    };
    let end = {
        let was_reset = ends.server.stopped();
        let (from_client, to_client) = ends.client.split();
        let (from_server, to_server) = ends.server.split();
        let (touched, turn) = (&carried.touched, &carried.turn);
        let up = Meter {
            bytes: &carried.up,
            touched,
            total: &counters.received,
            turn,
            requests: Some(&counters.requests),
        };
        let down = Meter {
            bytes: &carried.down,
            touched,
            total: &counters.sent,
            turn,
            requests: None,
        };
        let both = directions(
            (from_client, to_server, &up),
            (from_server, to_client, &down),
            was_reset,
        );
        let mut both = pin!(both);
        tokio::select! {
            biased;
            ended = &mut both => match ended {
                Ok(()) => End::Done,
                Err(error) => End::Broken(error),
            },
            () = cut.cancelled() => End::Cut,
            () = quiet(touched, idle) => End::Idle,
        }
    };
    ends.done = matches!(end, End::Done);
    ends.answered = matches!(end, End::Broken(_)) && carried.down() > 0;
    end
}

/// The state of a server that has stopped reading.
#[derive(Default)]
struct Refusal {
    /// Whether it reset its connection.
    reset: AtomicBool,
    /// Whether all of its data has been relayed.
    over: AtomicBool,
}

/// Carries both directions to their ends.
async fn directions(
    (mut from_client, mut to_server, up): (Source<'_>, Sink<'_>, &Meter<'_>),
    (mut from_server, mut to_client, down): (Source<'_>, Sink<'_>, &Meter<'_>),
    was_reset: impl Future<Output = bool>,
) -> io::Result<()> {
    let refusal = Refusal::default();
    let upwards = async {
        let ended = match pump(&mut from_client, &mut to_server, up).await {
            // The socket is about to be closed, which ends it too.
            Ok(()) if matches!(to_server, Sink::Tcp(_)) && refusal.over.load(Ordering::Relaxed) => {
                Ok(())
            }
            Ok(()) => to_server.end().await,
            Err(Fault::Source(error)) => return Err(error),
            Err(Fault::Sink(error)) => Err(error),
        };
        if let Err(error) = ended {
            let is_reset = error.kind() != io::ErrorKind::BrokenPipe;
            refusal.reset.store(is_reset, Ordering::Relaxed);
            // A client that is still sending may not be reading yet.
            while timeout(LINGER, discard(&mut from_client)).await.is_err()
                && !refusal.over.load(Ordering::Relaxed)
            {}
        }
        Ok(())
    };
    let downwards = async {
        // The client's first bytes complete the handshake, if it has any: see `Handshake::WithData`. On a busy node they
        // often arrive while the other connections have their turn.
        if let Source::Tcp(from) = &from_server {
            if up.bytes.load(Ordering::Relaxed) == 0 {
                tokio::task::yield_now().await;
            }
            let _gone = from.as_ref().set_quickack(true);
        }
        match pump(&mut from_server, &mut to_client, down).await {
            Ok(()) => {}
            Err(Fault::Source(error) | Fault::Sink(error)) => return Err(error),
        }
        let known = refusal.reset.load(Ordering::Relaxed);
        let mut was_reset = pin!(was_reset);
        let now = std::future::poll_fn(|cx| Poll::Ready(was_reset.as_mut().poll(cx))).await;
        if known || now == Poll::Ready(true) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        refusal.over.store(true, Ordering::Relaxed);
        to_client.end().await
    };
    tokio::try_join!(biased; upwards, downwards).map(|((), ())| ())
}

/// Reads and discards data until the end.
async fn discard(from: &mut Source<'_>) {
    match from {
        Source::Tcp(from) => {
            let mut more = |cx: &mut Context<'_>| {
                with_shared(|shared| {
                    let read = ready!(poll_some(cx, from, shared));
                    Poll::Ready(read.is_ok_and(|bytes| !bytes.is_empty()))
                })
            };
            while std::future::poll_fn(&mut more).await {}
        }
        Source::NodeLink(from) => while let Ok(Some(_)) = next_chunk(from).await {},
    }
}

/// Returns when nothing has been relayed for `idle`. It checks a flag once per period instead of timestamping every
/// transfer.
pub(crate) async fn quiet(touched: &AtomicBool, idle: Duration) {
    if idle == Duration::MAX {
        return std::future::pending().await;
    }
    loop {
        sleep(idle).await;
        if !touched.swap(false, Ordering::Relaxed) {
            return;
        }
    }
}

async fn pump(from: &mut Source<'_>, to: &mut Sink<'_>, meter: &Meter<'_>) -> Result<(), Fault> {
    match (from, to) {
        (Source::Tcp(from), Sink::Tcp(to)) => between_sockets(from, to, meter).await,
        (Source::Tcp(from), Sink::NodeLink(to)) => into_link(from, to, meter).await,
        // Boxed, since its chunk array would add 3 kB to every connection, including those that do not use it.
        (Source::NodeLink(from), Sink::Tcp(to)) => Box::pin(out_of_link(from, to, meter)).await,
        (Source::NodeLink(from), Sink::NodeLink(to)) => between_links(from, to, meter).await,
    }
}

enum Step {
    End,
    Moved(usize),
    /// Bytes read, and the rest that could not be written yet.
    Left(usize, Vec<u8>),
}

async fn between_sockets(
    from: &mut ReadHalf<'_>,
    to: &mut WriteHalf<'_>,
    meter: &Meter<'_>,
) -> Result<(), Fault> {
    loop {
        match std::future::poll_fn(|cx| move_some(cx, from, to)).await? {
            Step::End => return Ok(()),
            Step::Moved(count) => meter.add(count),
            Step::Left(count, rest) => {
                meter.add(count);
                to.write_all(&rest).await.map_err(Fault::Sink)?;
            }
        }
    }
}

/// Reads once and immediately writes as much as possible. Only the remainder is copied.
fn move_some(
    cx: &mut Context<'_>,
    from: &mut ReadHalf<'_>,
    to: &WriteHalf<'_>,
) -> Poll<Result<Step, Fault>> {
    with_shared(|shared| {
        let bytes = ready!(poll_some(cx, from, shared))?;
        if bytes.is_empty() {
            return Poll::Ready(Ok(Step::End));
        }
        // The last bytes and the end that follows them share a packet.
        let flags = match has_finished(from) {
            true => SendFlags::NOSIGNAL | SendFlags::MORE,
            false => SendFlags::NOSIGNAL,
        };
        let to: &TcpStream = to.as_ref();
        let written = match to.try_io(Interest::WRITABLE, || Ok(send(to, bytes, flags)?)) {
            Ok(written) => written,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(error) => return Poll::Ready(Err(Fault::Sink(error))),
        };
        Poll::Ready(Ok(match bytes.get(written..) {
            Some([]) | None => Step::Moved(bytes.len()),
            Some(rest) => Step::Left(bytes.len(), rest.to_vec()),
        }))
    })
}

/// Whether the peer is known to have ended its data cleanly, so that reading up to the end neither waits nor fails. A
/// reset closes both directions.
fn has_finished(from: &ReadHalf<'_>) -> bool {
    let ready = pin!(from.ready(Interest::READABLE | Interest::WRITABLE));
    match ready.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(ready)) => ready.is_read_closed() && !ready.is_write_closed(),
        Poll::Ready(Err(_)) | Poll::Pending => false,
    }
}

/// Reads the available bytes. An empty slice means EOF.
fn poll_some<'b>(
    cx: &mut Context<'_>,
    from: &mut ReadHalf<'_>,
    shared: &'b mut [u8],
) -> Poll<Result<&'b [u8], Fault>> {
    let mut buffer = ReadBuf::new(&mut *shared);
    ready!(Pin::new(from).poll_read(cx, &mut buffer)).map_err(Fault::Source)?;
    let count = buffer.filled().len();
    Poll::Ready(Ok(&shared[..count]))
}

async fn into_link(
    from: &mut ReadHalf<'_>,
    to: &mut SendStream,
    meter: &Meter<'_>,
) -> Result<(), Fault> {
    let mut is_bulk = false;
    loop {
        let bytes = std::future::poll_fn(|cx| poll_owned(cx, from, is_bulk)).await?;
        if bytes.is_empty() {
            return Ok(());
        }
        is_bulk = bytes.len() > BUFFER / 2;
        meter.add(bytes.len());
        to.write_chunk(bytes).await?;
    }
}

/// Reads bytes that the stream keeps until they are acknowledged. Bulk data goes straight into a buffer of its own.
/// Anything else is copied, so that a few bytes do not hold a large buffer.
fn poll_owned(
    cx: &mut Context<'_>,
    from: &mut ReadHalf<'_>,
    is_bulk: bool,
) -> Poll<Result<Bytes, Fault>> {
    if !is_bulk {
        return with_shared(|shared| poll_some(cx, from, shared).map_ok(Bytes::copy_from_slice));
    }
    let mut own = Vec::with_capacity(BUFFER);
    ready!(poll_read_buf(Pin::new(from), cx, &mut own)).map_err(Fault::Source)?;
    own.shrink_to_fit();
    Poll::Ready(Ok(own.into()))
}

async fn out_of_link(
    from: &mut RecvStream,
    to: &mut WriteHalf<'_>,
    meter: &Meter<'_>,
) -> Result<(), Fault> {
    let mut chunks: [Bytes; CHUNKS] = std::array::from_fn(|_| Bytes::new());
    loop {
        let read = std::future::poll_fn(|cx| from.poll_pieces(cx, &mut chunks)).await;
        let count = read.map_err(Fault::Source)?;
        if count == 0 {
            return Ok(());
        }
        let chunks = &mut chunks[..count];
        write_together(to, chunks, meter)
            .await
            .map_err(Fault::Sink)?;
        chunks.fill(Bytes::new());
    }
}

/// Writes the chunks with as few system calls as the socket allows.
async fn write_together(
    to: &mut WriteHalf<'_>,
    chunks: &[Bytes],
    meter: &Meter<'_>,
) -> io::Result<()> {
    let mut slices = [IoSlice::new(&[]); CHUNKS];
    let mut total = 0;
    for (slice, chunk) in slices.iter_mut().zip(chunks) {
        *slice = IoSlice::new(chunk);
        total += chunk.len();
    }
    meter.add(total);
    let mut rest = &mut slices[..chunks.len()];
    while total > 0 {
        let written = to.write_vectored(rest).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        total -= written;
        IoSlice::advance_slices(&mut rest, written);
    }
    Ok(())
}

async fn between_links(
    from: &mut RecvStream,
    to: &mut SendStream,
    meter: &Meter<'_>,
) -> Result<(), Fault> {
    loop {
        let Some(chunk) = next_chunk(from).await.map_err(Fault::Source)? else {
            return Ok(());
        };
        meter.add(chunk.len());
        to.write_chunk(chunk).await?;
    }
}

async fn next_chunk(from: &mut RecvStream) -> io::Result<Option<Bytes>> {
    let mut chunk = Bytes::new();
    let place = std::slice::from_mut(&mut chunk);
    let count = std::future::poll_fn(|cx| from.poll_pieces(cx, place)).await?;
    Ok((count > 0).then_some(chunk))
}
