//! Compares this node's disk with the backups in the targets, which show a revert even if no peer has seen them.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::{Backup, ErrorBody};
use dunlin_core::data::{active_on, history};
use dunlin_core::engine::Engine;
use dunlin_state::model::{Checkpoint, VolumeId};
use tokio::time::sleep;

use super::{Listing, mark};
use crate::volume::unanswered;
use crate::{Data, progress};

/// Seconds before each attempt to read the targets. After a boot, the network may come later than the daemon.
const ATTEMPTS: [u64; 7] = [0, 1, 3, 10, 30, 100, 300];

/// The pause between two looks for a disk that is mounted late.
const LOOK: Duration = Duration::from_secs(20);

pub(super) fn checkpoint(backup: &Backup) -> Option<Checkpoint> {
    Some(Checkpoint {
        id: backup.id.clone(),
        at: backup.at,
        line: backup.lineage.line,
        position: backup.progress.as_ref()?.position()?,
    })
}

/// Runs from the daemon's start.
pub(super) async fn follow(server: &Data) {
    // A leaf reads targets through its hub, which reminds it anyway.
    if !server.engine.is_leaf().await {
        for pause in ATTEMPTS {
            sleep(Duration::from_secs(pause)).await;
            if matches!(compare_with_all(server).await, Ok(true)) {
                break;
            }
        }
    }
    // The disk of the volumes may have been missing when the daemon read its progress.
    while matches!(server.engine.ask(is_behind).await, Ok(true)) {
        server.counter.read_again(&server.engine).await;
        sleep(LOOK).await;
    }
}

fn is_behind(engine: &Engine) -> bool {
    let own = active_on(engine, engine.me().node);
    own.iter()
        .any(|volume| engine.backup_ahead(volume).is_some())
}

/// Returns whether all targets could be read.
async fn compare_with_all(server: &Data) -> Result<bool, ErrorBody> {
    if own_lines(server).await?.is_empty() {
        return Ok(true);
    }
    let listing = Listing::read(server, None).await?;
    compare(server, &listing).await?;
    Ok(listing.faults.is_empty())
}

/// Tells the engine of each volume whose newest backup has writes that the disk lacks.
pub(super) async fn compare(server: &Data, listing: &Listing) -> Result<(), ErrorBody> {
    let progress = progress::current(&server.engine).await?;
    for (volume, line) in own_lines(server).await? {
        let is_own = |backup: &&Backup| {
            backup.volume == volume
                && backup.lineage.line == line
                && !backup.foreign
                && !backup.incomplete
        };
        if let Some(newest) = listing.backups.iter().rfind(is_own)
            && checkpoint(newest).is_some_and(|saved| !progress.contains(saved.position))
        {
            mark(server, newest).await?;
        }
    }
    Ok(())
}

async fn own_lines(server: &Data) -> Result<BTreeMap<VolumeId, u32>, ErrorBody> {
    let lines = server.engine.ask(|engine| {
        let own = active_on(engine, engine.me().node).into_iter();
        own.filter_map(|volume| {
            let line = history::active(engine, &volume)?.line;
            Some((volume, line))
        })
        .collect()
    });
    lines.await.map_err(unanswered)
}
