//! Limits the data sent to other nodes to a number of bytes per second.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Maximum lag that a sender may catch up on. On a fast link, timers are coarser than the time to send one piece.
const BEHIND: Duration = Duration::from_millis(100);

/// Clones share one limit.
#[derive(Debug, Clone)]
pub struct Rate {
    /// Bytes per second.
    limit: Option<u64>,
    /// The time at which all data sent so far is within the limit.
    free: Arc<Mutex<Instant>>,
}

impl Rate {
    /// Without a limit nothing waits.
    pub fn new(limit: Option<u64>) -> Self {
        Self {
            limit,
            free: Arc::new(Mutex::new(Instant::now())),
        }
    }

    /// Waits until sending `bytes` more bytes is within the limit.
    pub async fn wait_for(&self, bytes: usize) {
        let Some(limit) = self.limit else {
            return;
        };
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / limit.max(1);
        let free = {
            let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
            let earliest = Instant::now().checked_sub(BEHIND);
            *free = earliest.map_or(*free, |earliest| earliest.max(*free));
            *free += Duration::from_nanos(nanos);
            *free
        };
        sleep_until(free).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_that_share_a_limit_keep_to_it_together() {
        let rate = Rate::new(Some(10_000_000));
        let began = Instant::now();
        let send = async || {
            for _ in 0..100 {
                rate.clone().wait_for(10_000).await;
            }
        };
        tokio::join!(send(), send());
        assert!(
            began.elapsed() >= Duration::from_millis(200) - BEHIND,
            "for 2 MB"
        );
        Rate::new(None).wait_for(usize::MAX).await;
    }
}
