//! Commands inside a container.

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bollard::errors::Error;
use bollard::exec::{CreateExecOptions, StartExecOptions, StartExecResults};
use dunlin_workloads::WorkloadId;
use futures::StreamExt as _;
use rustix::process::{Pid, PidfdFlags, Signal};

use super::super::execute::{Beginning, Executed, NoResult};
use super::super::probe::no_answer;
use super::start::status;
use super::{Engine, Inner};
use crate::kernel::SystemCall;
use crate::supervisor::{proc, session};

/// Timeout for the engine to report a command's exit status.
pub(super) const INSPECT_LIMIT: Duration = Duration::from_secs(5);
/// An engine that takes longer for an answer may have delayed a command too.
const PROMPT: Duration = Duration::from_secs(1);
/// Polling interval for the process of a command that is starting.
const START_PAUSE: Duration = Duration::from_millis(10);
pub(super) const SILENT: &str = "the container engine does not answer";
/// Polling interval for the end of a pause.
const THAW_POLL: Duration = Duration::from_millis(100);

/// Repeats a call while the container is paused, as it is for a moment in each backup and refresh of a standby copy.
pub(super) async fn when_thawed<T, F: Future<Output = Result<T, Error>>>(
    call: impl Fn() -> F,
) -> Result<T, Error> {
    loop {
        match call().await {
            Err(error)
                if status(&error) == Some(409) && error.to_string().contains("is paused") => {}
            answer => return answer,
        }
        tokio::time::sleep(THAW_POLL).await;
    }
}

impl Inner {
    pub(super) async fn execute(
        &self,
        id: &WorkloadId,
        words: &[String],
        limit: Duration,
    ) -> Option<Result<Executed, NoResult>> {
        let Some(engine) = self.client() else {
            return self.absence().map(|why| Err(NoResult::Unknown(why)));
        };
        let options = CreateExecOptions {
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(words.to_vec()),
            ..CreateExecOptions::default()
        };
        let name = self.container_of(id);
        let is_paused = AtomicBool::new(false);
        let created = when_thawed(|| async {
            let created = engine.client.create_exec(&name, options.clone()).await;
            is_paused.store(created.is_err(), Ordering::Relaxed);
            created
        });
        let silent = || NoResult::Unknown(SILENT.to_owned());
        let command = match tokio::time::timeout(limit, created).await {
            Ok(Ok(created)) => created.id,
            // The replica belongs to another runtime, or has just ended.
            Ok(Err(error)) if matches!(status(&error), Some(404 | 409)) => return None,
            Ok(Err(error)) => return Some(Err(judge(&error))),
            Err(_elapsed) if is_paused.load(Ordering::Relaxed) => {
                return Some(Err(NoResult::Failed("its container is paused".into())));
            }
            Err(_elapsed) => return Some(Err(silent())),
        };
        let mut output = Beginning::default();
        let run = follow(&engine, &command, &mut output);
        Some(match tokio::time::timeout(limit, run).await {
            Ok(Ok(())) => ended(&engine, &command, output)
                .await
                .map_err(NoResult::Unknown),
            Ok(Err(error)) => Err(judge(&error)),
            Err(_elapsed) => {
                let has_begun = has_begun(&engine, &command).await;
                kill(&engine, &command).await;
                Err(if has_begun {
                    no_answer(limit).into()
                } else {
                    silent()
                })
            }
        })
    }

    /// Why nothing can be said about a container while no engine answers. `None` if this node has never had one.
    pub(super) fn absence(&self) -> Option<String> {
        self.places.was_used().then(|| SILENT.to_owned())
    }
}

/// A refusal concerns the command or its container. A broken connection does not.
fn judge(error: &Error) -> NoResult {
    match status(error) {
        Some(_) => NoResult::Failed(error.to_string().into()),
        None => NoResult::Unknown(error.to_string()),
    }
}

/// Whether the engine says that it has started a command, so that the delay is the command's own.
async fn has_begun(engine: &Engine, command: &str) -> bool {
    let found = tokio::time::timeout(PROMPT, engine.client.inspect_exec(command)).await;
    matches!(found, Ok(Ok(found)) if found.pid.is_some_and(|pid| pid > 0) || found.exit_code.is_some())
}

