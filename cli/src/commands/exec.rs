//! `dunlin exec`

pub(super) mod streams;

use clap::Args;
use dunlin_api::{ExecStart, Exit};

use crate::context::Context;
use crate::failure::Failure;
use crate::keyboard::{SignalKind, signal};
use crate::words;
use streams::{Streams, system};

/// Arguments of `dunlin exec`.
#[derive(Debug, Args)]
pub struct ExecArgs {
    /// Pass standard input on to the command
    #[arg(short, long)]
    pub interactive: bool,
    /// Give the command a terminal
    #[arg(short, long)]
    pub tty: bool,
    /// Set a variable for the command
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = words::pair)]
    pub env: Vec<(String, String)>,
    /// Run as this user instead of the replica's: name or number, also USER:GROUP
    #[arg(short, long)]
    pub user: Option<String>,
    /// Run in this directory instead of the replica's
    #[arg(short, long, value_name = "DIRECTORY")]
    pub workdir: Option<String>,
    /// The sidecar of a pod; by default its main container
    #[arg(short, long, value_name = "NAME")]
    pub container: Option<String>,
    /// The service, with .SLOT for one of its replicas
    #[arg(value_name = "SERVICE[.SLOT]")]
    pub service: String,
    /// The program and its arguments
    #[arg(
        value_name = "COMMAND",
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    pub command: Vec<String>,
}

/// Runs a command in a replica and exits with its exit code.
pub async fn run(args: &ExecArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (key, slot) = context.replica(&args.service).await?;
    if args.interactive && args.tty {
        streams::require_terminal()?;
    }
    let start = start(args, slot.as_deref());
    // Both handlers are installed before the command starts, so that no signal is missed.
    let mut ended = signal(SignalKind::terminate()).map_err(system)?;
    let resized = signal(SignalKind::window_change()).map_err(system)?;
    let (input, output) = context.client.exec(&key, start).await?;
    #[cfg(unix)]
    if !args.interactive && crate::keyboard::has_piped_input() {
        context
            .out
            .note("warning: the command does not get your input; `dunlin exec -i` passes it on")?;
    }
    let streams = Streams {
        input,
        output,
        stdin: args.interactive,
        resized: args.tty.then_some(resized),
    };
    tokio::select! {
        exit = streams.carry() => exit,
        _ = ended.recv() => Ok(Exit::Interrupted),
    }
}

fn start(args: &ExecArgs, slot: Option<&str>) -> ExecStart {
    let mut environment: std::collections::BTreeMap<_, _> = args.env.iter().cloned().collect();
    if args.tty
        && let Ok(kind) = std::env::var("TERM")
    {
        environment.entry("TERM".to_owned()).or_insert(kind);
    }
    ExecStart {
        slot: slot.map(str::to_owned),
        command: args.command.clone(),
        stdin: args.interactive,
        terminal: args.tty.then(streams::size),
        environment,
        user: args.user.clone(),
        working_dir: args.workdir.clone(),
        files: None,
        container: args.container.clone(),
    }
}
