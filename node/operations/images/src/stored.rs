//! The images on this node's disk. Other nodes list and prune them on behalf of users, and unused images are removed
//! automatically.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame};
use dunlin_base::Caller;
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::EngineHandle;
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{Destination, StoredAct, Stream, StreamRequest, Streams};
use dunlin_core::engine::Engine;
use dunlin_runtime::StoredImage;
use dunlin_state::desired::Aspect;
use dunlin_state::model::ServiceKey;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{MissedTickBehavior, interval};

use crate::Images;

const LOOK: Duration = Duration::from_secs(600);

/// The number of versions per service for which images are kept, so that a rollback by two needs no registry.
const VERSIONS: usize = 3;

/// Maximum bytes of a list per frame, and in total: a few thousand images.
const PIECE: usize = 32 * 1024;

/// Timeout for a node's reply. A container engine may take long to remove an image.
const ANSWER: Duration = Duration::from_secs(60);

/// Replies with the stored images, or with the removed ones.
pub async fn serve(server: &Images, mut stream: Stream, act: StoredAct) {
    let last = match answer(server, &mut stream, act).await {
        Ok(()) => ExecFrame::Exit(0),
        Err(reason) => ExecFrame::Failed(ErrorBody::new(ErrorCode::Unavailable, reason)),
    };
    // The other side may have gone.
    let _gone = frames::write(&mut stream, &last).await;
    let _gone = stream.shutdown().await;
}

async fn answer(server: &Images, stream: &mut Stream, act: StoredAct) -> Result<(), String> {
    let needed = needed(&server.engine).await;
    let needed = needed.ok_or("the daemon stops")?;
    let images = match act {
        StoredAct::List => {
            server
                .runtimes
                .stored_images(&needed, wall_millis())
                .await?
        }
        StoredAct::Prune { keep } => sweep(server, &needed, Some(keep)).await?,
    };
    let list = serde_json::to_vec(&images).map_err(|error| error.to_string())?;
    for piece in list.chunks(PIECE) {
        let frame = ExecFrame::Output(piece.to_vec().into());
        let written = frames::write(stream, &frame).await;
        written.map_err(|error| error.to_string())?;
    }
    Ok(())
}

async fn sweep(
    server: &Images,
    needed: &BTreeSet<String>,
    keep: Option<u64>,
) -> Result<Vec<StoredImage>, String> {
    let removed = server.runtimes.sweep_images(needed, wall_millis(), keep);
    let removed = removed.await?;
    for image in &removed {
        let name = image.names.first().unwrap_or(&image.id);
        tracing::info!(image = name, "removed an unused image");
    }
    Ok(removed)
}

/// Removes unused images for as long as it is polled.
pub(crate) async fn follow(server: &Images) {
    let mut ticks = interval(LOOK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Skip the first tick: right after startup the services may not be known yet.
    ticks.tick().await;
    loop {
        // Updates in quick succession fill a small disk between two ticks.
        tokio::select! {
            _ = ticks.tick() => {}
            () = server.runtimes.image_disk_fills() => {}
        }
        let Some(needed) = needed(&server.engine).await else {
            return;
        };
        if let Err(reason) = sweep(server, &needed, None).await {
            tracing::debug!(reason, "images could not be checked");
        }
    }
}

/// The images of all services, including stopped services and previous versions. `None` if the daemon is stopping.
pub async fn needed(engine: &EngineHandle) -> Option<BTreeSet<String>> {
    let services = engine.ask(|engine| {
        let services = &engine.desired().services;
        services.keys().cloned().collect::<Vec<_>>()
    });
    let mut needed = BTreeSet::new();
    // One query per service, so that the engine is not blocked for long.
    for service in services.await.ok()? {
        let images = engine.ask(move |engine| images_of(engine, &service));
        needed.extend(images.await.ok()?);
    }
    Some(needed)
}

fn images_of(engine: &Engine, service: &ServiceKey) -> BTreeSet<String> {
    let Some(known) = engine.desired().services.get(service) else {
        return BTreeSet::new();
    };
    let previous = known.rollout.last_update().previous.as_ref();
    let specs = previous.map(|previous| &previous.spec).into_iter();
    let images = specs
        .chain([&known.spec])
        .flat_map(|spec| spec.containers())
        .map(|spec| spec.image.clone());
    let mut images: BTreeSet<String> = images.filter(|image| !image.is_empty()).collect();
    for entry in engine.history(service) {
        if images.len() >= VERSIONS {
            break;
        }
        if let (Aspect::Image, Some(serde_json::Value::String(image))) = (entry.aspect, entry.value)
            && !image.is_empty()
        {
            images.insert(image);
        }
    }
    images
}

/// Asks a node to list or prune its images.
pub(crate) async fn ask(
    streams: &Streams,
    caller: &Caller,
    to: &Destination,
    act: StoredAct,
) -> Result<Vec<StoredImage>, String> {
    let request = StreamRequest::StoredImages { act };
    let asked = async {
        let stream = streams.open_for(caller, to, request).await?;
        Frames::new(stream).output(to, ANSWER).await
    };
    let list = asked.await.map_err(|failure| failure.0.message)?;
    serde_json::from_slice(&list).map_err(|error| error.to_string())
}
