//! Saves the volumes of a set as they were at one moment.

use std::collections::BTreeMap;
use std::path::PathBuf;

use dunlin_api::{Backup, ErrorBody};
use dunlin_backup::Subject;
use dunlin_backup::remote::lend;
use dunlin_base::clock::wall_millis;
use dunlin_core::data::backups::saved_with;
use dunlin_runtime::archive::sync;
use dunlin_runtime::times_are_reliable;
use dunlin_state::model::{Lineage, VolumeId};
use tokio::io::AsyncWrite;
use tokio::task::spawn_blocking;

use super::catalog::{CLUSTER, DUE, LINEAGE, SAFETY, WHY, WITH, shown};
use super::relay::{self, Request};
use super::{commands, mark, note, patiently};

use crate::volume::{failed, unanswered};
use crate::{Data, copies};

/// Two changes of a file within this many milliseconds may have the same timestamp.
const UNSETTLED: u64 = 2_000;
/// Maximum number of attempts while replicas start or the data is replaced.
const ATTEMPTS: usize = 3;

pub(super) enum Reason {
    Manual,
    /// With the time of each volume that is due.
    Schedule(BTreeMap<VolumeId, u64>),
    /// A restore is about to change some files.
    Safety,
}

/// A local volume, and then the others that are saved with it.
pub(super) async fn set_of(server: &Data, volume: &VolumeId) -> Result<Vec<VolumeId>, ErrorBody> {
    let asked = volume.clone();
    let set = server
        .engine
        .ask(move |engine| saved_with(engine, engine.me().node, &asked));
    let mut set = Vec::from_iter(set.await.map_err(unanswered)?);
    set.sort_by_key(|other| other != volume);
    Ok(set)
}

/// Returns the backups in the order of `set`.
pub(super) async fn save(
    server: &Data,
    set: &[VolumeId],
    target: &str,
    reason: &Reason,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<Backup>, ErrorBody> {
    let host = patiently(to, super::host_of(server, target)).await?;
    let _turn = patiently(to, server.backups.turns.wait(set)).await;
    for _ in 0..ATTEMPTS {
        let mut saved = Vec::new();
        let is_sound = attempt(server, set, target, reason, &mut saved, to).await;
        let closed = patiently(
            to,
            close(server, target, &saved, matches!(is_sound, Ok(true))),
        )
        .await;
        if matches!(is_sound, Ok(true)) {
            for backup in saved.iter().filter(|backup| !backup.safety) {
                mark(server, backup).await?;
            }
            if host == Some(server.node) {
                note(to, format!("warning: {target} is on {}, the same host as the data: a loss of that host takes both", server.name)).await;
            }
            return Ok(saved);
        }
        is_sound.and(closed)?;
    }
    Err(
        failed(&"replicas started again and again while their data was read")
            .with_hint("try again, or stop the service first"),
    )
}

/// Adds each backup to `saved`. Returns whether they show one moment.
async fn attempt(
    server: &Data,
    set: &[VolumeId],
    target: &str,
    reason: &Reason,
    saved: &mut Vec<Backup>,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<bool, ErrorBody> {
    let lines = lines_here(server, set).await?;
    let paths: Vec<_> = set
        .iter()
        .map(|volume| server.volumes.path(volume))
        .collect();
    let settled = patiently(to, settled(paths.clone())).await?;
    let is_idle = patiently(to, copies::writers(&server.engine, set))
        .await?
        .is_empty();
    let snapshots = match is_idle {
        true => Vec::new(),
        false => commands::take_between(server, set, to).await?,
    };
    let at = Some(
        snapshots
            .first()
            .map_or_else(wall_millis, |first| first.at()),
    );
    let mut snapshots = snapshots.into_iter();
    for (((volume, line), path), settled) in set.iter().zip(&lines).zip(paths).zip(settled) {
        let mut tags = vec![
            format!("{CLUSTER}{}", server.info.cluster),
            format!("{LINEAGE}{line}"),
        ];
        let others = set.iter().filter(|other| *other != volume);
        tags.extend(others.map(|other| format!("{WITH}{}", other.local_name())));
        let why = match reason {
            Reason::Manual => "manual",
            Reason::Safety => SAFETY,
            Reason::Schedule(due) => {
                tags.extend(due.get(volume).map(|due| format!("{DUE}{due}")));
                "schedule"
            }
        };
        tags.push(format!("{WHY}{why}"));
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
    if relay::is_needed(server) {
        let settled = subject.settled;
        let (link, _open) = relay::open(server, target, Request::Save(subject)).await?;
        link.with(move |link| lend(link, &folder, settled, snapshot.is_some()))
            .await?;
        return link.answer().await;
    }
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
    } else if relay::is_needed(server) {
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
pub(super) async fn lines_here(server: &Data, set: &[VolumeId]) -> Result<Vec<Lineage>, ErrorBody> {
    let copies = server
        .engine
        .ask(|engine| engine.volumes())
        .await
        .map_err(unanswered)?;
    let line = |volume: &VolumeId| match copies
        .iter()
        .find(|copy| copy.counts && copy.held.volume == *volume)
    {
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
