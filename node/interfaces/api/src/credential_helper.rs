//! Runs Docker's credential helpers, for the command line and the daemon.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use dunlin_model::RegistryLogin;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

/// Timeout of a credential helper: some ask the user to unlock a keyring.
const PATIENCE: Duration = Duration::from_secs(30);

const MOST: u64 = 1 << 20;

/// The user name that a credential helper returns when the secret is an identity token.
const TOKEN_USER: &str = "<token>";

/// Output of a Docker credential helper.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Kept {
    username: String,
    secret: String,
}

/// Asks a credential helper for the login to this server.
pub async fn ask(helper: &str, server: &str) -> Result<Option<RegistryLogin>, String> {
    let program = format!("docker-credential-{helper}");
    // Only a name, never a path: the file may choose among the user's helpers, but not run an arbitrary program.
    if helper.contains('/') {
        return Err(format!("'{program}' names no program"));
    }
    match tokio::time::timeout(PATIENCE, run(&program, server)).await {
        Ok(Ok(answer)) => read(&answer).map_err(|error| format!("{program}: {error}")),
        Ok(Err(error)) => Err(format!("{program}: {error}")),
        Err(_elapsed) => Err(format!("{program} does not answer")),
    }
}

async fn run(program: &str, server: &str) -> io::Result<Vec<u8>> {
    let mut child = Command::new(program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // A helper that has no logins may exit without reading.
        let _closed = input.write_all(server.as_bytes()).await;
    }
    let (answer, complaint) =
        tokio::try_join!(all_of(child.stdout.take()), all_of(child.stderr.take()))?;
    // Docker's own helpers explain a failure on standard output, and those of clouds on standard error.
    let has_failed = !child.wait().await?.success();
    Ok(if has_failed && answer.trim_ascii().is_empty() {
        complaint
    } else {
        answer
    })
}

async fn all_of(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut all = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(MOST).read_to_end(&mut all).await?;
    }
    Ok(all)
}

/// Reads a helper's output.
pub fn read(answer: &[u8]) -> Result<Option<RegistryLogin>, String> {
    let Ok(kept) = serde_json::from_slice::<Kept>(answer) else {
        let text = String::from_utf8_lossy(answer);
        let text = text.trim();
        // All credential helpers report a missing login with the same text.
        return match text.is_empty() || text.contains("credentials not found") {
            true => Ok(None),
            false => Err(text.chars().take(200).collect()),
        };
    };
    Ok(Some(match kept.username == TOKEN_USER {
        true => RegistryLogin {
            identity_token: kept.secret,
            ..RegistryLogin::default()
        },
        false => RegistryLogin {
            username: kept.username,
            password: kept.secret,
            ..RegistryLogin::default()
        },
    }))
}
