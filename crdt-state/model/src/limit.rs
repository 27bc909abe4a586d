//! Per-source rate limiting, shared by the proxies, the gates and the membership socket.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use crate::RateLimit;

/// Maximum number of tracked sources. A new one evicts the source that has been idle longest, which then starts with a
/// full bucket. A client with more addresses than this cannot be limited by address anyway.
pub const MAX_SOURCES: usize = 8_192;

/// Fractions of a token, so that slow rates do not round to zero: one token per second is one part per millisecond.
const PARTS: u64 = 1_000;

/// A token bucket for each source. The caller passes the time, as a duration since any fixed moment.
#[derive(Debug)]
pub struct Limiter<K> {
    rate: RateLimit,
    buckets: BTreeMap<K, Bucket>,
    /// Keys of the buckets by time of last use, oldest first.
    by_age: BTreeSet<(u64, K)>,
}

#[derive(Debug, Clone, Copy)]
struct Bucket {
    parts: u64,
    at: u64,
}

impl<K: Copy + Ord> Limiter<K> {
    /// All buckets start full.
    pub fn new(rate: RateLimit) -> Self {
        Self {
            rate,
            buckets: BTreeMap::new(),
            by_age: BTreeSet::new(),
        }
    }

    pub fn rate(&self) -> RateLimit {
        self.rate
    }

    /// Whether [`Limiter::admit`] would return true; takes nothing from the bucket.
    pub fn has_room(&self, source: &K, now: Duration) -> bool {
        self.bucket(source, now).parts >= PARTS
    }

    /// Takes a token from the source's bucket; returns false if none is left.
    pub fn admit(&mut self, source: K, now: Duration) -> bool {
        let mut bucket = self.bucket(&source, now);
        let may = bucket.parts >= PARTS;
        if may {
            bucket.parts -= PARTS;
        }
        if let Some(before) = self.buckets.insert(source, bucket) {
            self.by_age.remove(&(before.at, source));
        }
        self.by_age.insert((bucket.at, source));
        if self.buckets.len() > MAX_SOURCES
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.buckets.remove(&oldest);
        }
        may
    }

    /// The source's bucket, refilled up to `now`.
    fn bucket(&self, source: &K, now: Duration) -> Bucket {
        let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let full = u64::from(self.rate.burst).max(1) * PARTS;
        let Some(known) = self.buckets.get(source) else {
            return Bucket {
                parts: full,
                at: now,
            };
        };
        let passed = now.saturating_sub(known.at);
        let gained = passed.saturating_mul(u64::from(self.rate.per_second));
        Bucket {
            parts: known.parts.saturating_add(gained).min(full),
            at: known.at.max(now),
        }
    }
}

/// The network that stands for one client: an IPv4 address, or the first 64 bits of an IPv6 address, because a client
/// can choose the rest freely.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// In any period a source gets no more than its burst plus its rate, and it is never rejected while it stays
        /// below them.
        #[test]
        fn a_source_is_held_to_its_rate(
            rate in 1..50_u32, burst in 1..20_u32, gaps in prop::collection::vec(0..500_u64, 1..200),
        ) {
            let mut limiter = Limiter::new(RateLimit { per_second: rate, burst });
            let (mut millis, mut admitted) = (0, 0_u64);
            for gap in gaps {
                millis += gap;
                let now = Duration::from_millis(millis);
                let has_room = limiter.has_room(&1, now);
                prop_assert_eq!(limiter.admit(1, now), has_room);
                admitted += u64::from(has_room);
                let most = u64::from(burst) + millis * u64::from(rate) / 1_000 + 1;
                prop_assert!(admitted <= most, "{} of {}", admitted, most);
            }
            let now = Duration::from_millis(millis + 1_000 * u64::from(burst));
            for _ in 0..burst {
                prop_assert!(limiter.admit(1, now));
            }
            prop_assert!(!limiter.admit(1, now));
            prop_assert!(limiter.admit(2, now), "others are not concerned");
        }
    }

    #[test]
    fn the_memory_of_sources_is_bounded() {
        let mut limiter = Limiter::new(RateLimit {
            per_second: 1,
            burst: 1,
        });
        for n in 0..MAX_SOURCES * 2 {
            assert!(limiter.admit(n, Duration::from_millis(n as u64)));
        }
        let now = Duration::from_millis(MAX_SOURCES as u64 * 2);
        assert!(!limiter.admit(MAX_SOURCES * 2 - 1, now));
        assert!(limiter.admit(0, now), "long forgotten");
        assert_eq!(limiter.buckets.len(), MAX_SOURCES);
        assert_eq!(limiter.by_age.len(), MAX_SOURCES);
    }

    #[test]
    fn addresses_of_one_customer_count_together() {
        let same = |a: &str, b: &str| network(a.parse().unwrap()) == network(b.parse().unwrap());
        assert!(same("2001:db8::1", "2001:db8::ffff:1"));
        assert!(!same("2001:db8::1", "2001:db8:0:1::1"));
        assert!(same("::ffff:10.0.0.1", "10.0.0.1"));
        assert!(!same("10.0.0.1", "10.0.0.2"));
    }
}
