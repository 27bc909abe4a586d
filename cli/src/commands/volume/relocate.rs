//! `dunlin volume move`

use clap::Args;
use dunlin_api::client::ExecReply;
use dunlin_api::{Exit, VolumeMove, VolumeMoved, VolumeQuery};
use dunlin_compose::units;
use dunlin_state::model::VolumeId;

use crate::commands::backup;
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin volume move`.
#[derive(Debug, Args)]
pub struct MoveArgs {
    /// The volume, or a project for all volumes that its services use
    #[arg(value_name = "VOLUME")]
    pub volume: String,
    /// The destination node
    #[arg(long, value_name = "NODE")]
    pub node: String,
    /// Limit the bytes per second while the services run, such as 20mb
    #[arg(long, value_name = "SIZE", value_parser = units::bytes)]
    pub limit: Option<u64>,
}

pub(super) async fn run(args: &MoveArgs, context: &mut Context) -> Result<Exit, Failure> {
    let known = context.client.volumes(&VolumeQuery::default()).await?;
    let names = known.iter().map(|known| known.volume.clone()).collect();
    let volumes = backup::named(&args.volume, &names, context).await?;
    let is_partial = super::left_out::report(&args.volume, "moved", context).await?;
    let is_there = |volume: &VolumeId| {
        let copies = known.iter().filter(|known| known.volume == *volume);
        let mut copies = copies.flat_map(|known| &known.copies);
        copies.any(|copy| copy.counts && copy.node_name == args.node)
    };
    let mut all: Vec<VolumeMoved> = Vec::new();
    for volume in &volumes {
        let came_along = all.iter().any(|moved| moved.volumes.contains(volume));
        // For a single volume that is already there, the daemon reports that itself.
        if came_along || volumes.len() > 1 && is_there(volume) {
            continue;
        }
        let moved = relocate(volume, args, context).await?;
        if !context.json {
            report(&moved, context)?;
        }
        all.push(moved);
    }
    if all.is_empty() && !context.json && !is_partial {
        let text = format!("all data of {} is on {}", args.volume, args.node);
        context.out.line(text)?;
    }
    backup::show_json(&all, context)?;
    Ok(match all.iter().all(|moved| moved.is_ready) {
        true if is_partial => Exit::Failed,
        true => Exit::Ok,
        false => Exit::TimedOut,
    })
}

async fn relocate(
    volume: &VolumeId,
    args: &MoveArgs,
    context: &mut Context,
) -> Result<VolumeMoved, Failure> {
    let target = VolumeMove {
        node: args.node.clone(),
        limit: args.limit,
    };
    // The request stream must stay open: closing it aborts the move.
    let (_input, mut output) = context.client.move_volume(volume, &target).await?;
    let mut moved = Vec::new();
    loop {
        match output.reply().await? {
            ExecReply::Output(bytes) => moved.extend_from_slice(&bytes),
            ExecReply::Error(note) if !context.json => {
                let note = String::from_utf8_lossy(&note);
                context.out.note(note.trim_end())?;
            }
            ExecReply::Error(_) | ExecReply::Alive => {}
            ExecReply::Exit(_) => break,
        }
    }
    serde_json::from_slice(&moved).map_err(|source| Failure::System {
        message: "the node's answer cannot be read".to_owned(),
        source: source.into(),
    })
}

fn report(moved: &VolumeMoved, context: &mut Context) -> Result<(), Failure> {
    let node = &moved.node_name;
    let volumes: Vec<String> = moved.volumes.iter().map(ToString::to_string).collect();
    context
        .out
        .line(format!("{} moved to {node}", volumes.join(", ")))?;
    let names = moved
        .services
        .iter()
        .map(|service| context.display(service));
    let names = names.collect::<Vec<_>>().join(", ");
    match (names.is_empty(), moved.is_ready) {
        (true, _) => {}
        (false, true) => {
            let seconds = f64::from(u32::try_from(moved.paused_ms).unwrap_or(u32::MAX)) / 1_000.0;
            let verb = if moved.services.len() == 1 {
                "runs"
            } else {
                "run"
            };
            let text = format!("{names} {verb} on {node}; the pause was {seconds:.1} s");
            context.out.line(text)?;
        }
        (false, false) => {
            let text = format!("{names} is not ready on {node} yet: `dunlin ps` says why");
            context.out.note(text)?;
        }
    }
    Ok(())
}
