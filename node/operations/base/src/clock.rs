//! The one place where the daemon reads the clocks.

use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dunlin_state::Now;

/// Wall clock and monotonic clock; the latter starts at zero with the daemon.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    pub fn start() -> Self {
        Self {
            start: Instant::now(),
        }
    }

    pub fn now(&self) -> Now {
        Now {
            mono: millis(self.start.elapsed()),
            wall: wall_millis(),
        }
    }

    /// The instant at which the monotonic clock shows `mono` milliseconds.
    pub fn instant(&self, mono: u64) -> tokio::time::Instant {
        tokio::time::Instant::from_std(self.start + Duration::from_millis(mono))
    }
}

/// Milliseconds since the Unix epoch; zero on a clock set before it.
pub fn wall_millis() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, millis)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The variable with which a test runs the daemon's slow background tasks that many times as often.
const TEST_SPEEDUP: &str = "DUNLIN_TEST_SPEEDUP";

/// At this factor, a task that runs once a minute runs every second. A larger one would keep the daemon busy.
const MAX_SPEEDUP: u32 = 60;

/// The period of a slow background task, which tests may shorten.
///
/// Do not use it for a timeout or a lease: the work that these wait for gets no faster.
pub fn background_period(usual: Duration) -> Duration {
    static SPEEDUP: LazyLock<u32> = LazyLock::new(|| {
        let Some(text) = std::env::var_os(TEST_SPEEDUP) else {
            return 1;
        };
        text.to_str().and_then(parse_speedup).unwrap_or_else(|| {
            tracing::warn!(
                "{TEST_SPEEDUP} is ignored; it must be a number from 1 to {MAX_SPEEDUP}"
            );
            1
        })
    });
    usual / *SPEEDUP
}

fn parse_speedup(text: &str) -> Option<u32> {
    let factor = text.parse().ok()?;
    (1..=MAX_SPEEDUP).contains(&factor).then_some(factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speedup_is_a_whole_number_from_1_to_60() {
        assert_eq!(["1", "60"].map(parse_speedup), [Some(1), Some(60)]);
        assert_eq!(["", "0", "61", "-1", "1.5"].map(parse_speedup), [None; 5]);
    }
}
