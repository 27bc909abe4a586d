//! Consistent snapshots of volumes that this node's replicas write to.

use dunlin_storage::Barrier;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::slice::from_ref;
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, PING_EVERY};
use dunlin_base::handle::EngineHandle;
use dunlin_base::streams::frames;
use dunlin_core::data::pauses;
use dunlin_core::io::{Measured, VolumeEvent, WorkloadId};
use dunlin_state::model::VolumeId;
use dunlin_storage::{NoSnapshot, Pause, Snapshot};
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
    volumes: &[VolumeId],
) -> Result<Vec<WorkloadId>, ErrorBody> {
    let until = Instant::now() + UNSETTLED;
    loop {
        let volumes = volumes.to_vec();
        let asked = engine.ask(move |engine| {
            let users = volumes.iter().flat_map(|volume| {
                engine
                    .volume_users(volume)
                    .into_iter()
                    .map(move |slot| (slot, volume))
            });
            let writers = users.filter(|(slot, volume)| {
                let spec = engine.running_spec(slot);
                let mounts = spec.iter().flat_map(|spec| &spec.volumes);
                let own = mounts.filter(|mount| mount.volume(slot).as_ref() == Some(volume));
                let read_only: Vec<bool> = own.map(|mount| mount.read_only).collect();
                // Assume write access if the specification is unknown or only the image declares the volume.
                read_only.is_empty() || read_only.contains(&false)
            });
            let writers: BTreeSet<_> = writers.map(|(slot, _)| slot).collect();
            let writers = writers
                .into_iter()
                .map(|slot| engine.running(&slot).ok_or(slot));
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

/// How the writers of these volumes are paused.
pub(crate) async fn pause<'a>(
    engine: &'a EngineHandle,
    volumes: &'a [VolumeId],
    others: Option<&'a dyn Barrier>,
) -> Result<Pause<'a>, ErrorBody> {
    let asked = volumes.to_vec();
    let limit = engine.ask(move |engine| pauses::limit_ms(engine, &asked));
    Ok(Pause {
        writers: Box::new(move || {
            Box::pin(async move { writers(engine, volumes).await.map_err(|body| body.message) })
        }),
        others,
        limit: Duration::from_millis(limit.await.map_err(unanswered)?),
    })
}

pub(crate) fn note(engine: &EngineHandle, volumes: &[VolumeId], measured: Measured) {
    let _stopping = engine.volume(VolumeEvent::Measured(volumes.to_vec(), measured));
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Snapshots a directory of a volume, and reports to the client how long replicas were paused.
pub(crate) async fn take_one(
    server: &Data,
    volume: &VolumeId,
    directory: &Path,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Snapshot, ErrorBody> {
    let mut taken = take_from(server, from_ref(volume), &[directory.to_owned()], None, to).await?;
    taken.pop().ok_or_else(|| failed("no copy was made"))
}

/// Copies whole volumes in one pause of all their writers.
pub(crate) async fn take(
    server: &Data,
    volumes: &[VolumeId],
    others: Option<&dyn Barrier>,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<Snapshot>, ErrorBody> {
    let directories: Vec<_> = volumes
        .iter()
        .map(|volume| server.volumes.path(volume))
        .collect();
    take_from(server, volumes, &directories, others, to).await
}

async fn take_from(
    server: &Data,
    volumes: &[VolumeId],
    directories: &[PathBuf],
    others: Option<&dyn Barrier>,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<Snapshot>, ErrorBody> {
    let pause = pause(&server.engine, volumes, others).await?;
    let mut taking = std::pin::pin!(server.runtimes.snapshot(directories, &pause));
    let taken = loop {
        match timeout(PING_EVERY, &mut taking).await {
            Ok(taken) => break taken,
            // If the client has gone, the snapshot is abandoned.
            Err(_elapsed) => frames::write(to, &ExecFrame::Ping)
                .await
                .map_err(|e| failed(&e))?,
        }
    };
    let needed = match &taken {
        Ok(copy) => copy.first().map(Snapshot::paused),
        Err(NoSnapshot::TooLong { needed, .. }) => Some(*needed),
        Err(_) => None,
    };
    // A part of a volume says little about all of it.
    if let Some(needed) = needed.filter(|_| {
        directories
            .iter()
            .zip(volumes)
            .all(|(path, volume)| *path == server.volumes.path(volume))
    }) {
        note(&server.engine, volumes, Measured::Snapshot(millis(needed)));
    }
    match taken {
        Ok(copy) => {
            let seconds = copy.first().map_or(0.0, |copy| copy.paused().as_secs_f32());
            let volume = names(volumes);
            let text = format!(
                "the writers of {volume} were paused for {seconds:.1} s, for a consistent copy"
            );
            frames::note(to, text).await.map_err(|e| failed(&e))?;
            Ok(copy)
        }
        Err(error) => Err(explain(server, volumes, &error).await),
    }
}

async fn explain(server: &Data, volumes: &[VolumeId], error: &NoSnapshot) -> ErrorBody {
    let body = ErrorBody::new(ErrorCode::Refused, error.to_string());
    if matches!(
        error,
        NoSnapshot::Stopped | NoSnapshot::Started | NoSnapshot::Elsewhere(_)
    ) {
        return body;
    }
    let volumes = volumes.to_vec();
    let user = server.engine.ask(move |engine| {
        volumes
            .iter()
            .flat_map(|volume| engine.volume_users(volume))
            .next()
    });
    match (user.await.unwrap_or_default(), error) {
        (Some(slot), NoSnapshot::TooLong { needed, .. }) => body.with_hint(format!(
            "{}, or stop that service first",
            pauses::allow(&slot.service, millis(*needed))
        )),
        (Some(slot), _) => body.with_hint(format!(
            "stop the service that writes to it first: `dunlin stop {}`",
            slot.service
        )),
        (None, _) => body,
    }
}

pub(crate) fn names<'a>(volumes: impl IntoIterator<Item = &'a VolumeId>) -> String {
    volumes
        .into_iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}
