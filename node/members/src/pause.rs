//! Prepares the daemon for a temporary stop.

use dunlin_api::{ChangeResponse, HaltProgress, op};
use dunlin_base::{Answer, Call};

use crate::Members;

/// Hands this node's replicas over to other nodes. Returns at once; the replica list shows the progress.
#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn pause(context: &Members, _call: Call<op::Pause>) -> Answer<ChangeResponse> {
    context.engine.pause()?;
    Ok(ChangeResponse { changed: true })
}

pub async fn halt(context: &Members, _call: Call<op::Halt>) -> Answer<HaltProgress> {
    context.engine.halt()?;
    let left = context.engine.ask(|engine| engine.unstopped()).await?;
    Ok(HaltProgress {
        running: left.iter().map(|(slot, _)| slot.to_string()).collect(),
        grace_ms: left.iter().map(|(_, grace)| *grace).max().unwrap_or(0),
    })
}
