//! Backs a project up before an update, and finds and restores that backup for a rollback.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{
    Backup, ErrorBody, ErrorCode, RestoreOrder, RestoredVolume, VolumeTarget, WithSet,
};
use dunlin_base::handle::Safeguard;
use dunlin_base::streams::frames::Frames;
use dunlin_base::streams::{BackupReason, BackupRequest, Destination, Restore, StreamRequest};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::data::backups::volumes_of;
use dunlin_core::data::defaults::{self, Shelter, Unsheltered};
use dunlin_core::data::history;
use dunlin_core::engine::Engine;
use dunlin_state::model::{ProjectKey, VolumeId};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::{bad, destination, split};
use crate::Data;
use crate::backup::Listing;
use crate::operations::volumes::source;

const LONGEST: Duration = Duration::from_secs(24 * 3_600);

fn short(revision: &str) -> String {
    format!("{revision:.12}")
}

impl Safeguard for Data {
    fn back_up<'a>(
        &'a self,
        project: &'a ProjectKey,
        author: String,
    ) -> BoxFuture<'a, Result<(), ErrorBody>> {
        Box::pin(async move {
            // The project's file has asked for the backup, so its deployer needs no right to the data.
            save(self, project, None, &Caller::local(author)).await.map_err(|Failure(body)| {
let text = format!("{project} is not updated, because the backup before the update has failed: {}", body.message);
ErrorBody::new(ErrorCode::Refused, text).with_hint("remove the cause, or 'backup_before_update' from the file") })
        })
    }

    fn try_to_back_up<'a>(
        &'a self,
        project: &'a ProjectKey,
        author: String,
    ) -> BoxFuture<'a, String> {
        Box::pin(async move {
            let saved = save_by_default(self, project, &Caller::local(author)).await;
            saved.unwrap_or_else(|Failure(body)| {
                let text = format!("{project} is updated without a backup: {}", body.message);
                // Nobody reads the answer to an automatic update.
                self.events.note(self.node, true, text.clone());
                format!("warning: {text}")
            })
        })
    }
}

/// Saves as much of a project as the defaults cover. Returns what the user should know.
async fn save_by_default(context: &Data, project: &ProjectKey, caller: &Caller) -> Answer<String> {
    let asked = project.clone();
    let found = context.engine.ask(move |engine| {
        let volumes = volumes_of(engine, &asked).into_iter();
        let each = volumes.map(|volume| (defaults::shelter(engine, &volume), volume));
        each.collect::<Vec<_>>()
    });
    let mut shelter = None;
    let mut covered = BTreeSet::new();
    let mut left_out = Vec::new();
    for (found, volume) in found.await? {
        match found {
            Ok(place) => {
                shelter.get_or_insert(place);
                covered.insert(volume);
            }
            Err(Unsheltered::Disposable) => {}
            Err(why) => left_out.push((volume, why)),
        }
    }
    let target = match shelter {
        Some(Shelter::Target(name)) => name,
        Some(Shelter::Host(host)) => super::targets::add_automatic(context, host).await?,
        None => {
            return Err(bad(left_out
                .pop()
                .map_or(Unsheltered::NoTarget, |(_, why)| why)));
        }
    };
    save(
        context,
        project,
        Some(Part {
            covered,
            target: &target,
        }),
        caller,
    )
    .await?;
    let back = format!("`dunlin rollback {} --data`", project.namespace);
    Ok(match left_out.first() {
        None => format!("{project} is saved to {target} first; {back} brings that data back"),
        Some((volume, why)) => {
            format!("warning: {project} is saved to {target} first, but not {volume}: {why}")
        }
    })
}

/// Some volumes of a project, and where they go.
struct Part<'a> {
    covered: BTreeSet<VolumeId>,
    target: &'a str,
}

async fn perform(
    context: &Data,
    caller: &Caller,
    to: &Destination,
    request: BackupRequest,
) -> Answer<Vec<u8>> {
    let mut frames = Frames::new(
        context
            .streams
            .open_for(caller, to, StreamRequest::Backup(request))
            .await?,
    );
    frames.output(to, LONGEST).await
}

