//! Keeps the data of removed volumes for a day, so that a removal can be undone.

use std::path::PathBuf;
use std::time::Duration;

use dunlin_api::ErrorBody;
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::VolumeAct;
use dunlin_runtime::archive::{KeptData, expire, forget, keep, kept};
use dunlin_state::model::VolumeId;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};

use crate::Data;
use crate::volume::{self, failed, unanswered};

/// How long data is kept, in milliseconds.
const AGE: u64 = 24 * 3_600_000;
const LOOK: Duration = Duration::from_secs(600);

/// The identifier under which this node keeps a volume's data if it is removed now.
pub(crate) async fn name(server: &Data, volume: &VolumeId) -> Result<KeptData, ErrorBody> {
    let (asked, me) = (volume.clone(), server.node);
    let generation = server.engine.ask(move |engine| {
        let copies = engine.volumes().into_iter();
        let mut own = copies.filter(|copy| copy.node == me && copy.held.volume == asked);
        own.next().map_or(0, |copy| copy.held.generation)
    });
    Ok(KeptData {
        volume: volume.clone(),
        generation: generation.await.map_err(unanswered)?,
        at: wall_millis(),
    })
}

/// Keeps data that has been moved out of its volume's directory.
pub(crate) async fn put_away(
    server: &Data,
    data: PathBuf,
    as_copy: KeptData,
) -> Result<(), ErrorBody> {
    let root = server.volumes.root().to_owned();
    let done = spawn_blocking(move || keep(&root, &data, &as_copy)).await;
    let done = done.map_err(|panic| failed(&panic))?;
    done.map_err(|e| failed(&format!("its data cannot be kept: {e}")))
}

/// Lists the retained data of a namespace.
pub(crate) async fn list(server: &Data, namespace: &str) -> Result<Vec<KeptData>, ErrorBody> {
    let root = server.volumes.root().to_owned();
    let found = spawn_blocking(move || kept(&root)).await;
    let mut found = found
        .map_err(|panic| failed(&panic))?
        .map_err(|error| failed(&error))?;
    found.retain(|kept| kept.volume.namespace() == namespace);
    Ok(found)
}

/// Restores retained data to its volume. The volume's current data is retained instead.
pub(crate) async fn put_back(
    server: &Data,
    copy: &KeptData,
    author: &str,
) -> Result<(), ErrorBody> {
    let order = volume::Order {
        volume: copy.volume.clone(),
        act: VolumeAct::Import { force: true },
        author: author.to_owned(),
    };
    volume::allows(server, &order).await?;
    let present = name(server, &copy.volume).await?;
    let data = copy.path(server.volumes.root());
    match volume::place(server, &copy.volume, data).await? {
        Some(old) => put_away(server, old, present).await,
        None => Ok(()),
    }
}

/// Deletes a volume's retained data. Returns whether there was any.
pub(crate) async fn delete(server: &Data, volume: &VolumeId) -> Result<bool, ErrorBody> {
    let (root, volume) = (server.volumes.root().to_owned(), volume.clone());
    let deleted = spawn_blocking(move || forget(&root, &volume)).await;
    let deleted = deleted.map_err(|panic| failed(&panic))?;
    deleted.map_err(|e| failed(&format!("not all of it could be deleted: {e}")))
}

/// Deletes expired data for as long as it is polled.
pub(crate) async fn follow(server: &Data) {
    let mut ticks = interval(LOOK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let root = server.volumes.root().to_owned();
        let before = wall_millis().saturating_sub(AGE);
        let expired = spawn_blocking(move || expire(&root, before)).await;
        if !matches!(expired, Ok(Ok(()))) {
            tracing::warn!("not everything could be deleted that was kept of removed volumes");
        }
    }
}
