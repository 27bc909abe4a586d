//! Connects this process's input, output and terminal to a command on a node.

use std::io::{IsTerminal as _, stdin};

use bytes::Bytes;
use dunlin_api::client::{ExecInput, ExecOutput, ExecReply};
use dunlin_api::{ExecFrame, Exit, PING_EVERY, TerminalSize};
use tokio::io::{AsyncWrite, AsyncWriteExt as _, stderr, stdout};
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::failure::Failure;
use crate::keyboard::{Keyboard, Raw, Signal, terminal_size};

/// The default terminal size, for a command when this process has no terminal.
const PLAIN: TerminalSize = TerminalSize {
    rows: 24,
    columns: 80,
};

const MAX_CODE: u8 = u8::MAX;

/// The connection to a command that has started.
pub(in crate::commands) struct Streams {
    pub(in crate::commands) input: ExecInput,
    pub(in crate::commands) output: ExecOutput,
    /// Whether the command gets this process's input.
    pub(in crate::commands) stdin: bool,
    /// Set if the command has a terminal.
    pub(in crate::commands) resized: Option<Signal>,
}

impl Streams {
    /// Returns the command's exit code once all its output is written.
    pub(in crate::commands) async fn carry(mut self) -> Result<Exit, Failure> {
        let on_terminal = self.stdin && self.resized.is_some();
        let _raw = on_terminal.then(Raw::begin).transpose().map_err(system)?;
        let keyboard = self.stdin.then(Keyboard::open).transpose();
        let terminal = Terminal {
            input: self.input,
            keyboard: keyboard.map_err(system)?,
            resized: self.resized,
            ping: ping(),
        };
        let feeding = async {
            terminal.feed().await;
            std::future::pending().await
        };
        tokio::select! {
            exit = print(&mut self.output) => exit,
            never = feeding => never,
        }
    }
}

/// The size that a command's terminal gets.
pub(in crate::commands) fn size() -> TerminalSize {
    terminal_size().unwrap_or(PLAIN)
}

/// A terminal would change the bytes of a pipe, and not pass its end on.
pub(in crate::commands) fn require_terminal() -> Result<(), Failure> {
    if stdin().is_terminal() {
        return Ok(());
    }
    Err(Failure::Usage {
        message: "standard input is not a terminal".to_owned(),
        hint: Some("leave out -t to pass a pipe or a file on".to_owned()),
    })
}

/// Prints the command's output until it exits. Bypasses [`crate::output`], so that a slow reader cannot block the pings
/// to the node.
async fn print(output: &mut ExecOutput) -> Result<Exit, Failure> {
    let mut out = stdout();
    let mut err = stderr();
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

pub(in crate::commands) fn system(source: std::io::Error) -> Failure {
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

pub(in crate::commands) fn ping() -> Interval {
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
