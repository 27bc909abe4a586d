//! Runs users' commands inside a container.

use std::time::Duration;

use bollard::exec::{CreateExecOptions, StartExecOptions, StartExecResults};
use dunlin_workloads::WorkloadId;

use super::super::exec::{CUT, ExecOrder, ExecStdio};
use super::execute::{INSPECT_LIMIT, SILENT, exit_code, kill, when_thawed};
use super::start::status;
use super::streams::{Carried, Program, Streams};
use super::{Inner, copy};

/// The engine's time for an answer, after the longest pause for a snapshot.
const ENTRY_LIMIT: Duration = INSPECT_LIMIT.saturating_add(Duration::from_secs(10));

impl Inner {
    pub(super) async fn exec(
        &self,
        id: &WorkloadId,
        order: &ExecOrder,
        stdio: &mut ExecStdio,
    ) -> Option<Result<i32, String>> {
        let Some(engine) = self.client() else {
            return self.absence().map(Err);
        };
        let name = self.container_of(id);
        if let Some(act) = &order.files {
            return copy::act(&engine, &name, act, stdio).await;
        }
        let created = when_thawed(|| engine.client.create_exec(&name, options(order)));
        let silent = || SILENT.to_owned();
        let command = match tokio::time::timeout(ENTRY_LIMIT, created).await {
            Ok(Ok(created)) => created.id,
            // The replica belongs to another runtime, or has just ended.
            Ok(Err(error)) if matches!(status(&error), Some(404 | 409)) => return None,
            Ok(Err(error)) => return Some(Err(error.to_string())),
            Err(_elapsed) => return Some(Err(silent())),
        };
        let start = || StartExecOptions {
            tty: order.terminal.is_some(),
            ..StartExecOptions::default()
        };
        let started = when_thawed(|| engine.client.start_exec(&command, Some(start())));
        let (output, input) = match tokio::time::timeout(ENTRY_LIMIT, started).await {
            Ok(Ok(StartExecResults::Attached { output, input })) => (output, input),
            Ok(Ok(StartExecResults::Detached)) => return Some(Err(silent())),
            Ok(Err(error)) => return Some(Err(error.to_string())),
            Err(_elapsed) => return Some(Err(silent())),
        };
        let streams = Streams {
            engine: engine.clone(),
            program: Program::Command(command.clone()),
            terminal: order.terminal,
            output,
            input,
        };
        match streams.carry(stdio).await {
            Carried::Ended => Some(exit_code(&engine, &command).await.map(clamp)),
            Carried::Broken(error) => Some(Err(error)),
            Carried::Cut => {
                kill(&engine, &command).await;
                Some(Err(CUT.to_owned()))
            }
        }
    }
}

fn clamp(code: i64) -> i32 {
    i32::try_from(code).unwrap_or(i32::MAX)
}

fn options(order: &ExecOrder) -> CreateExecOptions<String> {
    let variable = |(name, value): (&String, &String)| format!("{name}={value}");
    CreateExecOptions {
        attach_stdin: Some(order.stdin),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        tty: Some(order.terminal.is_some()),
        env: Some(order.environment.iter().map(variable).collect()),
        cmd: Some(order.command.clone()),
        user: order.user.clone(),
        working_dir: order.working_dir.clone(),
        ..CreateExecOptions::default()
    }
}
