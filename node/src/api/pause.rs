//! Prepares the daemon for a temporary stop.

use axum::Json;
use axum::extract::State;
use dunlin_api::ChangeResponse;

use super::Context;
use super::failure::Answer;

/// Hands this node's replicas over to other nodes. Returns at once; the replica list shows the progress.
pub(super) async fn pause(State(context): State<Context>) -> Answer<ChangeResponse> {
    context.engine.pause()?;
    Ok(Json(ChangeResponse { changed: true }))
}
