//! Rate-limits warnings that unknown peers can trigger, so that they cannot flood the log.

use std::time::Duration;

use tokio::time::Instant;

/// Most warnings per [`WINDOW`]. The rest go to the debug log.
const WARNINGS: u32 = 10;
const WINDOW: Duration = Duration::from_secs(10);

/// Limits how often one kind of warning is logged.
#[derive(Debug, Default)]
pub(super) struct WarningLimiter {
    since: Option<Instant>,
    count: u32,
}

impl WarningLimiter {
    /// Returns false after too many warnings in the current window.
    pub(super) fn may_warn(&mut self, now: Instant) -> bool {
        if self
            .since
            .is_none_or(|at| now.saturating_duration_since(at) >= WINDOW)
        {
            (self.since, self.count) = (Some(now), 0);
        }
        self.count = self.count.saturating_add(1);
        self.count <= WARNINGS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_warnings_is_cut_off_and_later_ones_are_read() {
        let (mut limiter, now) = (WarningLimiter::default(), Instant::now());
        let mut read = |now| (0..1_000).filter(|_| limiter.may_warn(now)).count();
        assert_eq!((read(now), read(now), read(now + WINDOW)), (10, 0, 10));
    }
}
