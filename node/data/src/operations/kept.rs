//! Asks the nodes about the data that they keep of removed volumes.

use dunlin_api::{ExecFrame, SILENCE};
use dunlin_base::nodes::place;
use dunlin_base::streams::frames::Frames;
use dunlin_base::streams::{BackupRequest, Destination, StreamRequest, unreachable};
use dunlin_base::{Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::model::VolumeId;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::Data;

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
    let mut answer = Vec::new();
    loop {
        match timeout(SILENCE, frames.next()).await {
            Ok(Ok(Some(ExecFrame::Output(piece)))) => answer.extend_from_slice(&piece),
            Ok(Ok(Some(ExecFrame::Exit(_)))) => break,
            Ok(Ok(Some(ExecFrame::Failed(body)))) => return Err(Failure(body)),
            Ok(Ok(Some(_))) => {}
            Ok(Ok(None)) => return Err(unreachable(to, &"it has closed the stream")),
            Ok(Err(error)) => return Err(unreachable(to, &error)),
            Err(_elapsed) => return Err(unreachable(to, &"it has stopped answering")),
        }
    }
    serde_json::from_slice(&answer).map_err(|error| unreachable(to, &error))
}
