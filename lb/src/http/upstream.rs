//! Pooled connections to replicas.
//!
//! The balancer that serves TCP connections chooses a replica for each request, which then takes an idle connection or
//! opens a new one. A request that never reached its replica is sent to another. A request that may have reached it is
//! retried only if it is idempotent.

mod idle;
mod plain;
mod refused;
mod sender;
mod stream;

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dunlin_clients::Handshake;
use dunlin_model::Slot;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use hyper::{HeaderMap, Request, Response};
use tokio::time::{Instant, timeout};
use tokio_rustls::rustls::ClientConfig;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use self::idle::Idle;
use self::plain::{Connection, Rest};
pub(super) use self::sender::Sender;
use self::stream::Stream;
use super::body::{Answer, BodyError, Fault, Upload};
use super::identity::Identity;
use super::replay::{Replay, is_harmless};
use super::tasks::Tasks;
use crate::balance::{Target, source_hash};
use crate::proxy::{Lease, Pool, Shared, TargetEnds, add, dial};
use crate::unverified;

/// Backoff before retrying once all replicas have failed, as for TCP connections.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long a replica may take for its part of a TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(5);

/// Most attempts for a request that may have reached a replica.
const SENDS: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Speech {
    /// HTTP/1.1: one request at a time per connection.
    One,
    /// HTTP/2: many requests per connection, as gRPC needs.
    Two,
}

#[derive(Debug)]
pub(super) enum NoAnswer {
    /// Too many requests already wait for a replica.
    Overflow,
    /// No replica accepted the request in time.
    Late,
    /// A replica may have processed the request, but sent no answer.
    Broken,
    /// The replica has left, and its drain time ended before it answered.
    Drained,
    /// The client did not send its whole request. Holds the fault, if known.
    Cut(Option<Fault>),
}

/// A request's source and destination addresses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ends {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
}

/// The replicas to send a request to, and how.
#[derive(Debug, Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) pool: &'a Arc<Pool>,
    pub(super) ends: Ends,
    pub(super) speech: Speech,
    /// Whether the replicas need TLS.
    pub(super) secure: bool,
    /// The client's previous replica, which is tried first.
    pub(super) slot: Option<Slot>,
    /// The client's headers, if they are still to be added to the request.
    pub(super) identity: Option<Identity<'a>>,
}

/// A connection's protocol and TLS setting. It can be reused only with the same ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Way {
    speech: Speech,
    secure: bool,
}

/// A connection to a replica that requests are sent on.
trait Line: Sized {
    fn idle(upstreams: &Upstreams) -> &Idle<Self>;

    async fn on(stream: Stream, way: Way, ends: (&TargetEnds, &Tasks)) -> io::Result<Self>;

    fn is_usable(&mut self) -> bool;

    /// Another handle of a connection that carries several requests at a time.
    fn shared(&self) -> Option<Self> {
        None
    }
}

#[derive(Debug)]
pub(super) struct Upstreams {
    shared: Shared,
    plain: Idle<Box<Connection>>,
    others: Idle<Sender>,
    /// TLS configurations for HTTP/1.1 and HTTP/2, built when the first service needs TLS.
    tls: [OnceLock<Option<Arc<ClientConfig>>>; 2],
    tasks: Tasks,
}

/// A replica connection that is carrying a response. It counts as open meanwhile.
pub(super) struct Lent<L> {
    upstreams: Arc<Upstreams>,
    lease: Option<Lease>,
    line: Option<L>,
    way: Way,
    pool: Arc<Pool>,
    /// How long the connection may be idle afterwards.
    keep: Duration,
}

impl<L> Lent<L> {
    fn new(
        upstreams: &Arc<Upstreams>,
        call: &Call<'_>,
        (lease, line): (Lease, L),
        answer: &HeaderMap,
    ) -> Self {
        call.pool.counters.active.fetch_add(1, Ordering::Relaxed);
        Self {
            upstreams: Arc::clone(upstreams),
            lease: Some(lease),
            line: Some(line),
            way: call.way(),
            pool: Arc::clone(call.pool),
            keep: idle::allowed_by(answer),
        }
    }

