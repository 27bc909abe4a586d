//! Consistent snapshots of volumes that this node's replicas write to.

use std::path::Path;
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, PING_EVERY};
use dunlin_base::handle::EngineHandle;
use dunlin_base::streams::frames;
use dunlin_core::io::WorkloadId;
use dunlin_runtime::{NoSnapshot, Snapshot};
use dunlin_state::model::VolumeId;
use tokio::io::AsyncWrite;
use tokio::time::{Instant, sleep, timeout};

use crate::Data;
use crate::volume::{failed, unanswered};

/// How long to wait for a replica that is starting or stopping, during which it cannot be frozen.
const UNSETTLED: Duration = Duration::from_secs(15);
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Waits until all local replicas that may write to a volume are running, and returns them.
pub(crate) async fn writers(
    engine: &EngineHandle,
    volume: &VolumeId,
) -> Result<Vec<WorkloadId>, ErrorBody> {
    let until = Instant::now() + UNSETTLED;
    loop {
        let volume = volume.clone();
        let asked = engine.ask(move |engine| {
            let users = engine.volume_users(&volume).into_iter();
            let writers = users.filter(|slot| {
                let spec = engine.running_spec(slot);
                let mounts = spec.iter().flat_map(|spec| &spec.volumes);
                let own = mounts.filter(|mount| mount.volume(slot).as_ref() == Some(&volume));
                let read_only: Vec<bool> = own.map(|mount| mount.read_only).collect();
                // Assume write access if the specification is unknown or only the image declares the volume.
                read_only.is_empty() || read_only.contains(&false)
            });
            let writers = writers.map(|slot| engine.running(&slot).ok_or(slot));
            writers.collect::<Result<Vec<_>, _>>()
        });
        match asked.await.map_err(unanswered)? {
            Ok(writers) => return Ok(writers),
            Err(slot) if until <= Instant::now() => {
                let text = format!("{slot} is about to start or to end, and writes to the volume");
                let hint = format!(
                    "try again, or stop it first: `dunlin stop {}`",
                    slot.service
                );
                return Err(failed(&text).with_hint(hint));
            }
            Err(_unsettled) => sleep(LOOK_AGAIN).await,
        }
    }
}

/// Snapshots a directory of a volume, and reports to the client how long replicas were paused.
pub(crate) async fn take(
    server: &Data,
    volume: &VolumeId,
    directory: &Path,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Snapshot, ErrorBody> {
    let asked = || -> futures::future::BoxFuture<'_, _> {
        Box::pin(async {
            writers(&server.engine, volume)
                .await
                .map_err(|body| body.message)
        })
    };
    let mut taking = std::pin::pin!(server.runtimes.snapshot(directory, &asked));
    let taken = loop {
        match timeout(PING_EVERY, &mut taking).await {
            Ok(taken) => break taken,
            // If the client has gone, the snapshot is abandoned.
            Err(_elapsed) => frames::write(to, &ExecFrame::Ping)
                .await
                .map_err(|e| failed(&e))?,
        }
    };
    match taken {
        Ok(copy) => {
            let seconds = copy.paused().as_secs_f32();
            let text = format!(
                "the writers of {volume} were paused for {seconds:.1} s, for a consistent copy"
            );
            frames::note(to, text).await.map_err(|e| failed(&e))?;
            Ok(copy)
        }
        Err(error) => Err(explain(server, volume, &error).await),
    }
}

async fn explain(server: &Data, volume: &VolumeId, error: &NoSnapshot) -> ErrorBody {
    let body = ErrorBody::new(ErrorCode::Refused, error.to_string());
    if matches!(error, NoSnapshot::Stopped) {
        return body;
    }
    let volume = volume.clone();
    let users = server
        .engine
        .ask(move |engine| engine.volume_users(&volume));
    match users.await.unwrap_or_default().first() {
        Some(slot) => body.with_hint(format!(
            "stop the service that writes to it first: `dunlin stop {}`",
            slot.service
        )),
        None => body,
    }
}