pub(super) async fn follow(
    engine: &Engine,
    command: &str,
    into: &mut Beginning,
) -> Result<(), Error> {
    let options = StartExecOptions::default();
    match engine.client.start_exec(command, Some(options)).await? {
        StartExecResults::Attached { mut output, .. } => {
            while let Some(piece) = output.next().await {
                into.push(piece?.as_ref());
            }
        }
        StartExecResults::Detached => {}
    }
    Ok(())
}

pub(super) async fn ended(
    engine: &Engine,
    command: &str,
    output: Beginning,
) -> Result<Executed, String> {
    Ok(Executed {
        code: exit_code(engine, command).await?,
        output: output.into_bytes(),
    })
}

/// Exit code of a command, after its output has ended.
pub(super) async fn exit_code(engine: &Engine, command: &str) -> Result<i64, String> {
    let inspected = engine.client.inspect_exec(command);
    let found = tokio::time::timeout(INSPECT_LIMIT, inspected)
        .await
        .map_err(|_elapsed| SILENT.to_owned())?
        .map_err(|error| error.to_string())?;
    let silent = || "the container engine does not say how it ended".to_owned();
    found.exit_code.ok_or_else(silent)
}

/// Kills a command. The API cannot do that, but the engine reports the command's PID, and a root daemon on the same
/// host can kill the process and its whole session. Otherwise the command runs until the container ends, which is
/// logged. The engine may run in a virtual machine, and its PIDs then refer to unrelated processes on this host.
pub(super) async fn kill(engine: &Engine, command: &str) {
    let killing = async {
        let Some(found) = process(engine, command).await? else {
            return Ok(());
        };
        SystemCall::PidfdOpen
            .require()
            .map_err(|missing| missing.to_string())?;
        let pid = found.pid;
        let handle = rustix::process::pidfd_open(pid, PidfdFlags::empty());
        let handle = handle.map_err(|error| error.to_string())?;
        let leader = proc::stamp(pid.as_raw_nonzero().get());
        // If the command is still running after the pidfd was opened, the PID has not been reused.
        if process(engine, command).await?.as_ref() != Some(&found) {
            return Ok(());
        }
        if !found.is_here() {
            return Err("its process is not one of this host".to_owned());
        }
        let sent = rustix::process::pidfd_send_signal(handle, Signal::KILL);
        // The engine makes every command the leader of a session.
        if let Some(leader) = leader {
            // This reads all of `/proc`.
            let _ = tokio::task::spawn_blocking(move || session::kill(leader)).await;
        }
        sent.map_err(|error| error.to_string())
    };
    let killed = tokio::time::timeout(INSPECT_LIMIT, killing).await;
    if let Err(error) = killed.unwrap_or_else(|_elapsed| Err(SILENT.to_owned())) {
        tracing::warn!(command, %error, "a command in a container could not be killed");
    }
}

/// The process of a command, with the PID that the engine reports.
#[derive(PartialEq, Eq)]
struct Process {
    pid: Pid,
    container: String,
}

impl Process {
    /// Whether the process with this PID on this host belongs to the container. Engines name the container's cgroup
    /// after its id.
    fn is_here(&self) -> bool {
        let groups = std::fs::read_to_string(format!("/proc/{}/cgroup", self.pid));
        !self.container.is_empty() && groups.is_ok_and(|groups| groups.contains(&self.container))
    }
}

/// The process of a started command, or `None` if it has exited. The engine forwards a command's output before it knows
/// the PID, so this polls until the PID is known.
async fn process(engine: &Engine, command: &str) -> Result<Option<Process>, String> {
    loop {
        let found = engine.client.inspect_exec(command).await;
        let found = found.map_err(|error| error.to_string())?;
        let number = found.pid.and_then(|number| i32::try_from(number).ok());
        let pid = number.filter(|number| *number > 0).and_then(Pid::from_raw);
        match (found.running, pid) {
            (Some(true), Some(pid)) => {
                let container = found.container_id.unwrap_or_default();
                return Ok(Some(Process { pid, container }));
            }
            (Some(false), _) if found.exit_code.is_some() => return Ok(None),
            (Some(_) | None, _) => tokio::time::sleep(START_PAUSE).await,
        }
    }
}
