//! Asks the daemon for an operation of several steps.

use std::time::Duration;

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{Cause, ErrorBody, ErrorCode};

/// The daemon bounds each wait for replicas, but copying data has no limit.
const LONGEST: Duration = Duration::from_secs(24 * 3_600);

/// Waits for the operation's end. If the node does not have it, the error says which one to upgrade.
pub(super) async fn perform<T>(
    client: &Client,
    call: impl AsyncFnOnce(&Client) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    match call(&client.clone().with_timeout(LONGEST)).await {
        Err(ClientError::Answered(body)) if body.code == ErrorCode::NoSuchRoute => {
            Err(too_old(client, "this").await)
        }
        answer => answer,
    }
}

/// The refusal of a node that cannot do `what`.
pub(super) async fn too_old(client: &Client, what: &str) -> ClientError {
    let (node, version) = match tokio::try_join!(client.node(), client.version()) {
        Ok((node, version)) => (node.node.name, version.version),
        Err(error) => return error,
    };
    let text = format!(
        "{node} runs Dunlin {version}, which cannot do {what} for a newer command line; no service was changed"
    );
    let hint = format!(
        "upgrade {node} (`dunlin add [USER@]HOST`), ask an upgraded node, or run the command on {node}"
    );
    ClientError::Answered(
        ErrorBody::new(ErrorCode::Refused, text)
            .with_hint(hint)
            .because(Cause::EarlierRelease),
    )
}

/// A `--timeout` for the daemon. 0 means no limit.
pub(super) fn millis(timeout: Duration) -> u64 {
    let timeout = if timeout.is_zero() { LONGEST } else { timeout };
    u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)
}
