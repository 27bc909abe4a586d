//! `dunlin demo`: runs a cluster on this host, shows it at work, and cleans up.
//!
//! The demo starts daemons of this program on separate loopback addresses, deploys `examples/hello/compose.yaml`, calls
//! each replica, kills a daemon together with its workloads as a power cut would, measures how soon the other daemons
//! notice and replace the lost replicas, and scales up. After each step it resolves the service's name at every
//! surviving daemon and calls its published port. It needs neither root nor Docker, and uses only the daemons' public
//! interfaces: their command line and the typed client.
//!
//! - `layout`: directories, addresses and command lines (pure).
//! - `daemons`: starts the daemons, kills one, stops them all.
//! - `processes`: finds and kills every process of a directory, including orphans.
//! - `plan`: the service to deploy and the daemon to kill (pure).
//! - `story`: the steps and their measurements; `story/reach` resolves and calls through each daemon.
//! - `call`: one HTTP request to a replica, or through a published port.
//! - `resolve`: one query to a daemon's DNS server.
//! - `report`: the output, as text or JSON.
//! - `watch`: a process that cleans up if the demo itself is killed.
//!
//! Cleanup does not depend on how the demo ended. In every case, including Ctrl-C, SIGTERM, SIGHUP and a panic,
//! [`daemons::Daemons`] is dropped, which kills all processes of its directory and removes the directory. After SIGKILL
//! the watch process does the same.

mod call;
mod containers;
mod daemons;
mod layout;
mod plan;
mod processes;
mod report;
pub(crate) mod resolve;
mod story;
#[cfg(test)]
mod tests;
mod watch;

use std::future::Future;
use std::io;
use std::path::PathBuf;

use clap::Args;
use dunlin_api::Exit;
use dunlin_api::client::ClientError;
use dunlin_state::model::RuntimeKind;
use thiserror::Error;

use self::daemons::Daemons;
use self::layout::Layout;
use self::report::Reporter;
use self::story::Story;
use crate::failure::Failure;
use crate::output::Output;

pub use self::report::Summary;

/// Most daemons. Each takes some 40 MB, and loopback has room for them all.
const MAX_NODES: i64 = 50;

/// Most replicas. Each is a process or two.
const MAX_REPLICAS: i64 = 500;

/// Arguments of `dunlin demo`.
#[derive(Debug, Clone, Args)]
pub struct DemoArgs {
    /// How many daemons to start
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(2..=MAX_NODES))]
    pub nodes: u32,
    /// How many replicas to deploy
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=MAX_REPLICAS))]
    pub replicas: u32,
    /// The runtime that starts the replicas: process, docker or auto
    #[arg(long, default_value = "process", value_parser = runtime)]
    pub runtime: RuntimeKind,
    /// The image for --runtime docker; this program is mounted into it
    #[arg(long, default_value = "debian:stable-slim", value_name = "IMAGE")]
    pub image: String,
    /// Leave the cluster running and print where it is
    #[arg(long)]
    pub keep: bool,
    /// Stop a cluster that --keep left running in this directory
    #[arg(long, value_name = "DIR", exclusive = true)]
    pub end: Option<PathBuf>,
    /// Like --end, but once standard input closes; cleans up after a demo that was killed
    #[arg(long, value_name = "DIR", exclusive = true, hide = true)]
    pub end_after: Option<PathBuf>,
}

fn runtime(text: &str) -> Result<RuntimeKind, String> {
    match text {
        "process" => Ok(RuntimeKind::Process),
        "docker" => Ok(RuntimeKind::Docker),
        "auto" => Ok(RuntimeKind::Auto),
        _ => Err("use process, docker or auto".to_owned()),
    }
}

#[derive(Debug, Error)]
enum DemoError {
    #[error("{what}: {source}")]
    Host { what: String, source: io::Error },
    #[error("no free ports on 127.0.1.1 and its neighbours: {0}")]
    NoPorts(io::Error),
    #[error("the daemon {name} ended ({status}); the end of its log:\n{log}")]
    Ended {
        name: String,
        status: String,
        log: String,
    },
    #[error("{what} did not happen within {seconds} s{reason}")]
    TooLate {
        what: String,
        seconds: u64,
        reason: String,
    },
    #[error("{what}: {source}")]
    Client {
        what: &'static str,
        source: ClientError,
    },
    #[error("the built-in example: {0}")]
    Example(String),
    #[error("docker: {0}")]
    Docker(String),
    /// Calls through a published port failed although the service was ready.
    #[error("{failed} of {calls} calls through the published port failed")]
    FailedCalls { failed: u32, calls: u32 },
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

enum Ending {
    Finished(Result<(), DemoError>),
    Interrupted,
}

/// Runs the demo. The exit code is 0 if every step succeeded.
pub fn run(args: &DemoArgs, json: bool, output: &mut Output) -> Result<Exit, Failure> {
    if let Some(directory) = &args.end {
        return end(directory, output);
    }
    if let Some(directory) = &args.end_after {
        return Ok(watch::end_after(directory));
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| system("cannot start", source))?;
    let interrupted = {
        let _context = runtime.enter();
        interruption().map_err(|source| system("cannot wait for signals", source))?
    };
    let mut reporter = Reporter::new(output, json, Summary::new(args));
    let (ending, kept) = match Daemons::new(args) {
        Ok(mut daemons) => {
            let ending = runtime.block_on(async {
                let story = Story::new(args, &mut daemons, &mut reporter);
                tokio::select! {
                    result = story.run() => Ending::Finished(result),
                    () = interrupted => Ending::Interrupted,
                }
            });
            let keep = args.keep && matches!(ending, Ending::Finished(_));
            reporter.cleaning(keep);
            (ending, keep.then(|| daemons.keep()))
        }
        Err(error) => (Ending::Finished(Err(error)), None),
    };
    // `Daemons` has been dropped, so every process that it started is gone.
    if let Ending::Finished(Err(DemoError::Output(error))) = ending {
        // The output is broken, so no report can be printed.
        return Err(error.into());
    }
    reporter.finish(&ending, kept.as_ref())?;
    Ok(match ending {
        Ending::Finished(Ok(())) => Exit::Ok,
        Ending::Finished(Err(_)) => Exit::Failed,
        Ending::Interrupted => Exit::Interrupted,
    })
}

/// Resolves on SIGINT, SIGTERM or SIGHUP.
fn interruption() -> io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

/// Stops the demo that `--keep` left running.
fn end(directory: &std::path::Path, output: &mut Output) -> Result<Exit, Failure> {
    let layout = Layout::existing(directory).map_err(|message| Failure::Usage {
        message,
        hint: Some("name the directory that the demo printed".to_owned()),
    })?;
    drop(Daemons::of(layout));
    output.note("The demo has ended; nothing is left of it.")?;
    Ok(Exit::Ok)
}

fn system(message: &str, source: io::Error) -> Failure {
    Failure::System {
        message: message.to_owned(),
        source,
    }
}
