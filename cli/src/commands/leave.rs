//! `dunlin leave`

use clap::Args;
use dunlin_api::{Exit, LeaveQuery};

use super::show;
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin leave`.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    /// Leave even if this node has volumes, backups or replicas; other nodes take the replicas over after it has gone
    #[arg(short, long)]
    pub force: bool,
}

pub async fn run(args: &LeaveArgs, context: &mut Context) -> Result<Exit, Failure> {
    let status = context.client.node().await?;
    let (name, held) = (&status.node.name, status.node.replicas);
    if held > 0 && !args.force {
        return Err(Failure::Refused {
            message: format!(
                "{name} holds {}, which would stop before others start",
                show::replicas(held as usize)
            ),
            hint: Some(format!("`dunlin drain {name}` first, or use --force")),
        });
    }
    let targets = context.client.backup_targets().await.unwrap_or_default();
    let query = LeaveQuery { force: args.force };
    let answer = context.client.leave(&query).await?;
    for target in targets
        .iter()
        .filter(|target| target.node == Some(status.node.id))
    {
        context.out.note(format!(
            "warning: {name} stores the backups of target {}, which leave with it",
            target.name
        ))?;
    }
    if status.removed {
        context.out.note(format!(
            "warning: an admin has removed {name}, so it can return to that cluster only with an empty data directory"
        ))?;
    }
    if context.json {
        context.out.json(&answer)?;
    } else {
        context.out.line(format!("{name} has left the cluster"))?;
    }
    Ok(Exit::Ok)
}
