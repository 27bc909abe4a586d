//! `dunlin panel`: serves the connected node's panel on a local port.

mod login;
pub(super) mod publish;
mod serve;

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};

use clap::{Args, Subcommand};
use data_encoding::HEXLOWER;
use dunlin_api::Exit;
use tokio::net::TcpListener;

use crate::context::Context;
use crate::environment::variable;
use crate::failure::Failure;
use crate::keyboard::{SignalKind, signal};
pub(super) use publish::read as site;
use serve::{Access, serve};

/// Arguments of `dunlin panel`.
#[derive(Debug, Args)]
pub struct PanelArgs {
    /// Listen on this port of the loopback address; any free one by default
    #[arg(
        long,
        value_name = "PORT",
        default_value_t = 0,
        hide_default_value = true
    )]
    pub port: u16,
    /// Only print the link, and open no browser
    #[arg(long)]
    pub no_open: bool,
    /// An optional subcommand.
    #[command(subcommand)]
    pub command: Option<PanelCommand>,
}

/// Subcommands for the panel.
#[derive(Debug, Subcommand)]
pub enum PanelCommand {
    /// Serve the panel on every node under this host name over HTTPS, to users with a ticket
    Publish(publish::PublishArgs),
    /// Let users log in to the published panel with OpenID Connect
    Login(login::LoginArgs),
    /// Stop serving the panel under a host name
    Unpublish,
}

/// Serves the panel until it is interrupted.
pub async fn run(args: &PanelArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        Some(PanelCommand::Publish(args)) => return publish::publish(args, context).await,
        Some(PanelCommand::Login(args)) => return login::run(args, context).await,
        Some(PanelCommand::Unpublish) => return publish::unpublish(context).await,
        None => {}
    }
    // Report an unreachable cluster or missing permissions here, not in the browser.
    let node = context.client.node().await?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, args.port));
    let bound = TcpListener::bind(address).await;
    let listener = bound.map_err(|source| Failure::System {
        message: format!("cannot listen on {address}: choose another --port"),
        source,
    })?;
    let address = listener.local_addr().map_err(system)?;
    let access = Access::new(address, secret()?, secret()?);
    let link = access.link();
    if context.json {
        context.out.json_line(&serde_json::json!({ "url": link }))?;
    } else {
        let name = &node.node.name;
        context
            .out
            .line(format!("The panel of {name} is at {link}"))?;
        context
            .out
            .note("The link works once. Ctrl-C ends the panel.")?;
    }
    context.out.flush()?;
    if !args.no_open {
        open(&link);
    }
    let mut ended = signal(SignalKind::terminate()).map_err(system)?;
    let mut interrupted = signal(SignalKind::interrupt()).map_err(system)?;
    tokio::select! {
        () = serve(listener, access, &context.client) => {}
        _ = ended.recv() => {}
        _ = interrupted.recv() => {}
    }
    Ok(Exit::Ok)
}

fn system(source: std::io::Error) -> Failure {
    Failure::System {
        message: "the panel cannot be served".to_owned(),
        source,
    }
}

fn secret() -> Result<String, Failure> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| system(error.into()))?;
    Ok(HEXLOWER.encode(&bytes))
}

/// Opens the link in a browser if there is a display. The link is printed in any case.
fn open(link: &str) {
    let has_screen = ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| variable(name).is_some());
    let program = match std::env::consts::OS {
        "macos" => "open",
        "windows" => "rundll32",
        _ if has_screen => "xdg-open",
        _ => return,
    };
    let mut command = Command::new(program);
    command
        .args(cfg!(windows).then_some("url.dll,FileProtocolHandler"))
        .arg(link)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // The opener passes the link to a browser and exits.
    let _opener = command.spawn();
}
