//! Sends and receives the files of bind mounts in a move.
//!
//! Requests name such files like volumes, and never by a path: each node looks the path up in desired state. Where the
//! paths of a move are nested, only the outermost one is copied.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::handle::EngineHandle;
use dunlin_core::data::moves::other_user;
use dunlin_core::data::{active_on, asks_for_standby, has_standby};
use dunlin_core::engine::Engine;
use dunlin_core::{Together, path_of_files, path_of_volume};
use dunlin_state::model::{NodeId, ServiceKey, VolumeId, VolumeKind};
use dunlin_storage::VolumeRoot;
use dunlin_storage::transfer::folder::Folder;
use tokio::task::spawn_blocking;

use super::refusal;
use crate::Data;
use crate::paths::checks;
use crate::volume::{failed, unanswered};

const TAKEN: &str = "a move never replaces files, so rename or remove them there first";

/// Runs work on the disk, and turns its error into a refusal of this node.
async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ErrorBody> {
    let done = spawn_blocking(work).await.map_err(|panic| failed(&panic))?;
    done.map_err(|error| ErrorBody::new(ErrorCode::Refused, error.to_string()))
}

fn on_node(name: &str, mut body: ErrorBody) -> ErrorBody {
    body.message = format!("on {name}, {}", body.message);
    body
}

/// The place of these files on this host.
pub(super) async fn find(
    engine: &EngineHandle,
    volumes: &VolumeRoot,
    files: &VolumeId,
) -> Result<Folder, ErrorBody> {
    let asked = files.clone();
    let path = engine.ask(move |engine| path(engine, &asked).map(str::to_owned));
    let path = path.await.map_err(unanswered)?;
    let path = path.ok_or_else(|| failed(&format!("no service mounts {files} any more")))?;
    let root = volumes.root().to_owned();
    on_disk(move || Folder::resolve(&path, root.parent().unwrap_or(&root))).await
}

pub(crate) fn path<'a>(engine: &'a Engine, files: &VolumeId) -> Option<&'a str> {
    let of_service = path_of_files(engine.desired(), files).map(|(path, _)| path);
    of_service.or_else(|| path_of_volume(engine.desired(), files))
}

/// The data of a move that is copied: all but the files that are part of other files.
pub(crate) fn copied(engine: &Engine, all: &BTreeSet<VolumeId>) -> BTreeSet<VolumeId> {
    let paths = all
        .iter()
        .filter_map(|files| Some((Path::new(path(engine, files)?), files)));
    // The order puts each folder directly before those below it.
    let paths: BTreeSet<(&Path, &VolumeId)> = paths.collect();
    let (mut copied, mut outer) = (all.clone(), None);
    for (path, files) in paths {
        match outer {
            Some(outer) if path.starts_with(outer) => drop(copied.remove(files)),
            Some(_) | None => outer = Some(path),
        }
    }
    copied
}

/// The slots and the data that move together with this data of the node `from`.
fn moving(engine: &Engine, volume: &VolumeId, from: NodeId) -> Together {
    Together::moving(engine.desired(), volume, &active_on(engine, from))
}

/// The services that move together with these files.
pub(super) fn users(engine: &Engine, files: &VolumeId, from: NodeId) -> BTreeSet<ServiceKey> {
    let slots = moving(engine, files, from).slots.into_iter();
    slots.map(|slot| slot.service).collect()
}

/// Checks that this host has the paths that the moving services only read, because those are not copied.
pub(super) async fn check_read(
    server: &Data,
    volume: &VolumeId,
    from: NodeId,
) -> Result<(), ErrorBody> {
    let volume = volume.clone();
    let read = server.engine.ask(move |engine| {
        let plan = moving(engine, &volume, from);
        let copied: Vec<&str> = plan
            .volumes
            .iter()
            .filter_map(|v| path(engine, v))
            .collect();
        let services = plan.slots.iter().map(|slot| &slot.service);
        let services = services.filter_map(|key| engine.desired().services.get_key_value(key));
        let read = services.flat_map(|(key, service)| {
            let is_pinned = service.spec.files_node().is_some();
            let mounts = service
                .spec
                .host_files()
                .filter(move |mount| is_pinned || mount.read_only);
            mounts.map(|mount| (key.clone(), mount.source.clone()))
        });
        let is_copied = |path: &str| {
            copied
                .iter()
                .any(|outer| Path::new(path).starts_with(outer))
        };
        read.filter(|(_, path)| !is_copied(path))
            .collect::<BTreeSet<_>>()
    });
    let read = read.await.map_err(unanswered)?;
    let missing = on_disk(move || {
        let mut read = read.into_iter();
        Ok(read.find(|(_, path)| matches!(std::fs::exists(path), Ok(false))))
    });
    match missing.await? {
        None => Ok(()),
        Some((key, path)) => {
            let text = format!("{key} reads {path}, which {} does not have", server.name);
            let hint = "a move copies only what services write to, so copy that path first";
            Err(ErrorBody::new(ErrorCode::Refused, text).with_hint(hint))
        }
    }
}

