//! Prepares the daemon for a temporary stop.

use dunlin_api::{ChangeResponse, op};
use dunlin_base::{Answer, Call};

use crate::Members;

/// Hands this node's replicas over to other nodes. Returns at once; the replica list shows the progress.
#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn pause(context: &Members, _call: Call<op::Pause>) -> Answer<ChangeResponse> {
    context.engine.pause()?;
    Ok(ChangeResponse { changed: true })
}
