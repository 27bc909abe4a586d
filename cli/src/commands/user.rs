//! `dunlin user`

use std::io;
use std::time::Duration;

use clap::{Args, Subcommand};
use dunlin_api::client::ClientError;
use dunlin_api::{
    Access, ErrorBody, ErrorCode, Exit, LogoutRequest, UserRequest, UserTicketRequest,
};
use dunlin_state::desired::MAX_TICKET_MS;
use serde::Serialize;

use super::panel;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{self, Cell, Table, Tone};
use crate::words;

/// Arguments of `dunlin user`.
#[derive(Debug, Args)]
pub struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// Add a user, and print a ticket for the first logins
    #[command(visible_alias = "create")]
    Add {
        /// viewer, operator, operator:NAMESPACE[,…] or admin
        #[arg(long)]
        role: String,
        #[command(flatten)]
        ticket: LoginTicket,
    },
    /// Print a ticket for further devices; users may ask for their own
    Ticket(LoginTicket),
    /// List all people who have access
    #[command(visible_alias = "list")]
    Ls {
        /// Print names only
        #[arg(short, long)]
        quiet: bool,
    },
    /// List the browsers and contexts that are logged in
    Logins {
        /// Only those of this user
        name: Option<String>,
    },
    /// Change the role of a user on all devices
    Update {
        /// The user
        name: String,
        /// viewer, operator, operator:NAMESPACE[,…] or admin
        #[arg(long)]
        role: String,
    },
    /// End all logins and tickets of a user, or one login
    Logout {
        /// The user
        name: String,
        /// The id of a login, from `dunlin user logins`
        login: Option<String>,
    },
    /// Remove a user with all logins and tickets
    #[command(visible_alias = "remove")]
    Rm {
        /// The user
        name: String,
    },
    /// Keep the tokens, webhooks and targets of a removed user, and end their open risks
    Forget {
        /// The removed user
        name: String,
    },
}

#[derive(Debug, Args)]
struct LoginTicket {
    /// The user
    name: String,
    /// How long the ticket is valid
    #[arg(long, default_value = "1d", value_parser = ticket_ttl, value_name = "DURATION")]
    ttl: u64,
    /// How many browsers and contexts may log in with the ticket
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=20))]
    uses: u32,
}

/// Checked before the node does it, so that a bad value adds no user.
fn ticket_ttl(text: &str) -> Result<u64, String> {
    match millis(words::duration(text)?) {
        ttl @ 1_000..=MAX_TICKET_MS => Ok(ttl),
        _ => Err("a ticket lasts between 1 s and 30 days".to_owned()),
    }
}

pub async fn run(args: UserArgs, context: &mut Context) -> Result<Exit, Failure> {
    match args.command {
        UserCommand::Add { role, ticket } => {
            context
                .client
                .add_user(&ticket.name, &UserRequest { role })
                .await?;
            print_ticket(&ticket, context).await?;
        }
        UserCommand::Ticket(ticket) => print_ticket(&ticket, context).await?,
        UserCommand::Ls { quiet } => list(quiet, context).await?,
        UserCommand::Logins { name } => logins(name, context).await?,
        UserCommand::Update { name, role } => {
            let text = format!("{name} has the role {role}");
            let answer = context
                .client
                .update_user(&name, &UserRequest { role })
                .await?;
            report(context, &answer, &text)?;
        }
        UserCommand::Logout { name, login } => {
            let text = match &login {
                Some(login) => format!("The login {login} of {name} has ended"),
                None => format!("{name} is logged out on all devices"),
            };
            let answer = context
                .client
                .log_out_user(&name, &LogoutRequest { login })
                .await?;
            report(context, &answer, &text)?;
        }
        UserCommand::Rm { name } => remove(&name, context).await?,
        UserCommand::Forget { name } => {
            let answer = context.client.forget_user(&name).await?;
            report(
                context,
                &answer,
                &format!("The open risks of the removed user {name} are closed"),
            )?;
        }
    }
    Ok(Exit::Ok)
}