/// Checks that the folders and files among the volumes of a move may take their paths on this host. Those with standby
/// copies may, because a failover would take them too.
pub(super) async fn check_volumes(
    server: &Data,
    volume: &VolumeId,
    from: NodeId,
) -> Result<(), ErrorBody> {
    let volume = volume.clone();
    let found = server.engine.ask(move |engine| {
        let plan = moving(engine, &volume, from);
        let is_moving = |key: &ServiceKey| plan.slots.iter().any(|slot| slot.service == *key);
        let mut paths = plan
            .volumes
            .iter()
            .filter_map(|one| path_of_volume(engine.desired(), one));
        let used = paths.find_map(|path| {
            Some(format!(
                "{} uses {path} already",
                other_user(engine, path, is_moving)?
            ))
        });
        let volumes = Vec::from_iter(
            plan.volumes
                .iter()
                .map(|one| (one.clone(), asks_for_standby(engine, one))),
        );
        used.map_or(Ok(volumes), Err)
    });
    let refused = |why| on_node(&server.name, ErrorBody::new(ErrorCode::Refused, why));
    for (volume, has_standby) in found.await.map_err(unanswered)?.map_err(refused)? {
        checks::arrival(server, &volume).await?;
        if let Some(layout) = checks::layout(server, &volume)
            .await?
            .filter(|_| !has_standby)
        {
            let (volumes, moved) = (server.volumes.clone(), given(server, &volume).await?);
            on_disk(move || volumes.check_vacant(&volume, &layout, moved))
                .await
                .map_err(|body| on_node(&server.name, body).with_hint(TAKEN))?;
        }
    }
    Ok(())
}

/// Checks the room for a move once its data has arrived, while its services still run. A standby copy is worth keeping
/// even without that room.
pub(super) async fn check_room(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    let asked = volume.clone();
    if server
        .engine
        .ask(move |engine| has_standby(engine, &asked))
        .await
        .map_err(unanswered)?
    {
        return Ok(());
    }
    checks::arrival(server, volume).await
}

/// Checks the paths of all volumes that are about to fail over with this one, so that no part of a service is switched.
pub(super) async fn check_takeover(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    let asked = volume.clone();
    let set = server.engine.ask(move |engine| {
        let copies = engine.report().copies.into_iter().map(|copy| copy.volume);
        Together::find(engine.desired(), &asked, &copies.collect()).volumes
    });
    for volume in set.await.map_err(unanswered)? {
        checks::arrival(server, &volume).await?;
    }
    Ok(())
}

pub(super) async fn attach(
    server: &Data,
    volume: &VolumeId,
    from: impl tokio::io::AsyncRead + Unpin,
) -> Result<(), ErrorBody> {
    let attachment = crate::document::receive(from).await?;
    let (volumes, volume) = (server.volumes.clone(), volume.clone());
    on_disk(move || volumes.attach(&volume, &attachment)).await
}

/// Brings the new data of a folder or file to its path. If no service mounts it yet, the first start does that.
pub(crate) async fn publish(
    server: &Data,
    volume: &VolumeId,
    reason: &'static str,
) -> Result<(), ErrorBody> {
    let Some(layout) = checks::layout(server, volume).await? else {
        return Ok(());
    };
    let (volumes, volume) = (server.volumes.clone(), volume.clone());
    if let Some(aside) = on_disk(move || Ok(volumes.publish(&volume, &layout, reason)?)).await? {
        note_aside(server, &aside);
    }
    Ok(())
}

