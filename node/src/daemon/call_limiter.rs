//! Rate-limits calls to unknown peers on the local network.
//!
//! Any host there can announce itself, and daemons of other clusters do. Each announcement costs one datagram, which
//! only members of this cluster can read.

use std::time::Duration;

use tokio::time::Instant;

/// Maximum calls per window: enough for an office full of clusters that are all discovered at startup.
const CALLS: u32 = 32;
/// Length of a window. It is short compared to the minutes between repeated announcements.
const WINDOW: Duration = Duration::from_secs(10);

/// Limits calls to unknown hosts on the local network.
#[derive(Debug, Default)]
pub(super) struct CallLimiter {
    since: Option<Instant>,
    calls: u32,
}

impl CallLimiter {
    /// Counts a call and returns whether it is allowed.
    pub(super) fn admit(&mut self, now: Instant) -> bool {
        let over = |since| now.saturating_duration_since(since) >= WINDOW;
        if self.since.is_none_or(over) {
            self.since = Some(now);
            self.calls = 0;
        }
        self.calls = self.calls.saturating_add(1);
        self.calls <= CALLS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_outsiders_is_cut_off_and_later_ones_are_called() {
        let (mut limiter, now) = (CallLimiter::default(), Instant::now());
        let called = (0..1_000).filter(|_| limiter.admit(now)).count();
        assert_eq!(called, 32);
        assert!(limiter.admit(now + WINDOW));
    }
}