async fn save(
    context: &Data,
    project: &ProjectKey,
    part: Option<Part<'_>>,
    caller: &Caller,
) -> Answer<()> {
    let asked = project.clone();
    let (only, named) = part.map(|part| (part.covered, part.target)).unzip();
    let found = context.engine.ask(move |engine| {
        let own =
            engine.desired().services.iter().filter(|(key, service)| {
                service.jobs.run.is_none() && asked.has(key, &service.spec)
            });
        let revisions = Vec::from_iter(own.map(|(_, service)| short(&service.revision)));
        let volumes = only.unwrap_or_else(|| volumes_of(engine, &asked));
        let located = volumes.into_iter().map(|volume| {
            let to = source(engine, &volume, &VolumeTarget::default())?;
            Ok((volume, to))
        });
        located
            .collect::<Answer<Vec<_>>>()
            .map(|located| (located, revisions))
    });
    let ((located, revisions), mut saved) = (found.await??, BTreeSet::new());
    let all = Vec::from_iter(located.iter().map(|(volume, _)| volume.clone()));
    for (volume, to) in located {
        if saved.contains(&volume) {
            continue;
        }
        let request = BackupRequest::Save {
            volume,
            target: match named {
                Some(name) => name.to_owned(),
                None => context.backups.target_of(&all).await?,
            },
            whole: named.is_none(),
            reason: BackupReason::Update(revisions.clone()),
        };
        let set: WithSet<Backup> =
            serde_json::from_slice(&perform(context, caller, &to, request).await?).map_err(bad)?;
        saved.extend(set.others.into_iter().map(|backup| backup.volume));
    }
    Ok(())
}

fn had(backup: &Backup, revisions: &[String]) -> bool {
    revisions
        .iter()
        .all(|revision| backup.before_update.contains(&short(revision)))
}

/// The newest backup of each volume from the time when the project had the `earlier` revisions, and not all `present` ones.
pub async fn before_update(
    context: &Data,
    project: &ProjectKey,
    [earlier, present]: [&[String]; 2],
) -> Answer<Vec<Backup>> {
    let fits = |backup: &Backup| had(backup, earlier) && !had(backup, present);
    let (found, _) = newest(context, project, fits).await?;
    if found.is_empty() {
        let text = format!(
            "{project} has no backup from before its last update that fits the version to which it would return; nothing was changed"
        );
        return Err(Failure(ErrorBody::new(ErrorCode::NoSuchItem, text).with_hint("'x-dunlin: {backup_before_update: true}' in its file makes such backups, and 'keep' removes them; `dunlin backup ls` lists the others")));
    }
    Ok(found)
}

/// The backups from before an update whose services are rolled back already. The project then had the `present` revisions,
/// and no more than its `services`. Empty if there are none, or they were restored since.
pub async fn before_undone_update(
    context: &Data,
    project: &ProjectKey,
    (present, services): (&[String], usize),
    is_interrupted: bool,
) -> Answer<Vec<Backup>> {
    let fits = |backup: &Backup| had(backup, present) && backup.before_update.len() <= services;
    let (found, earlier) = newest(context, project, fits).await?;
    let left = context.engine.ask(move |engine| {
        let is_restored = found.iter().all(|backup| descends_from(engine, backup));
        if is_restored && !is_interrupted {
            Vec::new()
        } else {
            found
        }
    });
    let left: Vec<Backup> = left.await?;
    // Without a restore between two undone updates, the later backup has what the first update wrote.
    let is_continued = |old: &&Backup| {
        left.iter()
            .any(|new| new.volume == old.volume && new.lineage.line == old.lineage.line)
    };
    match earlier
        .iter()
        .find(is_continued)
        .filter(|_| !is_interrupted)
    {
        None => Ok(left),
        Some(old) => Err(Failure::new(
            ErrorCode::Refused,
            format!(
                "several updates of {project} were undone, so its newest backup may have what an earlier one wrote; stop the project, and choose with `dunlin backup restore {project} --at ID`: {:.8} is from before an earlier update",
                old.id
            ),
        )),
    }
}

