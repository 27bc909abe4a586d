//! The user's `docker` command, with its contexts and its DOCKER_HOST.

use std::io::{Error, ErrorKind};
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;

use crate::failure::Failure;

/// Timeout of the first call: an engine on another host may not answer at all.
const FIRST: Duration = Duration::from_secs(5);

/// Prepares a `docker` process that is killed on drop. It has its own process group, so that Ctrl-C in the terminal
/// reaches only this process.
pub(super) fn command(words: &[&str]) -> Command {
    let mut command = Command::new("docker");
    command.args(words).kill_on_drop(true);
    #[cfg(unix)]
    command.process_group(0);
    command
}

/// Runs `docker` and returns its output.
pub(super) async fn docker(words: &[&str]) -> Result<String, Failure> {
    let output = command(words).stdin(Stdio::null()).output().await;
    answer(words, output.map_err(|e| failed(words, e))?)
}

/// Like [`docker`], for the first call. `None` if there is no `docker` command or no engine behind it.
pub(super) async fn first(words: &[&str]) -> Result<Option<String>, Failure> {
    let asked = command(words).stdin(Stdio::null()).output();
    let output = match tokio::time::timeout(FIRST, asked).await {
        Ok(Err(error)) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Ok(output) => output.map_err(|e| failed(words, e))?,
        Err(_elapsed) => return Ok(None),
    };
    let said = String::from_utf8_lossy(&output.stderr).to_ascii_lowercase();
    if !output.status.success() && !said.contains("permission denied") {
        return Ok(None);
    }
    answer(words, output).map(Some)
}

fn answer(words: &[&str], output: Output) -> Result<String, Failure> {
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let said = said
        .trim()
        .lines()
        .last()
        .unwrap_or("it printed no error message")
        .to_owned();
    Err(failed(words, Error::other(said)))
}

pub(super) fn failed(words: &[&str], source: Error) -> Failure {
    let verb = words.first().copied().unwrap_or_default();
    Failure::System {
        message: format!("`docker {verb}` failed"),
        source,
    }
}
