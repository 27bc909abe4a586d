//! `dunlin volume prune`

use clap::Args;
use dunlin_api::{Exit, ServiceQuery, ServiceSummary, Volume, VolumeQuery};
use dunlin_state::model::{VolumeId, VolumeKind};

use super::{RmArgs, remove};
use crate::context::Context;
use crate::failure::Failure;
use crate::prompt;

/// Arguments of `dunlin volume prune`.
#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Also delete named volumes, not only the anonymous ones that images declare
    #[arg(short, long)]
    pub all: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
}

/// Deletes volumes that no service uses, wherever they are.
pub(super) async fn run(args: &PruneArgs, context: &mut Context) -> Result<Exit, Failure> {
    let namespace = context.namespace.clone();
    let volumes = context.client.volumes(&VolumeQuery { namespace }).await?;
    let services = context.client.services(&ServiceQuery::default()).await?;
    let (kept, unused): (Vec<_>, Vec<_>) = volumes
        .iter()
        .filter(|volume| is_unused(volume, args.all))
        .map(|volume| &volume.volume)
        .partition(|volume| !args.all && is_displaced(volume, &services));
    for volume in &kept {
        context.out.note(format!(
            "{volume} stays: another mount has taken its place, and may lack its data; `dunlin volume rm {volume}` deletes it"
        ))?;
    }
    let names: Vec<String> = unused.into_iter().map(in_full).collect();
    if names.is_empty() {
        let more = if args.all {
            ""
        } else {
            "; --all includes named volumes"
        };
        let other = if kept.is_empty() { "" } else { "other " };
        let text = format!("no {other}volume is unused{more}");
        context.out.note(text)?;
        return Ok(Exit::Ok);
    }
    if !args.force {
        for name in &names {
            context.out.note(format!("  {name}"))?;
        }
        let question = "Delete these volumes with their data, on all nodes? [y/N] ";
        let answer = prompt::line(question, "use --force in scripts")?;
        if !matches!(answer.trim(), "y" | "Y" | "yes") {
            context.out.note("nothing was deleted")?;
            return Ok(Exit::Ok);
        }
    }
    let args = RmArgs {
        node: None,
        // The purpose of pruning is to free the space.
        now: true,
        volumes: names,
    };
    remove(&args, context).await
}

/// The volume's name with its namespace, so that it cannot match another volume.
fn in_full(volume: &VolumeId) -> String {
    let text = volume.to_string();
    match text.contains('/') {
        true => text,
        false => format!("{}/{text}", volume.namespace()),
    }
}

/// An anonymous volume outlives its use in a service only if another mount takes its place.
fn is_displaced(unused: &VolumeId, services: &[ServiceSummary]) -> bool {
    unused.replica().is_some_and(|(owner, _)| {
        let mut keys = services.iter().map(|known| &known.service);
        keys.any(|key| (key.namespace(), key.name()) == (unused.namespace(), owner))
    })
}

/// The files of bind mounts belong to their hosts and are never pruned.
fn is_unused(volume: &Volume, with_named: bool) -> bool {
    volume.used_by.is_empty()
        && volume.volume.kind() != VolumeKind::PlainBind
        && (with_named || volume.volume.kind() == VolumeKind::Anonymous)
}
