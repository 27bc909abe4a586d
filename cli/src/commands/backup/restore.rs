//! `dunlin backup restore`

use std::collections::BTreeSet;

use clap::Args;
use dunlin_api::{Exit, RestoreOrder, RestoredVolume, VolumeQuery};
use dunlin_api::{ReplicaQuery, Volume, WithSet};
use dunlin_state::model::{DataOperation, Phase, ServiceKey, VolumeId};

use super::{each_answer, moment, saved, show_set};
use crate::context::Context;
use crate::context::names::is_of_file;
use crate::failure::Failure;
use crate::output::{counted, size, timestamp};

const INTERRUPTED: &str = "Not waiting any longer; a restore that has begun goes on. See `dunlin status` before you repeat \
                           it: each restore needs a `dunlin rollback` of its own to be undone.";

/// Arguments of `dunlin backup restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The volume, or a project for all of its volumes
    #[arg(value_name = "VOLUME")]
    pub volume: String,
    /// The backup with this ID, or the newest one as of this time: an age such as 2h, or a timestamp such as
    /// 2026-12-22T15:00:00Z [default: the newest backup]
    #[arg(long, value_name = "TIME|ID")]
    pub at: Option<String>,
    /// The node to restore to; by default the node that has the volume if it is reachable, else one that can run its services
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Only this file or folder of the volume
    #[arg(long, value_name = "PATH")]
    pub path: Option<String>,
    /// Restore into a new volume and keep the existing one
    #[arg(long = "as", value_name = "NEW")]
    pub new: Option<String>,
    /// The backup target; all are searched by default
    #[arg(long, value_name = "TARGET")]
    pub from: Option<String>,
    /// Only this volume, without those that were saved with it
    #[arg(long)]
    pub only: bool,
}

pub(super) async fn run(args: &RestoreArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (id, at) = moment(args.at.as_deref(), context)?;
    let volumes = saved(&args.volume, DataOperation::Restore, id.as_deref(), context).await?;
    let is_whole = args.path.is_none() && args.new.is_none();
    let copy = copy_instead(args, context).await?;
    if (args.only || !is_whole) && volumes.len() > 1 {
        let names = Vec::from_iter(volumes.iter().map(|(volume, _)| volume.to_string())).join(", ");
        return Err(Failure::Usage {
            message: format!("name one of the volumes of {}: {names}", args.volume),
            hint: copy,
        });
    }
    copy.into_iter()
        .try_for_each(|hint| context.out.note(hint))?;
    if volumes.len() > 1 {
        check_stopped(&volumes, context).await?;
    }
    let before = context.client.volumes(&VolumeQuery::default()).await?;
    let mut all = Vec::<RestoredVolume>::new();
    if let [(volume, id), rest @ ..] = &volumes[..] {
        let to = match &args.new {
            Some(name) => Some(new_volume(volume, name, context).await?.to_string()),
            None => None,
        };
        let rest = rest.iter().map(|(volume, id)| match id {
            Some(id) => format!("{volume}={id}"),
            None => volume.to_string(),
        });
        let order = RestoreOrder {
            then: rest.reduce(|all, next| format!("{all},{next}")),
            target: args.from.clone(),
            id: id.clone(),
            at,
            node: args.node.clone(),
            path: args.path.clone(),
            to,
            set: is_whole && !args.only,
            ..RestoreOrder::default()
        };
        let (_input, output) = context.client.restore(volume, &order).await?;
        let show = |WithSet { named, others }, context: &mut Context| {
            let restored: Vec<RestoredVolume> = [vec![named], others].concat();
            let shown = if context.json {
                Ok(())
            } else {
                report_set(&restored, args, &before, context)
                    .and_then(|()| report_undo(&restored, &all, &before, context))
            };
            all.extend(restored);
            shown
        };
        let ended = tokio::select! {
            ended = each_answer(output, true, context, show) => Some(ended?),
            _ = tokio::signal::ctrl_c() => None,
        };
        if ended.is_none() {
            context.out.note(INTERRUPTED)?;
            return Ok(Exit::Interrupted);
        }
    }
    if is_whole && !context.json {
        warn_of_mixed_moments(&all, context).await?;
    }
    show_set(all, volumes.len(), context)?;
    Ok(Exit::Ok)
}

