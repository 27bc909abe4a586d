//! `dunlin node rm`, and its other spelling `dunlin remove`

use clap::Args;
use dunlin_api::{Exit, RemoveQuery, ServiceQuery};

use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin node rm`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The node: its name, its id, or a unique prefix of the id
    pub node: String,
    /// Allow removing the node you are connected to, one known by its whole id only, one whose data would be lost, or a user
    #[arg(short, long)]
    pub force: bool,
    /// The reason, recorded for `dunlin audit`
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

/// `remove` is easily typed for `rm`, and a removed node cannot return. So a name that `rm` or `down` would accept is
/// refused, even with `--force`, which users of Docker add by habit.
pub async fn unless_ambiguous(args: &RemoveArgs, context: &mut Context) -> Result<Exit, Failure> {
    let name = &args.node;
    let services = context.client.services(&ServiceQuery::default()).await?;
    let mut keys = services.iter().map(|known| &known.service);
    let namespaces = services.iter().map(|known| known.service.namespace());
    let projects = services.iter().filter_map(|known| known.project.as_deref());
    let mut projects = projects.chain(namespaces);
    let (kind, command) = match keys.find(|key| key.name().eq_ignore_ascii_case(name)) {
        Some(key) => ("service", format!("rm {key}")),
        None if projects.any(|project| project.eq_ignore_ascii_case(name)) => {
            ("project", format!("down {name}"))
        }
        None => return run(args, context).await,
    };
    Err(Failure::Refused {
        message: format!("`remove` is for nodes, and '{name}' is a {kind}; nothing was removed"),
        hint: Some(format!(
            "`dunlin {command}` removes the {kind}; `dunlin node rm {name}` removes a node of that name permanently"
        )),
    })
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
        for volume in &answer.volumes {
            context.out.note(format!(
                "warning: {} had the data of volume {volume}; its services need a standby copy or a backup",
                args.node
            ))?;
        }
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
