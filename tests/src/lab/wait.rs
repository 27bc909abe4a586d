//! Waiting for conditions, with a timeout.

use std::time::{Duration, Instant};

use super::net::LabError;

const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Waits until `holds` returns true, for at most `seconds`. Returns the time taken.
pub async fn eventually(
    what: &str,
    seconds: u64,
    holds: impl AsyncFnMut() -> Result<bool, LabError>,
) -> Result<Duration, LabError> {
    within(what, Duration::from_secs(seconds), holds).await
}

pub async fn within(
    what: &str,
    bound: Duration,
    mut holds: impl AsyncFnMut() -> Result<bool, LabError>,
) -> Result<Duration, LabError> {
    let start = Instant::now();
    loop {
        if holds().await? {
            return Ok(start.elapsed());
        }
        if start.elapsed() > bound {
            return Err(LabError::broken(format!("not within {bound:?}: {what}")));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
