//! Saves the volumes of a set as they were at one moment.

use super::catalog::{NODE, PROGRESS, PROJECT, REVISION};
use crate::paths::checks;
use crate::pause::{SharedPause, unknown_set};
use dunlin_api::ErrorCode;
use dunlin_base::streams::{BackupReason as Reason, PauseWork};
use dunlin_core::data::backups::ProjectSet;
use dunlin_core::services::backups::is_of_global;
use dunlin_state::model::NodeId;
use dunlin_storage::wait_out_pause;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::path::PathBuf;

use dunlin_api::{Backup, ErrorBody};
use dunlin_backup::Subject;
use dunlin_backup::remote::lend;
use dunlin_base::Failure;
use dunlin_base::clock::wall_millis;
use dunlin_clients::FreeHeap;
use dunlin_core::data::VolumeError;
use dunlin_core::data::backups::saved_with;
use dunlin_state::model::{Lineage, VolumeId, VolumeKind, YieldStage};
use dunlin_storage::archive::sync;
use dunlin_storage::times_are_reliable;
use tokio::io::AsyncWrite;
use tokio::task::spawn_blocking;

use super::catalog::{CLUSTER, DUE, LINEAGE, SAFETY, WHY, WITH, shown};
use super::relay::{self, Request};
use super::{commands, mark, note, patiently};

use crate::volume::{failed, unanswered};
use crate::{Data, copies};

type Hosts = BTreeMap<NodeId, BTreeSet<VolumeId>>;

/// Two changes of a file within this many milliseconds may have the same timestamp.
const UNSETTLED: u64 = 2_000;
/// Bytes that hold two compressors. The library makes a new one for each file.
const FREE_HEAP: u32 = 8 << 20;
/// Maximum number of attempts while replicas start or the data is replaced.
const ATTEMPTS: usize = 3;

pub(super) async fn project_of(server: &Data, volume: &VolumeId) -> Result<ProjectSet, ErrorBody> {
    let asked = volume.clone();
    server
        .engine
        .ask(move |engine| ProjectSet::of(engine, &asked))
        .await
        .map_err(unanswered)
}

async fn set_of(server: &Data, volume: &VolumeId) -> Result<BTreeSet<VolumeId>, ErrorBody> {
    let asked = volume.clone();
    server
        .engine
        .ask(move |engine| saved_with(engine, engine.me().node, &asked))
        .await
        .map_err(unanswered)
}

