//! Admits one connection, assigns it to a replica, and relays it.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use dunlin_clients::{Handshake, Peer, SessionSocket};
use dunlin_model::{Protocol, Slot};
use thiserror::Error;
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::counters::{Open, add};
use super::header::header;
use super::node_link::{Hold, Link, NodeLinkError};
use super::pool::{Lease, Pool};
use super::relay::{Carried, End, Wire, relay};
use super::{DEFAULT_IDLE, Entrance, Shared, direct};
use crate::balance::{Target, source_hash};

/// Initial backoff once all replicas have failed; a change of the route table ends it early. It is short compared with
/// the second or two that a replacement takes, and long compared with a refused connect. It doubles up to
/// [`MAX_RETRY_PAUSE`], so that thousands of waiting clients do not cause a retry storm.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Longest backoff between attempts. It bounds the time to find a replica that starts listening without a change of the
/// table, because it already counted as ready.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) enum Path {
    Tcp(TcpStream),
    Udp(SessionSocket),
    /// On another node. Holds the link to keep it open while the stream is in use.
    NodeLink(Arc<Link>, Wire),
    /// On another node of a private network.
    Direct(TcpStream, Arc<Hold>),
}

/// Too many connections already wait for a replica.
#[derive(Debug)]
pub(crate) struct Overflow;