    pub(super) fn sent(&self, bytes: usize) {
        add(&self.pool.counters.sent, bytes as u64);
    }

    /// Cancelled when the replica has left and its drain time is over.
    pub(super) fn cut(&self) -> CancellationToken {
        let cut = self.lease.as_ref().map(|lease| lease.ends.cut.clone());
        cut.unwrap_or_default()
    }

    pub(super) fn slot(&self) -> Option<Slot> {
        self.lease.as_ref().map(|lease| lease.target.slot)
    }
}

impl<L> Drop for Lent<L> {
    fn drop(&mut self) {
        self.pool.counters.active.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The body of an answer to a request that was sent by [`plain`].
pub(super) struct Download {
    lent: Lent<Box<Connection>>,
    rest: Rest,
    lasts: bool,
}

impl Download {
    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(line) = &mut self.lent.line else {
            return Poll::Ready(None);
        };
        let polled = line.poll_body(&mut self.rest, cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            self.lent.sent(frame.data_ref().map_or(0, Bytes::len));
        }
        if self.rest == Rest::Nothing {
            self.end();
        }
        polled
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.rest == Rest::Nothing
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        self.rest.size_hint()
    }

    /// Keeps the connection for another request, if it may carry one.
    fn end(&mut self) {
        let lease = self.lent.lease.take();
        let Some((lease, mut line)) = lease.zip(self.lent.line.take()) else {
            return;
        };
        let target = lease.target;
        drop(lease);
        if self.lasts && !self.lent.pool.names_client() {
            line.shrink();
            let Lent {
                upstreams,
                way,
                keep,
                ..
            } = &self.lent;
            upstreams.plain.keep(target, *way, line, *keep);
        }
    }
}

impl Upstreams {
    /// Whether a connection may be reused after an upload. A connection to another node may have died unnoticed with
    /// that node, and a non-idempotent request would be lost on it. A new connection proves that the node is alive.
    fn lasts(&self, target: &Target) -> bool {
        self.shared.link_to(target.node).is_none()
    }
}

impl Call<'_> {
    fn way(&self) -> Way {
        Way {
            speech: self.speech,
            secure: self.secure,
        }
    }
}

impl Upstreams {
    pub(super) fn new(shared: Shared, tasks: Tasks) -> Arc<Self> {
        Arc::new(Self {
            shared,
            plain: Idle::default(),
            others: Idle::default(),
            tls: Default::default(),
            tasks,
        })
    }

    /// Sends a request. Returns the response and the slot of the replica that answered.
    pub(super) async fn send(
        self: &Arc<Self>,
        call: &Call<'_>,
        request: &mut Request<Upload>,
    ) -> Result<(Response<Answer>, Option<Slot>), NoAnswer> {
        let repeats = is_harmless(request.method()) && request.body().is_nothing();
        if call.speech == Speech::One && repeats {
            return self.ask(call, request).await;
        }
        let (response, mut lent) = Box::pin(self.carry(call, std::mem::take(request))).await?;
        let slot = lent.slot();
        if response.body().is_end_stream() {
            // An empty body is never polled, so the connection is returned here.
            lent.give_back();
            return Ok((response.map(|_none| Answer::nothing()), slot));
        }
        let lent = Box::new(lent);
        Ok((response.map(|body| Answer::Stream { body, lent }), slot))
    }

