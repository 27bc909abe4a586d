//! Gives the directories of volumes other data, all or none, and keeps what they had for a rollback.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_api::ErrorBody;
use dunlin_base::Failure;
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::Unanswered;
use dunlin_core::data::switch::{Content, Switch, plan};
use dunlin_core::data::{VolumeError, is_per_node};
use dunlin_core::engine::Engine;
use dunlin_core::io::VolumeEvent;
use dunlin_state::model::{Cause, CopyKind, KeptData, Lineage, VolumeId, VolumeKind};
use dunlin_storage::archive::{Exchange, kept_path, record_kept};
use dunlin_storage::{NewData, VolumeRoot};
use tokio::time::{Instant, sleep};

use crate::operations::backups::Lines;
use crate::paths::checks;
use crate::standby::folders;
use crate::volume::{blocking, delete, failed, unanswered};
use crate::{Data, removed};

/// Time for the list of volumes to reach the disk.
const SAVED: Duration = Duration::from_secs(60);
const LOOK_AGAIN: Duration = Duration::from_millis(5);

/// Data in scratch space that is to become a volume.
pub(crate) struct Incoming {
    pub(crate) volume: VolumeId,
    pub(crate) data: PathBuf,
    /// The line and time that it is a copy of.
    pub(crate) parent: Option<(Lineage, Option<u64>)>,
}

/// The data that was active when a slow replacement began. Only that data may be replaced.
#[derive(Default)]
pub(crate) struct Replaced {
    volumes: Vec<VolumeId>,
    lines: Lines,
}

impl Replaced {
    pub(crate) async fn now(server: &Data, volumes: Vec<VolumeId>) -> Result<Self, ErrorBody> {
        let lines = Lines::of(server, volumes.clone()).await;
        let lines = lines.map_err(|failure| failure.0)?;
        Ok(Self { volumes, lines })
    }

    fn check(&self, engine: &Engine) -> Result<(), VolumeError> {
        // Each node of a global service has its own line.
        let has_changed = |volume: &&VolumeId| {
            self.lines.has_changed(engine, volume) && !is_per_node(engine, volume)
        };
        match self.volumes.iter().find(has_changed) {
            Some(volume) => Err(VolumeError::Changed(volume.clone())),
            None => Ok(()),
        }
    }
}

pub(crate) struct Change {
    pub(crate) volume: VolumeId,
    pub(crate) content: Content,
    /// Where that content is, unless it is in place.
    pub(crate) data: Option<PathBuf>,
}

/// Makes the data active, or deletes it on failure. Returns whether it has replaced data on this node.
pub(crate) async fn activate(
    server: &Data,
    all: Vec<Incoming>,
    cause: Cause,
    replaced: Replaced,
) -> Result<bool, ErrorBody> {
    let changes = all.iter().map(|new| Change {
        volume: new.volume.clone(),
        content: Content::Active(cause, new.parent.clone()),
        data: Some(new.data.clone()),
    });
    let files = all
        .iter()
        .filter(|new| new.volume.kind() == VolumeKind::File);
    let files = Vec::from_iter(files.map(|new| (new.data.clone(), new.volume.clone())));
    let check = move || {
        let mut files = files.iter();
        files.try_for_each(|(data, volume)| VolumeRoot::check_incoming(data, volume))
    };
    let done = match blocking("nothing was changed", check).await {
        Ok(()) => replace(server, changes.collect(), replaced).await,
        Err(body) => Err(body),
    };
    if done.is_err() {
        for new in all {
            delete(new.data, &new.volume).await;
        }
    }
    done
}

/// Returns whether data was kept for a rollback.
pub(crate) async fn perform(server: &Data, changes: Vec<Change>) -> Result<bool, ErrorBody> {
    replace(server, changes, Replaced::default()).await
}

