//! Prepares the daemon for a temporary stop.

use dunlin_api::{ChangeResponse, HaltProgress, op};
use dunlin_base::{Answer, Call};
use dunlin_core::data::drain;

use crate::Members;

/// How long a shutdown waits for data that is on its way to a standby copy.
const MOVE_MS: u64 = 600_000;

/// Hands this node's replicas over to other nodes. Returns at once; the replica list shows the progress.
#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn pause(context: &Members, _call: Call<op::Pause>) -> Answer<ChangeResponse> {
    context.engine.pause()?;
    Ok(ChangeResponse { changed: true })
}

pub async fn halt(context: &Members, _call: Call<op::Halt>) -> Answer<HaltProgress> {
    context.engine.halt()?;
    let progress = context.engine.ask(|engine| {
        let (replicas, volumes) = (engine.unstopped(), drain::awaited(engine));
        let moves = volumes
            .iter()
            .filter(|volume| engine.is_moving(volume))
            .map(|_| MOVE_MS);
        HaltProgress {
            running: replicas
                .iter()
                .map(|(slot, _)| slot.to_string())
                .chain(volumes.iter().map(|volume| format!("the move of {volume}")))
                .collect(),
            grace_ms: replicas
                .iter()
                .map(|(_, grace)| *grace)
                .chain(moves)
                .max()
                .unwrap_or(0),
        }
    });
    Ok(progress.await?)
}