#[derive(Debug, Error)]
pub(crate) enum DialError {
    #[error("{0}")]
    Local(#[from] io::Error),
    #[error("{0}")]
    NodeLink(#[from] NodeLinkError),
    #[error("it did not answer in time")]
    Late,
}

impl DialError {
    /// Whether the replica's node could not be asked. A timeout does not count, since a container that has ended is
    /// silent too.
    pub(crate) fn is_of_node(&self) -> bool {
        matches!(self, Self::NodeLink(error) if !matches!(error, NodeLinkError::Answer(_)))
    }
}

/// Connects a client's TCP connection to a replica and relays it until it ends.
pub(crate) async fn carry(
    stream: TcpStream,
    from: SocketAddr,
    entrance: Entrance,
    shared: Arc<Shared>,
) {
    let peer = Peer {
        protocol: Protocol::Tcp,
        from,
        to: stream.local_addr().unwrap_or(from),
    };
    let mut client = Wire::Tcp(stream);
    let (pool, patience) = (&entrance.pool, shared.limits.patience);
    if pool.admit(from.ip()).is_err() || !entrance.is_open_to(peer, patience).await {
        return client.reset();
    }
    let pool = entrance.share();
    add(&pool.counters.connections, 1);
    let _open = Open::count(&pool.counters.active);
    to_replica(&mut client, peer, (&pool, entrance.only), &shared).await;
}

async fn to_replica(
    client: &mut Wire,
    peer: Peer,
    (pool, only): (&Arc<Pool>, Option<Slot>),
    shared: &Shared,
) {
    let was_down = pool.is_down();
    // In a block of its own, so that the relay reuses its memory.
    let found = {
        let found = pin!(connect(shared, (pool, only), peer.from, peer.to));
        pool.wait(shared.limits.patience, found).await
    };
    let (lease, path) = match found {
        Ok(Ok(found)) => found,
        Ok(Err(Overflow)) => return client.reset(),
        Err(patience) => {
            let port = &pool.key;
            debug!(%port, "no ready replica took a connection within {patience:?}; it is reset");
            add(&pool.counters.unserved, 1);
            return client.reset();
        }
    };
    // A client that has only finished sending looks the same, so this is limited to services that would have refused it.
    if was_down && Box::pin(has_closed(client)).await {
        add(&pool.counters.unserved, 1);
        return client.reset();
    }
    let (_link, hold, mut server) = match path {
        Path::Tcp(stream) => (None, None, Wire::Tcp(stream)),
        Path::NodeLink(link, wire) => (Some(link), None, wire),
        Path::Direct(stream, hold) => (None, Some(hold), Wire::Tcp(stream)),
        Path::Udp(_) => return client.reset(),
    };
    let idle = pool.policy().idle_timeout_ms;
    let idle = idle.map_or(DEFAULT_IDLE, Duration::from_millis);
    let (carried, counters) = (Carried::default(), &pool.counters);
    let lost = async {
        match hold {
            Some(_) => Box::pin(direct::lost(shared, lease.target.node)).await,
            None => std::future::pending().await,
        }
    };
    let end = tokio::select! {
        biased;
        end = relay(client, &mut server, &carried, counters, idle, &lease.ends.cut) => end,
        error = lost => {
            debug!(%error, "a connection broke");
            add(&counters.broken, 1);
            return client.reset();
        }
    };
    let answered = carried.down() > 0;
    let asked = carried.up() > 0;
    match end {
        End::Done if answered || asked => lease.judged(answered),
        // A client that only checked whether the port is open.
        End::Done => {}
        End::Broken(error) => {
            debug!(%error, "a connection broke");
            add(&counters.broken, 1);
            lease.judged(answered);
        }
        End::Idle => {
            add(&counters.idle, 1);
            if asked {
                lease.judged(answered);
            }
        }
        End::Cut => add(&counters.cut, 1),
    }
}

async fn has_closed(client: &Wire) -> bool {
    let Wire::Tcp(stream) = client else {
        return false;
    };
    let mut ready = pin!(stream.ready(Interest::READABLE));
    let ready = poll_fn(|cx| Poll::Ready(ready.as_mut().poll(cx))).await;
    matches!(ready, Poll::Ready(Ok(ready)) if ready.is_read_closed())
}

/// Tries replicas in turn until one accepts the connection. The caller must set the timeout, and [`relay`] a TCP
/// connection at once, which completes its handshake.
pub(crate) async fn connect(
    shared: &Shared,
    (pool, only): (&Arc<Pool>, Option<Slot>),
    from: SocketAddr,
    to: SocketAddr,
) -> Result<(Lease, Path), Overflow> {
    let mut tried = BTreeSet::new();
    let mut pause = RETRY_PAUSE;
    let mut queued = None;
    let source = source_hash(from.ip());
    loop {
        let changed = pool.changed();
        let mut changed = pin!(changed);
        changed.as_mut().enable();
        let Ok(lease) = pool.pick(&tried, (only, source)) else {
            if queued.is_none() {
                queued = Some(pool.queue().ok_or(Overflow)?);
            }
            tried.clear();
            pause = if timeout(pause, changed).await.is_ok() {
                RETRY_PAUSE
            } else {
                (pause * 2).min(MAX_RETRY_PAUSE)
            };
            continue;
        };
        let begun = Instant::now();
        let direct = direct::dial(shared, pool, &lease.target, (from, to)).await;
        let dialed = match direct {
            Some(path) => Ok(path),
            None => dial(shared, pool, &lease.target, (from, to), Handshake::WithData).await,
        };
        match dialed {
            Ok(path) => {
                lease.connected(begun.elapsed());
                return Ok((lease, path));
            }
            Err(error) => {
                let address = lease.target.address;
                debug!(%error, %address, "a replica could not be connected to; trying another");
                tried.insert(lease.failed());
            }
        }
    }
}

pub(crate) async fn dial(
    shared: &Shared,
    pool: &Pool,
    target: &Target,
    (from, to): (SocketAddr, SocketAddr),
    handshake: Handshake,
) -> Result<Path, DialError> {
    let policy = pool.policy();
    let limit = policy.connect_timeout_ms;
    let limit = limit.map_or(shared.limits.connect, Duration::from_millis);
    let dialing = async {
        if let Some(node_link) = shared.link_to(target.node) {
            // Boxed, since it would add kilobytes to every connection.
            let (link, wire) = Box::pin(node_link.open(target, &pool.key, from, to)).await?;
            return Ok(Path::NodeLink(link, wire));
        }
        let transparent = &shared.transparent;
        match pool.key.protocol {
            Protocol::Udp => Ok(Path::Udp(
                transparent.open_session(target.address, from, to).await?,
            )),
            Protocol::Tcp => {
                let replica = transparent.connect(target.address, (from, to), handshake);
                let mut stream = replica.await?;
                if let Some(version) = policy.proxy_protocol {
                    stream.write_all(&header(version, from, to)).await?;
                }
                Ok(Path::Tcp(stream))
            }
        }
    };
    timeout(limit, dialing)
        .await
        .map_err(|_late| DialError::Late)?
}
