//! `dunlin remove`

use clap::Args;
use dunlin_api::{Exit, RemoveQuery};

use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The node: its name, its id, or a unique prefix of the id
    pub node: String,
    /// Allow removing the node you are connected to, one known by its whole id only, one whose data would fail over, or a user
    #[arg(short, long)]
    pub force: bool,
    /// The reason, recorded for `dunlin audit`
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

/// Removes a node's key from the cluster permanently.
pub async fn run(args: &RemoveArgs, context: &mut Context) -> Result<Exit, Failure> {
    let query = RemoveQuery {
        force: args.force,
        reason: args.reason.clone(),
    };
    let answer = context.client.remove_node(&args.node, &query).await?;
    if context.json {
        context.out.json(&answer)?;
    } else if answer.was_user {
        context.out.line(format!(
            "The user {} is removed, with all logins",
            args.node
        ))?;
    } else if answer.changed {
        context.out.line(format!(
            "{} is removed: its connections are closed, its changes are refused, and the cluster's keys are replaced",
            args.node
        ))?;
        for target in context.client.backup_targets().await.unwrap_or_default() {
            if let Some(fault) = target.fault {
                context.out.note(format!(
                    "warning: backup target {} cannot be used: {fault}",
                    target.name
                ))?;
            }
        }
        if answer.had_authority {
            context.out.line(format!(
                "{} had the key of the certificate authority that devices trust for this cluster: the cluster makes a new one.\n\
                 Print it with `dunlin routes --authority`, have browsers and devices trust it, and delete the old one there: \
                 with its key, that host could pose as others.",
                args.node
            ))?;
        }
    } else {
        context
            .out
            .line(format!("{} was already removed", args.node))?;
    }
    Ok(Exit::Ok)
}
