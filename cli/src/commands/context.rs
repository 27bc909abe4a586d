//! `dunlin context`

use clap::{Args, Subcommand};
use dunlin_api::Exit;
use dunlin_api::client::{Client, Credentials, Host};
use dunlin_trust::{SecretKey, Ticket, Token};

use crate::args::Global;
use crate::contexts::{ContextError, Contexts, Identity, LOCAL, Remote};
use crate::entry::block_on;
use crate::failure::Failure;
use crate::output::{Cell, Output, Table};

/// Arguments of `dunlin context`.
#[derive(Debug, Args)]
pub struct ContextArgs {
    /// The subcommand
    #[command(subcommand)]
    pub command: ContextCommand,
}

/// Subcommands for contexts.
#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// Create a context from a cluster's ticket, or for a host with ssh
    #[command(visible_alias = "create")]
    Add(AddArgs),
    /// Use this context from now on ('default': the daemon of this host)
    Use {
        /// The context
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
    /// List the contexts
    #[command(visible_alias = "list")]
    Ls {
        /// Print names only
        #[arg(short, long)]
        quiet: bool,
    },
    /// Remove contexts with their keys
    #[command(visible_alias = "remove")]
    Rm {
        /// The contexts
        #[arg(value_name = "CONTEXT", required = true)]
        names: Vec<String>,
    },
    /// Show the name of the context in use
    Show,
}

/// Arguments of `dunlin context add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// A name for the context
    #[arg(value_name = "CONTEXT")]
    pub name: String,
    /// A ticket of `dunlin user add` or `dunlin user ticket`, or `-` to read
    /// it from standard input. ssh:// needs none
    #[arg(
        long,
        value_name = "TICKET",
        env = "DUNLIN_TICKET",
        hide_env_values = true
    )]
    pub ticket: Option<String>,
}

/// Runs a context subcommand; only `add` talks to a daemon.
pub fn run(args: ContextArgs, global: &Global, out: &mut Output) -> Result<Exit, Failure> {
    let contexts = Contexts::of_user();
    match args.command {
        ContextCommand::Add(args) => add(&args, global, &contexts, out)?,
        ContextCommand::Use { name } => {
            contexts.set_current(&name)?;
            out.line(name)?;
        }
        ContextCommand::Ls { quiet } => list(quiet, global, &contexts, out)?,
        ContextCommand::Rm { names } => {
            for name in names {
                contexts.remove(&name)?;
                out.line(name)?;
            }
        }
        ContextCommand::Show => {
            let name = chosen(global, &contexts)?;
            out.line(name.as_deref().unwrap_or(LOCAL))?;
        }
    }
    out.flush()?;
    Ok(Exit::Ok)
}

fn add(
    args: &AddArgs,
    global: &Global,
    contexts: &Contexts,
    out: &mut Output,
) -> Result<(), Failure> {
    let Some(host) = global.host() else {
        return Err(Failure::usage(
            "which daemon? Name it with --host https://PANEL, tcp://HOST:PORT or ssh://USER@HOST",
        ));
    };
    let host: Host = host.parse()?;
    if host.socket().is_some() {
        return Err(Failure::usage(
            "a context is for another host: name it with --host https://PANEL, tcp://HOST:PORT or ssh://USER@HOST",
        ));
    }
    contexts.check_free(&args.name)?;
    let (identity, expires_at) = match (&host, &args.ticket) {
        (Host::Ssh { .. }, None) => {
            block_on(Client::new(host.clone()).version())??;
            (Identity::Ssh, None)
        }
        (Host::Ssh { .. }, Some(_)) => {
            return Err(Failure::usage(
                "ssh:// gives the rights of the remote user, and takes no ticket: leave out --ticket",
            ));
        }
        (_, Some(ticket)) => redeem(&host, ticket)?,
        (_, None) => {
            return Err(Failure::usage(
                "this needs --ticket: an admin prints one with `dunlin user add NAME --role ROLE`",
            ));
        }
    };
    let remote = Remote { host, identity };
    contexts.add(&args.name, &remote)?;
    block_on(contexts.refresh_fallbacks(&args.name, remote.client(remote.host.clone())?))?;
    let (role, _cluster) = remote.role_and_cluster();
    if global.json {
        out.json(&serde_json::json!({
            "name": args.name,
            "host": remote.host.to_string(),
            "role": role,
            "expires_at": expires_at,
        }))?;
        return Ok(());
    }
    out.line(&args.name)?;
    let role = if role.is_empty() {
        "a local user"
    } else {
        &role
    };
    out.note(format!(
        "You are {role} there. Use it with: dunlin context use {}",
        args.name
    ))?;
    Ok(())
}

