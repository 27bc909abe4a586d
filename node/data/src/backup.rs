//! Backs up and restores this node's volumes, and serves the repositories that it hosts for other nodes.

mod part;
mod recover;
mod schedule;
mod state;

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{
    Backup, BackupChecked, ErrorBody, ErrorCode, ExecFrame, PING_EVERY, RestoredVolume,
};
use dunlin_backup::{Restored, Subject};
use dunlin_base::Caller;
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::{BackupRequest, Restore, Stream, VolumeAct, frames};
use dunlin_core::io::{VolumeEvent, WorkloadId};
use dunlin_core::services::backups::commands_in;
use dunlin_runtime::archive::{PIECE, discard, scratch, sync};
use dunlin_runtime::{Snapshot, times_are_reliable};
use dunlin_state::model::{BACKUP_TARGETS, BackupMark, VolumeId};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::targets::{Target, due_of, key, name_of, shown, tag};
use crate::volume::{self, failed, unanswered};
use crate::{Data, copies, removed};

pub(crate) use schedule::follow;

/// Timeout of a command before or after a snapshot: enough to dump a large database.
const COMMAND: Duration = Duration::from_secs(3_600);
/// Two changes of a file within this many milliseconds may have the same timestamp.
const UNSETTLED: u64 = 2_000;

pub async fn serve(
    server: &Data,
    stream: Stream,
    request: BackupRequest,
    caller: Caller,

    stop: CancellationToken,
) {
    if let BackupRequest::Files { target } = &request {
        let may_add = caller.may_write(BACKUP_TARGETS).is_ok();
        return files(server, stream, target, may_add, stop).await;
    }
    let (_from, mut to) = tokio::io::split(stream);
    // The first ping signals that the request is accepted.
    if frames::write(&mut to, &ExecFrame::Ping).await.is_err() {
        return;
    }
    let done = tokio::select! {
        done = act(server, &request, &caller, &mut to) => done,
        () = stop.cancelled() => Err(failed(&"the daemon stops")),
    };
    let last = match done {
        Ok(answer) => {
            for piece in answer.chunks(PIECE) {
                let piece = Bytes::copy_from_slice(piece);
                // The other side may have gone.
                let _gone = frames::write(&mut to, &ExecFrame::Output(piece)).await;
            }
            ExecFrame::Exit(0)
        }
        Err(body) => ExecFrame::Failed(body),
    };
    let _gone = frames::write(&mut to, &last).await;
    let _gone = to.shutdown().await;
}

/// Serves a hosted repository. Every member may use the repository of an existing target; a new target requires the
/// right to add one.
async fn files(
    server: &Data,
    stream: Stream,
    target: &str,
    may_add: bool,
    stop: CancellationToken,
) {
    let Ok(secret) = key(target) else {
        return;
    };
    let known = server
        .engine
        .ask(move |engine| engine.desired().items.secrets.contains_key(&secret));
    if !may_add && !known.await.unwrap_or(false) {
        return;
    }
    let folder = server.backups.kept(target);
    tokio::select! {
        served = dunlin_backup::serve(Box::new(stream), &folder) => {
            if let Err(error) = served {
                tracing::debug!(%error, target, "a stream to a repository broke");
            }
        }
        () = stop.cancelled() => {}
    }
}

async fn act(
    server: &Data,
    request: &BackupRequest,
    caller: &Caller,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<u8>, ErrorBody> {
    let author = &caller.author();
    let answer = match request {
        BackupRequest::Save { volume, target } => {
            let saved = save(server, volume, target, None, to).await;
            record(
                server,
                &format!("{author} backs up volume {volume} to {target}"),
                &saved,
            );
            serde_json::to_vec(&saved?)
        }
        BackupRequest::Restore(order) => {
            let restored = restore(server, order, author, to).await;
            let (volume, backup) = (&order.volume, &order.backup);
            let text = format!(
                "{author} restores volume {volume} from backup {} of {}",
                backup.id, backup.target
            );
            record(server, &text, &restored);
            serde_json::to_vec(&restored?)
        }
        BackupRequest::Check { target, all } => {
            let (opened, all) = (server.backups.target(target)?, *all);
            let work = server.backups.with(&opened, move |open| open.check(all));
            let faults = patiently(to, work).await?;
            let target = target.clone();
            serde_json::to_vec(&BackupChecked { target, faults })
        }
        BackupRequest::Recover { target } => {
            let recovered = recover::recover(server, target, caller, to).await;
            record(
                server,
                &format!("{author} recovers the cluster from {target}"),
                &recovered,
            );
            serde_json::to_vec(&recovered?)
        }
        BackupRequest::Removed { namespace } => {
            serde_json::to_vec(&removed::list(server, namespace).await?)
        }
        BackupRequest::PutBack(copy) => {
            let back = removed::put_back(server, copy).await;
            record(
                server,
                &format!("{author} brings volume {} back", copy.volume),
                &back,
            );
            serde_json::to_vec(&back?)
        }
        BackupRequest::Forget(volume) => {
            serde_json::to_vec(&patiently(to, removed::delete(server, volume)).await?)
        }
        BackupRequest::Files { .. } => return Err(failed(&"invalid request")),
    };
    answer.map_err(|error| failed(&error))
}

/// Sends pings until `work` is done. The work continues if the other side disconnects.
pub(crate) async fn patiently<T>(
    to: &mut (impl AsyncWrite + Unpin),
    work: impl Future<Output = T>,
) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        match timeout(PING_EVERY, &mut work).await {
            Ok(done) => return done,
            Err(_elapsed) => {
                let _gone = frames::write(to, &ExecFrame::Ping).await;
            }
        }
    }
}

