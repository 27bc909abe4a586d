//! `dunlin swarm`: accepts the syntax of `docker swarm`.

use clap::{Args, Subcommand, ValueEnum};
use dunlin_api::Exit;

use super::{run_as, words};
use crate::commands::leave::LeaveArgs;
use crate::commands::{join, leave};
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin swarm`.
#[derive(Debug, Args)]
pub struct SwarmArgs {
    /// The subcommand
    #[command(subcommand)]
    pub command: SwarmCommand,
}

/// Subcommands for the cluster.
#[derive(Debug, Subcommand)]
pub enum SwarmCommand {
    /// Show how other hosts join: a single daemon is already a cluster
    Init,
    /// Join a cluster (`dunlin join`)
    Join(JoinArgs),
    /// Print a ticket that lets other hosts join (`dunlin ticket`)
    JoinToken(TokenArgs),
    /// Take this node out of its cluster (`dunlin leave`)
    Leave(LeaveArgs),
}

/// Arguments of `dunlin swarm join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// The ticket
    #[arg(long, value_name = "TICKET")]
    pub token: String,
    /// Has no effect: the ticket contains the members' addresses
    #[arg(value_name = "HOST:PORT")]
    pub address: Option<String>,
}

/// Arguments of `dunlin swarm join-token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Print the ticket only
    #[arg(short, long)]
    pub quiet: bool,
    /// The role of the joining node
    pub role: SwarmRole,
}

/// The roles of Swarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SwarmRole {
    /// A node that runs workloads
    Worker,
    /// A node that may also change services and add nodes
    Manager,
}

pub async fn run(args: &SwarmArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        SwarmCommand::Init => {
            let status = context.client.node().await?;
            context.out.note(format!(
                "{} is in cluster {} already: every daemon is, and there are no managers. `dunlin add [USER@]HOST` adds a host over ssh, or run there `dunlin join` with this ticket:",
                status.node.name, status.cluster
            ))?;
            run_as(vec![words(["ticket"], &[])], context).await
        }
        SwarmCommand::Join(join) => {
            let args = join::JoinArgs {
                ticket: join.token.clone(),
                cluster: None,
            };
            join::run(&args, context).await
        }
        SwarmCommand::JoinToken(token) => {
            let line = match token.role {
                SwarmRole::Worker => words(["ticket"], &[]),
                SwarmRole::Manager => words(["ticket", "--role", "admin"], &[]),
            };
            run_as(vec![line], context).await
        }
        SwarmCommand::Leave(args) => leave::run(args, context).await,
    }
}