/// The backups of the project's volumes from before the last update for which one fits, and the earlier ones of the
/// same version.
async fn newest(
    context: &Data,
    project: &ProjectKey,
    fits: impl Fn(&Backup) -> bool,
) -> Answer<(Vec<Backup>, Vec<Backup>)> {
    let (listing, asked) = (Listing::read(context, None).await?, project.clone());
    let mut volumes = context
        .engine
        .ask(move |engine| volumes_of(engine, &asked))
        .await?;
    let all: Vec<VolumeId> = volumes.iter().cloned().collect();
    if let Some(fault) = listing.fault_for(context, &all).await? {
        return Err(Failure::new(
            ErrorCode::Refused,
            format!("a target that cannot be read may have the backup: {fault}"),
        ));
    }
    let mut found = listing.backups;
    found.retain(|backup| {
        volumes.contains(&backup.volume)
            && !backup.before_update.is_empty()
            && !backup.incomplete
            && !backup.foreign
            && fits(backup)
    });
    found.reverse();
    let revisions = found
        .first()
        .map(|newest| newest.before_update.clone())
        .unwrap_or_default();
    found.retain(|backup| backup.before_update == revisions);
    let (newest, earlier) = found
        .into_iter()
        .partition(|backup| volumes.remove(&backup.volume));
    Ok((newest, earlier))
}

/// Fails if a node could not put one of these backups at its path. Services may still be running.
pub async fn check_restores(context: &Data, caller: &Caller, backups: &[Backup]) -> Answer<()> {
    for backup in backups {
        let volume = backup.volume.clone();
        let home = context.engine.ask(move |engine| {
            engine
                .volumes()
                .into_iter()
                .find(|copy| copy.counts && copy.held.volume == volume)
        });
        let node = home.await?.map_or(context.node, |copy| copy.node);
        crate::paths::check_restore(context, caller, node, backup).await?;
    }
    Ok(())
}

/// Restores the first set of backups, whose services are stopped, and takes it off the list.
pub async fn restore_first(context: &Data, caller: &Caller, left: &mut Vec<Backup>) -> Answer<()> {
    let Some(first) = left.first() else {
        return Ok(());
    };
    let (set, rest): (Vec<_>, _) = left
        .iter()
        .cloned()
        .partition(|other| other == first || first.with.contains(&other.volume));
    let (volume, (backup, with)) = (first.volume.clone(), split(set));
    let to = context
        .engine
        .ask(move |engine| destination(engine, &volume, &RestoreOrder::default()))
        .await??;
    let restore = Restore {
        volume: backup.volume.clone(),
        backup,
        path: None,
        with,
    };
    restore_on(context, caller, &to, restore).await?;
    *left = rest;
    Ok(())
}

pub(crate) async fn restore_on(
    context: &Data,
    caller: &Caller,
    to: &Destination,
    restore: Restore,
) -> Answer<Vec<RestoredVolume>> {
    let request = BackupRequest::Restore(Box::new(restore));
    let answer = perform(context, caller, to, request).await?;
    let WithSet { named, others } = serde_json::from_slice(&answer).map_err(bad)?;
    Ok([vec![named], others].concat())
}

/// The lineage of each volume before an operation. It tells the next daemon which volumes are done: a second restore
/// would keep the restored data as the previous one.
#[derive(Default, Serialize, Deserialize)]
pub struct Lines(BTreeMap<VolumeId, u32>);

impl Lines {
    pub async fn of(context: &Data, volumes: Vec<VolumeId>) -> Answer<Self> {
        let lines = move |engine: &Engine| {
            let known = volumes
                .into_iter()
                .filter_map(|volume| Some((history::active(engine, &volume)?.line, volume)));
            Self(known.map(|(line, volume)| (volume, line)).collect())
        };
        Ok(context.engine.ask(lines).await?)
    }

    pub fn has_restored(&self, engine: &Engine, backup: &Backup) -> bool {
        self.has_changed(engine, &backup.volume) && descends_from(engine, backup)
    }

    /// Whether a restore, an import or a promotion has replaced the volume's data since.
    pub(crate) fn has_changed(&self, engine: &Engine, volume: &VolumeId) -> bool {
        history::active(engine, volume).map(|active| active.line) != self.line(volume)
    }

    pub(crate) fn line(&self, volume: &VolumeId) -> Option<u32> {
        self.0.get(volume).copied()
    }
}

fn descends_from(engine: &Engine, backup: &Backup) -> bool {
    let line = history::active(engine, &backup.volume);
    let mut forks = line.iter().flat_map(|line| &line.ancestors);
    forks.any(|fork| (fork.line, fork.at) == (backup.lineage.line, Some(backup.at)))
}