/// Backs up a point-in-time view of a local volume. `due` is the scheduled time, for a scheduled backup.
async fn save(
    server: &Data,
    volume: &VolumeId,
    target: &str,
    due: Option<u64>,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Backup, ErrorBody> {
    let opened = server.backups.target(target)?;
    if let Some(made) = made_elsewhere(server, &opened, volume, due).await? {
        mark(server, volume, &made)?;
        return Ok(made);
    }
    let path = server.volumes.path(volume);
    loop {
        let settled = settled(&path).await?;
        let writers = copies::writers(&server.engine, std::slice::from_ref(volume)).await?;
        let copy = match writers.is_empty() {
            true => None,
            false => Some(take(server, volume, writers.clone(), &path, to).await?),
        };
        let (name, tag, path) = (name_of(volume), tag(due), path.clone());
        let work = server.backups.with(&opened, move |open| {
            let subject = Subject {
                name,
                tags: Vec::from_iter(tag),
                at: None,
                settled,
            };
            match &copy {
                Some(copy) => open.save_copy(copy.directory(), &subject),
                None => open.save(&path, &subject),
            }
        });
        let saved = patiently(to, work).await?;
        // A volume that was read in place may have been changed by a replica that started in the meantime.
        let is_torn = writers.is_empty()
            && !copies::writers(&server.engine, std::slice::from_ref(volume))
                .await?
                .is_empty();
        let is_replaced = is_replaced(server, volume).await?;
        if is_torn || is_replaced {
            let id = saved.id;
            let work = server.backups.with(&opened, move |open| open.forget(&id));
            patiently(to, work).await?;
            match is_replaced {
                true => {
                    return Err(failed(
                        &"another node has the active copy of the volume now",
                    ));
                }
                false => continue,
            }
        }
        let saved = shown(saved, target).ok_or_else(|| failed(&"it has no name"))?;
        mark(server, volume, &saved)?;
        return Ok(saved);
    }
}

/// Whether another node's copy is active. A backup of the copy here would then pass for the newest data.
async fn is_replaced(server: &Data, volume: &VolumeId) -> Result<bool, ErrorBody> {
    let (volume, me) = (volume.clone(), server.node);
    let asked = server.engine.ask(move |engine| {
        let mut copies = engine.volumes().into_iter();
        copies.any(|copy| copy.held.volume == volume && copy.counts && copy.node != me)
    });
    asked.await.map_err(unanswered)
}

/// The time before which file timestamps reliably show changes in this directory; `None` if they can miss changes.
async fn settled(directory: &Path) -> Result<Option<u64>, ErrorBody> {
    let (directory, before) = (
        directory.to_owned(),
        wall_millis().saturating_sub(UNSETTLED),
    );
    let reported = spawn_blocking(move || {
        // Writes through a memory mapping may update the timestamps only after a sync.
        sync(&directory)?;
        times_are_reliable(&directory)
    });
    let reported = reported.await.map_err(|panic| failed(&panic))?;
    Ok(reported.map_err(|error| failed(&error))?.then_some(before))
}

/// Finds a backup that another node made for this due time before the volume moved here.
async fn made_elsewhere(
    server: &Data,
    target: &Target,
    volume: &VolumeId,
    due: Option<u64>,
) -> Result<Option<Backup>, ErrorBody> {
    if due.is_none() {
        return Ok(None);
    }
    let name = name_of(volume);
    let work = server.backups.list(target);
    let mut found = work.await?.into_iter();
    let found = found.find(|backup| backup.name == name && due_of(&backup.tags) >= due);
    Ok(found.and_then(|found| shown(found, &target.name)))
}

/// Takes a snapshot of a volume that is in use, between the service's `before` and `after` commands.
async fn take(
    server: &Data,
    volume: &VolumeId,
    writers: Vec<WorkloadId>,
    path: &Path,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Snapshot, ErrorBody> {
    let asked = volume.clone();
    let found = server.engine.ask(move |engine| {
        writers.into_iter().find_map(|writer| {
            let (service, running) = (&writer.slot.service, engine.running_spec(&writer.slot));
            let policy = commands_in(engine.desired(), service, running.as_deref(), &asked);
            Some(policy.transpose()?.map(|policy| (writer, policy.clone())))
        })
    });
    let Some(found) = found.await.map_err(unanswered)? else {
        return copies::take_one(server, volume, path, to).await;
    };
    let (writer, policy) = found.map_err(|outdated| failed(&outdated))?;
    let ready = patiently(to, run(server, &writer, &policy.before)).await;
    let copy = match ready {
        Ok(()) => copies::take_one(server, volume, path, to).await,
        Err(body) => Err(body),
    };
    let after = patiently(to, run(server, &writer, &policy.after)).await;
    let copy = copy?;
    after.map(|()| copy)
}

/// Runs one of a service's backup commands.
async fn run(server: &Data, beside: &WorkloadId, command: &[String]) -> Result<(), ErrorBody> {
    let Some(program) = command.first() else {
        return Ok(());
    };
    let ran = server.runtimes.execute(beside, command, COMMAND).await;
    ran.map_err(|why| failed(&format!("'{program}' has failed in {}: {why}", beside.slot)))
}

fn mark(server: &Data, volume: &VolumeId, backup: &Backup) -> Result<(), ErrorBody> {
    let mark = BackupMark {
        at: backup.at,
        due: backup.due,
        target: backup.target.clone(),
        node: None,
    };
    let event = VolumeEvent::Saved(volume.clone(), mark);
    server.engine.volume(event).map_err(unanswered)
}

async fn restore(
    server: &Data,
    order: &Restore,
    author: &str,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<RestoredVolume, ErrorBody> {
    let Restore {
        volume,
        backup,
        path,
    } = order;
    let import = volume::Order {
        volume: volume.clone(),
        act: VolumeAct::Import { force: true },
        author: author.to_owned(),
    };
    volume::allows(server, &import).await?;
    let opened = server.backups.target(&backup.target)?;
    let (asked, me) = (volume.clone(), server.node);
    let here = server.engine.ask(move |engine| {
        let mut copies = engine.volumes().into_iter();
        copies.any(|copy| copy.node == me && copy.held.volume == asked && copy.held.used)
    });
    let here = here.await.map_err(unanswered)?;
    // A mistaken restore loses nothing: a full restore keeps the old data for a day, and a partial one makes a backup
    // first.
    let part = path.as_ref().filter(|_| here);
    let before = match part {
        Some(_) => Some(save(server, volume, &backup.target, None, to).await?),
        None => None,
    };
    let (new, Restored { files, bytes }) =
        fetch(server, &opened, order, part.is_some(), to).await?;
    // A replica may have started meanwhile.
    if let Err(body) = volume::allows(server, &import).await {
        volume::delete(new, volume).await;
        return Err(body);
    }
    let mut kept = false;
    match part {
        Some(path) => {
            let (place, path) = (server.volumes.path(volume), path.clone());
            let put = spawn_blocking(move || part::graft(&place, Path::new(&path), &new)).await;
            put.map_err(|panic| failed(&panic))?
                .map_err(|error| failed(&format!("nothing was changed: {error}")))?;
        }
        None => {
            let new = crate::switch::Incoming {
                volume: volume.clone(),
                data: new,
                parent: Some((backup.lineage.clone(), Some(backup.at))),
            };
            kept = crate::switch::activate(server, vec![new], dunlin_state::model::Cause::Restore)
                .await?;
        }
    }
    if *volume == backup.volume {
        mark(server, volume, before.as_ref().unwrap_or(backup))?;
    }
    Ok(RestoredVolume {
        volume: volume.clone(),
        node_name: server.name.clone(),
        backup: backup.clone(),
        files,
        bytes,
        before,
        kept,
    })
}

/// Restores the data into a new folder next to the volumes.
async fn fetch(
    server: &Data,
    target: &Target,
    order: &Restore,
    is_grafted: bool,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(PathBuf, Restored), ErrorBody> {
    let root = server.volumes.root().to_owned();
    let (id, part) = (
        order.backup.id.clone(),
        order.path.clone().unwrap_or_default(),
    );
    let work = server.backups.with(target, move |open| {
        let broken = |error: std::io::Error| dunlin_backup::Fault::Failed(error.to_string());
        let new = scratch(&root).map_err(broken)?;
        let restored = match is_grafted {
            true => open.restore_with_parents(&id, Path::new(&part), &new),
            false => open.restore(&id, Path::new(&part), &new),
        };
        match restored.and_then(|done| sync(&new).map(|()| done).map_err(broken)) {
            Ok(done) => Ok((new, done)),
            Err(fault) => {
                // Leftovers are deleted at the next start.
                let _left = discard(&new);
                Err(fault)
            }
        }
    });
    patiently(to, work).await
}

fn record<T>(server: &Data, what: &str, done: &Result<T, ErrorBody>) {
    let text = match done {
        Ok(_) => what.to_owned(),
        Err(body) => format!("{what}, which failed: {}", body.message),
    };
    server.events.note(server.node, done.is_err(), text);
}

/// The error for an unknown target.
pub(crate) fn unknown(target: &str) -> ErrorBody {
    let text = format!("there is no backup target '{target}'");
    let hint = "`dunlin backup target ls` lists them";
    ErrorBody::new(ErrorCode::NoSuchItem, text).with_hint(hint)
}
