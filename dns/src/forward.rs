//! Forwards queries for names outside the cluster to the host's resolvers, and caches the answers for their TTL.
//!
//! The servers hold a [`Forwarder`], which answers from the cache or passes the query to [`Asking`], the single task
//! that queries upstreams. The number of queries in flight is bounded, and identical queries are sent once however many
//! clients wait. That also breaks forwarding loops: a query that comes back to this server joins the clients that wait
//! for its answer.
//!
//! Answers are not rewritten. An answer is validated as well-formed and as matching the query (RFC 5452), then relayed
//! byte for byte with reduced TTLs and the client's id, question and EDNS.

mod cache;
mod exchange;
mod local;
mod permits;
mod stored;
mod task;
mod upstreams;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{DNSClass, RecordType};
use tokio::sync::{mpsc, oneshot};

use crate::alias;
use crate::answer::{Manner, Out};
use crate::server::Datagrams;
use crate::wire::{Packet, Query, Transport, flag};

use cache::Cache;
pub use permits::{Permits, Permitting};
pub(crate) use task::Asking;
pub use upstreams::Upstreams;

/// Capacity of the forwarding task's queue. The task only starts exchanges and never waits for one, so the queue fills
/// only when the task is not scheduled.
const QUEUE: usize = 256;

/// Longest time in the cache. An answer with a TTL of a week may still be wrong tomorrow, and repeating one query is
/// cheap.
const LONGEST: Duration = Duration::from_secs(3_600);

/// Longest time in the cache for a negative answer. Resolvers that lose their network for a few seconds deny names that
/// exist, and those names must resolve again soon afterwards.
const LONGEST_DENIAL: Duration = Duration::from_secs(30);

/// How long a failure is cached: long enough that a program's immediate retries do not reach the upstream (RFC 9520,
/// 3.2 asks for a second), and short enough to go unnoticed once the cause is fixed.
const FAILURE: Duration = Duration::from_secs(1);

/// Identifies a query. Clients with equal keys may share an answer.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    /// In wire form and lower case, with the root label.
    name: Box<[u8]>,
    record_type: u16,
    class: u16,
    dnssec_ok: bool,
    checking_disabled: bool,
    /// Whether it goes to the upstreams of systemd-resolved, and not to its stub.
    bypasses_stub: bool,
}

impl Key {
    /// The only label of a query for addresses, with its length.
    fn lone_label(&self) -> Option<&[u8]> {
        let label = self.name.strip_suffix(&[0])?;
        let is_alone = usize::from(*label.first()?) + 1 == label.len();
        (is_alone && RecordType::from(self.record_type).is_ip_addr()).then_some(label)
    }

    fn of(query: &Query<'_>) -> Self {
        let (_, fourth) = query.flags();
        Self {
            name: [query.name.as_bytes(), &[0]].concat().into(),
            record_type: query.record_type.into(),
            class: query.class.into(),
            dnssec_ok: query.edns.is_some_and(|edns| edns.dnssec_ok),
            checking_disabled: fourth & flag::CD != 0,
            bypasses_stub: false,
        }
    }
}

/// The destination of an answer.
pub(crate) enum Back {
    Datagram {
        /// The socket that received the query.
        socket: Arc<Datagrams>,
        client: SocketAddr,
        /// The destination address of the query.
        local: Option<IpAddr>,
    },
    /// To the task that serves a TCP client.
    Stream(oneshot::Sender<Vec<u8>>),
}

/// A client that waits for an answer.
pub(crate) struct Waiter {
    /// The whole query.
    packet: Vec<u8>,
    /// The name that the upstreams are asked for. It differs from that in the packet for an external name.
    name: Box<[u8]>,
    /// For a name without a dot: its query, and the index of the search domain to try next.
    search: Option<(Arc<Key>, usize)>,
    client: IpAddr,
    back: Back,
    permits: Option<Arc<dyn Permits>>,
}

/// Requests to the forwarding task.
enum Job {
    Ask(Arc<Key>, Waiter),
    /// The loop probe sent to this upstream came back to this server.
    Looped(usize),
}

/// The result of trying to answer a query for a name outside the cluster without an upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Now {
    Answered,
    /// The query must go to an upstream.
    Ask,
}

/// Answers names outside the cluster from the cache, and passes cache misses to the forwarding task.
#[derive(Clone)]
pub(crate) struct Forwarder {
    cache: Arc<Mutex<Cache>>,
    jobs: mpsc::Sender<Job>,
    policy: Arc<local::Policy>,
    manner: Manner,
    pub(crate) permits: Option<Arc<dyn Permits>>,
}

/// Creates a forwarder and its forwarding task. `own` lists the servers' own addresses, which are never used as
/// upstreams.
pub(crate) fn forwarder(upstreams: Upstreams, own: Vec<SocketAddr>) -> (Forwarder, Asking) {
    let (jobs, received) = mpsc::channel(QUEUE);
    let manner = Manner { recursion: true };
    let forwarder = Forwarder {
        cache: Arc::new(Mutex::new(Cache::default())),
        jobs,
        policy: Arc::new(local::Policy::new()),
        manner,
        permits: None,
    };
    let asking = Asking::new(forwarder.clone(), received, upstreams, own);
    (forwarder, asking)
}