/// Returns a new key that has access, and when that expires.
fn redeem(host: &Host, ticket: &str) -> Result<(Identity, Option<u64>), Failure> {
    let ticket: Ticket = match ticket {
        "-" => io_ticket()?,
        text => text.to_owned(),
    }
    .parse()
    .map_err(|bad: dunlin_trust::BadTicket| Failure::usage(bad.to_string()))?;
    let (key, cluster) = (fresh_key()?, ticket.cluster);
    let client =
        Client::new(host.clone()).with_credentials(Credentials::bare(key.clone(), cluster)?);
    let redeemed = block_on(client.redeem(&ticket))??;
    let identity = match redeemed.proof {
        Some(proof) => Identity::Certificate(key, proof),
        None => Identity::Login(Token { cluster, key }, redeemed.role),
    };
    Ok((identity, Some(redeemed.expires_at).filter(|at| *at > 0)))
}

fn list(
    quiet: bool,
    global: &Global,
    contexts: &Contexts,
    out: &mut Output,
) -> Result<(), Failure> {
    let chosen = chosen(global, contexts)?;
    let names = contexts.names()?;
    if quiet {
        for name in std::iter::once(LOCAL).chain(names.iter().map(String::as_str)) {
            out.line(name)?;
        }
        return Ok(());
    }
    let local = Host::unix(crate::context::default_socket()).to_string();
    let mut rows = vec![(LOCAL.to_owned(), local, String::new(), String::new())];
    for name in names {
        rows.push(match contexts.get(&name) {
            Ok(remote) => {
                let (role, cluster) = remote.role_and_cluster();
                (name, remote.host.to_string(), role, cluster)
            }
            Err(error) => (name, String::new(), error.to_string(), String::new()),
        });
    }
    let current = |name: &str| chosen.as_deref().unwrap_or(LOCAL) == name;
    if global.json {
        let rows = rows.iter().map(|(name, host, role, cluster)| {
            serde_json::json!({
                "name": name, "host": host, "role": role, "cluster": cluster,
                "current": current(name),
            })
        });
        out.json(&rows.collect::<Vec<_>>())?;
        return Ok(());
    }
    let mut table = Table::new(["NAME", "HOST", "ROLE", "CLUSTER"]).optional(&["CLUSTER"]);
    for (name, host, role, cluster) in rows {
        let mark = if current(&name) { " *" } else { "" };
        table.row([
            Cell::from(format!("{name}{mark}")),
            Cell::from(host),
            Cell::from(role),
            Cell::from(cluster),
        ]);
    }
    out.table(&table)?;
    Ok(())
}

/// The context that a command would use: the named one, else the one in use.
pub(crate) fn chosen(global: &Global, contexts: &Contexts) -> Result<Option<String>, ContextError> {
    match global.context() {
        Some(name) => Ok(Some(name.to_owned()).filter(|name| name != LOCAL)),
        None => contexts.current(),
    }
}

/// Reads a ticket from standard input.
pub(super) fn io_ticket() -> Result<String, Failure> {
    /// Bytes; more than any ticket has.
    const MAX_TICKET: u64 = 4 * 1024;
    let mut text = String::new();
    let mut input = std::io::Read::take(std::io::stdin(), MAX_TICKET);
    std::io::Read::read_to_string(&mut input, &mut text).map_err(|source| Failure::System {
        message: "cannot read the ticket".to_owned(),
        source,
    })?;
    Ok(text)
}

fn fresh_key() -> Result<SecretKey, Failure> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|error| Failure::System {
        message: "cannot generate a key".to_owned(),
        source: std::io::Error::other(error.to_string()),
    })?;
    Ok(SecretKey::from_seed(seed))
}
