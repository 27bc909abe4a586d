//! `dunlin exec`

use std::io::{IsTerminal as _, stdin};

use bytes::Bytes;
use clap::Args;
use dunlin_api::client::{ExecInput, ExecOutput, ExecReply};
use dunlin_api::{ExecFrame, ExecStart, Exit, PING_EVERY, TerminalSize};
use tokio::io::{AsyncWrite, AsyncWriteExt as _, stderr, stdout};
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::context::Context;
use crate::failure::Failure;
use crate::keyboard::{Keyboard, Raw, Signal, SignalKind, signal, terminal_size};
use crate::words;

/// The default terminal size, for a command when this process has no terminal.
const PLAIN: TerminalSize = TerminalSize {
    rows: 24,
    columns: 80,
};

const MAX_CODE: u8 = u8::MAX;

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
    if args.interactive && args.tty && !stdin().is_terminal() {
        return Err(Failure::Usage {
            message: "standard input is not a terminal".to_owned(),
            hint: Some("leave out -t to pass a pipe or a file on".to_owned()),
        });
    }
    let start = start(args, slot.as_deref());
    // Both handlers are installed before the command starts, so that no signal is missed.
    let mut ended = signal(SignalKind::terminate()).map_err(system)?;
    let resized = signal(SignalKind::window_change()).map_err(system)?;
    let (input, mut output) = context.client.exec(&key, start).await?;
    #[cfg(unix)]
    if !args.interactive && crate::keyboard::has_piped_input() {
        context
            .out
            .note("warning: the command does not get your input; `dunlin exec -i` passes it on")?;
    }
    let on_terminal = args.interactive && args.tty;
    let _raw = on_terminal.then(Raw::begin).transpose().map_err(system)?;
    let keyboard = args.interactive.then(Keyboard::open).transpose();
    let stdio = Terminal {
        input,
        keyboard: keyboard.map_err(system)?,
        resized: args.tty.then_some(resized),
        ping: ping(),
    };
    let mut feeding = std::pin::pin!(stdio.feed());
    let mut printing = std::pin::pin!(print(&mut output));
    let mut feeds = true;
    loop {
        tokio::select! {
            exit = &mut printing => return exit,
            () = &mut feeding, if feeds => feeds = false,
            _ = ended.recv() => return Ok(Exit::Interrupted),
        }
    }
}

/// Prints the command's output until it exits. Bypasses [`crate::output`], so that a slow reader cannot block the pings
/// to the node.
async fn print(output: &mut ExecOutput) -> Result<Exit, Failure> {
    let (mut out, mut err) = (stdout(), stderr());
    let write = async |to: &mut (dyn AsyncWrite + Unpin), bytes: &[u8]| {
        to.write_all(bytes).await?;
        to.flush().await
    };
    loop {
        match output.reply().await? {
            ExecReply::Output(bytes) => write(&mut out, &bytes).await?,
            ExecReply::Error(bytes) => write(&mut err, &bytes).await?,
            ExecReply::Alive => {}
            ExecReply::Exit(code) => return Ok(exit(code)),
        }
    }
}

fn system(source: std::io::Error) -> Failure {
    Failure::System {
        message: "cannot use the terminal".to_owned(),
        source,
    }
}

fn exit(code: i32) -> Exit {
    match u8::try_from(code) {
        Ok(0) => Exit::Ok,
        Ok(code) => Exit::Command(code),
        Err(_out_of_range) => Exit::Command(MAX_CODE),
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
        terminal: args.tty.then(|| terminal_size().unwrap_or(PLAIN)),
        environment,
        user: args.user.clone(),
        working_dir: args.workdir.clone(),
        files: None,
        container: args.container.clone(),
    }
}

fn ping() -> Interval {
    let mut ping = interval(PING_EVERY);
    ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ping
}

/// Sends input, terminal size and pings to the remote command.
struct Terminal {
    input: ExecInput,
    keyboard: Option<Keyboard>,
    resized: Option<Signal>,
    ping: Interval,
}

enum Next {
    Typed(Option<Bytes>),
    Resized,
    Ping,
}

impl Terminal {
    /// Sends until the command has ended.
    async fn feed(mut self) {
        loop {
            let next = tokio::select! {
                typed = typed(&mut self.keyboard) => Next::Typed(typed),
                () = changed(&mut self.resized) => Next::Resized,
                _ = self.ping.tick() => Next::Ping,
            };
            let frame = match next {
                Next::Typed(Some(bytes)) => ExecFrame::Input(bytes),
                Next::Typed(None) => {
                    self.keyboard = None;
                    ExecFrame::InputEnd
                }
                Next::Resized => match terminal_size() {
                    Some(size) => ExecFrame::Resize(size),
                    None => continue,
                },
                Next::Ping => ExecFrame::Ping,
            };
            if !self.input.send(&frame).await {
                return;
            }
        }
    }
}

async fn typed(keyboard: &mut Option<Keyboard>) -> Option<Bytes> {
    match keyboard {
        Some(keyboard) => keyboard.next().await,
        None => std::future::pending().await,
    }
}

async fn changed(signal: &mut Option<Signal>) {
    let received = match signal {
        Some(signal) => signal.recv().await,
        None => None,
    };
    if received.is_none() {
        std::future::pending::<()>().await;
    }
}