impl Forwarder {
    fn key(&self, query: &Query<'_>, client: IpAddr) -> Key {
        Key {
            bypasses_stub: self.policy.bypasses_stub(client),
            ..Key::of(query)
        }
    }

    /// Answers immediately if possible: for special-use names and from the cache.
    pub(crate) fn try_now(
        &self,
        query: &Query<'_>,
        (transport, client): (Transport, IpAddr),
        now: Instant,
        reply: &mut Vec<u8>,
    ) -> Now {
        let mut out = Out {
            query,
            limit: query.limit(transport),
            manner: self.manner,
            reply,
        };
        if let Some(index) = self.policy.probe_index(&query.name) {
            // A full queue drops the report. The next probe produces another.
            let _full = self.jobs.try_send(Job::Looped(index));
            out.empty(ResponseCode::Refused, 0);
            return Now::Answered;
        }
        if query.class != DNSClass::IN {
            out.empty(ResponseCode::Refused, 0);
            return Now::Answered;
        }
        if let Some(answer) = self.policy.answer(&query.name, query.record_type) {
            answer.write(&mut out);
            return Now::Answered;
        }
        let key = self.key(query, client);
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        match cache.get(&key, now) {
            Some((stored, age)) => {
                let stored = stored.clone();
                drop(cache);
                stored.write(&mut out, age);
                Now::Answered
            }
            None => Now::Ask,
        }
    }

    /// Queues a query for the upstreams; the answer goes to `back`. Returns false if the queue is full.
    pub(crate) fn ask(&self, query: &Query<'_>, client: IpAddr, back: Back) -> bool {
        let waiter = Waiter {
            packet: query.packet().to_vec(),
            name: query.name.as_bytes().into(),
            search: None,
            client,
            back,
            permits: self.permits.clone(),
        };
        let job = Job::Ask(Arc::new(self.key(query, client)), waiter);
        self.jobs.try_send(job).is_ok()
    }

    /// Whether a client may get an answer from the cache at once. Otherwise it is asked again, and waits for its permit.
    pub(crate) fn is_permitted(&self, client: IpAddr, reply: &[u8]) -> bool {
        let permits = self.permits.as_deref();
        permits.is_none_or(|all| permits::for_reply(all, client, reply).is_none())
    }

    pub(crate) fn manner(&self) -> Manner {
        self.manner
    }
}

/// The answer that a client gets to `query` when an upstream sends `reply` with the expected id. `None` if `query` is
/// not a query or `reply` does not answer it. For tests with hostile input.
pub fn relay(query: &[u8], reply: &[u8], transport: Transport, age: Duration) -> Option<Vec<u8>> {
    let Packet::Query(query) = Packet::read(query) else {
        return None;
    };
    let id = u16::from_be_bytes(*reply.first_chunk()?);
    let stored = stored::Stored::read(reply, id, &Key::of(&query)).ok()?;
    let mut answer = Vec::new();
    let mut out = Out {
        limit: query.limit(transport),
        query: &query,
        manner: Manner { recursion: true },
        reply: &mut answer,
    };
    stored.write(&mut out, age);
    Some(answer)
}

fn write_for_alias(out: &mut Out<'_, '_>, host: &[u8], stored: &stored::Stored) {
    let (renamed, mut inner) = (alias::renamed(out.query, host), Vec::new());
    if let Packet::Query(query) = Packet::read(&renamed) {
        let mut whole = Out {
            query: &query,
            limit: usize::from(u16::MAX),
            manner: out.manner,
            reply: &mut inner,
        };
        stored.write(&mut whole, Duration::ZERO);
    }
    alias::write(out, host, &inner);
}

impl Waiter {
    fn deliver(self, stored: Option<&stored::Stored>, manner: Manner) {
        // The packet was parsed as a query before.
        let Packet::Query(query) = Packet::read(&self.packet) else {
            return;
        };
        let transport = match &self.back {
            Back::Datagram { .. } => Transport::Udp,
            Back::Stream(_) => Transport::Tcp,
        };
        let mut reply = Vec::new();
        let mut out = Out {
            query: &query,
            limit: query.limit(transport),
            manner,
            reply: &mut reply,
        };
        match stored {
            Some(stored) if *self.name != *query.name.as_bytes() => {
                write_for_alias(&mut out, &self.name, stored);
            }
            Some(stored) => stored.write(&mut out, Duration::ZERO),
            None => out.empty(ResponseCode::ServFail, 0),
        }
        let permits = self.permits.as_deref();
        match permits.and_then(|all| permits::for_reply(all, self.client, &reply)) {
            Some(permitting) => drop(tokio::spawn(async move {
                permitting.await;
                self.send(reply);
            })),
            None => self.send(reply),
        }
    }

    fn send(self, reply: Vec<u8>) {
        match self.back {
            Back::Datagram {
                socket,
                client,
                local,
            } => {
                socket.send_one(&reply, client, local);
            }
            Back::Stream(sender) => {
                // The client may have gone.
                let _gone = sender.send(reply);
            }
        }
    }
}

#[cfg(test)]
mod tests;