/// Saves a local volume with its project. Unless `whole` is set, a fault in the rest of the project does not leave the
/// volume without a backup. Its own backup comes first in the result.
pub(super) async fn save_project(
    server: &Data,
    volume: &VolumeId,
    (target, reason): (&str, &Reason),
    whole: bool,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<Backup>, ErrorBody> {
    lines_here(server, std::slice::from_ref(volume)).await?;
    let ProjectSet {
        hosts,
        mut left_out,
    } = project_of(server, volume).await?;
    let least = Hosts::from([(server.node, set_of(server, volume).await?)]);
    let mut saved = match save(server, &hosts, target, reason, to).await {
        Err(body) if !whole && hosts != least => {
            left_out.push(body.message);
            save(server, &least, target, reason, to).await?
        }
        saved => saved?,
    };
    if let Some(why) = left_out.first() {
        let text = format!(
            "the backups of {volume} and the rest of its project show different moments: {why}"
        );
        note(to, format!("warning: {text}")).await;
        server.events.note(server.node, true, text);
    }
    saved.sort_by_key(|backup| backup.volume != *volume);
    Ok(saved)
}

/// Returns nothing if another node has made the scheduled backup meanwhile.
pub(super) async fn save(
    server: &Data,
    hosts: &Hosts,
    target: &str,
    reason: &Reason,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<Backup>, ErrorBody> {
    let host = patiently(to, super::host_of(server, target)).await?;
    let mut saved = Box::pin(lead(server, hosts, target, reason, to)).await;
    for _ in 1..ATTEMPTS {
        if matches!(&saved, Err(body) if body.code == ErrorCode::Busy) {
            saved = Box::pin(lead(server, hosts, target, reason, to)).await;
        }
    }
    if saved.is_ok() && host == Some(server.node) {
        note(to, format!("warning: {target} is on {}, the same host as the data: a loss of that host takes both", server.name)).await;
    }
    saved
}

async fn lead(
    server: &Data,
    hosts: &Hosts,
    target: &str,
    reason: &Reason,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<Backup>, ErrorBody> {
    let all = Vec::from_iter(hosts.values().flatten().cloned());
    let own = Vec::from_iter(
        hosts
            .get(&server.node)
            .ok_or_else(unknown_set)?
            .iter()
            .cloned(),
    );
    let (mut pause, mut turns) = (SharedPause::lead(server, &all), Vec::new());
    // All nodes take their turns in one order, so that two leaders never wait for each other.
    for node in hosts.keys() {
        let work = PauseWork::Backup {
            target: target.to_owned(),
            reason: reason.clone(),
        };
        match *node == server.node {
            true => turns.push(patiently(to, server.backups.turns.wait(&own)).await),
            false => patiently(to, pause.invite(*node, work)).await?,
        }
    }
    if *reason == Reason::Schedule && due(server, &own, target).await?.is_empty() {
        return Ok(Vec::new());
    }
    take_part(server, &own, &pause, (target, reason), to).await
}

/// Saves this node's part of a project, if the leader has another part.
pub(crate) async fn join(
    server: &Data,
    pause: &SharedPause<'_>,
    leader: NodeId,
    target: &str,
    reason: &Reason,
) -> Result<(), ErrorBody> {
    let mut hosts = project_of(server, pause.volumes.first().ok_or_else(unknown_set)?)
        .await?
        .hosts;
    let own = hosts.remove(&server.node).filter(|own| {
        hosts.contains_key(&leader) && own.iter().all(|volume| pause.volumes.contains(volume))
    });
    let own = Vec::from_iter(own.ok_or_else(unknown_set)?);
    let _turn = server.backups.turns.wait(&own).await;
    pause.accept().await?;
    take_part(
        server,
        &own,
        pause,
        (target, reason),
        &mut tokio::io::sink(),
    )
    .await
    .map(drop)
}

/// Saves the local volumes, and keeps their backups only if all nodes have saved theirs.
async fn take_part(
    server: &Data,
    own: &[VolumeId],
    pause: &SharedPause<'_>,
    (target, reason): (&str, &Reason),
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<Backup>, ErrorBody> {
    let mut saved = Vec::new();
    let others = match attempt(server, own, pause, (target, reason), &mut saved, to).await {
        Ok(true) => patiently(to, pause.step(&saved)).await,
        Ok(false) => Err(ErrorBody::new(
            ErrorCode::Busy,
            "replicas started again and again while their data was read",
        )
        .with_hint("try again, or stop the service first")),
        Err(body) => Err(body),
    };
    let closed = patiently(to, close(server, target, &saved, others.is_ok())).await;
    let others = others.map_err(|body| {
        closed
            .err()
            .filter(|_| body.code == ErrorCode::Busy)
            .unwrap_or(body)
    })?;
    for backup in saved.iter().filter(|backup| !backup.safety) {
        mark(server, backup).await?;
    }
    saved.extend(others.into_iter().flatten());
    Ok(saved)
}

/// The scheduled times for which these local volumes lack a backup in the target.
pub(super) async fn due(
    server: &Data,
    volumes: &[VolumeId],
    target: &str,
) -> Result<BTreeMap<VolumeId, u64>, ErrorBody> {
    let all = server
        .engine
        .ask(|engine| engine.due_backups(wall_millis()))
        .await
        .map_err(unanswered)?;
    let first = server.backups.named_or_first(None).await.ok();
    let own = all.into_iter().filter(|due| {
        volumes.contains(&due.volume)
            && due.policy.to.as_deref().or(first.as_deref()) == Some(target)
    });
    Ok(own.map(|due| (due.volume, due.at)).collect())
}

/// The tags that say why a backup was made, and with which others.
async fn tags_of(
    server: &Data,
    volume: &VolumeId,
    all: &[VolumeId],
    reason: &Reason,
) -> Result<Vec<String>, ErrorBody> {
    let set = set_of(server, volume).await?;
    let others = all.iter().filter(|other| *other != volume);
    let mut tags = Vec::from_iter(others.map(|other| {
        format!(
            "{}{}",
            if set.contains(other) { WITH } else { PROJECT },
            other.local_name()
        )
    }));
    let asked = volume.clone();
    if server
        .engine
        .ask(move |engine| is_of_global(engine.desired(), &asked))
        .await
        .map_err(unanswered)?
    {
        tags.push(format!("{NODE}{}", server.name));
    }
    let why = match reason {
        Reason::Manual => "manual",
        Reason::Safety => SAFETY,
        Reason::Schedule => "schedule",
        Reason::Update(revisions) => {
            let words = revisions
                .iter()
                .filter(|word| word.chars().all(|c| c.is_ascii_alphanumeric()));
            tags.extend(words.map(|revision| format!("{REVISION}{revision}")));
            "update"
        }
    };
    tags.extend([
        format!("{WHY}{why}"),
        format!("{CLUSTER}{}", server.info.cluster),
    ]);
    Ok(tags)
}

/// Adds each backup to `saved`. Returns whether they show one moment.
async fn attempt(
    server: &Data,
    set: &[VolumeId],
    pause: &SharedPause<'_>,
    (target, reason): (&str, &Reason),
    saved: &mut Vec<Backup>,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<bool, ErrorBody> {
    let (lines, due) = (
        lines_here(server, set).await?,
        due(server, set, target).await?,
    );
    patiently(to, checks::current(server, set)).await?;
    let paths: Vec<_> = set
        .iter()
        .map(|volume| server.volumes.path(volume))
        .collect();
    let settled = patiently(to, settled(paths.clone())).await?;
    // Only its snapshot gives a single file a folder of its own.
    let is_idle = !set.iter().any(|volume| volume.kind() == VolumeKind::File)
        && patiently(to, copies::writers(&server.engine, set))
            .await?
            .is_empty();
    let snapshots = match is_idle {
        true => patiently(to, wait_out_pause(pause.barrier()))
            .await
            .map(|()| Vec::new())
            .map_err(|error| failed(&error))?,
        false => commands::take_between(server, set, pause.barrier(), to).await?,
    };
    let at = pause
        .moment()
        .or(snapshots.first().map(|first| first.at()))
        .or(Some(wall_millis()));
    let progress = patiently(to, server.counter.advance(&server.engine)).await?;
    let mut snapshots = snapshots.into_iter();
    for (((volume, line), path), settled) in set.iter().zip(&lines).zip(paths).zip(settled) {
        let mut tags = tags_of(server, volume, pause.volumes, reason).await?;
        tags.extend([format!("{LINEAGE}{line}"), format!("{PROGRESS}{progress}")]);
        tags.extend(
            due.get(volume)
                .filter(|_| *reason == Reason::Schedule)
                .map(|due| format!("{DUE}{due}")),
        );
        let (name, snapshot) = (format!("/{volume}"), snapshots.next());
        let subject = Subject {
            name,
            tags,
            at,
            settled,
        };
        let folder = snapshot
            .as_ref()
            .map_or(path, |snapshot| snapshot.directory().to_owned());
        let work = write(server, target, folder, snapshot, subject);
        saved.extend(shown(&patiently(to, work).await?, target));
    }
    checks::readable(&server.volumes, set).await?;
    let is_same = lines_here(server, set).await? == lines;
    // Data that was read in place may have been changed by a replica that started in the meantime.
    Ok(is_same
        && (!is_idle
            || patiently(to, copies::writers(&server.engine, set))
                .await?
                .is_empty()))
}

/// Saves a folder. If it is a snapshot, that lives until it is read.
async fn write(
    server: &Data,
    target: &str,
    folder: PathBuf,
    snapshot: Option<impl Send + 'static>,
    subject: Subject,
) -> Result<dunlin_backup::Backup, ErrorBody> {
    if relay::is_needed(server, target) {
        let settled = subject.settled;
        let (link, _open) = relay::open(server, target, Request::Save(subject)).await?;
        link.with(move |link| lend(link, &folder, settled, snapshot.is_some()))
            .await?;
        return link.answer().await;
    }
    let _free_heap = FreeHeap::keep(FREE_HEAP);
    server
        .backups
        .with(
            &server.backups.target(target)?,
            move |open| match snapshot {
                Some(_kept) => open.save_copy(&folder, &subject),
                None => open.save(&folder, &subject),
            },
        )
        .await
}

/// Forgets the backups of an attempt, unless they show one moment.
async fn close(
    server: &Data,
    target: &str,
    saved: &[Backup],
    is_sound: bool,
) -> Result<(), ErrorBody> {
    let ids = Vec::from_iter(saved.iter().map(|part| part.full_id.clone()));
    if ids.is_empty() {
        Ok(())
    } else if relay::is_needed(server, target) {
        relay::ask(server, target, Request::Close { ids, is_sound }).await
    } else if is_sound {
        Ok(())
    } else {
        server
            .backups
            .with(&server.backups.target(target)?, move |open| {
                ids.iter().try_for_each(|id| open.forget(id))
            })
            .await
    }
}

/// The line of each volume. Fails unless all are active on this node.
pub(crate) async fn lines_here(server: &Data, set: &[VolumeId]) -> Result<Vec<Lineage>, ErrorBody> {
    let copies = server
        .engine
        .ask(|engine| Vec::from_iter(dunlin_core::data::active_copies(engine)))
        .await
        .map_err(unanswered)?;
    let line = |volume: &VolumeId| match copies.iter().find(|copy| copy.held.volume == *volume) {
        // It would become the newest backup, which a restore takes.
        Some(copy)
            if copy.held.is_reverted() && copy.held.reached(YieldStage::Halted).is_some() =>
        {
            Err(Failure::from(VolumeError::Reverted(volume.clone())).0)
        }
        Some(copy) if copy.node == server.node => Ok(copy.held.lineage_on(copy.node)),
        Some(_) => Err(failed(&format!(
            "another node has the active copy of volume {volume} now"
        ))),
        None => Err(failed(&format!(
            "no node has the active copy of volume {volume}"
        ))),
    };
    set.iter().map(line).collect()
}

/// For each directory, the time before which file timestamps reliably show changes; `None` if they can miss changes.
async fn settled(directories: Vec<PathBuf>) -> Result<Vec<Option<u64>>, ErrorBody> {
    let before = wall_millis().saturating_sub(UNSETTLED);
    let look = move |directory: &PathBuf| {
        // Writes through a memory mapping may update the timestamps only after a sync.
        sync(directory)?;
        Ok(times_are_reliable(directory)?.then_some(before))
    };
    let found =
        spawn_blocking(move || directories.iter().map(look).collect::<std::io::Result<_>>());
    found
        .await
        .map_err(|panic| failed(&panic))?
        .map_err(|error| failed(&error))
}
