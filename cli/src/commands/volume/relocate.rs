//! `dunlin volume move`

use clap::Args;
use dunlin_api::{Exit, Snapshot, SnapshotQuery, Volume, VolumeMove, VolumeMoved, VolumeQuery};
use dunlin_compose::units;
use dunlin_deploy::coverage::plain_binds;
use dunlin_state::model::{DataOperation, VolumeId, VolumeKind};

use crate::commands::backup;
use crate::context::Context;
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
    // For a single volume that is already there, the daemon reports that itself.
    let stays = |volume: &VolumeId| {
        chosen.len() > 1 || volume.kind() == VolumeKind::PlainBind || volume.kind().is_host_volume()
    };
    let left = chosen
        .iter()
        .filter(|(volume, is_there)| !(*is_there && stays(volume)));
    let left = Vec::from_iter(left.map(|(volume, _)| volume));
    if let [volume, rest @ ..] = &left[..] {
        let rest = rest.iter().map(ToString::to_string);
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
    let mut meant = backup::named(&args.volume, DataOperation::Move, &names, context)
        .await?
        .volumes;
    let snapshot = context.client.snapshot(&SnapshotQuery::default()).await?;
    if let [unknown] = &meant[..]
        && unknown.kind() != VolumeKind::PlainBind
        && !names.contains(unknown)
        && let Some(own) = of_service(args, &snapshot, context)?
    {
        meant = own;
    }
    let node = snapshot
        .nodes
        .iter()
        .find(|node| node.name == args.node)
        .map(|node| node.id);
    let is_there = |volume: &VolumeId| {
        let mut owners = snapshot
            .services
            .iter()
            .filter(|one| plain_binds(one).contains(volume));
        known
            .iter()
            .any(|one| one.volume == *volume && is_on(one, &args.node))
            || node.is_some_and(|node| {
                owners.any(|one| one.spec.files_node() == Some(node) || one.nodes == [node])
            })
    };
    Ok(meant
        .iter()
        .map(|volume| (volume.clone(), is_there(volume)))
        .collect())
}

/// The folders and files of the service that the name means.
fn of_service(
    args: &MoveArgs,
    snapshot: &Snapshot,
    context: &Context,
) -> Result<Option<Vec<VolumeId>>, Failure> {
    let (exact, is_bare) = (
        context.exact_volume(&args.volume)?,
        is_bare(&args.volume, context),
    );
    let services = snapshot.services.iter().filter(|one| {
        one.service.name() == exact.name()
            && (is_bare || one.service.namespace() == exact.namespace())
    });
    let mounted = services.map(|one| {
        let volumes = one
            .spec
            .host_volumes()
            .filter_map(|whole| VolumeId::new(one.service.namespace(), &whole.name, None).ok());
        Vec::from_iter(volumes.chain(plain_binds(one)))
    });
    let mut mounted = mounted.filter(|own| !own.is_empty());
    match (mounted.next(), mounted.next()) {
        (first, None) => Ok(first),
        (_, Some(_)) => Err(Failure::usage(format!(
            "several projects have a service '{}': name it as PROJECT/SERVICE",
            args.volume
        ))),
    }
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
