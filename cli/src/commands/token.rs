//! `dunlin token`

use std::time::Duration;

use clap::{Args, Subcommand};
use dunlin_api::{Exit, TokenRequest};

use super::user::{expiry, last_use, millis, report, show};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{self, Cell, Table};
use crate::words;

/// Arguments of `dunlin token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Create a token and print it, once
    #[command(visible_alias = "add")]
    Create {
        /// The name under which its changes appear
        name: String,
        /// viewer, operator, operator:NAMESPACE[,…] or admin
        #[arg(long)]
        role: String,
        /// How long the token is valid [default: 90d]
        #[arg(long, value_parser = words::duration, value_name = "DURATION")]
        ttl: Option<Duration>,
    },
    /// List the tokens with their last use
    #[command(visible_alias = "list")]
    Ls {
        /// Print names only
        #[arg(short, long)]
        quiet: bool,
    },
    /// Remove a token
    #[command(visible_alias = "remove")]
    Rm {
        /// The token's name
        name: String,
    },
}

pub async fn run(args: TokenArgs, context: &mut Context) -> Result<Exit, Failure> {
    match args.command {
        TokenCommand::Create { name, role, ttl } => {
            let request = TokenRequest {
                role,
                ttl_ms: ttl.map(millis),
            };
            let made = context.client.create_token(&name, &request).await?;
            report(context, &made, &made.token)?;
            if context.out.look().live && !context.json {
                context.out.note(format!(
                    "The token is shown only now, and expires at {}. Store it as DUNLIN_TOKEN, beside DUNLIN_HOST=https://PANEL or tcp://HOST:PORT.",
                    output::to_the_second(made.expires_at)
                ))?;
            }
        }
        TokenCommand::Ls { quiet } => {
            let list = context.client.tokens().await?;
            let mut table = Table::new(["NAME", "ROLE", "LAST USED", "EXPIRES", "CREATED BY"]);
            for token in &list.tokens {
                table.row([
                    Cell::from(&token.name),
                    Cell::from(&token.role),
                    last_use(context, token),
                    expiry(context, token),
                    Cell::from(&token.created_by),
                ]);
            }
            show(
                context,
                &list.tokens,
                (!quiet).then_some(&table),
                &list.unreached,
            )?;
        }
        TokenCommand::Rm { name } => {
            let answer = context.client.remove_token(&name).await?;
            report(context, &answer, &format!("The token {name} is removed"))?;
        }
    }
    Ok(Exit::Ok)
}
