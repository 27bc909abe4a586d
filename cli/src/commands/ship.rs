//! `dunlin ship`

use clap::{Args, Subcommand};
use dunlin_api::{Exit, ItemQuery, LogAddress};
use dunlin_state::model::{ItemKey, ItemKind, LogTarget};

use super::outside::{self, Purpose};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table};

/// Arguments of `dunlin ship`.
#[derive(Debug, Args)]
pub struct ShipArgs {
    /// The subcommand
    #[command(subcommand)]
    pub command: ShipCommand,
}

/// Subcommands for log targets.
#[derive(Debug, Subcommand)]
pub enum ShipCommand {
    /// Send new log lines to a target; with -n NAMESPACE only those of that namespace's services
    #[command(after_help = "Addresses:
  syslog://HOST:514                          RFC 5424 over TCP; syslog+udp:// and syslog+tls:// too
  loki+http://HOST:3100                      Loki; for a tenant: ?tenant=NAME
  otlp+http://HOST:4318                      OpenTelemetry
With loki+https:// and otlp+https://, USER:PASSWORD@HOST logs in.")]
    Add {
        /// A name for the target
        name: String,
        /// The address, or '-' to read it from standard input, which hides it from other users of this host
        #[arg(value_name = "URL|-")]
        address: String,
    },
    /// List the log targets
    #[command(visible_alias = "list")]
    Ls,
    /// Stop sending logs to these targets
    #[command(visible_alias = "remove")]
    Rm {
        /// The targets
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Send a test line to a target
    Test {
        /// The target
        name: String,
    },
}

pub async fn run(args: &ShipArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        ShipCommand::Add { name, address } => {
            let test = format!("`dunlin ship test {name}` sends a line");
            let address = (name.as_str(), address.as_str());
            let logs = Purpose::Logs;
            logs.add::<LogAddress>(address, &test, context).await?;
        }
        ShipCommand::Ls => list(context).await?,
        ShipCommand::Rm { names } => remove(names, context).await?,
        ShipCommand::Test { name } => {
            let key = Purpose::Logs.key(name, context)?;
            let answer = context.client.test_log_target(&key).await?;
            match context.json {
                true => context.out.json(&answer)?,
                false => context.out.line(format!("{name} has received the line"))?,
            }
        }
    }
    Ok(Exit::Ok)
}

async fn list(context: &mut Context) -> Result<(), Failure> {
    let query = ItemQuery {
        namespace: context.namespace.clone(),
    };
    let mut targets = context.client.items(ItemKind::Secret, &query).await?;
    targets.retain(|target| LogTarget::is(&target.name, &target.labels));
    if context.json {
        return Ok(context.out.json(&targets)?);
    }
    let mut table = Table::new(["NAME", "ADDRESS", "LOGS OF"]);
    for target in &targets {
        let address = target.labels.get(LogTarget::SHOWN);
        table.row([
            Cell::from(LogTarget::name(&target.name).unwrap_or_default()),
            Cell::from(address.map_or("-", String::as_str)),
            Cell::from(match target.name.namespace() {
                LogTarget::EVERYTHING => "all services",
                namespace => namespace,
            }),
        ]);
    }
    Ok(context.out.table(&table)?)
}

async fn remove(names: &[String], context: &mut Context) -> Result<(), Failure> {
    let found = names
        .iter()
        .map(|name| Ok((name.clone(), Purpose::Logs.key(name, context)?)));
    let found: Vec<(String, ItemKey)> = found.collect::<Result<_, Failure>>()?;
    outside::remove(&found, context).await
}
