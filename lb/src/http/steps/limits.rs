//! Rate and concurrency limits.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dunlin_model::RateLimit;
use dunlin_model::limit::{Limiter, network};
use hyper::{Response, StatusCode};
use tokio::time::Instant;

use super::super::body::Answer;
use super::super::say;

/// A rate over any period. The limiter's clock is scaled so that one of its seconds equals the period.
#[derive(Debug)]
pub(super) struct Rate {
    limiter: Mutex<Limiter<IpAddr>>,
    start: Instant,
    period: u128,
}

impl Rate {
    pub(super) fn new(average: u32, period_ms: u64, burst: u32) -> Self {
        let rate = RateLimit {
            per_second: average,
            burst,
        };
        Self {
            limiter: Mutex::new(Limiter::new(rate)),
            start: Instant::now(),
            period: u128::from(period_ms.max(1)),
        }
    }

    pub(super) fn admit(&self, client: IpAddr) -> Result<(), Box<Response<Answer>>> {
        match self.admits(client, self.start.elapsed()) {
            true => Ok(()),
            false => Err(too_many()),
        }
    }

    fn admits(&self, client: IpAddr, passed: Duration) -> bool {
        let passed = passed.as_millis() * 1_000 / self.period;
        let passed = Duration::from_millis(u64::try_from(passed).unwrap_or(u64::MAX));
        let mut limiter = self.limiter.lock().unwrap_or_else(PoisonError::into_inner);
        limiter.admit(network(client), passed)
    }
}

pub(super) fn too_many() -> Box<Response<Answer>> {
    let text = "too many requests; wait a moment";
    say(StatusCode::TOO_MANY_REQUESTS, text)
}

type Counts = Arc<Mutex<BTreeMap<Option<IpAddr>, u32>>>;

/// Requests in flight, per client or in total.
#[derive(Debug)]
pub(super) struct InFlight {
    amount: u32,
    by_client: bool,
    counts: Counts,
}

impl InFlight {
    pub(super) fn new(amount: u32, by_client: bool) -> Self {
        Self {
            amount,
            by_client,
            counts: Counts::default(),
        }
    }

    pub(super) fn admit(&self, client: IpAddr) -> Result<Permit, Box<Response<Answer>>> {
        let of = self.by_client.then(|| network(client));
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(of).or_default();
        if *count >= self.amount {
            return Err(too_many());
        }
        *count += 1;
        Ok(Permit {
            of,
            counts: Arc::clone(&self.counts),
        })
    }
}

pub(super) struct Permit {
    of: Option<IpAddr>,
    counts: Counts,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let left = counts.get_mut(&self.of).map(|count| {
            *count = count.saturating_sub(1);
            *count
        });
        if left == Some(0) {
            counts.remove(&self.of);
        }
    }
}

/// Held until an answer has been sent.
#[derive(Default)]
pub(in super::super) struct Permits(Vec<Permit>);

impl fmt::Debug for Permits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Permits({})", self.0.len())
    }
}

impl Permits {
    pub(super) fn add(&mut self, permit: Permit) {
        self.0.push(permit);
    }

    pub(in super::super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_holds_over_its_period() {
        let (rate, client) = (Rate::new(2, 60_000, 1), [10, 0, 0, 1].into());
        let at = |client, seconds| rate.admits(client, Duration::from_secs(seconds));
        assert!(at(client, 0) && !at(client, 1));
        assert!(at([10, 0, 0, 2].into(), 1), "another client");
        assert!(!at(client, 29) && at(client, 31), "two a minute");
        assert!(rate.admit(client).is_err());
    }

    #[test]
    fn requests_count_until_they_are_answered() {
        let (one, other) = ([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
        let all = InFlight::new(1, false);
        let held = all.admit(one).unwrap();
        assert!(all.admit(other).is_err());
        drop(held);
        assert!(all.admit(other).is_ok());
        let each = InFlight::new(1, true);
        let _held = each.admit(one).unwrap();
        assert!(each.admit(one).is_err() && each.admit(other).is_ok());
        assert_eq!(each.counts.lock().unwrap().len(), 1);
    }
}
