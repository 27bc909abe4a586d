//! Response counters per route since the daemon started.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use dunlin_model::ServiceKey;

/// Upper bounds of the buckets of answer times, in microseconds.
pub const ANSWER_BUCKETS: [u64; 10] = [
    1_000, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 5_000_000, 30_000_000,
];

/// So many such requests are a loop: a browser follows 20 redirects. It counts as over after this time without any.
const LOOP: (u32, Duration) = (10, Duration::from_secs(900));

#[derive(Debug, Default)]
pub(super) struct Counters {
    begun: AtomicU64,
    last_failure: AtomicU16,
    /// Indexed by the status class, starting with 1xx.
    statuses: [AtomicU64; 5],
    times: [AtomicU64; ANSWER_BUCKETS.len() + 1],
    time_sum: AtomicU64,
    loops: Mutex<Option<Loops>>,
}

/// Requests that were redirected to HTTPS, although an untrusted proxy said that its client had used HTTPS.
#[derive(Debug, Clone, Copy)]
struct Loops {
    count: u32,
    last: (IpAddr, Instant),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteTally {
    pub service: ServiceKey,
    pub host: String,
    /// The path prefix.
    pub path: String,
    /// Requests, with those that have got no answer.
    pub begun: u64,
    /// The latest status from 500 on, or 0.
    pub last_failure: u16,
    /// Answers by the first digit of their status, from 1xx to 5xx.
    pub statuses: [u64; 5],
    /// Histogram of the time to the response head, see [`ANSWER_BUCKETS`]. The last bucket counts slower responses.
    pub times: Vec<u64>,
    /// Total answer time, in microseconds.
    pub time_sum: u64,
    /// An untrusted proxy that ends TLS, and whose clients are therefore redirected in a loop.
    pub looping_proxy: Option<IpAddr>,
}

impl Counters {
    pub(super) fn begin(&self) {
        self.begun.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn looped(&self, proxy: IpAddr) {
        let count = self
            .recent_loops()
            .map_or(0, |loops| loops.count)
            .saturating_add(1);
        let last = (proxy, Instant::now());
        *self.loops.lock().unwrap_or_else(PoisonError::into_inner) = Some(Loops { count, last });
    }

    fn recent_loops(&self) -> Option<Loops> {
        let loops = *self.loops.lock().unwrap_or_else(PoisonError::into_inner);
        loops.filter(|loops| loops.last.1.elapsed() < LOOP.1)
    }

    pub(super) fn answered(&self, status: u16, took: Duration) {
        let class = usize::from(status / 100).clamp(1, 5) - 1;
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = ANSWER_BUCKETS.partition_point(|bound| *bound < micros);
        if status >= 500 {
            self.last_failure.store(status, Ordering::Relaxed);
        }
        self.statuses[class].fetch_add(1, Ordering::Relaxed);
        self.times[bucket].fetch_add(1, Ordering::Relaxed);
        self.time_sum.fetch_add(micros, Ordering::Relaxed);
    }

    pub(super) fn tally(&self, service: &ServiceKey, host: &str, path: &str) -> RouteTally {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        RouteTally {
            service: service.clone(),
            host: host.to_owned(),
            path: path.to_owned(),
            begun: read(&self.begun),
            last_failure: self.last_failure.load(Ordering::Relaxed),
            statuses: std::array::from_fn(|class| read(&self.statuses[class])),
            times: self.times.iter().map(read).collect(),
            time_sum: read(&self.time_sum),
            looping_proxy: self
                .recent_loops()
                .filter(|loops| loops.count >= LOOP.0)
                .map(|loops| loops.last.0),
        }
    }
}
