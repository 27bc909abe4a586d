//! Reads this user's Docker registry logins. `docker login` stores them in `~/.docker/config.json`, or with a
//! credential helper.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use dunlin_state::model::{DEFAULT_REGISTRY, RegistryLogin, registry};
use serde::Deserialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use crate::environment::{HOME, variable};

/// Docker Hub, as Docker names it in its files and to credential helpers.
const DEFAULT_SERVER: &str = "https://index.docker.io/v1/";

/// Timeout of a credential helper: some ask the user to unlock a keyring.
const PATIENCE: Duration = Duration::from_secs(30);

/// The most bytes read from the file or from a credential helper.
const MOST: u64 = 1024 * 1024;

/// The user name that a credential helper returns when the secret is an identity token.
const TOKEN_USER: &str = "<token>";

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct DockerLogins {
    auths: BTreeMap<String, Entry>,
    creds_store: String,
    cred_helpers: BTreeMap<String, String>,
}

/// A login as Docker's configuration file stores it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    /// User and password with a colon between them, in base 64.
    auth: String,
    username: String,
    password: String,
    identitytoken: String,
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Entry(..)")
    }
}

/// Output of a Docker credential helper.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Kept {
    username: String,
    secret: String,
}

impl DockerLogins {
    /// Reads the user's Docker configuration; a missing file has no logins.
    pub(crate) fn read() -> Result<Self, String> {
        let Some(path) = path() else {
            return Ok(Self::default());
        };
        let bytes = match std::fs::metadata(&path) {
            Ok(found) if found.len() <= MOST => std::fs::read(&path),
            Ok(_) => Err(io::Error::other("it is too large")),
            Err(error) => Err(error),
        };
        match bytes {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map_err(|error| format!("cannot read {}: {error}", path.display())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(format!("cannot read {}: {error}", path.display())),
        }
    }

    pub(crate) fn are_none(&self) -> bool {
        self.auths.is_empty() && self.cred_helpers.is_empty()
    }

    pub(crate) async fn get(&self, wanted: &str) -> Result<Option<RegistryLogin>, String> {
        let is_wanted = |server: &str| registry(server) == wanted;
        let mut helpers = self.cred_helpers.iter();
        if let Some((server, helper)) = helpers.find(|(server, _)| is_wanted(server)) {
            let server = match wanted {
                DEFAULT_REGISTRY => DEFAULT_SERVER,
                _ => server,
            };
            return ask(helper, server).await;
        }
        // The file also lists the servers that the default credential helper stores, under the names that the helper
        // uses.
        let mut listed = self.auths.iter();
        let Some((server, entry)) = listed.find(|(server, _)| is_wanted(server)) else {
            return Ok(None);
        };
        match self.creds_store.as_str() {
            "" => Ok(entry.login()),
            store => ask(store, server).await,
        }
    }
}

impl Entry {
    fn login(&self) -> Option<RegistryLogin> {
        let both = data_encoding::BASE64.decode(self.auth.as_bytes()).ok();
        let both = both.and_then(|both| String::from_utf8(both).ok());
        let (username, password) = both
            .as_deref()
            .and_then(|both| both.trim_end_matches('\0').split_once(':'))
            .unwrap_or((&self.username, &self.password));
        let login = RegistryLogin {
            username: username.to_owned(),
            password: password.to_owned(),
            identity_token: self.identitytoken.clone(),
        };
        let opens = !login.password.is_empty() || !login.identity_token.is_empty();
        opens.then_some(login)
    }
}

fn path() -> Option<PathBuf> {
    let folder = variable("DOCKER_CONFIG").map(PathBuf::from);
    let usual = || variable(HOME).map(|home| PathBuf::from(home).join(".docker"));
    Some(folder.or_else(usual)?.join("config.json"))
}

/// Asks a credential helper for the login to this server.
async fn ask(helper: &str, server: &str) -> Result<Option<RegistryLogin>, String> {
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
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // A helper that has no logins may exit without reading.
        let _closed = input.write_all(server.as_bytes()).await;
    }
    let mut answer = Vec::new();
    if let Some(output) = child.stdout.take() {
        output.take(MOST).read_to_end(&mut answer).await?;
    }
    child.wait().await?;
    Ok(answer)
}

fn read(answer: &[u8]) -> Result<Option<RegistryLogin>, String> {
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

#[cfg(test)]
mod tests;
