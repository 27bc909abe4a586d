//! Connections that hyper drives: for uploads, HTTP/2 and upgrades.

use std::fmt;
use std::io;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::super::body::{Fault, Upload};
use super::super::replay::is_harmless;
use super::super::tasks::Tasks;
use super::idle::{FOR_UPLOADS, Idle};
use super::refused::Refusable;
use super::stream::Stream;
use super::{Call, Connected, Lent, Line, NoAnswer, Speech, Upstreams, Way};
use crate::proxy::TargetEnds;

pub(in super::super) enum Sender {
    One(http1::SendRequest<Upload>),
    Two(http2::SendRequest<Upload>),
}

impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sender")
    }
}

/// What has become of a request.
pub(super) enum Sent {
    Answered(Response<Incoming>),
    /// The connection had closed before any of it was written.
    Unsent(Box<Request<Upload>>),
    /// The replica may have received it.
    Broken,
}

impl Connected<Sender> {
    /// Fails if the client is at fault, so that another replica would not help.
    pub(super) async fn send(
        &mut self,
        call: &Call<'_>,
        mut request: Request<Upload>,
    ) -> Result<Sent, NoAnswer> {
        call.translate(&mut request, self.speech);
        let ends = &self.lease.ends;
        let is_harmless = is_harmless(request.method());
        let sending = async {
            match &mut self.line {
                Sender::One(sender) => sender.try_send_request(request).await,
                Sender::Two(sender) => sender.try_send_request(request).await,
            }
        };
        let mut failed = tokio::select! {
            biased;
            sent = sending => match sent {
                Ok(response) => return Ok(Sent::Answered(response)),
                Err(failed) => failed,
            },
            () = ends.lost.cancelled(), if is_harmless => return Ok(Sent::Broken),
        };
        let unsent = failed.take_message();
        let error = failed.into_error();
        // hyper also reports an ended connection task as a user error.
        if error.is_user() && !ends.cut.is_cancelled() {
            return Err(NoAnswer::Cut(Fault::of(&error)));
        }
        debug!(%error, port = %call.pool.key, "a replica broke the connection of a request");
        Ok(unsent.map_or(Sent::Broken, |request| Sent::Unsent(Box::new(request))))
    }
}

impl Line for Sender {
    fn idle(upstreams: &Upstreams) -> &Idle<Self> {
        &upstreams.others
    }

    async fn on(
        stream: Stream,
        way: Way,
        (ends, tasks): (&TargetEnds, &Tasks),
    ) -> io::Result<Self> {
        let cut = ends.cut.clone();
        match way.speech {
            Speech::One => {
                let mut builder = http1::Builder::new();
                // Title case, as Go's servers and proxies write it, since some programs compare names case-sensitively.
                builder.title_case_headers(true);
                let io = TokioIo::new(Refusable::new(stream));
                let (sender, connection) = builder.handshake(io).await.map_err(io::Error::other)?;
                tasks.spawn(driven(connection.with_upgrades(), cut));
                Ok(Self::One(sender))
            }
            Speech::Two => {
                let mut builder = http2::Builder::new(tasks.clone());
                builder.timer(TokioTimer::new()).adaptive_window(true);
                let io = TokioIo::new(stream);
                let (sender, connection) = builder.handshake(io).await.map_err(io::Error::other)?;
                tasks.spawn(driven(connection, cut));
                Ok(Self::Two(sender))
            }
        }
    }

    fn is_usable(&mut self) -> bool {
        match self {
            Self::One(sender) => sender.is_ready(),
            Self::Two(sender) => !sender.is_closed(),
        }
    }

    fn shared(&self) -> Option<Self> {
        match self {
            Self::One(_) => None,
            Self::Two(sender) => Some(Self::Two(sender.clone())),
        }
    }
}

/// Drives a connection until it ends, or until its replica has left and the drain time is over.
async fn driven(connection: impl Future<Output = hyper::Result<()>>, cut: CancellationToken) {
    tokio::select! {
        ended = connection => if let Err(error) = ended {
            debug!(%error, "a connection to a replica broke");
        },
        () = cut.cancelled() => {}
    }
}

impl Lent<Sender> {
    /// Keeps the connection for reuse after a complete response.
    pub(in super::super) fn give_back(&mut self) {
        let lease = self.lease.take();
        let Some((lease, line)) = lease.zip(self.line.take()) else {
            return;
        };
        let (target, way, keep) = (lease.target, self.way, self.keep.min(FOR_UPLOADS));
        drop(lease);
        if self.pool.names_client() || !self.upstreams.lasts(&target) {
            return;
        }
        let upstreams = Arc::clone(&self.upstreams);
        match line {
            Sender::One(mut sender) if !sender.is_ready() => {
                // The connection's task has not finished the last exchange yet.
                self.upstreams.tasks.spawn(async move {
                    if sender.ready().await.is_ok() {
                        upstreams
                            .others
                            .keep(target, way, Sender::One(sender), keep);
                    }
                });
            }
            Sender::One(_) => upstreams.others.keep(target, way, line, keep),
            // An HTTP/2 connection is shared and never left the pool.
            Sender::Two(_) => {}
        }
    }
}
