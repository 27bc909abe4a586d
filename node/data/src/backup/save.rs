//! Saves the volumes of a set as they were at one moment.

use std::collections::BTreeMap;
use std::path::PathBuf;

use dunlin_api::{Backup, ErrorBody};
use dunlin_backup::Subject;
use dunlin_base::clock::wall_millis;
use dunlin_core::data::backups::saved_with;
use dunlin_runtime::archive::sync;
use dunlin_runtime::times_are_reliable;
use dunlin_state::model::{Lineage, VolumeId};
use tokio::io::AsyncWrite;
use tokio::task::spawn_blocking;

use super::catalog::{CLUSTER, DUE, LINEAGE, SAFETY, WHY, WITH, shown};
use super::{commands, mark, note, patiently};
use crate::targets::Target;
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
    let target = server.backups.target(target)?;
    let _turn = patiently(to, server.backups.turns.wait(set)).await;
    for _ in 0..ATTEMPTS {
        let mut saved = Vec::new();
        let is_sound = attempt(server, set, &target, reason, &mut saved, to).await;
        if matches!(is_sound, Ok(true)) {
            for backup in saved.iter().filter(|backup| !backup.safety) {
                mark(server, backup).await?;
            }
            if target.host(server.node).await == Some(server.node) {
                note(to, format!("warning: {} is on {}, the same host as the data: a loss of that host takes both", target.name, server.name)).await;
            }
            return Ok(saved);
        }
        let mut forgotten = Ok(());
        if !saved.is_empty() {
            let work = server.backups.with(&target, move |open| {
                saved.iter().try_for_each(|part| open.forget(&part.full_id))
            });
            forgotten = patiently(to, work).await;
        }
        is_sound.and(forgotten)?;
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
    target: &Target,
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
        let work = server.backups.with(target, move |open| match &snapshot {
            Some(snapshot) => open.save_copy(snapshot.directory(), &subject),
            None => open.save(&path, &subject),
        });
        saved.extend(shown(&patiently(to, work).await?, &target.name));
    }
    let is_same = lines_here(server, set).await? == lines;
    // Data that was read in place may have been changed by a replica that started in the meantime.
    Ok(is_same
        && (!is_idle
            || patiently(to, copies::writers(&server.engine, set))
                .await?
                .is_empty()))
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
