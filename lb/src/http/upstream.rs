//! Pooled connections to replicas.
//!
//! The balancer that serves TCP connections chooses a replica for each request, which then takes an idle connection or
//! opens a new one. A request that never reached its replica is sent to another. A request that may have reached it is
//! repeated only if it is idempotent, and [`repeat`] decides where.

mod connect;
mod idle;
mod plain;
mod refused;
mod repeat;
mod sender;
mod speech;
mod stream;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dunlin_model::Slot;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use hyper::{Request, Response};
use tokio_rustls::rustls::ClientConfig;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use self::connect::{Connected, Search, pick};
use self::idle::Idle;
use self::plain::{Answered, Connection, Rest};
pub(super) use self::sender::Sender;
use self::sender::Sent;
pub(super) use self::speech::{Choice, Speech, to_one};
use self::stream::Stream;
use super::body::{Answer, BodyError, Fault, Upload};
use super::identity::Identity;
use super::replay::{Replay, is_harmless};
use super::tasks::Tasks;
use crate::balance::Target;
use crate::proxy::{Lease, Pool, Shared, TargetEnds, add};

/// Most connections that one request is given to. All but two of them have closed before any of it was read.
const CONNECTIONS: u32 = 8;

#[derive(Debug)]
pub(super) enum NoAnswer {
    /// Too many requests already wait for a replica.
    Overflow,
    /// No replica accepted the request in time.
    Late,
    /// A replica may have processed the request, but sent no answer.
    Broken,
    /// The replica speaks only HTTP/2, and the request was prepared for HTTP/1.1.
    OtherVersion,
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
    pub(super) choice: Choice,
    /// Whether the client has announced that it reads trailers.
    pub(super) trailers: bool,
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

    fn speech(call: &Call<'_>, lease: &Lease) -> Speech {
        call.choice.speech(&lease.ends.versions)
    }

    /// Whether this kind of connection has the version that the replica needs.
    fn suits(call: &Call<'_>, lease: &Lease) -> bool {
        Self::speech(call, lease) == Speech::Two
            || call.choice.speech(&lease.ends.versions) == Speech::One
    }

    /// Another handle of a connection that carries several requests at a time.
    fn shared(&self) -> Option<Self> {
        None
    }
}

