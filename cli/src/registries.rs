//! Reads this user's Docker registry logins. `docker login` stores them in `~/.docker/config.json`, or with a
//! credential helper.

use dunlin_api::credential_helper::ask;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use dunlin_state::model::{DEFAULT_REGISTRY, RegistryLogin, registry};
use serde::Deserialize;

use crate::environment::{HOME, variable};

/// Docker Hub, as Docker names it in its files and to credential helpers.
const DEFAULT_SERVER: &str = "https://index.docker.io/v1/";

/// The most bytes read from the file.
const MOST: u64 = 1024 * 1024;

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

#[cfg(test)]
mod tests;
