//! `dunlin ticket`

use std::fs;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use dunlin_api::{Exit, TicketRequest};
use dunlin_trust::{BadTicket, Ticket};

use super::context::io_ticket;
use crate::context::Context;
use crate::failure::Failure;
use crate::words;

/// Arguments of `dunlin ticket`.
#[derive(Debug, Args)]
pub struct TicketArgs {
    /// The new host's role: `node` only runs workloads; `operator`, or `operator:NAMESPACE[,…]`, may also deploy;
    /// `viewer` may read; `admin` may do everything. For people, see `dunlin user add`
    #[arg(long, default_value = "node", value_name = "ROLE")]
    pub role: String,
    /// How long the ticket is valid [default: 1h]
    #[arg(long, value_parser = words::duration, value_name = "DURATION")]
    pub ttl: Option<Duration>,
    /// How many times the ticket may be used [default: unlimited for the role node, else once]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub uses: Option<u32>,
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
    let ttl_ms = args
        .ttl
        .map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    let request = TicketRequest {
        ttl_ms,
        role: Some(args.role.clone()),
        uses: args.uses,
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
