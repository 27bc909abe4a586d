//! `dunlin role`, `can`, `pool` and `tighten`

use clap::{Args, Subcommand};
use dunlin_api::{Exit, PermissionQuery, PoolRequest, RightsChange, RoleVerbs};

use super::user::report;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table};
use crate::prompt;

/// Arguments of `dunlin role`.
#[derive(Debug, Args)]
pub struct RoleArgs {
    #[command(subcommand)]
    command: RoleCommand,
}

#[derive(Debug, Subcommand)]
enum RoleCommand {
    /// List the roles with their verbs
    #[command(visible_alias = "list")]
    Ls,
    /// Define a role, or change it for all who have it. Give it as `--role NAME` or `--role NAME:NAMESPACE[,…]`
    Set {
        /// The role's name
        name: String,
        /// Of read, logs, variables, scale, run, secrets, deploy, exec, data, nodes and host
        #[arg(required = true, value_delimiter = ',')]
        verbs: Vec<String>,
    },
    /// Remove an unused role
    #[command(visible_alias = "remove")]
    Rm {
        /// The role's name
        name: String,
    },
}

/// Arguments of `dunlin can`.
#[derive(Debug, Args)]
pub struct CanArgs {
    /// A user or token
    who: String,
    /// A verb of `dunlin role set`
    verb: String,
    /// Where [default: that of --namespace, or default]
    #[arg(value_name = "NAMESPACE")]
    place: Option<String>,
}

/// Arguments of `dunlin pool`.
#[derive(Debug, Args)]
pub struct PoolArgs {
    #[command(subcommand)]
    command: PoolCommand,
}

#[derive(Debug, Subcommand)]
enum PoolCommand {
    /// List the pools with their nodes and namespaces
    #[command(visible_alias = "list")]
    Ls,
    /// Move nodes to a pool. `dunlin namespace set` says what runs there
    Add {
        /// The pool's name
        pool: String,
        /// Names or ids
        #[arg(required = true)]
        nodes: Vec<String>,
    },
}

/// Arguments of `dunlin tighten`.
#[derive(Debug, Args)]
pub struct TightenArgs {
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn report_change(
    context: &mut Context,
    what: &str,
    change: &RightsChange,
) -> Result<(), Failure> {
    report(
        context,
        change,
        &format!(
            "{what}: {}",
            if change.changed {
                "changed"
            } else {
                "unchanged"
            }
        ),
    )?;
    for note in change.notes.iter().filter(|_| !context.json) {
        context.out.note(format!("note: {note}"))?;
    }
    Ok(())
}

fn list(
    context: &mut Context,
    answer: &impl serde::Serialize,
    table: &Table,
) -> std::io::Result<()> {
    match context.json {
        true => context.out.json(answer),
        false => context.out.table(table),
    }
}

pub async fn role(args: RoleArgs, context: &mut Context) -> Result<Exit, Failure> {
    match args.command {
        RoleCommand::Ls => {
            let (roles, mut table) = (
                context.client.roles().await?.roles,
                Table::new(["NAME", "VERBS"]).prose(&["VERBS"]),
            );
            for (name, role) in &roles {
                table.row([Cell::from(name), Cell::from(role.verbs.join(", "))]);
            }
            list(context, &roles, &table)?;
        }
        RoleCommand::Set { name, verbs } => {
            let change = context
                .client
                .define_role(&name, &RoleVerbs { verbs })
                .await?;
            report_change(context, &format!("role {name}"), &change)?;
        }
        RoleCommand::Rm { name } => {
            let answer = context.client.remove_role(&name).await?;
            report(context, &answer, &format!("The role {name} is removed"))?;
        }
    }
    Ok(Exit::Ok)
}

pub async fn can(
    CanArgs { who, verb, place }: CanArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let namespace = place
        .or(context.namespace.clone())
        .unwrap_or_else(|| "default".to_owned());
    let answer = context
        .client
        .can(&PermissionQuery {
            who,
            verb,
            namespace,
        })
        .await?;
    let (word, exit) = if answer.allowed {
        ("yes", Exit::Ok)
    } else {
        ("no", Exit::Failed)
    };
    report(context, &answer, &format!("{word}: {}", answer.reason))?;
    Ok(exit)
}

pub async fn pool(args: PoolArgs, context: &mut Context) -> Result<Exit, Failure> {
    match args.command {
        PoolCommand::Ls => {
            let (pools, mut table) = (
                context.client.pools().await?.pools,
                Table::new(["NAME", "NAMESPACES", "NODES"]).prose(&["NAMESPACES", "NODES"]),
            );
            for (name, pool) in &pools {
                table.row([
                    Cell::from(name),
                    Cell::from(pool.namespaces.join(", ")),
                    Cell::from(pool.nodes.join(", ")),
                ]);
            }
            list(context, &pools, &table)?;
        }
        PoolCommand::Add { pool, nodes } => {
            let change = context
                .client
                .fill_pool(&pool, &PoolRequest { nodes })
                .await?;
            report_change(context, &format!("pool {pool}"), &change)?;
        }
    }
    Ok(Exit::Ok)
}

pub async fn tighten(args: &TightenArgs, context: &mut Context) -> Result<Exit, Failure> {
    let plan = context.client.plan_tightening().await?;
    for note in plan.notes.iter().filter(|_| !context.json) {
        context.out.line(format!("- {note}"))?;
    }
    if args.dry_run || !plan.changed {
        report(
            context,
            &plan,
            if plan.changed {
                "Nothing was changed"
            } else {
                "The cluster is tightened already"
            },
        )?;
        return Ok(Exit::Ok);
    }
    if !args.yes {
        context.out.flush()?;
        prompt::confirm("This cannot be undone. Tighten the cluster?")?;
    }
    let done = context.client.tighten().await?;
    report(
        context,
        &done,
        "The cluster is tightened. `dunlin pool add` now sets nodes apart",
    )?;
    Ok(Exit::Ok)
}
