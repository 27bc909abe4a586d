//! The daemon's end of a [planner](super::planner).

use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::{Failure, json};
use rustix::process::Signal;
use serde::Serialize;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Take};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::planner::{Job, Limits, Message, SUBCOMMAND, broken};

/// Dropping it kills the process.
pub(super) struct Planner {
    child: Child,
    input: ChildStdin,
    output: Take<BufReader<ChildStdout>>,
    limits: Limits,
    /// Whether its messages may have more objects than the request of a namespace's operator.
    pub(super) is_trusted: bool,
}

impl Planner {
    pub(super) async fn start(job: &Job, archive: &[u8]) -> Result<Self, Failure> {
        // `/proc/self/exe` is still this version even if an upgrade has replaced the file.
        let mut child = Command::new("/proc/self/exe")
            .arg0("dunlin")
            .arg(SUBCOMMAND)
            .env("RUST_BACKTRACE", "0")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .map_err(broken)?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.ok_or_else(|| broken("it has no pipes"))?;
        let limits = job.limits();
        let output = BufReader::new(output).take(limits.output);
        let mut planner = Self {
            child,
            input,
            output,
            limits,
            is_trusted: false,
        };
        planner.send(job).await?;
        planner.write(archive).await;
        Ok(planner)
    }

    pub(super) async fn send(&mut self, message: &impl Serialize) -> Result<(), Failure> {
        let mut line = serde_json::to_vec(message).map_err(broken)?;
        line.push(b'\n');
        self.write(&line).await;
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) {
        // `receive` reports why the planner has ended.
        let _ended = self.input.write_all(bytes).await;
    }

    pub(super) async fn receive(&mut self) -> Result<Message, Failure> {
        let mut line = Vec::new();
        self.output
            .read_until(b'\n', &mut line)
            .await
            .map_err(broken)?;
        if line.ends_with(b"\n") {
            if !self.is_trusted {
                json::check_size(&line)?;
            }
            return serde_json::from_slice(&line).map_err(broken);
        }
        let excess = match self.output.limit() {
            0 => format!(
                "{} MiB for its services, secrets and configs",
                self.limits.output >> 20
            ),
            _ => {
                let status = self.child.wait().await.map_err(broken)?;
                match status.signal().and_then(Signal::from_named_raw) {
                    Some(Signal::ABORT) => {
                        format!("{} MiB of memory to be read", self.limits.memory >> 20)
                    }
                    Some(Signal::XCPU) => format!("{} s to be read", self.limits.seconds),
                    _ => return Err(broken(status)),
                }
            }
        };
        let text = format!("the project needs more than {excess}; nothing was changed");
        let hint = "split it; `dunlin deploy` has higher limits than the other ways to deploy";
        Err(Failure(
            ErrorBody::new(ErrorCode::TooLarge, text).with_hint(hint),
        ))
    }
}