/// The hint for a user who has named two projects, although `--as` names a volume.
async fn copy_instead(args: &RestoreArgs, context: &Context) -> Result<Option<String>, Failure> {
    let Some(new) = &args.new else {
        return Ok(None);
    };
    let projects = context.client.projects().await?.projects;
    let is_project = |name: &str| projects.iter().any(|one| one.project.to_string() == name);
    let from = &args.volume;
    Ok((is_project(from) && is_project(new)).then(|| {
        format!("--as names a new volume; `dunlin volume copy {from} {new}` gives the project {new} the present data of {from}")
    }))
}

fn report_set(
    restored: &[RestoredVolume],
    args: &RestoreArgs,
    before: &[Volume],
    context: &mut Context,
) -> Result<(), Failure> {
    for one in restored {
        report(one, args.path.as_deref(), before, context)?;
        report_standby(one, before, context)?;
        let is_used = |known: &Volume| known.volume == one.volume && !known.used_by.is_empty();
        if one.volume.kind().is_host_volume() && !before.iter().any(is_used) {
            context.out.note(format!(
                "warning: no service mounts {}; `dunlin volume export` and `dunlin volume import --force` bring its data into another volume",
                one.volume
            ))?;
        }
    }
    Ok(())
}

/// One rollback undoes all volumes that were restored to one moment; a second would go a step further.
fn report_undo(
    restored: &[RestoredVolume],
    earlier: &[RestoredVolume],
    known: &[Volume],
    context: &mut Context,
) -> Result<(), Failure> {
    let kept = || restored.iter().filter(|one| one.kept);
    let earlier = || earlier.iter().filter(|one| one.kept);
    let mut moments = BTreeSet::from_iter(earlier().map(|one| one.backup.at));
    for RestoredVolume { volume, .. } in kept().filter(|one| moments.insert(one.backup.at)) {
        let volume = Volume::shown_among(volume, known);
        context.out.note(format!(
            "the previous data is kept for a day: `dunlin rollback {volume}` undoes this restore"
        ))?;
    }
    let is_of_host = |one: &RestoredVolume| one.volume.kind().is_host_volume();
    if kept().any(is_of_host) && !earlier().any(is_of_host) {
        context.out.note("the previous folders and files stay beside the new ones as PATH.before-TIME, or in .dunlin-replaced within a mount point or subvolume, until you delete them")?;
    }
    Ok(())
}

/// The volume that `--as` means. It belongs to the same project unless its name says otherwise.
async fn new_volume(saved: &VolumeId, name: &str, context: &Context) -> Result<VolumeId, Failure> {
    let (project, name) = name.split_once('/').unwrap_or((saved.namespace(), name));
    let named = context.volume(&format!("{project}/{name}")).await?;
    // `blog/db` as `staging/db` is the volume that the same file gets in the project `staging`.
    let is_of_same_file = named.namespace() != saved.namespace()
        && named.namespace() != ServiceKey::DEFAULT_NAMESPACE
        && named.local_name() == name
        && is_of_file(saved, name);
    match is_of_same_file {
        true => context.exact_volume(&format!("{project}/{project}_{name}")),
        false => Ok(named),
    }
}

