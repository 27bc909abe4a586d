//! `dunlin volume promote`

use clap::Args;
use dunlin_api::{Exit, VolumeTarget};

use super::VolumeName;
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin volume promote`.
#[derive(Debug, Args)]
pub struct PromoteArgs {
    /// The volume
    #[command(flatten)]
    pub name: VolumeName,
    /// The node with the copy to use from now on; by default the node with the newest copy
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Proceed even if the node with the data is reachable; its changes since the copy are not used
    #[arg(short, long)]
    pub force: bool,
}

pub(super) async fn run(args: &PromoteArgs, context: &mut Context) -> Result<Exit, Failure> {
    let id = context.volume(&args.name.volume).await?;
    let target = VolumeTarget {
        node: args.node.clone(),
        force: args.force,
        ..VolumeTarget::default()
    };
    let promoted = context.client.promote_volume(&id, &target).await?;
    if context.json {
        context.out.json(&promoted)?;
        return Ok(Exit::Ok);
    }
    let volumes: Vec<String> = promoted.volumes.iter().map(ToString::to_string).collect();
    let (volumes, node) = (volumes.join(", "), &promoted.node_name);
    let text = match promoted.at {
        Some(at) => format!(
            "{volumes}: the copy on {node} is now in use, {} old",
            context.out.age(at)
        ),
        None => format!("{volumes}: the data on {node} is in use again"),
    };
    context.out.line(text)?;
    let text = format!(
        "{} keeps its changes since then; `dunlin volume ls` lists that data when the node returns",
        promoted.lost
    );
    context.out.note(text)?;
    Ok(Exit::Ok)
}
