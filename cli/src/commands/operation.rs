//! Asks the daemon for an operation of several steps.

use std::time::Duration;

use dunlin_api::client::Client;

/// The daemon bounds each wait for replicas, but copying data has no limit.
const LONGEST: Duration = Duration::from_secs(24 * 3_600);

/// A client that waits for the operation's end.
pub(super) fn patient(client: &Client) -> Client {
    client.clone().with_timeout(LONGEST)
}

/// A `--timeout` for the daemon. 0 means no limit.
pub(super) fn millis(timeout: Duration) -> u64 {
    let timeout = if timeout.is_zero() { LONGEST } else { timeout };
    u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)
}
