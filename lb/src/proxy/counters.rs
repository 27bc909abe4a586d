//! A pool's counters since the daemon started.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the buckets of connect times, in microseconds: a local connect is in the first,
/// one hop in a data centre in the next three, a lost SYN beyond the last.
pub const LATENCY_BUCKETS: [u64; 11] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000,
];

/// Counters of one port of a service. Each is read independently, so they need no memory ordering.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) connections: AtomicU64,
    pub(crate) active: AtomicU64,
    pub(crate) requests: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) sent: AtomicU64,
    pub(crate) denied: AtomicU64,
    pub(crate) isolated: AtomicU64,
    pub(crate) limited: AtomicU64,
    pub(crate) overflowed: AtomicU64,
    pub(crate) unserved: AtomicU64,
    pub(crate) retries: AtomicU64,
    pub(crate) broken: AtomicU64,
    pub(crate) idle: AtomicU64,
    pub(crate) cut: AtomicU64,
    pub(crate) dropped: AtomicU64,
    latency: [AtomicU64; LATENCY_BUCKETS.len() + 1],
    latency_sum: AtomicU64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tally {
    /// Accepted connections or UDP sessions.
    pub connections: u64,
    pub active: u64,
    /// Times that a client sent first or after an answer. For request-response protocols, this is the number of
    /// requests.
    pub requests: u64,
    /// Bytes from clients.
    pub received: u64,
    /// Bytes to clients.
    pub sent: u64,
    /// Connections refused by the allow and deny lists.
    pub denied: u64,
    /// Refused because they came from a replica that shares no network.
    pub isolated: u64,
    /// Connections refused by the rate limit per source.
    pub limited: u64,
    /// Connections refused because too many were waiting.
    pub overflowed: u64,
    /// Connections that no replica accepted in time.
    pub unserved: u64,
    /// Failed connects that were retried, on the same or another replica.
    pub retries: u64,
    /// Times that a replica was ejected after failed connections.
    pub ejections: u64,
    /// Connections that either side reset.
    pub broken: u64,
    pub idle: u64,
    /// Connections closed because their replica had left and the drain time was over.
    pub cut: u64,
    /// UDP datagrams dropped, such as when a queue was full.
    pub dropped: u64,
    /// Histogram of connect times, see [`LATENCY_BUCKETS`]. The last bucket counts slower connects.
    pub latency: Vec<u64>,
    /// Total time to connect to replicas, in microseconds.
    pub latency_sum: u64,
}

impl Counters {
    pub(crate) fn tally(&self) -> Tally {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Tally {
            connections: read(&self.connections),
            active: read(&self.active),
            requests: read(&self.requests),
            received: read(&self.received),
            sent: read(&self.sent),
            denied: read(&self.denied),
            isolated: read(&self.isolated),
            limited: read(&self.limited),
            overflowed: read(&self.overflowed),
            unserved: read(&self.unserved),
            retries: read(&self.retries),
            // The balancer counts them.
            ejections: 0,
            broken: read(&self.broken),
            idle: read(&self.idle),
            cut: read(&self.cut),
            dropped: read(&self.dropped),
            latency: self.latency.iter().map(read).collect(),
            latency_sum: read(&self.latency_sum),
        }
    }

    pub(crate) fn connect_took(&self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let bucket = LATENCY_BUCKETS.partition_point(|bound| *bound < micros);
        add(&self.latency[bucket], 1);
        add(&self.latency_sum, micros);
    }
}

/// Tracks which side sent last, to count requests without inspecting the data. The count is exact for HTTP/1 without
/// pipelining, one too high with a TLS handshake, and too low with concurrent requests, as in HTTP/2.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    /// Whether the client was the last side to send.
    asked: AtomicBool,
}

impl Turn {
    /// Counts a request when the client sends for the first time after the replica.
    pub(crate) fn ask(&self, requests: &AtomicU64) {
        // Usually the same side sends again, which costs only an atomic load.
        if !self.asked.load(Ordering::Relaxed) {
            self.asked.store(true, Ordering::Relaxed);
            add(requests, 1);
        }
    }

    pub(crate) fn answer(&self) {
        if self.asked.load(Ordering::Relaxed) {
            self.asked.store(false, Ordering::Relaxed);
        }
    }
}

pub(crate) fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

/// Increments a gauge until dropped, which also happens when its task is aborted.
pub(crate) struct Open<'a>(&'a AtomicU64);

impl<'a> Open<'a> {
    pub(crate) fn count(counter: &'a AtomicU64) -> Self {
        add(counter, 1);
        Self(counter)
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
