//! Backs up and restores this node's volumes, and serves the repositories that it hosts for other nodes.

mod catalog;
mod commands;
mod continuity;
pub mod doctor;
mod forecast;
pub mod gateway;
mod images;
mod part;
mod recover;
mod relay;
pub(crate) mod restore;
mod save;
mod schedule;
pub(crate) mod state;
mod turns;
mod verify;

use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{
    Backup, BackupChecked, ErrorBody, ErrorCode, ExecFrame, PING_EVERY, RecoverOrder, Recovered,
    WithSet,
};
use dunlin_base::Caller;
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::{BackupRequest, Stream, frames};
use dunlin_core::io::VolumeEvent;
use dunlin_state::model::{BACKUP_TARGETS, BackupMark, VolumeId};
use dunlin_storage::archive::PIECE;
use serde::Serialize;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub(crate) use self::restore::Scratch;
use crate::targets::key;
use crate::volume::failed;
use crate::{Data, removed, switch};

pub(crate) use catalog::Listing;
pub use recover::Addresses;
pub(crate) use save::{join, lines_here};
pub(crate) use schedule::follow;
pub(crate) use turns::Turns;

/// Timeout of a command of a backup or verification: enough to dump a large database.
const COMMAND: Duration = Duration::from_secs(3_600);

pub async fn serve(
    server: &Data,
    stream: Stream,
    request: BackupRequest,
    (caller, addresses): (Caller, &dyn Addresses),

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
        done = act(server, &request, (&caller, addresses), &mut to) => done,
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

/// Serves a hosted repository. Until the cluster is tightened, every member may use that of an existing target; a new one requires the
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
    let known = server.engine.ask(move |engine| {
        engine.desired().items.secrets.contains_key(&secret)
            && !engine.desired().trust.settings.is_tight()
    });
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
    (caller, addresses): (&Caller, &dyn Addresses),
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<u8>, ErrorBody> {
    let author = &caller.author();
    let answer = match request {
        BackupRequest::Save {
            volume,
            target,
            whole,
            reason,
        } => {
            let saved = save::save_project(server, volume, (target, reason), *whole, to).await;
            let set = saved.as_ref().map_or(vec![volume.clone()], |saved| {
                saved.iter().map(|backup| backup.volume.clone()).collect()
            });
            let text = format!("{author} backs up {} to {target}", names(&set));
            record(server, &text, &saved);
            with_set(saved?)
        }
        BackupRequest::Restore(order) => {
            let set = names(&one_namespace(&order.volume, &order.with)?);
            let restored = restore::restore(server, order, to).await;
            let Backup { id, target, .. } = &order.backup;
            let text = format!("{author} restores {set} from backup {id} of {target}");
            record(server, &text, &restored);
            with_set(restored?)
        }
        BackupRequest::Verify(order) => {
            one_namespace(&order.backup.volume, &order.with)?;
            let confined = order.confined || caller.confined().is_some();
            serde_json::to_vec(&verify::verify(server, order, confined, author, to).await?)
        }
        BackupRequest::Check { target, all } => {
            let (opened, all) = (server.backups.target(target)?, *all);
            let work = server.backups.with(&opened, move |open| open.check(all));
            let faults = patiently(to, work).await?;
            let target = target.clone();
            serde_json::to_vec(&BackupChecked { target, faults })
        }
        BackupRequest::Recover { target } => {
            let order = RecoverOrder {
                target: Some(target.clone()),
                ..RecoverOrder::default()
            };
            // Clients of this request do not read what lacks.
            serde_json::to_vec(whole(
                &recover(server, &order, (caller, addresses), to).await,
            )?)
        }
        BackupRequest::RecoverCluster(order) => {
            serde_json::to_vec(&recover(server, order, (caller, addresses), to).await?)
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
        BackupRequest::Relay { .. } | BackupRequest::Files { .. } => {
            return Err(failed(&"invalid request"));
        }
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

/// Sends a line to the client. The work continues if the client has gone.
async fn note(to: &mut (impl AsyncWrite + Unpin), text: String) {
    let _gone = frames::note(to, text).await;
}

fn names(set: &[VolumeId]) -> String {
    let all = Vec::from_iter(set.iter().map(ToString::to_string)).join(", ");
    format!("volume{} {all}", if set.len() == 1 { "" } else { "s" })
}

fn with_set<T: Serialize>(all: Vec<T>) -> serde_json::Result<Vec<u8>> {
    let mut all = all.into_iter();
    serde_json::to_vec(&all.next().map(|named| WithSet {
        named,
        others: all.collect(),
    }))
}

/// The volumes of a request. Its sender has proven a right only for the namespace of the first.
fn one_namespace(first: &VolumeId, others: &[Backup]) -> Result<Vec<VolumeId>, ErrorBody> {
    let mut set = vec![first.clone()];
    for Backup { volume, .. } in others {
        if volume.namespace() != first.namespace() || set.contains(volume) {
            return Err(failed(&format!(
                "volume {volume} is named twice, or is of another namespace"
            )));
        }
        set.push(volume.clone());
    }
    Ok(set)
}

async fn recover(
    server: &Data,
    order: &RecoverOrder,
    (caller, addresses): (&Caller, &dyn Addresses),
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Recovered, ErrorBody> {
    let recovered = Box::pin(recover::recover(server, order, (caller, addresses), to)).await;
    if !order.dry_run {
        record(
            server,
            &format!("{} recovers the cluster from its backups", caller.author()),
            &whole(&recovered),
        );
    }
    recovered
}

fn whole(recovered: &Result<Recovered, ErrorBody>) -> Result<&Recovered, ErrorBody> {
    let recovered = recovered.as_ref().map_err(Clone::clone)?;
    match &recovered.lacking[..] {
        [] => Ok(recovered),
        [first, rest @ ..] => Err(failed(&format!(
            "the recovery is not whole (lack 1 of {}): {first}",
            rest.len() + 1
        ))),
    }
}

/// The member whose own disk has this node's backups.
async fn host_of(
    server: &Data,
    target: &str,
) -> Result<Option<dunlin_state::model::NodeId>, ErrorBody> {
    match relay::is_needed(server, target) {
        true => relay::ask(server, target, relay::Request::Host).await,
        false => Ok(server.backups.target(target)?.host(server.node).await),
    }
}

/// Reports a backup of a local volume to the cluster.
async fn mark(server: &Data, backup: &Backup) -> Result<(), ErrorBody> {
    let now = wall_millis();
    let mark = BackupMark {
        // A time in the future would hide all later backups, and hold up the schedule.
        at: backup.at.min(now),
        due: backup.due.filter(|due| *due <= now),
        target: backup.target.clone(),
        node: host_of(server, &backup.target).await?,
        verified: None,
        checkpoint: continuity::checkpoint(backup).map(Box::new),
    };
    switch::tell(server, VolumeEvent::Saved(backup.volume.clone(), mark)).await
}

pub(crate) async fn forget_restored(server: &Data) -> Result<(), ErrorBody> {
    let over = server
        .engine
        .ask(dunlin_core::data::backups::restored_records)
        .await;
    let caller = Caller::local(format!("recovery on {}", server.name));
    let over = over.map_err(crate::volume::unanswered)?;
    crate::saved_state::propose(&server.engine, over, &caller).await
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