    /// Sends an idempotent request without a body, with retries.
    async fn ask(
        self: &Arc<Self>,
        call: &Call<'_>,
        request: &mut Request<Upload>,
    ) -> Result<(Response<Answer>, Option<Slot>), NoAnswer> {
        let (mut tried, mut idle) = (BTreeSet::new(), true);
        for _send in 0..SENDS {
            let found = self.found::<Box<Connection>>(call, (&mut tried, idle));
            let (lease, mut line, is_new) = found.await?;
            let _in_flight = lease.asked(call.pool);
            match line.ask(request, call.identity).await {
                Ok(answered) => {
                    lease.answered(answered.head.status());
                    let slot = Some(lease.target.slot);
                    let mut download = Download {
                        lent: Lent::new(self, call, (lease, line), answered.head.headers()),
                        rest: answered.rest,
                        lasts: answered.lasts,
                    };
                    if download.is_end_stream() {
                        download.end();
                        return Ok((answered.head.map(|()| Answer::nothing()), slot));
                    }
                    let download = Box::new(download);
                    return Ok((answered.head.map(|()| Answer::Download(download)), slot));
                }
                Err(error) => {
                    debug!(%error, port = %call.pool.key, "a replica broke the connection of a request");
                    // A closed idle connection says nothing about its replica, and other idle connections may be closed
                    // too.
                    if is_new {
                        tried.insert(lease.failed());
                    }
                    idle = false;
                }
            }
        }
        Err(NoAnswer::Broken)
    }

    /// Sends a request. Retries only if no replica has received any of it, or if it is idempotent.
    pub(super) async fn carry(
        self: &Arc<Self>,
        call: &Call<'_>,
        mut request: Request<Upload>,
    ) -> Result<(Response<Incoming>, Lent<Sender>), NoAnswer> {
        if let Some(identity) = call.identity {
            identity.insert(request.headers_mut());
        }
        let (replay, mut request) = match is_harmless(request.method()) {
            true => (Some(Replay::of(request)), None),
            false => (None, Some(request)),
        };
        let (mut tried, mut sends) = (BTreeSet::new(), 0);
        loop {
            let again = || replay.as_ref().filter(|_| sends < SENDS)?.request();
            let sending = request.take().or_else(again).ok_or(NoAnswer::Broken)?;
            let found = self.found::<Sender>(call, (&mut tried, sends == 0));
            let (lease, mut sender, is_new) = found.await?;
            let _in_flight = lease.asked(call.pool);
            let sent = tokio::select! {
                biased;
                sent = sender.send(sending) => sent,
                () = lease.ends.lost.cancelled(), if replay.is_some() => {
                    sends += 1;
                    continue;
                }
            };
            let mut failed = match sent {
                Ok(response) => {
                    lease.answered(response.status());
                    let lent = Lent::new(self, call, (lease, sender), response.headers());
                    return Ok((response, lent));
                }
                Err(failed) => failed,
            };
            request = failed.take_message();
            let error = failed.into_error();
            // hyper also reports an ended connection task as a user error.
            if request.is_none() && lease.ends.cut.is_cancelled() && replay.is_none() {
                return Err(NoAnswer::Drained);
            }
            // The client is at fault, so another replica would not help.
            if error.is_user() && !lease.ends.cut.is_cancelled() {
                return Err(NoAnswer::Cut(Fault::of(&error)));
            }
            debug!(%error, port = %call.pool.key, "a replica broke the connection of a request");
            if is_new {
                tried.insert(lease.failed());
            }
            sends += 1;
        }
    }

    /// A connection to a replica, and whether it is new.
    async fn found<L: Line>(
        &self,
        call: &Call<'_>,
        (tried, idle): (&mut BTreeSet<Target>, bool),
    ) -> Result<(Lease, L, bool), NoAnswer> {
        // Most requests find an idle connection at once, and need no timer.
        let first = match pick(call, tried) {
            Some(lease) if idle => match self.reuse(call, &lease) {
                Some(line) => return Ok((lease, line, false)),
                None => Some(lease),
            },
            first => first,
        };
        let patience = self.shared.limits.patience;
        let connection = self.connection(call, first, (tried, idle));
        match call.pool.wait(patience, Box::pin(connection)).await {
            Ok(found) => found.ok_or(NoAnswer::Overflow),
            Err(_patience) => {
                add(&call.pool.counters.unserved, 1);
                Err(NoAnswer::Late)
            }
        }
    }

