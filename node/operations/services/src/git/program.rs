//! Runs `git`, `ssh-keygen` and `docker` without the daemon's environment, and within bounds.

use super::log::Log;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncBufReadExt;

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process_group, prlimit};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

/// The largest pack that a fetch may write, and the size of all files of a commit.
pub(super) const MAX_BYTES: u64 = 2 << 30;

pub(super) const PROXIES: [&str; 6] = [
    "http_proxy",
    "HTTP_PROXY",
    "https_proxy",
    "HTTPS_PROXY",
    "no_proxy",
    "NO_PROXY",
];

/// A folder for credentials that a program reads from files. It is in memory, so they reach no disk.
pub(super) fn private_folder() -> Result<TempDir, String> {
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let made = tempfile::Builder::new()
        .prefix("dunlin-")
        .permissions(mode)
        .tempdir_in("/dev/shm");
    made.map_err(|error| format!("cannot create a folder in /dev/shm: {error}"))
}

pub(super) fn command(program: &str, home: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("HOME", home)
        .env("LC_ALL", "C")
        .current_dir(home);
    inherit(&mut command, &["PATH", "SSL_CERT_FILE", "SSL_CERT_DIR"]);
    command
}

pub(super) fn inherit(command: &mut Command, names: &[&str]) {
    command.envs(
        names
            .iter()
            .filter_map(|name| Some((name, std::env::var_os(name)?))),
    );
}

pub(super) struct Ended {
    pub(super) is_success: bool,
    /// The ends of both streams.
    pub(super) output: String,
    pub(super) errors: String,
}

impl Ended {
    pub(super) fn result(self) -> Result<String, String> {
        if self.is_success {
            Ok(self.output)
        } else {
            Err(self.errors.trim().to_owned())
        }
    }
}

/// Kills a program with its helpers if its caller is cancelled.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        let _ended = self
            .0
            .map(|leader| kill_process_group(leader, Signal::KILL));
    }
}

/// Keeps the last `most` bytes of each stream.
pub(super) async fn run(command: &mut Command, input: &str, limit: Duration, most: usize) -> Ended {
    run_logged(command, input, limit, most, None).await
}

/// Also writes each line to the log as it comes.
pub(super) async fn run_logged(
    command: &mut Command,
    input: &str,
    limit: Duration,
    most: usize,
    log: Option<&Log>,
) -> Ended {
    let (mut output, mut errors) = (Vec::new(), Vec::new());
    let name = command.as_std().get_program().display().to_string();
    let running = async {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()?;
        let mut group = Group(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
        let size = Rlimit {
            current: Some(MAX_BYTES),
            maximum: Some(MAX_BYTES),
        };
        let _ended = group
            .0
            .map(|leader| prlimit(Some(leader), Resource::Fsize, size));
        let stdin = child.stdin.take();
        let writing = async move { stdin?.write_all(input.as_bytes()).await.ok() };
        tokio::join!(
            writing,
            tail(child.stdout.take(), &mut output, most, log),
            tail(child.stderr.take(), &mut errors, most, log)
        );
        let status = child.wait().await;
        group.0.take();
        status
    };
    let (is_success, more) = match tokio::time::timeout(limit, running).await {
        Ok(Ok(status)) if status.code().is_some() => (status.success(), String::new()),
        Ok(Ok(status)) => (false, format!("\n{name} has ended with {status}")),
        Ok(Err(error)) => (
            false,
            format!("the node cannot run the program {name}: {error}"),
        ),
        Err(_elapsed) => (
            false,
            format!("\n{name} has not ended within {} s", limit.as_secs()),
        ),
    };
    if let Some(log) = log.filter(|_| !more.is_empty()) {
        log.line(more.trim());
    }
    let [output, errors] =
        [output, errors].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Ended {
        is_success,
        output,
        errors: errors + &more,
    }
}

async fn tail(
    stream: Option<impl AsyncRead + Unpin>,
    kept: &mut Vec<u8>,
    most: usize,
    log: Option<&Log>,
) -> Option<()> {
    let mut stream = tokio::io::BufReader::new(stream?);
    while let count @ 1.. = (&mut stream)
        .take(64 << 10)
        .read_until(b'\n', kept)
        .await
        .ok()?
    {
        if let Some(log) = log {
            log.line(String::from_utf8_lossy(&kept[kept.len() - count..]));
        }
        if kept.len() > 2 * most {
            kept.drain(..kept.len() - most);
        }
    }
    Some(())
}

/// Runs a program that ends at once.
pub(super) async fn ask(command: &mut Command) -> Result<String, String> {
    run(command, "", Duration::from_secs(60), 1 << 20)
        .await
        .result()
}
