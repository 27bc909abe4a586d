//! Restores a set of volumes, or a part of one volume.

use dunlin_base::streams::BackupReason;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dunlin_api::{Backup, ErrorBody, ErrorCode, RestoredVolume};
use dunlin_backup::{Fault, Repository, Restored};
use dunlin_base::Failure;
use dunlin_base::streams::Restore;
use dunlin_core::data::switch::{Content, plan};
use dunlin_core::data::{history, rollback};
use dunlin_state::model::{Cause, SlotId, VolumeId, VolumeKind};
use dunlin_state::windows::in_words;
use dunlin_storage::archive::{discard, exact, scratch, sync};
use dunlin_storage::{NewData, copy_beside, has_border};
use tokio::io::AsyncWrite;
use tokio::task::spawn_blocking;

use super::relay::{self, Request};
use super::save::{lines_here, save};
use super::{mark, note, part, patiently};
use crate::Data;
use crate::paths::checks;
use crate::switch::{Incoming, Replaced, activate};
use crate::volume::{failed, unanswered};

/// A folder beside the volumes, which is deleted when it is dropped.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    pub(crate) fn release(self) -> PathBuf {
        std::mem::take(&mut std::mem::ManuallyDrop::new(self).0)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let folder = std::mem::take(&mut self.0);
        // Leftovers are deleted at the next start.
        drop(spawn_blocking(move || discard(&folder)));
    }
}