fn note_aside(server: &Data, aside: &Path) {
    let (name, aside) = (&server.name, aside.display());
    let text = format!(
        "the files that were replaced are now in {aside} on {name}; delete them to free the space"
    );
    server.events.note(server.node, false, text);
}

/// When this node gave these files away.
async fn given(server: &Data, files: &VolumeId) -> Result<Option<u64>, ErrorBody> {
    let (volume, me) = (files.clone(), server.node);
    let asked = server.engine.ask(move |engine| {
        let mut copies = engine.data().into_iter();
        let own = copies.find(|copy| copy.node == me && copy.held.volume == volume)?;
        Some(own.held.given?.at)
    });
    let recorded = asked.await.map_err(unanswered)?;
    Ok(recorded.or_else(|| server.copies.left_at(files)))
}

/// Checks that the files may be put in their place on this host.
pub(super) async fn check_free(server: &Data, files: &VolumeId) -> Result<Folder, ErrorBody> {
    let found = find(&server.engine, &server.volumes, files).await;
    let folder = found.map_err(|body| on_node(&server.name, body))?;
    let given = given(server, files).await?;
    let checked = on_disk(move || folder.check_free(given).map(|()| folder)).await;

    checked.map_err(|body| on_node(&server.name, body).with_hint(TAKEN))
}

/// Checks that the node `from` may send these files, and prepares the directory for their copy.
pub(super) async fn receive(
    server: &Data,
    files: &VolumeId,
    from: NodeId,
) -> Result<(), ErrorBody> {
    let asked = files.clone();
    let why = server.engine.ask(move |engine| {
        let found = path_of_files(engine.desired(), &asked);
        let Some((path, _)) = found.filter(|(_, spec)| spec.files_node() == Some(from)) else {
            return Some(format!("no service on the sender may move {asked}"));
        };
        let moving = users(engine, &asked, from);
        let other = other_user(engine, path, |key| moving.contains(key))?;
        Some(format!("{other} uses {path} already"))
    });
    if let Some(why) = why.await.map_err(unanswered)? {
        return Err(on_node(
            &server.name,
            ErrorBody::new(ErrorCode::Refused, why),
        ));
    }
    let folder = check_free(server, files).await?;
    let (copies, files) = (server.copies.clone(), files.clone());
    let kept = spawn_blocking(move || copies.keep_beside(&files, folder.path())).await;
    let kept = kept.map_err(|panic| failed(&panic))?;
    kept.map_err(|error| on_node(&server.name, refusal(&error)))
}

/// Checks that the files among the data of a move can be sent from this host, as parts of those that are `copied`.
pub(crate) async fn check_sources(
    server: &Data,
    all: &BTreeSet<VolumeId>,
    copied: &BTreeSet<VolumeId>,
) -> Result<(), ErrorBody> {
    let checked = async {
        for volume in all {
            checks::movable(server, volume).await?;
        }
        let mut outer: Vec<Folder> = Vec::new();
        let ordered = copied.iter().chain(all.difference(copied));
        for files in ordered.filter(|files| files.kind() == VolumeKind::PlainBind) {
            let folder = find(&server.engine, &server.volumes, files).await?;
            let folder = on_disk(move || folder.check_source().map(|()| folder)).await?;
            let path = folder.path();
            if copied.contains(files) {
                outer.push(folder);
            } else if !outer.iter().any(|outer| path.starts_with(outer.path())) {
                let text = format!(
                    "a link leads out of a mounted folder to {}; mount that path instead",
                    path.display()
                );
                return Err(ErrorBody::new(ErrorCode::Refused, text));
            }
        }
        Ok(())
    };
    checked.await.map_err(|body| on_node(&server.name, body))
}

/// Puts the complete copy of the files in its place.
pub(super) async fn put(server: &Data, files: &VolumeId) -> Result<(), ErrorBody> {
    let folder = find(&server.engine, &server.volumes, files).await?;
    let given = given(server, files).await?;
    let (copies, files) = (server.copies.clone(), files.clone());
    let put = spawn_blocking(move || {
        let mut aside = None;
        let put = copies.take(&files, |copy| {
            folder.put(copy, given).map(|old| aside = old)
        });
        put.map(|()| aside)
    });
    let put = put.await.map_err(|panic| failed(&panic))?;
    if let Some(aside) = put.map_err(|error| refusal(&error))? {
        note_aside(server, &aside);
    }
    Ok(())
}