/// The node refuses each volume that is in use, but by then others of the project would be restored.
async fn check_stopped(
    volumes: &[(VolumeId, Option<String>)],
    context: &Context,
) -> Result<(), Failure> {
    let mut known = context.client.volumes(&VolumeQuery::default()).await?;
    known.retain(|known| volumes.iter().any(|(volume, _)| *volume == known.volume));
    let replicas = context
        .client
        .replicas(&ReplicaQuery::default())
        .await?
        .replicas;
    let mut used = replicas
        .iter()
        .filter(|replica| replica.phase == Phase::Running)
        .filter_map(|replica| {
            let is_there = |known: &&Volume| {
                known.used_by.contains(&replica.service)
                    && known
                        .copies
                        .iter()
                        .any(|copy| copy.node == replica.node && copy.reachable)
            };
            Some((&replica.service, &known.iter().find(is_there)?.volume))
        });
    let users = BTreeSet::from_iter(used.clone().map(|(service, _)| service.to_string()));
    let users = Vec::from_iter(users).join(" ");
    used.next().map_or(Ok(()), |(service, volume)| {
        Err(Failure::Refused {
            message: format!("{service} runs with volume {volume}; nothing was restored"),
            hint: Some(format!(
                "`dunlin stop {users}`, restore, and `dunlin start {users}`"
            )),
        })
    })
}

/// Names the volumes that share a service or project with a restored one, but have the data of another moment.
async fn warn_of_mixed_moments(
    all: &[RestoredVolume],
    context: &mut Context,
) -> Result<(), Failure> {
    let mut known = context.client.volumes(&VolumeQuery::default()).await?;
    known.retain(|known| known.volume.replica().is_none());
    let moment = |volume| {
        all.iter()
            .find(|restored| restored.volume == volume)
            .map(|restored| restored.backup.at)
    };
    let known = Vec::from_iter(
        known
            .iter()
            .map(|known| (known, moment(known.volume.clone()))),
    );
    for (one, at) in &known {
        let other = known.iter().find(|(other, then)| {
            let is_pair = |one: &Volume, other: &Volume| {
                all.iter().any(|restored| {
                    restored.volume == one.volume && restored.backup.project.contains(&other.volume)
                })
            };
            then > at
                && (other.used_by.iter().any(|user| one.used_by.contains(user))
                    || is_pair(one, other)
                    || is_pair(other, one)
                    || at.is_some())
        });
        if let Some((other, _)) = other {
            context.note_of_data(format!(
                "warning: {} and {} belong together, and now have the data of different moments",
                other.volume, one.volume
            )).await?;
        }
    }
    Ok(())
}

/// Names the standby copy that has the last writes of a lost node, if the restored backup lacks them.
fn report_standby(
    restored: &RestoredVolume,
    before: &[Volume],
    context: &mut Context,
) -> Result<(), Failure> {
    let volume = &restored.volume;
    let is_lost = |known: &&Volume| {
        known.volume == *volume
            && known
                .copies
                .iter()
                .any(|copy| copy.counts && !copy.reachable)
    };
    let mut standbys = before
        .iter()
        .filter(is_lost)
        .flat_map(|known| &known.standbys);
    if let Some(newer) = standbys.find(|copy| copy.reachable && copy.at > restored.backup.at) {
        context.out.note(format!(
            "its standby copy on {} is newer, and is kept for a day: `dunlin rollback {}` brings it back",
            newer.node_name, Volume::shown_among(volume, before)
        ))?;
    }
    Ok(())
}

fn report(
    restored: &RestoredVolume,
    path: Option<&str>,
    known: &[Volume],
    context: &mut Context,
) -> Result<(), Failure> {
    let RestoredVolume {
        volume,
        node_name,
        backup,
        files,
        bytes,
        before,
        ..
    } = restored;
    let volume = Volume::shown_among(volume, known);
    let (time, bytes) = (timestamp(backup.at), size(*bytes));
    let files = counted(*files, "file");
    let part = path.map(|path| format!("{path} of ")).unwrap_or_default();
    let text = format!(
        "{part}{volume} on {node_name} is restored to its state at {time}: {files}, {bytes}"
    );
    context.out.line(text)?;
    if let Some(before) = before {
        let text = format!(
            "the previous data is saved as backup {} in {}",
            before.id, before.target
        );
        context.out.note(text)?;
    }

    Ok(())
}
