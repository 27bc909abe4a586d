//! Finds a connection for a request: an idle one, or a new one to the first replica that takes it.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use dunlin_clients::Handshake;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::stream::Stream;
use super::{Call, Line, NoAnswer, Speech, Upstreams, idle};
use crate::balance::{Target, source_hash};
use crate::proxy::{Lease, add, dial};
use crate::unverified;

/// Backoff before retrying once all replicas have failed, as for TCP connections.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long a replica may take for its part of a TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(5);

/// A connection that is ready for a request.
pub(super) struct Connected<L> {
    pub(super) lease: Lease,
    pub(super) line: L,
    pub(super) speech: Speech,
    /// Whether it was opened for this request, so that the replica cannot have closed it for being idle.
    pub(super) is_new: bool,
}

impl<L> Connected<L> {
    pub(super) fn new(lease: Lease, line: L, speech: Speech) -> Self {
        Self {
            lease,
            line,
            speech,
            is_new: true,
        }
    }

    fn kept(lease: Lease, line: L, speech: Speech) -> Self {
        Self {
            is_new: false,
            ..Self::new(lease, line, speech)
        }
    }

    /// Ejects the replica of a broken connection, and returns it. A closed idle connection says nothing about it.
    pub(super) fn blame(self) -> Option<Target> {
        self.is_new.then(|| {
            self.lease.broke();
            self.lease.target
        })
    }

    pub(super) fn give_up(self) -> NoAnswer {
        if self.lease.ends.cut.is_cancelled() {
            return NoAnswer::Drained;
        }
        self.blame();
        NoAnswer::Broken
    }
}

/// The search for a request's connection.
pub(super) struct Search {
    /// Targets that have failed.
    pub(super) tried: BTreeSet<Target>,
    pub(super) takes_idle: bool,
}

impl Search {
    pub(super) fn any() -> Self {
        Self {
            tried: BTreeSet::new(),
            takes_idle: true,
        }
    }

    /// For the time after a connection has broken, since other idle connections may be closed too.
    pub(super) fn fresh() -> Self {
        Self {
            takes_idle: false,
            ..Self::any()
        }
    }
}

impl Upstreams {
    /// A connection to a replica, starting with `first`.
    pub(super) async fn found<L: Line>(
        &self,
        call: &Call<'_>,
        mut first: Option<Lease>,
        search: &mut Search,
    ) -> Result<Connected<L>, NoAnswer> {
        // Most requests find an idle connection at once, and need no timer.
        if let Some(lease) = first.take() {
            let speech = L::speech(call, &lease);
            match self.reuse(call, &lease, speech, search) {
                Some(line) => return Ok(Connected::kept(lease, line, speech)),
                None => first = Some(lease),
            }
        }
        let patience = self.shared.limits.patience;
        let connection = self.connection(call, first, search);
        match call.pool.wait(patience, Box::pin(connection)).await {
            Ok(found) => found,
            Err(_patience) => {
                add(&call.pool.counters.unserved, 1);
                Err(NoAnswer::Late)
            }
        }
    }

    fn reuse<L: Line>(
        &self,
        call: &Call<'_>,
        lease: &Lease,
        speech: Speech,
        search: &Search,
    ) -> Option<L> {
        if !search.takes_idle || call.pool.names_client() || call.needs_probe(lease) {
            return None;
        }
        L::idle(self).take(&lease.target, call.way(speech))
    }