/// Prints only the ticket on standard output, so that it can be piped.
async fn print_ticket(args: &LoginTicket, context: &mut Context) -> Result<(), Failure> {
    let request = UserTicketRequest {
        ttl_ms: Some(args.ttl),
        uses: Some(args.uses),
    };
    let ticket = context.client.user_ticket(&args.name, &request).await?;
    report(context, &ticket, &ticket.ticket)?;
    if context.json || !context.out.look().live {
        return Ok(());
    }
    let LoginTicket { name, ttl, uses } = args;
    context.out.note(format!(
        "This secret ticket logs {name} in (uses: {uses}, valid for {}):",
        output::age(*ttl)
    ))?;
    let site = panel::site(context)
        .await
        .ok()
        .flatten()
        .map(|site| format!("https://{}", site.host));
    if let Some(site) = &site {
        context.out.note(format!("  in a browser:  {site}/login"))?;
    }
    let host = site.as_deref().unwrap_or("tcp://HOST:PORT");
    Ok(context.out.note(format!(
        "  in a terminal: dunlin context add prod --host {host} --ticket TICKET"
    ))?)
}

async fn list(quiet: bool, context: &mut Context) -> Result<(), Failure> {
    let list = context.client.users().await?;
    let mut table = Table::new(["NAME", "ROLE", "KIND", "LOGINS", "LAST USED", "ADDED BY"]);
    for user in &list.users {
        let logins = list.logins.iter().filter(|login| login.name == user.name);
        let author = if user.kind == "user" {
            user.created_by.as_str()
        } else {
            "-"
        };
        table.row([
            Cell::from(&user.name),
            Cell::from(&user.role),
            Cell::from(&user.kind),
            Cell::from(logins.count().to_string()),
            last_use(context, user),
            Cell::from(author),
        ]);
    }
    Ok(show(
        context,
        &list.users,
        (!quiet).then_some(&table),
        &list.unreached,
    )?)
}

async fn logins(name: Option<String>, context: &mut Context) -> Result<(), Failure> {
    let mut list = context.client.users().await?;
    if let Some(name) = name {
        if list.users.iter().all(|user| user.name != name) {
            let text = format!("there is no user '{name}': `dunlin user ls` lists them");
            return Err(ClientError::Answered(ErrorBody::new(ErrorCode::NoSuchItem, text)).into());
        }
        list.logins.retain(|login| login.name == name);
    }
    let mut table = Table::new(["USER", "LOGIN", "KIND", "AGE", "LAST USED", "EXPIRES"]);
    for login in &list.logins {
        table.row([
            Cell::from(&login.name),
            Cell::from(&login.id),
            Cell::from(&login.kind),
            Cell::from(context.out.age(login.created_at)),
            last_use(context, login),
            expiry(context, login),
        ]);
    }
    Ok(show(context, &list.logins, Some(&table), &list.unreached)?)
}

async fn remove(name: &str, context: &mut Context) -> Result<(), Failure> {
    let answer = context.client.remove_user(name).await?;
    report(
        context,
        &answer,
        &format!("{name} is removed, with all logins"),
    )?;
    super::remove::name_leftovers("removed-user", context).await
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn last_use(context: &Context, access: &Access) -> Cell {
    match access.last_used_at {
        Some(at) => Cell::from(format!("{} ago", context.out.age(at))),
        None => Cell::toned("never", Tone::Dim),
    }
}

pub(super) fn expiry(context: &Context, access: &Access) -> Cell {
    match access
        .expires_at
        .map(|end| end.saturating_sub(context.out.now()))
    {
        Some(0) => Cell::toned("expired", Tone::Warn),
        Some(left) => Cell::from(format!("in {}", output::age(left))),
        None => Cell::toned("never", Tone::Dim),
    }
}

pub(super) fn report(context: &mut Context, answer: &impl Serialize, text: &str) -> io::Result<()> {
    match context.json {
        true => context.out.json(answer),
        false => context.out.line(text),
    }
}

/// Without a table, prints the names.
pub(super) fn show(
    context: &mut Context,
    entries: &[Access],
    table: Option<&Table>,
    unreached: &[String],
) -> io::Result<()> {
    match table {
        _ if context.json => context.out.json(entries)?,
        Some(table) => context.out.table(table)?,
        None => {
            return entries
                .iter()
                .try_for_each(|entry| context.out.line(&entry.name));
        }
    }
    if !unreached.is_empty() {
        context.out.note(format!(
            "The last uses lack those on {}, which did not answer",
            unreached.join(", ")
        ))?;
    }
    Ok(())
}