async fn replace(
    server: &Data,
    changes: Vec<Change>,
    replaced: Replaced,
) -> Result<bool, ErrorBody> {
    let server = server.clone();
    // A caller that leaves must not leave the volumes locked or half exchanged.
    let work = tokio::spawn(async move {
        let _turn = server.switching.lock().await;
        let volumes = changes.iter().map(|change| change.volume.clone());
        tell(&server, VolumeEvent::Locked(volumes.collect())).await?;
        let active = changes
            .iter()
            .filter(|one| matches!(one.content, Content::Active(..)));
        let active = Vec::from_iter(active.map(|change| change.volume.clone()));
        let done = async {
            for Change { volume, data, .. } in &changes {
                if let Some(data) = data.clone().filter(|_| active.contains(volume)) {
                    checks::replacement(&server, volume, NewData::At(data)).await?;
                }
            }
            let keeps = exchange(&server, changes, replaced).await?;
            for volume in &active {
                let hint = "the service does not start until that is mended; `dunlin rollback` of the volume goes back";
                folders::publish(&server, volume, "")
                    .await
                    .map_err(|body| body.with_hint(hint))?;
            }
            Ok(keeps)
        };
        let done = done.await;
        tell(&server, VolumeEvent::Locked(BTreeSet::new())).await?;
        done
    });
    work.await.map_err(|panic| failed(&panic))?
}

async fn exchange(
    server: &Data,
    changes: Vec<Change>,
    replaced: Replaced,
) -> Result<bool, ErrorBody> {
    let Some(first) = changes.first().map(|change| change.volume.clone()) else {
        return Ok(false);
    };
    let asked: Vec<_> = changes
        .iter()
        .map(|change| (change.volume.clone(), change.content.clone()))
        .collect();
    let planned = server.engine.ask(move |engine| {
        (
            replaced
                .check(engine)
                .and_then(|()| plan(engine, &asked, wall_millis())),
            Exchange::new(&first, &engine.report().volumes),
        )
    });
    let (switches, mut exchange) = planned.await.map_err(unanswered)?;
    let switches = switches.map_err(|error| Failure::from(error).0)?;
    let keeps = switches.iter().any(|switch| switch.keep.is_some());
    let lines = switches
        .iter()
        .map(|switch| (switch.volume.clone(), switch.line.clone()))
        .collect();
    let volumes = server.volumes.clone();
    blocking("nothing was changed", move || {
        for (switch, change) in switches.into_iter().zip(changes) {
            exchange
                .renames
                .extend(renames(&volumes, switch, change.data)?);
        }
        exchange.begin(volumes.root())
    })
    .await?;
    // First, so that no node sees the volume gone without the record of its removal.
    removed::report(server).await;
    tell(server, VolumeEvent::Switched(lines)).await?;
    let until = Instant::now() + SAVED;
    while !server
        .engine
        .ask(Engine::are_volumes_saved)
        .await
        .unwrap_or(false)
    {
        if until <= Instant::now() {
            return Err(failed(
                "the change is not recorded on disk yet, and a restart of the daemon would undo it",
            ));
        }
        sleep(LOOK_AGAIN).await;
    }
    let root = server.volumes.root().to_owned();
    blocking("the change is made, but its journal stays", move || {
        Exchange::end(&root)
    })
    .await?;
    Ok(keeps)
}

fn renames(
    volumes: &VolumeRoot,
    switch: Switch,
    data: Option<PathBuf>,
) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let (root, place) = (volumes.root(), volumes.place(&switch.volume));
    if data
        .as_ref()
        .is_some_and(|data| data.is_symlink() && !data.exists())
    {
        return Err(io::Error::other(format!(
            "the data of {} was in {}, which has been deleted",
            switch.volume,
            if switch.volume.kind().is_host_volume() {
                "a path of the host"
            } else {
                "a volume of Docker"
            }
        )));
    }
    let mut renames = Vec::new();
    if (data.is_some() || switch.line.is_none()) && (place.exists() || place.is_symlink()) {
        // A directory without a record may hold data too, so it is kept.
        let kept = switch.keep.unwrap_or_else(|| KeptData {
            volume: switch.volume,
            generation: 0,
            at: wall_millis(),
            kind: CopyKind::Discarded,
            lineage: Lineage::default(),
            deleted: false,
        });
        let recorded = record_kept(root, &kept);
        // A removal must work on a full disk.
        if data.is_some() || kept.is_aside() {
            recorded?;
        }
        renames.push((place.clone(), kept_path(root, &kept)));
    }
    renames.extend(data.map(|data| (data, place)));
    Ok(renames)
}

/// Delivers an event even if the engine's queue is full for a while.
pub(crate) async fn tell(server: &Data, event: VolumeEvent) -> Result<(), ErrorBody> {
    loop {
        match server.engine.volume(event.clone()) {
            Err(Unanswered::Busy) => sleep(LOOK_AGAIN).await,
            sent => return sent.map_err(unanswered),
        }
    }
}
