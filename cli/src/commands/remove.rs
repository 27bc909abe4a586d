//! `dunlin node rm`, and its other spelling `dunlin remove`

use clap::Args;
use dunlin_api::{Exit, RemovalResponse, RemoveQuery, ServiceQuery};

use crate::context::Context;
use crate::failure::Failure;
use crate::progress::printable;
use crate::prompt;

/// Arguments of `dunlin node rm`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The node: its name, its id, or a unique prefix of the id
    pub node: String,
    /// Allow removing the node you are connected to, one known by its whole id only, one whose data or lasting tickets would be lost, or a user
    #[arg(short, long)]
    pub force: bool,
    /// The reason, recorded for `dunlin audit`
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// A ticket that the node has made and that stays valid, by its id; may be repeated
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    pub keep_ticket: Vec<String>,
    /// End its certificates for services, by renewing the authorities; calls with mutual TLS may fail for some seconds
    #[arg(long)]
    pub revoke_identities: bool,
}

/// `remove` is easily typed for `rm`, and a removed node cannot return. So a name that `rm` or `down` would accept is
/// refused, even with `--force`, which users of Docker add by habit.
pub async fn unless_ambiguous(args: &RemoveArgs, context: &mut Context) -> Result<Exit, Failure> {
    let name = &args.node;
    let services = context.client.services(&ServiceQuery::default()).await?;
    let keys = services.iter().map(|known| &known.service);
    let keys = Vec::from_iter(keys.filter(|key| key.name().eq_ignore_ascii_case(name)));
    let namespaces = services.iter().map(|known| known.service.namespace());
    let projects = services.iter().filter_map(|known| known.project.as_deref());
    let mut projects = projects.chain(namespaces);
    let (kind, command) = match keys[..] {
        [key] => ("service", format!("rm {key}")),
        // `rm` takes that of this folder's project, or asks which.
        [_, ..] => ("service", format!("rm {name}")),
        [] if projects.any(|project| project.eq_ignore_ascii_case(name)) => {
            ("project", format!("down {name}"))
        }
        [] => return run(args, context).await,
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
        keep_tickets: args.keep_ticket.join(","),
        revoke_identities: args.revoke_identities,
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
            "{} is removed: its connections are closed, its changes are refused, and the keys of the membership are replaced",
            args.node
        ))?;
        name_losses(&args.node, &answer, context).await?;
        name_tickets(&args.node, &answer, context).await?;
    } else {
        context
            .out
            .line(format!("{} was already removed", args.node))?;
    }
    if args.revoke_identities && !context.json {
        context.out.line("The authorities of identities are renewed: give programs outside the cluster the new trust bundle")?;
    }
    name_leftovers(
        if answer.was_user {
            "removed-user"
        } else {
            "removed-node"
        },
        context,
    )
    .await?;
    Ok(Exit::Ok)
}

async fn name_losses(
    node: &str,
    answer: &RemovalResponse,
    context: &mut Context,
) -> Result<(), Failure> {
    for volume in &answer.volumes {
        context.out.note(format!(
                "warning: {node} had the data of volume {volume}; its services need a standby copy or a backup"
            ))?;
    }
    for target in context.client.backup_targets().await.unwrap_or_default() {
        if target.is_automatic && target.address.strip_prefix("node:") == Some(node) {
            context.out.note(format!(
                "warning: {node} had the default backups of other hosts' data; they begin anew on another host"
            ))?;
        } else if let Some(fault) = target.fault {
            context.out.note(format!(
                "warning: backup target {} cannot be used: {fault}",
                target.name
            ))?;
        }
    }
    if answer.had_authority {
        context.out.line(format!(
                "{node} had the key of the certificate authority that devices trust for this cluster: the cluster makes a new one.\n\
                 Print it with `dunlin routes --authority`, have browsers and devices trust it, and delete the old one there: \
                 with its key, that host could pose as others."
            ))?;
    }
    Ok(())
}

/// Prints the open risks of a rule. A caller who has removed their own access gets none.
pub(super) async fn name_leftovers(rule: &str, context: &mut Context) -> Result<(), Failure> {
    let status = context.client.status(&Default::default()).await;
    let risks = status.map(|status| status.risks).unwrap_or_default();
    for risk in risks.iter().filter(|risk| risk.rule() == rule) {
        context
            .out
            .note(printable(&format!("warning: {}", risk.title)))?;
        context.out.note(printable(&format!(
            "  next: {}",
            risk.next.as_deref().unwrap_or_default()
        )))?;
    }
    Ok(())
}

async fn name_tickets(
    node: &str,
    answer: &RemovalResponse,
    context: &mut Context,
) -> Result<(), Failure> {
    for ticket in &answer.kept_tickets {
        context
            .out
            .line(printable(&format!("The ticket {ticket} stays valid")))?;
    }
    for ticket in &answer.ended_tickets {
        context.out.line(printable(&format!(
            "The ticket {ticket} has ended, because {node} made it"
        )))?;
    }
    for ticket in &answer.open_tickets {
        let id = format!("{:.10}", ticket.id);
        context.out.note(printable(&format!(
            "warning: {node} joined with the ticket {ticket}. Its disk still has it, and can join again with it."
        )))?;
        let question = "Revoke it? Members stay, but no further host can join with it.";
        if context.out.look().live && prompt::confirm(question).is_ok() {
            context.client.revoke_ticket(&ticket.id).await?;
            context.out.line(format!("The ticket {id} is revoked"))?;
        } else {
            context.out.note(format!("If the host was stolen, run `dunlin ticket rm {id}` before you replace its secrets."))?;
        }
    }
    Ok(())
}
