//! Asks the nodes about the data that they keep of removed volumes.

use std::time::Duration;

use dunlin_api::SILENCE;
use dunlin_base::nodes::place;
use dunlin_base::streams::frames::Frames;
use dunlin_base::streams::{BackupRequest, Destination, StreamRequest, unreachable};
use dunlin_base::{Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::model::VolumeId;
use serde::de::DeserializeOwned;

use crate::Data;

/// Time to delete a volume with millions of files.
const DELETION: Duration = Duration::from_secs(3_600);

pub(super) fn alive(engine: &Engine) -> impl Iterator<Item = Destination> {
    let alive = engine.observed().filter(|register| {
        let health = engine.health(register.node);
        register.node == engine.me().node || health == NodeHealth::Alive
    });
    alive.map(|register| place(engine, register.node, &register.report.name))
}

/// Deletes the data that nodes kept of a removed volume. Returns the names of the nodes that had any.
pub(crate) async fn forget(
    context: &Data,
    volume: &VolumeId,
    caller: &Caller,
) -> Result<Vec<String>, Failure> {
    let nodes: Vec<Destination> = context.engine.ask(|engine| alive(engine).collect()).await?;
    let mut had = Vec::new();
    for node in nodes {
        let request = BackupRequest::Forget(volume.clone());
        // Older releases keep no removed volumes.
        if ask(context, caller, &node, request).await.unwrap_or(false) {
            had.push(node.name);
        }
    }
    Ok(had)
}

/// Sends a request to a node and reads the whole response.
pub(crate) async fn ask<T: DeserializeOwned>(
    context: &Data,
    caller: &Caller,
    to: &Destination,
    request: BackupRequest,
) -> Result<T, Failure> {
    let request = StreamRequest::Backup(request);
    let mut frames = Frames::new(context.streams.open_for(caller, to, request).await?);
    // A node that does not even ping must not hold up the others.
    frames.reply(to, SILENCE).await?;
    let answer = frames.output(to, DELETION).await?;
    serde_json::from_slice(&answer).map_err(|error| unreachable(to, &error))
}