    fn reuse<L: Line>(&self, call: &Call<'_>, lease: &Lease) -> Option<L> {
        match call.pool.names_client() {
            true => None,
            false => L::idle(self).take(&lease.target, call.way()),
        }
    }

    /// Tries replicas in turn, from `first` on, without a time limit. `None` if too many requests are already waiting.
    async fn connection<L: Line>(
        &self,
        call: &Call<'_>,
        mut first: Option<Lease>,
        (tried, idle): (&mut BTreeSet<Target>, bool),
    ) -> Option<(Lease, L, bool)> {
        let pool = call.pool;
        let mut pause = RETRY_PAUSE;
        let mut queued = None;
        loop {
            let mut found = first.take().or_else(|| pick(call, tried));
            if found.is_none() {
                // Subscribes before the second pick, so that no change is missed.
                let changed = pool.changed();
                let mut changed = std::pin::pin!(changed);
                changed.as_mut().enable();
                found = pick(call, tried);
                if found.is_none() {
                    if queued.is_none() {
                        queued = Some(pool.queue()?);
                    }
                    tried.clear();
                    pause = match timeout(pause, changed).await {
                        Ok(()) => RETRY_PAUSE,
                        Err(_elapsed) => (pause * 2).min(MAX_RETRY_PAUSE),
                    };
                }
            }
            let Some(lease) = found else {
                continue;
            };
            if idle && let Some(line) = self.reuse(call, &lease) {
                return Some((lease, line, false));
            }
            let begun = Instant::now();
            match Box::pin(self.open(call, &lease)).await {
                Ok(line) => {
                    lease.connected(begun.elapsed());
                    return Some((lease, line, true));
                }
                Err(error) => {
                    let address = lease.target.address;
                    debug!(%error, %address, "a replica could not be connected to; trying another");
                    tried.insert(lease.failed());
                }
            }
        }
    }

    async fn open<L: Line>(&self, call: &Call<'_>, lease: &Lease) -> io::Result<L> {
        // One connection serves many clients, which headers identify, so it uses this host's address.
        let own = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let ends = match call.pool.names_client() {
            true => (call.ends.from, call.ends.to),
            false => (own, own),
        };
        let path = dial(
            &self.shared,
            call.pool,
            &lease.target,
            ends,
            Handshake::Complete,
        )
        .await;
        let mut stream = Stream::try_from(path.map_err(io::Error::other)?)?;
        if call.secure {
            let (index, protocol): (usize, &[u8]) = match call.speech {
                Speech::One => (0, b"http/1.1"),
                Speech::Two => (1, b"h2"),
            };
            // Traffic to a replica stays on this host or uses the encrypted node link, so its certificate, usually
            // self-signed by its image, would prove nothing more.
            let known = self.tls[index].get_or_init(|| unverified::client(protocol));
            let tls = known.as_ref().ok_or(io::ErrorKind::Unsupported)?;
            let secured = stream.secured(tls, lease.target.address.ip());
            stream = timeout(HANDSHAKE, secured).await??;
        }
        let ends = (&*lease.ends, &self.tasks);
        let line = L::on(stream, call.way(), ends).await?;
        if let Some(shared) = line.shared() {
            L::idle(self).keep(lease.target, call.way(), shared, idle::LONGEST);
        }
        Ok(line)
    }

    pub(super) fn reap(&self) {
        self.plain.reap();
        self.others.reap();
    }
}

/// Picks the client's previous replica if possible, or else any.
fn pick(call: &Call<'_>, tried: &BTreeSet<Target>) -> Option<Lease> {
    let source = source_hash(call.ends.from.ip());
    let of = |only| call.pool.pick(tried, (only, source)).ok();
    let before = call.slot.and_then(|slot| of(Some(slot)));
    before.or_else(|| of(None))
}
