//! `dunlin volume move`

use clap::Args;
use dunlin_api::{Exit, Snapshot, SnapshotQuery, Volume, VolumeMove, VolumeMoved, VolumeQuery};
use dunlin_compose::units;
use dunlin_state::model::{Constraint, ServiceKey, Slot, SlotId, VolumeId, VolumeKind};

use crate::commands::backup;
use crate::context::{Context, names};
use crate::failure::Failure;

/// Arguments of `dunlin volume move`.
#[derive(Debug, Args)]
pub struct MoveArgs {
    /// The volume, a service with bind mounts, or a project for all its data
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
    let chosen = chosen(args, &known, context).await?;
    let mut all: Vec<VolumeMoved> = Vec::new();
    let came_along =
        |all: &[VolumeMoved], volume| all.iter().any(|moved| moved.volumes.contains(volume));
    // For a single volume that is already there, the daemon reports that itself.
    let stays = |volume: &VolumeId| {
        chosen.len() > 1 || volume.kind() == VolumeKind::PlainBind || volume.kind().is_host_volume()
    };
    let left = chosen
        .iter()
        .filter(|(volume, is_there)| !(*is_there && stays(volume)));
    let left = Vec::from_iter(left.map(|(volume, _)| volume));
    // A node of an earlier release performs only the first move of each request.
    for (index, volume) in left.iter().copied().enumerate() {
        if came_along(&all, volume) {
            continue;
        }
        let rest = left[index + 1..].iter().map(ToString::to_string);
        let target = VolumeMove {
            node: args.node.clone(),
            limit: args.limit,
            then: rest.reduce(|all, next| format!("{all},{next}")),
        };
        // The request stream must stay open: closing it aborts a single move.
        let (_input, output) = context.client.move_volume(volume, &target).await?;
        let show = |moved: VolumeMoved, context: &mut Context| {
            let shown = if context.json {
                Ok(())
            } else {
                report(&moved, context)
            };
            all.push(moved);
            shown
        };
        backup::each_answer(output, !context.json, context, show).await?;
    }
    if is_bare(&args.volume, context) {
        let left = known.iter().filter(|known| !is_on(known, &args.node));
        let left = left.filter(|known| !came_along(&all, &known.volume));
        super::left_out::anonymous(left, &names::namespace(&args.volume), "moved", context)?;
    }
    if all.is_empty() && !context.json {
        let text = format!("all data of {} is on {}", args.volume, args.node);
        context.out.line(text)?;
    }
    backup::show_json(&all, context)?;
    Ok(match all.iter().all(|moved| moved.is_ready) {
        true => Exit::Ok,
        false => Exit::TimedOut,
    })
}

/// Whether a name has no namespace, so that it may be a project's.
fn is_bare(text: &str, context: &Context) -> bool {
    !text.contains('/') && context.namespace.is_none()
}

fn is_on(volume: &Volume, node: &str) -> bool {
    let mut copies = volume.copies.iter();
    copies.any(|copy| copy.counts && copy.node_name == node)
}

/// The volumes and the files of bind mounts that the name means, each with whether it is on the new node already.
async fn chosen(
    args: &MoveArgs,
    known: &[Volume],
    context: &Context,
) -> Result<Vec<(VolumeId, bool)>, Failure> {
    let names = known.iter().map(|known| known.volume.clone()).collect();
    let named = backup::named(&args.volume, &names, context).await?;
    let is_there = |volume: &VolumeId| {
        known
            .iter()
            .any(|known| known.volume == *volume && is_on(known, &args.node))
    };
    let mut chosen: Vec<_> = named
        .into_iter()
        .map(|v| (v.clone(), is_there(&v)))
        .collect();
    let exact = context.exact_volume(&args.volume)?;
    let project = is_bare(&args.volume, context).then(|| names::namespace(&args.volume));
    let is_known = chosen.iter().all(|(volume, _)| names.contains(volume));
    let is_project = chosen.iter().all(|(volume, _)| {
        project.as_deref() == Some(volume.namespace()) && volume.local_name() != exact.local_name()
    });
    if is_known && !is_project {
        return Ok(chosen);
    }
    let snapshot = context.client.snapshot(&SnapshotQuery::default()).await?;
    let mut meant = files(&snapshot, &args.node, |key| {
        project.as_deref() == Some(key.namespace())
    });
    if meant.is_empty() && !is_known {
        meant = files(&snapshot, &args.node, |key| {
            key.name() == exact.name()
                && (project.is_some() || key.namespace() == exact.namespace())
        });
        if meant
            .iter()
            .any(|(files, _)| files.namespace() != meant[0].0.namespace())
        {
            let text = format!(
                "several projects have a service '{}': name it as PROJECT/SERVICE",
                args.volume
            );
            return Err(Failure::usage(text));
        }
    }
    if !is_known && !meant.is_empty() {
        chosen.clear();
    }
    chosen.extend(meant);
    Ok(chosen)
}

/// The files that these services write to through bind mounts, each with whether it is on the node.
fn files(
    snapshot: &Snapshot,
    node: &str,
    is_meant: impl Fn(&ServiceKey) -> bool,
) -> Vec<(VolumeId, bool)> {
    let node = snapshot.nodes.iter().find(|known| known.name == node);
    let mut found = Vec::new();
    for known in snapshot
        .services
        .iter()
        .filter(|known| is_meant(&known.service))
    {
        let slot = SlotId {
            service: known.service.clone(),
            slot: Slot::Replica(0),
        };
        let mounts = known
            .spec
            .volumes
            .iter()
            .filter(|mount| mount.part_of.is_some());
        for volume in mounts.filter_map(|mount| mount.volume(&slot)) {
            let mut all = snapshot.volumes.iter();
            let is_there = all
                .any(|one| one.volume == volume && node.is_some_and(|node| is_on(one, &node.name)));
            found.push((volume, is_there));
        }
        let mut constraints = known.spec.placement.constraints.iter();
        if constraints.any(Constraint::names_nodes) {
            let is_there = node.is_some_and(|node| {
                known.spec.files_node() == Some(node.id) || known.nodes == [node.id]
            });
            let files = known
                .spec
                .volumes
                .iter()
                .filter_map(|mount| mount.files(&slot));
            found.extend(files.map(|files| (files, is_there)));
        }
    }
    found
}

fn report(moved: &VolumeMoved, context: &mut Context) -> Result<(), Failure> {
    let node = &moved.node_name;
    let volumes = moved
        .volumes
        .iter()
        .filter(|volume| volume.kind() != VolumeKind::PlainBind && !volume.kind().is_host_volume());
    let mut volumes: Vec<String> = volumes.map(ToString::to_string).collect();
    volumes.extend_from_slice(&moved.paths);
    context
        .out
        .line(format!("{} moved to {node}", volumes.join(", ")))?;
    if !moved.paths.is_empty() {
        let text = "the old node keeps its outdated files at the same paths; delete them there to free the space";
        context.out.note(text)?;
    }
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
