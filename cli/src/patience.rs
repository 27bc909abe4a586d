//! A timeout for a daemon on this host, which stretches while that daemon works. On a slow host it then takes longer, and
//! a daemon that hangs still fails in time.

use std::fs;
use std::time::{Duration, Instant};

/// Time passes this many times more slowly while the daemon works. That bounds the wait for one that only spins.
const STRETCH: u32 = 10;

pub(crate) struct Patience {
    process: Option<u32>,
    left: Duration,
    asked: Instant,
}

impl Patience {
    pub(crate) fn new(limit: Duration, process: Option<u32>) -> Self {
        Self {
            process,
            left: limit,
            asked: Instant::now(),
        }
    }

    /// Each call takes one sample of the process, which stands for the time since the last call.
    pub(crate) fn is_over(&mut self) -> bool {
        let passed = std::mem::replace(&mut self.asked, Instant::now()).elapsed();
        let counted = if self.process.is_some_and(works) {
            passed / STRETCH
        } else {
            passed
        };
        self.left = self.left.saturating_sub(counted);
        self.left.is_zero()
    }
}

/// Whether a thread runs, or waits for a processor or a disk.
fn works(process: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{process}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let mut states =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    states.any(|text| {
        text.rsplit_once(") ")
            .is_some_and(|(_, rest)| rest.starts_with(['R', 'D']))
    })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_that_works_gets_more_time_and_not_for_ever() {
        let is_over = |process, seconds| {
            let asked = Instant::now() - Duration::from_secs(seconds);
            Patience {
                asked,
                ..Patience::new(Duration::from_secs(2), Some(process))
            }
            .is_over()
        };
        assert!(!is_over(std::process::id(), 2));
        assert!(is_over(std::process::id(), 20));
        assert!(is_over(u32::MAX, 2));
    }
}