/// Restores all volumes of the order or none. The result has the named volume first.
pub(super) async fn restore(
    server: &Data,
    order: &Restore,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<RestoredVolume>, ErrorBody> {
    let others = order.with.iter().map(|backup| (&backup.volume, backup));
    let all: Vec<_> = [(&order.volume, &order.backup)]
        .into_iter()
        .chain(others)
        .collect();
    if order.backup.foreign {
        note(
            to,
            format!("note: another cluster has made backup {}", order.backup.id),
        )
        .await;
    }
    if let Some(path) = &order.path
        && order.volume == order.backup.volume
    {
        return Ok(vec![graft(server, &order.backup, path, to).await?]);
    }
    let volumes: Vec<VolumeId> = all.iter().map(|(volume, _)| (*volume).clone()).collect();
    check_free(server, volumes.clone()).await?;
    let replaced = Replaced::now(server, volumes).await?;
    for (volume, backup) in &all {
        checks::replacement(server, volume, NewData::Expected(backup.bytes)).await?;
    }
    if let Some(text) = earlier_restore(server, order.volume.clone()).await {
        note(to, text).await;
    }
    let (mut fetched, mut restored) = (Vec::new(), Vec::new());
    for (volume, backup) in all {
        let path = order.path.as_deref().unwrap_or_default();
        let (new, written) = patiently(to, fetch(server, backup, path, false)).await?;
        let parent = (*volume == backup.volume).then(|| (backup.lineage.clone(), Some(backup.at)));
        fetched.push((volume.clone(), new, parent));
        restored.push(result(server, volume, backup, written));
    }
    let incoming = fetched
        .into_iter()
        .map(|(volume, new, parent)| Incoming {
            volume,
            data: new.release(),
            parent,
        })
        .collect();
    let kept = patiently(to, activate(server, incoming, Cause::Restore, replaced)).await?;
    for one in &mut restored {
        one.kept = kept;
        if one.volume == one.backup.volume {
            mark(server, &one.backup).await?;
        }
    }
    Ok(restored)
}

/// Users repeat a restore that they have interrupted, and would expect one rollback to undo both.
async fn earlier_restore(server: &Data, volume: VolumeId) -> Option<String> {
    let asked = server.engine.ask(move |engine| {
        history::active(engine, &volume).filter(|line| line.cause == Cause::Restore)?;
        let kept = history::kept(engine).map(|(_, kept)| kept);
        let at = in_words(rollback::kept_before(&volume, u64::MAX, kept)?.at);
        Some(format!(
            "note: {volume} was also restored at {at}; each restore needs a rollback of its own to be undone"
        ))
    });
    asked.await.ok()?
}

/// Replaces one file or folder of the active copy, after a backup that makes a mistake harmless.
async fn graft(
    server: &Data,
    backup: &Backup,
    path: &str,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<RestoredVolume, ErrorBody> {
    if backup.volume.kind() == VolumeKind::File {
        let text = format!("volume {} is a single file", backup.volume);
        return Err(ErrorBody::new(ErrorCode::Refused, text).with_hint("restore it without --path"));
    }
    let only = [backup.volume.clone()];
    checks::readable(&server.volumes, &only).await?;
    lines_here(server, &only).await?;
    let (new, written) = patiently(to, fetch(server, backup, path, true)).await?;
    let (place, path) = (server.volumes.path(&backup.volume), PathBuf::from(path));
    let asked = (place.clone(), path.clone(), new.0.clone());
    // Behind a border, the file is staged where a running container could tamper with it.
    let is_single = spawn_blocking(move || {
        part::is_single_file(&asked.0, &asked.1, &asked.2)
            && matches!(has_border(&asked.0), Ok(false))
    });
    let needs_stop = !is_single.await.map_err(|panic| failed(&panic))?;
    if needs_stop {
        check_stopped(server, &backup.volume).await?;
    }
    let before = save(
        server,
        &[(server.node, only.clone().into())].into(),
        &backup.target,
        &BackupReason::Safety,
        to,
    )
    .await?
    .pop();
    // The data may have moved, or a replica may have started meanwhile.
    lines_here(server, &only).await?;
    if needs_stop {
        check_stopped(server, &backup.volume).await?;
    }
    let is_of_host = backup.volume.kind().is_host_volume();
    let put = spawn_blocking(move || match is_of_host {
        // The folder may be on another disk than the data directory.
        true => part::graft(&place, &path, &copy_beside(&new.0, &place)?),
        false => part::graft(&place, &path, &new.0),
    });
    let put = patiently(to, put).await;
    put.map_err(|panic| failed(&panic))?
        .map_err(|error| failed(&format!("nothing was changed: {error}")))?;
    Ok(RestoredVolume {
        before,
        ..result(server, &backup.volume, backup, written)
    })
}

async fn check_stopped(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    let asked = volume.clone();
    let users = server.engine.ask(move |engine| engine.volume_users(&asked));
    refuse_in_use(&users.await.map_err(unanswered)?, volume).map_err(|body| ErrorBody {
        message: format!(
            "{}, so it must stop before you restore any folder, or a database's file",
            body.message
        ),
        ..body
    })
}

/// Refuses a restore under these replicas, and names all their services at once.
pub(crate) fn refuse_in_use(users: &[SlotId], volume: &VolumeId) -> Result<(), ErrorBody> {
    let Some(first) = users.first() else {
        return Ok(());
    };
    let services = BTreeSet::from_iter(users.iter().map(|slot| slot.service.to_string()));
    let services = Vec::from_iter(services).join(" ");
    let hint = format!(
        "`dunlin stop {services}`, restore, and `dunlin start {services}`; or restore it beside this one with --as"
    );
    Err(ErrorBody::new(
        ErrorCode::Refused,
        format!("{first} runs with volume {volume}"),
    )
    .with_hint(hint))
}

/// Fails if this node could not take new data for these volumes now.
async fn check_free(server: &Data, volumes: Vec<VolumeId>) -> Result<(), ErrorBody> {
    let changes: Vec<_> = volumes
        .into_iter()
        .map(|volume| (volume, Content::Active(Cause::Restore, None)))
        .collect();
    let planned = server
        .engine
        .ask(move |engine| plan(engine, &changes, 0).map(drop));
    planned
        .await
        .map_err(unanswered)?
        .map_err(|error| Failure::from(error).0)
}

fn result(server: &Data, volume: &VolumeId, backup: &Backup, written: Restored) -> RestoredVolume {
    RestoredVolume {
        volume: volume.clone(),
        node_name: server.name.clone(),
        backup: backup.clone(),
        files: written.files,
        bytes: written.bytes,
        before: None,
        kept: false,
    }
}

/// Restores a backup, or a path of it, into a new folder.
pub(super) async fn fetch(
    server: &Data,
    backup: &Backup,
    path: &str,
    with_parents: bool,
) -> Result<(Scratch, Restored), ErrorBody> {
    let id = backup.full_id.clone();
    let (root, path) = (server.volumes.root().to_owned(), path.to_owned());
    if relay::is_needed(server, &backup.target) {
        let (link, _open) = relay::open(
            server,
            &backup.target,
            Request::Fetch {
                id,
                path,
                with_parents,
            },
        )
        .await?;
        let written = link.answer().await?;
        return link
            .with(move |link| {
                let new = Scratch(scratch(&root)?);
                exact::receive(
                    &mut std::io::BufReader::with_capacity(1 << 16, link),
                    &new.0,
                )?;
                sync(&new.0).map(|()| (new, written))
            })
            .await;
    }
    let target = server.backups.target(&backup.target)?;
    let read = if with_parents {
        Repository::restore_with_parents
    } else {
        Repository::restore
    };
    let work = server.backups.with(&target, move |open| {
        let broken = |error: std::io::Error| Fault::Failed(error.to_string());
        let new = Scratch(scratch(&root).map_err(broken)?);
        let written = read(open, &id, Path::new(&path), &new.0)?;
        sync(&new.0).map_err(broken)?;
        Ok((new, written))
    });
    work.await
}