    /// Tries replicas in turn, from `first` on, without a time limit.
    async fn connection<L: Line>(
        &self,
        call: &Call<'_>,
        mut first: Option<Lease>,
        search: &mut Search,
    ) -> Result<Connected<L>, NoAnswer> {
        let pool = call.pool;
        let mut pause = RETRY_PAUSE;
        let mut queued = None;
        loop {
            let mut found = first.take().or_else(|| pick(call, &search.tried));
            if found.is_none() {
                // Subscribes before the second pick, so that no change is missed.
                let changed = pool.changed();
                let mut changed = std::pin::pin!(changed);
                changed.as_mut().enable();
                found = pick(call, &search.tried);
                if found.is_none() {
                    if queued.is_none() {
                        queued = Some(pool.queue().ok_or(NoAnswer::Overflow)?);
                    }
                    search.tried.clear();
                    pause = match timeout(pause, changed).await {
                        Ok(()) => RETRY_PAUSE,
                        Err(_elapsed) => (pause * 2).min(MAX_RETRY_PAUSE),
                    };
                }
            }
            let Some(lease) = found else {
                continue;
            };
            if !L::suits(call, &lease) {
                return Err(NoAnswer::OtherVersion);
            }
            let target = lease.target;
            let speech = L::speech(call, &lease);
            if let Some(line) = self.reuse(call, &lease, speech, search) {
                return Ok(Connected::kept(lease, line, speech));
            }
            if let Some(connected) = Box::pin(self.connect(call, lease)).await {
                return Ok(connected);
            }
            search.tried.insert(target);
        }
    }

    /// A new connection to the replica, which is ejected if it takes none.
    pub(super) async fn connect<L: Line>(
        &self,
        call: &Call<'_>,
        lease: Lease,
    ) -> Option<Connected<L>> {
        self.learn(call, &lease).await;
        let begun = Instant::now();
        let mut speech = L::speech(call, &lease);
        let mut opened = self.open(call, &lease, speech).await;
        // With TLS, a server that speaks only HTTP/2 already refuses the handshake.
        if opened.is_err()
            && call.secure
            && call.is_unsure(&lease, speech)
            && self.speaks_only_two(call, &lease).await
        {
            if !L::suits(call, &lease) {
                return None;
            }
            speech = L::speech(call, &lease);
            opened = self.open(call, &lease, speech).await;
        }
        match opened {
            Ok(line) => {
                lease.connected(begun.elapsed());
                Some(Connected::new(lease, line, speech))
            }
            Err(error) => {
                let address = lease.target.address;
                debug!(%error, %address, "a replica could not be connected to; trying another");
                lease.eject();
                None
            }
        }
    }

    pub(super) async fn open<L: Line>(
        &self,
        call: &Call<'_>,
        lease: &Lease,
        speech: Speech,
    ) -> io::Result<L> {
        let stream = self.dial(call, &lease.target).await?;
        let stream = self.secure(stream, call, &lease.target, speech).await?;
        let way = call.way(speech);
        let line = L::on(stream, way, (&*lease.ends, &self.tasks)).await?;
        if let Some(shared) = line.shared() {
            L::idle(self).keep(lease.target, way, shared, idle::LONGEST);
        }
        Ok(line)
    }

    pub(super) async fn dial(&self, call: &Call<'_>, target: &Target) -> io::Result<Stream> {
        // One connection serves many clients, which headers identify, so it uses this host's address.
        let own = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let ends = if call.pool.names_client() {
            (call.ends.from, call.ends.to)
        } else {
            (own, own)
        };
        let path = dial(&self.shared, call.pool, target, ends, Handshake::Complete).await;
        Stream::try_from(path.map_err(io::Error::other)?)
    }

    /// Adds TLS if the replica needs it.
    pub(super) async fn secure(
        &self,
        stream: Stream,
        call: &Call<'_>,
        target: &Target,
        speech: Speech,
    ) -> io::Result<Stream> {
        if !call.secure {
            return Ok(stream);
        }
        let (index, protocol): (usize, &[u8]) = match speech {
            Speech::One => (0, b"http/1.1"),
            Speech::Two => (1, b"h2"),
        };
        // Traffic to a replica stays on this host or uses the encrypted node link, so its certificate, usually
        // self-signed by its image, would prove nothing more.
        let known = self.tls[index].get_or_init(|| unverified::client(protocol));
        let tls = known.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        timeout(HANDSHAKE, stream.secured(tls, target.address.ip())).await?
    }
}

/// Picks the client's previous replica if possible, or else any.
pub(super) fn pick(call: &Call<'_>, tried: &BTreeSet<Target>) -> Option<Lease> {
    let source = source_hash(call.ends.from.ip());
    let of = |only| call.pool.pick(tried, (only, source)).ok();
    let before = call.slot.and_then(|slot| of(Some(slot)));
    before.or_else(|| of(None))
}