/// A response, and the slot of the replica that has sent it.
type Served = (Response<Answer>, Option<Slot>);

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
    /// Records the replica's answer.
    fn new<B>(
        upstreams: &Arc<Upstreams>,
        call: &Call<'_>,
        connected: Connected<L>,
        answer: &Response<B>,
    ) -> Self {
        let lease = connected.lease;
        lease.answered(answer.status());
        match connected.speech {
            Speech::One => lease.ends.versions.one.set(true),
            Speech::Two => lease.ends.versions.two.set(true),
        }
        call.pool.counters.active.fetch_add(1, Ordering::Relaxed);
        Self {
            upstreams: Arc::clone(upstreams),
            lease: Some(lease),
            line: Some(connected.line),
            way: call.way(connected.speech),
            pool: Arc::clone(call.pool),
            keep: idle::allowed_by(answer.headers()),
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
    fn way(&self, speech: Speech) -> Way {
        Way {
            speech,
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

    pub(super) async fn send(
        self: &Arc<Self>,
        call: &Call<'_>,
        request: &mut Request<Upload>,
    ) -> Result<Served, NoAnswer> {
        let mut first = pick(call, &BTreeSet::new());
        if is_harmless(request.method())
            && request.body().is_nothing()
            && call.begins_with_one(first.as_ref())
            && let Some(served) = self.ask(call, request, first.take()).await?
        {
            return Ok(served);
        }
        let carried = Box::pin(self.carry(call, std::mem::take(request), first));
        let (response, mut lent) = carried.await?;
        let slot = lent.slot();
        if response.body().is_end_stream() {
            // An empty body is never polled, so the connection is returned here.
            lent.give_back();
            return Ok((response.map(|_none| Answer::nothing()), slot));
        }
        let lent = Box::new(lent);
        Ok((response.map(|body| Answer::Stream { body, lent }), slot))
    }

    /// Sends an idempotent request without a body in HTTP/1.1. `None` if the replica speaks only HTTP/2.
    async fn ask(
        self: &Arc<Self>,
        call: &Call<'_>,
        request: &mut Request<Upload>,
        first: Option<Lease>,
    ) -> Result<Option<Served>, NoAnswer> {
        let mut search = Search::any();
        let mut connected: Connected<Box<Connection>> =
            match self.found(call, first, &mut search).await {
                Err(NoAnswer::OtherVersion) => return Ok(None),
                found => found?,
            };
        let mut is_repeat = false;
        loop {
            let in_flight = connected.lease.asked(call.pool);
            match connected.line.ask(request, call.identity).await {
                Ok(answered) => return Ok(Some(self.download(call, connected, answered))),
                Err(error) => {
                    debug!(%error, port = %call.pool.key, "a replica broke the connection of a request");
                }
            }
            if is_repeat {
                return Err(connected.give_up());
            }
            if call.is_unsure(&connected.lease, Speech::One)
                && Box::pin(self.speaks_only_two(call, &connected.lease)).await
            {
                return Ok(None);
            }
            connected = Box::pin(self.repeat(call, connected)).await?;
            is_repeat = true;
            drop(in_flight);
        }
    }

    fn download(
        self: &Arc<Self>,
        call: &Call<'_>,
        connected: Connected<Box<Connection>>,
        answered: Answered,
    ) -> Served {
        let slot = Some(connected.lease.target.slot);
        let mut download = Download {
            lent: Lent::new(self, call, connected, &answered.head),
            rest: answered.rest,
            lasts: answered.lasts,
        };
        if download.is_end_stream() {
            download.end();
            return (answered.head.map(|()| Answer::nothing()), slot);
        }
        let download = Box::new(download);
        (answered.head.map(|()| Answer::Download(download)), slot)
    }

    /// Sends a request. Sends it again only if no replica can have acted on it, or if it is idempotent.
    pub(super) async fn carry(
        self: &Arc<Self>,
        call: &Call<'_>,
        mut request: Request<Upload>,
        first: Option<Lease>,
    ) -> Result<(Response<Incoming>, Lent<Sender>), NoAnswer> {
        if let Some(identity) = call.identity {
            identity.insert(request.headers_mut());
        }
        let mut may_repeat = is_harmless(request.method());
        let mut replay: Option<Replay> = None;
        let mut search = Search::any();
        let mut connected: Connected<Sender> = self.found(call, first, &mut search).await?;
        search.takes_idle = false;
        for _connection in 0..CONNECTIONS {
            let is_unsure = call.is_unsure(&connected.lease, connected.speech);
            if replay.is_none() && (may_repeat || is_unsure) {
                let kept = replay.insert(Replay::of(request));
                request = kept.request().ok_or(NoAnswer::Broken)?;
            }
            let _in_flight = connected.lease.asked(call.pool);
            let unsent = match connected.send(call, request).await? {
                Sent::Answered(response) => {
                    let lent = Lent::new(self, call, connected, &response);
                    return Ok((response, lent));
                }
                Sent::Unsent(request) => Some(*request),
                Sent::Broken => None,
            };
            let is_unread = is_unsure && self.speaks_only_two(call, &connected.lease).await;
            let is_received = unsent.is_none() && !is_unread;
            if is_received && !may_repeat {
                return Err(connected.give_up());
            }
            let Some(again) = unsent.or_else(|| replay.as_ref()?.request()) else {
                return Err(if is_unread {
                    NoAnswer::Broken
                } else {
                    connected.give_up()
                });
            };
            request = again;
            connected = if is_received {
                may_repeat = false;
                self.repeat(call, connected).await?
            } else if is_unread {
                self.found(call, Some(connected.lease), &mut search).await?
            } else {
                search.tried.extend(connected.blame());
                self.found(call, None, &mut search).await?
            };
        }
        Err(NoAnswer::Broken)
    }

    pub(super) fn reap(&self) {
        self.plain.reap();
        self.others.reap();
    }
}
