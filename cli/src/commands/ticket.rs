//! `dunlin ticket`

use std::fs;
use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use dunlin_api::{Exit, TicketRequest};
use dunlin_state::model::{HUBS_LABEL, LEAF_LABEL, hub_names};
use dunlin_trust::{BadTicket, InviteKey, Ticket};

use super::context::io_ticket;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, to_the_second};
use crate::words;

/// Arguments of `dunlin ticket`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct TicketArgs {
    /// The new host's role: `node` only runs workloads; `operator`, or `operator:NAMESPACE[,…]`, may also deploy;
    /// `viewer` may read; `admin` may do everything. For people, see `dunlin user add`
    #[arg(long, default_value = "node", value_name = "ROLE")]
    pub role: String,
    /// How long the ticket is valid: up to 30d, or 10y for the role node [default: 1h]
    #[arg(long, value_parser = lifetime, value_name = "DURATION")]
    pub ttl: Option<Duration>,
    /// How many times the ticket may be used [default: once; unlimited for the role node until `dunlin tighten`]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub uses: Option<u32>,
    /// A label of the hosts that join with the ticket; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    pub label: Vec<(String, String)>,
    /// The pool of the hosts that join with the ticket, in a tightened cluster [default: default]
    #[arg(long, value_name = "POOL")]
    pub pool: Option<String>,
    /// Its hosts join as leaves, which get only their site's share of the state
    #[arg(long)]
    pub leaf: bool,
    /// A DNS name of a member, at which the hosts look for the cluster whenever no known address answers; may be repeated
    #[arg(long, value_name = "NAME[:PORT]", value_parser = hub)]
    pub hub: Vec<String>,
    #[command(subcommand)]
    command: Option<TicketCommand>,
}

#[derive(Debug, Subcommand)]
enum TicketCommand {
    /// List the tickets that can still be used
    #[command(visible_alias = "list")]
    Ls,
    /// Revoke a ticket; hosts that have joined with it stay members
    #[command(visible_alias = "revoke")]
    Rm {
        /// The ticket's id, the ticket itself, or a file that holds it
        ticket: String,
    },
}

fn lifetime(text: &str) -> Result<Duration, String> {
    match text.strip_suffix('y').map(str::parse::<u32>) {
        Some(Ok(years)) => Ok(Duration::from_secs(u64::from(years) * 365 * 86_400)),
        _ => words::duration(text),
    }
}

fn hub(text: &str) -> Result<String, String> {
    match hub_names(text).collect::<Vec<_>>()[..] {
        [Some(_)] => Ok(text.to_owned()),
        _ => Err(
            "this is no DNS name with an optional port, such as hub.example.com:7400".to_owned(),
        ),
    }
}

async fn list(context: &mut Context) -> Result<Exit, Failure> {
    let tickets = context.client.tickets().await?.tickets;
    let mut table = Table::new([
        "ID",
        "ROLE",
        "USED",
        "EXPIRES",
        "LABELS",
        "CREATED BY",
        "NODE",
    ]);
    for ticket in &tickets {
        let labels: Vec<_> = ticket
            .labels
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        let used = match ticket.uses {
            0 => ticket.used.to_string(),
            uses => format!("{} of {uses}", ticket.used),
        };
        table.row(
            [
                format!("{:.10}", ticket.id),
                ticket.role.clone(),
                used,
                to_the_second(ticket.expires_at),
                labels.join(","),
                ticket.created_by.clone(),
                ticket.node.clone().unwrap_or_default(),
            ]
            .map(Cell::from),
        );
    }
    match context.json {
        true => context.out.json(&tickets)?,
        false => context.out.table(&table)?,
    }
    Ok(Exit::Ok)
}

async fn revoke(text: &str, context: &mut Context) -> Result<Exit, Failure> {
    let id = match text == "-" || text.starts_with("dunlin2-") || Path::new(text).is_file() {
        true => InviteKey::of(&read(text)?.secret).id().short(),
        false => text.to_owned(),
    };
    let answer = context.client.revoke_ticket(&id).await?;
    super::user::report(context, &answer, &format!("The ticket {id} is revoked"))?;
    Ok(Exit::Ok)
}

/// Reads a ticket given literally, as a file name, or as `-` for standard input.
pub(super) fn read(text: &str) -> Result<Ticket, Failure> {
    let text = text.trim();
    let content = if text == "-" {
        io_ticket()?
    } else if text.starts_with("dunlin") && !text.contains('/') && !Path::new(text).exists() {
        text.to_owned()
    } else {
        fs::read_to_string(text).map_err(|source| Failure::Usage {
            message: format!("cannot read a ticket from {text}: {source}"),
            hint: Some(
                "`dunlin ticket` on a member prints one; it starts with 'dunlin2-'".to_owned(),
            ),
        })?
    };
    let ticket: Ticket = content
        .parse()
        .map_err(|bad: BadTicket| Failure::usage(bad.to_string()))?;
    if ticket.addresses.is_empty() {
        return Err(Failure::usage(
            "this ticket logs a user in and admits no host: `dunlin ticket` prints one for a host",
        ));
    }
    Ok(ticket)
}

/// Prints only the ticket on standard output, so that it can be piped.
pub async fn run(args: &TicketArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        Some(TicketCommand::Ls) => return list(context).await,
        Some(TicketCommand::Rm { ticket }) => return revoke(ticket, context).await,
        None => {}
    }
    let ttl_ms = args
        .ttl
        .map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    let request = TicketRequest {
        ttl_ms,
        role: Some(args.role.clone()),
        uses: args.uses,
        pool: args.pool.clone(),
        labels: with_leaf(args.label.clone(), args.leaf)
            .into_iter()
            .chain((!args.hub.is_empty()).then(|| (HUBS_LABEL.to_owned(), args.hub.join(" "))))
            .collect(),
    };
    let ticket = context.client.ticket(&request).await?;
    if context.json {
        context.out.json(&ticket)?;
        return Ok(Exit::Ok);
    }
    context.out.line(&ticket.ticket)?;
    if context.out.look().live {
        let may = match ticket.role.as_str() {
            "node" => {
                "runs workloads and has read access; for one to deploy from, add --role operator"
            }
            "viewer" => "runs workloads and has read access",
            "admin" => "runs workloads and may do everything",
            _ => "runs workloads and may deploy",
        };
        let person = match ticket.role.as_str() {
            "node" => "",
            _ => " For a person, use `dunlin user add`.",
        };
        let note = format!(
            "The ticket is a secret. On the other host: `dunlin join <TICKET>` where a daemon runs, else `dunlin install --start --join <TICKET>`; that host then {may}.{person}"
        );
        context.out.note(note)?;
    }
    Ok(Exit::Ok)
}

pub(super) fn with_leaf(mut labels: Vec<(String, String)>, is_leaf: bool) -> Vec<(String, String)> {
    labels.extend(is_leaf.then(|| (LEAF_LABEL.to_owned(), "true".to_owned())));
    labels
}
