//! `dunlin volume promote`

use crate::commands::status::until_up;
use crate::progress::WaitArgs;
use clap::Args;
use dunlin_api::{Exit, Volume, VolumePromoted, VolumeQuery, VolumeTarget};
use dunlin_state::model::{DataOperation, VolumeId};

use super::VolumeName;
use crate::commands::backup;
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin volume promote`.
#[derive(Debug, Args)]
pub struct PromoteArgs {
    /// The volume, or a project for all of its volumes whose node is lost
    #[command(flatten)]
    pub name: VolumeName,
    /// The node with the copy to use from now on; by default the node with the newest copy
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Proceed even if the node with the data is reachable; its changes since the copy are not used
    #[arg(short, long)]
    pub force: bool,
    /// Use the copy with this id from `dunlin volume history`
    #[arg(long, value_name = "ID", conflicts_with = "node")]
    pub at: Option<String>,
    /// Leave the data of the project's other services as it is
    #[arg(long)]
    pub only: bool,
    /// Options for waiting until the project is up.
    #[command(flatten)]
    pub wait: WaitArgs,
}

pub(super) async fn run(args: &PromoteArgs, context: &mut Context) -> Result<Exit, Failure> {
    let known = context.client.volumes(&VolumeQuery::default()).await?;
    let names = known.iter().map(|known| known.volume.clone()).collect();
    let mut volumes = match args.at {
        Some(_) => vec![super::history::volume(&args.name.volume, context).await?],
        None => {
            backup::named(&args.name.volume, DataOperation::Promote, &names, context)
                .await?
                .volumes
        }
    };
    let answers = |volume: &VolumeId| {
        let copies = known.iter().filter(|known| known.volume == *volume);
        copies
            .flat_map(|known| &known.copies)
            .any(|copy| copy.counts && copy.reachable && copy.impediment.is_none())
    };
    // Of a project only the lost volumes are meant. If none is lost, the daemon says so.
    if !args.force && !volumes.iter().all(answers) {
        volumes.retain(|volume| !answers(volume));
    }
    check_copies(&volumes, &known)?;
    super::older::check_one_moment(&volumes, args.node.as_deref(), &known)?;
    let target = VolumeTarget {
        node: args.node.clone(),
        force: args.force,
        copy: args.at.clone(),
        only: args.only,
        ..VolumeTarget::default()
    };
    let mut all: Vec<VolumePromoted> = Vec::new();
    for volume in &volumes {
        if all.iter().any(|promoted| promoted.volumes.contains(volume)) {
            continue;
        }
        let promoted = context.client.promote_volume(volume, &target).await?;
        if !context.json {
            report(&promoted, &known, context)?;
        }
        all.push(promoted);
    }
    backup::show_json(&all, context)?;
    let at = |volume| {
        all.iter()
            .find(|promoted| promoted.volumes.contains(volume))
            .map(|promoted| promoted.at)
    };
    let mixed = all.iter().find_map(|promoted| {
        promoted.volumes.first().zip(
            promoted
                .left_out
                .iter()
                .find(|other| at(other) != Some(promoted.at)),
        )
    });
    if let Some((one, other)) = mixed {
        context.out.note(format!("warning: {one} and {other} belong to one project, and now have the data of different moments"))?;
    }
    let users = known
        .iter()
        .filter(|known| at(&known.volume).is_some())
        .flat_map(|known| known.used_by.clone());
    let left = Vec::from_iter(all.iter().flat_map(|promoted| {
        promoted
            .superseded
            .iter()
            .chain([&promoted.lost])
            .filter(|node| all.iter().all(|one| one.node_name != **node))
    }));
    until_up(&users.collect(), &left, &args.wait, context).await
}

/// A project must not be left with old data in some volumes and none in others.
fn check_copies(volumes: &[VolumeId], known: &[Volume]) -> Result<(), Failure> {
    let lacks_copy = |one: &&Volume| {
        volumes.contains(&one.volume)
            && one.standbys.is_empty()
            && one.copies.iter().all(|copy| !copy.reachable)
    };
    if let Some(Volume { volume, .. }) = known.iter().find(lacks_copy).filter(|_| volumes.len() > 1)
    {
        let message =
            format!("no node that answers has a copy of volume {volume}; nothing was changed");
        let hint = "wait for its node, or restore it from a backup; `dunlin volume promote VOLUME` promotes another volume alone";
        return Err(Failure::Refused {
            message,
            hint: Some(hint.to_owned()),
        });
    }
    Ok(())
}

/// One of the promoted volumes whose lost host had saved it after the copy was made.
fn with_newer_backup<'a>(promoted: &VolumePromoted, known: &'a [Volume]) -> Option<&'a Volume> {
    let copied = promoted.at?;
    known.iter().find(|one| {
        let mut lost = one.copies.iter().filter(|copy| copy.counts);
        promoted.volumes.contains(&one.volume) && lost.any(|copy| copy.backed_up > Some(copied))
    })
}

fn report(
    promoted: &VolumePromoted,
    known: &[Volume],
    context: &mut Context,
) -> Result<(), Failure> {
    let node = &promoted.node_name;
    let text = match promoted.at {
        Some(at) => format!(
            "the copy on {node} is now in use, {} old",
            context.out.age(at)
        ),
        None => format!("the data on {node} is in use again"),
    };
    for volume in &promoted.volumes {
        let volume = Volume::shown_among(volume, known);
        context.out.line(format!("{volume}: {text}"))?;
    }
    if promoted.lost.is_empty() || promoted.lost == *node {
        return Ok(());
    }
    let lost = &promoted.lost;
    let text = match with_newer_backup(promoted, known) {
        Some(volume) => format!(
            "warning: a backup has later writes than this copy; to use it, stop the services and run `dunlin backup restore {}`. The last writes are only on {lost}",
            volume.shown()
        ),
        None => format!("later writes are only on {lost}; `dunlin volume history` lists that data"),
    };
    context.out.note(text)?;
    for node in &promoted.superseded {
        context.out.note(format!(
            "{node} had another part of the project, and keeps its changes too"
        ))?;
    }
    Ok(())
}
