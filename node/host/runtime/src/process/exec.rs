//! Commands that users run beside a process: in its environment, directory and cgroup, as its user, and in a new
//! session.
//!
//! When the command exits or the client disconnects, all remaining processes of the session are killed. Processes that
//! have started their own session by then are killed with the replica, through the cgroup.

use std::process::{Command, Stdio};

use bytes::Bytes;
use dunlin_workloads::WorkloadId;
use tokio::process::Child;
use tokio_util::sync::CancellationToken;

use super::super::exec::{CUT, ExecOrder, ExecOutput, ExecStdio};
use super::super::execute::code;
use super::sources::CommandSource;
use super::streams::{feed_pipe, feed_terminal, print, terminal};
use super::{Inner, blocking, is_held, sys};
use crate::supervisor::cgroup::CgroupPlan;
use crate::supervisor::{Beside, Difference, ProcessStamp, beside, proc, session};

/// The exit code that shells use for a program that is missing or cannot be executed.
const NOT_FOUND: i32 = 127;

impl Inner {
    pub(super) async fn exec(
        &self,
        id: &WorkloadId,
        order: &ExecOrder,
        stdio: &mut ExecStdio,
    ) -> Option<Result<i32, String>> {
        let (paths, words) = (self.paths(id), order.command.clone());
        let difference = Difference {
            environment: order.environment.clone(),
            user: order.user.clone(),
            working_dir: order.working_dir.as_ref().map(Into::into),
        };
        let prepared = blocking(move || {
            let runs = paths.directory().exists() && matches!(is_held(&paths), Ok(true));
            runs.then(|| beside(&paths, &words, difference))
        });
        let beside = match prepared.await?? {
            Ok(beside) => beside,
            Err(reason) => return Some(not_found(&reason, stdio).await),
        };
        let source = self.sources.command(self.paths(id).directory());
        let ended = match order.terminal {
            Some(size) => on_terminal(beside, source, size, stdio).await,
            None => on_pipes(beside, source, order.stdin, stdio).await,
        };
        match ended {
            Err(Stopped::NoStart(reason)) => Some(not_found(&reason, stdio).await),
            Err(Stopped::Other(reason)) => Some(Err(reason)),
            Ok(code) => Some(Ok(code)),
        }
    }
}

/// Why a command has no exit code.
enum Stopped {
    /// The command could not be executed.
    NoStart(String),
    /// Anything else.
    Other(String),
}

/// Reports a missing program as shells do: the reason on standard error, and the exit code `NOT_FOUND`.
async fn not_found(reason: &str, stdio: &ExecStdio) -> Result<i32, String> {
    let text = Bytes::from(format!("dunlin: {reason}\n"));
    // The client may have disconnected.
    let _gone = stdio.output.send(ExecOutput::Err(text)).await;
    Ok(NOT_FOUND)
}

async fn on_pipes(
    beside: Beside,
    source: CommandSource<'_>,
    stdin: bool,
    stdio: &mut ExecStdio,
) -> Result<i32, Stopped> {
    let Beside {
        mut command,
        cgroup,
        ..
    } = beside;
    let input = if stdin { Stdio::piped() } else { Stdio::null() };
    command
        .stdin(input)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let (mut child, session) = spawn(command, cgroup.as_ref(), false)?;
    source.started(child.id().unwrap_or_default());
    let ended = CancellationToken::new();
    let (out, err) = (child.stdout.take(), child.stderr.take());
    let stdin = child.stdin.take();
    let output = stdio.output.clone();
    let printing = async {
        tokio::join!(
            print(out, &output, ExecOutput::Out, &ended),
            print(err, &output, ExecOutput::Err, &ended)
        );
    };
    let feeding = feed_pipe(stdin, &mut stdio.input);
    attend(child, session, (&ended, &stdio.cut), printing, feeding).await
}

async fn on_terminal(
    beside: Beside,
    source: CommandSource<'_>,
    size: (u16, u16),
    stdio: &mut ExecStdio,
) -> Result<i32, Stopped> {
    let Beside {
        mut command,
        cgroup,
        user,
    } = beside;
    let (terminal, [input, output, error]) = terminal(size, user)
        .map_err(|error| Stopped::Other(format!("cannot make a terminal: {error}")))?;
    command.stdin(input).stdout(output).stderr(error);
    let (child, session) = spawn(command, cgroup.as_ref(), true)?;
    source.started(child.id().unwrap_or_default());
    let ended = CancellationToken::new();
    let output = stdio.output.clone();
    let printing = print(Some(&terminal), &output, ExecOutput::Out, &ended);
    let feeding = feed_terminal(&terminal, &mut stdio.input);
    attend(child, session, (&ended, &stdio.cut), printing, feeding).await
}

/// Drives the command until it has exited and all its output was delivered, or until the client disconnects.
async fn attend(
    mut child: Child,
    session: Session,
    (ended, cut): (&CancellationToken, &CancellationToken),
    printing: impl Future<Output = ()>,
    feeding: impl Future<Output = ()>,
) -> Result<i32, Stopped> {
    let mut printing = std::pin::pin!(printing);
    let mut feeding = std::pin::pin!(feeding);
    let (mut printed, mut fed) = (false, false);
    let status = loop {
        tokio::select! {
            () = cut.cancelled() => return Err(Stopped::Other(CUT.to_owned())),
            status = child.wait() => break status,
            () = &mut printing, if !printed => printed = true,
            () = &mut feeding, if !fed => fed = true,
        }
    };
    let status = status
        .map_err(|error| Stopped::Other(format!("the command cannot be waited for: {error}")))?;
    // Killing the session closes the pipes, unless a process has left the session.
    drop(session);
    ended.cancel();
    if !printed {
        tokio::select! {
            () = cut.cancelled() => return Err(Stopped::Other(CUT.to_owned())),
            () = &mut printing => {}
        }
    }
    Ok(i32::try_from(code(status)).unwrap_or(i32::MAX))
}

fn spawn(
    mut command: Command,
    cgroup: Option<&CgroupPlan>,
    terminal: bool,
) -> Result<(Child, Session), Stopped> {
    let program = command.get_program().to_string_lossy().into_owned();
    let procs = cgroup.map(CgroupPlan::open_procs).unwrap_or_default();
    sys::begin_session(&mut command, procs, terminal);
    let mut command = tokio::process::Command::from(command);
    let spawned = command.kill_on_drop(true).spawn();
    let child =
        spawned.map_err(|error| Stopped::NoStart(format!("cannot execute {program}: {error}")))?;
    let session = Session::of(&child);
    Ok((child, session))
}

/// A session that is killed when this value is dropped.
struct Session(Option<ProcessStamp>);

impl Session {
    fn of(child: &Child) -> Self {
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
        Self(pid.and_then(proc::stamp))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            session::kill(leader);
        }
    }
}
