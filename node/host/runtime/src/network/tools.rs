//! Runs `nft`, `tc` and `ip`.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

const PATIENCE: Duration = Duration::from_secs(20);

pub(super) fn find(program: &str) -> Result<PathBuf, String> {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&folders).chain(["/usr/sbin".into(), "/sbin".into()]);
    let found = folders.map(|dir| dir.join(program)).find(|p| p.is_file());
    found.ok_or_else(|| format!("it lacks the program {program}; install nftables and iproute2"))
}

pub(crate) fn missing() -> Option<String> {
    ["nft", "tc", "ip"].iter().find_map(|name| find(name).err())
}

pub(crate) async fn nft(words: &[&str], input: &str) -> Result<String, String> {
    run("nft", words, input).await
}

pub(crate) async fn tc(words: &[&str], input: &str) -> Result<String, String> {
    run("tc", words, input).await
}

/// Runs lines of `tc` or `ip`, up to the first that fails.
pub(crate) async fn batch(program: &str, lines: &[String]) -> Result<(), String> {
    if !lines.is_empty() {
        run(program, &["-batch", "-"], &(lines.join("\n") + "\n")).await?;
    }
    Ok(())
}

/// Runs all lines, for changes that fail when they are already made.
pub(crate) async fn batch_each(program: &str, lines: &[String]) {
    if !lines.is_empty() {
        let input = lines.join("\n") + "\n";
        let _some_were_made = run(program, &["-force", "-batch", "-"], &input).await;
    }
}

async fn run(program: &str, words: &[&str], input: &str) -> Result<String, String> {
    finish(program, command(program, words)?.spawn(), input).await
}

pub(crate) fn command(program: &str, words: &[&str]) -> Result<Command, String> {
    let mut command = Command::new(find(program)?);
    command.args(words).kill_on_drop(true).stdin(Stdio::piped());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command)
}

/// Gives a started [`command`] its input, and returns its output.
pub(crate) async fn finish(
    program: &str,
    child: io::Result<Child>,
    input: &str,
) -> Result<String, String> {
    let running = async {
        let mut child = child?;
        let stdin = child.stdin.take();
        let writing = async {
            if let Some(mut stdin) = stdin {
                // A program that ends early reports why.
                let _ended = stdin.write_all(input.as_bytes()).await;
            }
        };
        tokio::join!(writing, child.wait_with_output()).1
    };
    match tokio::time::timeout(PATIENCE, running).await {
        Ok(Ok(done)) if done.status.success() => Ok(String::from_utf8_lossy(&done.stdout).into()),
        Ok(Ok(done)) => {
            let said = String::from_utf8_lossy(&done.stderr);
            let said = Vec::from_iter(said.lines().take(2).map(str::trim)).join(": ");
            Err(format!("{program} failed: {:.300}", said.trim()))
        }
        Ok(Err(error)) => Err(format!("{program} could not be run: {error}")),
        Err(_late) => Err(format!("{program} did not end in time")),
    }
}
