//! The remote clusters of this user, like Docker's contexts: a name for an address, a key, and the certificate that the
//! cluster issued for that key.
//!
//! ```text
//! $XDG_CONFIG_HOME/dunlin/          0700
//!   current                         the name of the one in use; absent for the local daemon
//!   contexts/NAME.json              0600, because it holds the key
//!   contexts/NAME.hosts             the cluster's other nodes, one a line
//! ```
//!
//! Each file is written under a temporary name, synced and renamed, so that a crash leaves the old file.

mod fallbacks;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use dunlin_api::client::{Client, ClientError, Credentials, Host};
use dunlin_api::tls::Proof;
use dunlin_files::durable::{FileError, io_error, write_durably};
use dunlin_files::modes;
use dunlin_state::model::check_label;
use dunlin_trust::{Chain, ClusterId, PublicKey, SecretKey, Token};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::environment::{HOME, variable};

/// Name of the context for the local daemon.
pub const LOCAL: &str = "default";

/// An error of reading or changing contexts; nothing was changed.
#[derive(Debug, Error)]
pub enum ContextError {
    #[error("'{0}' is not a valid context name: use a-z, 0-9 and '-', at most 63 characters")]
    BadName(String),
    #[error("there is no context '{0}': `dunlin context ls` lists them")]
    Unknown(String),
    #[error("there is a context '{0}' already: remove it first with `dunlin context rm {0}`")]
    Exists(String),
    #[error("'{LOCAL}' is the daemon of this host, which needs no context")]
    Local,
    #[error("{path} can be read by others (mode {mode:04o}), and it holds a key: chmod 600 it")]
    Open { path: PathBuf, mode: u32 },
    #[error("{path} is not a context that this version of dunlin can read ({reason})")]
    Damaged { path: PathBuf, reason: String },
    #[error(transparent)]
    Io(#[from] FileError),
}

#[derive(Debug, Clone)]
pub struct Remote {
    /// One of the cluster's nodes.
    pub host: Host,
    pub identity: Identity,
}

#[derive(Debug, Clone)]
pub enum Identity {
    /// A key with certificates of the cluster.
    Certificate(SecretKey, Proof),
    /// A key that the cluster has recorded, and its role at that time.
    Login(Token, String),
    /// ssh authenticates the user.
    Ssh,
}

/// Format of the context file. Version 1 has a certificate, and version 2 a token or nothing.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Kept {
    version: u32,
    host: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    key: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    root: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    chain: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    token: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    role: String,
}

#[derive(Debug, Clone)]
pub struct Contexts {
    directory: PathBuf,
}

impl Contexts {
    /// The contexts in the user's configuration directory: `$XDG_CONFIG_HOME/dunlin`, else `~/.config/dunlin`.
    pub fn of_user() -> Self {
        let config = variable("XDG_CONFIG_HOME").map(PathBuf::from);
        let config = config.filter(|directory| directory.is_absolute());
        let home = || variable(HOME).map(|home| PathBuf::from(home).join(".config"));
        let config = config
            .or_else(home)
            .unwrap_or_else(|| PathBuf::from("/etc"));
        Self::new(config.join("dunlin"))
    }

    pub fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    /// The sorted context names, without the local context.
    pub fn names(&self) -> Result<Vec<String>, ContextError> {
        let directory = self.directory.join("contexts");
        let entries = match fs::read_dir(&directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(source) => return Err(io_error("list", &directory)(source).into()),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(io_error("list", &directory))?;
            let file = entry.file_name();
            let name = file.to_str().and_then(|name| name.strip_suffix(".json"));
            names.extend(
                name.filter(|name| check_label("context", name).is_ok())
                    .map(str::to_owned),
            );
        }
        names.sort();
        Ok(names)
    }

    /// The current context, or `None` for the local daemon.
    pub fn current(&self) -> Result<Option<String>, ContextError> {
        let path = self.directory.join("current");
        match fs::read_to_string(&path) {
            Ok(name) => Ok(Some(name.trim().to_owned()).filter(|name| name != LOCAL)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(io_error("read", &path)(source).into()),
        }
    }

    pub fn set_current(&self, name: &str) -> Result<(), ContextError> {
        let path = self.directory.join("current");
        if name == LOCAL {
            return match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    Err(io_error("remove", &path)(error).into())
                }
                Ok(()) | Err(_) => Ok(()),
            };
        }
        self.get(name)?;
        write(&path, name.as_bytes())
    }

    pub fn get(&self, name: &str) -> Result<Remote, ContextError> {
        let path = self.path(name)?;
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(ContextError::Unknown(name.to_owned()));
            }
            Err(source) => return Err(io_error("read", &path)(source).into()),
        };
        let metadata = fs::metadata(&path).map_err(io_error("look at", &path))?;
        if let Some((mode, ..)) = modes::of(&metadata)
            && mode & 0o077 != 0
        {
            return Err(ContextError::Open { path, mode });
        }
        decode(&text).map_err(|reason| ContextError::Damaged { path, reason })
    }

    pub fn check_free(&self, name: &str) -> Result<(), ContextError> {
        match self.path(name)?.exists() {
            true => Err(ContextError::Exists(name.to_owned())),
            false => Ok(()),
        }
    }

    pub fn add(&self, name: &str, remote: &Remote) -> Result<(), ContextError> {
        self.check_free(name)?;
        let mut kept = Kept {
            version: 2,
            host: remote.host.to_string(),
            ..Kept::default()
        };
        match &remote.identity {
            Identity::Certificate(key, Proof { root, chain }) => {
                kept.version = 1;
                kept.key = HEXLOWER.encode(&key.seed());
                kept.root = root.to_string();
                kept.chain = HEXLOWER.encode(&chain.encode());
            }
            Identity::Login(token, role) => {
                (kept.token, kept.role) = (token.reveal(), role.clone())
            }
            Identity::Ssh => {}
        }
        let path = self.path(name)?;
        let text = serde_json::to_vec_pretty(&kept)
            .map_err(|error| io_error("write", &path)(io::Error::other(error)))?;
        write(&path, &text)
    }

    /// Removes a context. If it was current, the local daemon becomes current.
    pub fn remove(&self, name: &str) -> Result<(), ContextError> {
        let path = self.path(name)?;
        match fs::remove_file(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(ContextError::Unknown(name.to_owned()));
            }
            Err(source) => return Err(io_error("remove", &path)(source).into()),
        }
        self.forget_fallbacks(name);
        if self.current()?.as_deref() == Some(name) {
            self.set_current(LOCAL)?;
        }
        Ok(())
    }

    /// The path of a context's file. The name is validated first.
    fn path(&self, name: &str) -> Result<PathBuf, ContextError> {
        if name == LOCAL {
            return Err(ContextError::Local);
        }
        check_label("context", name)
            .map_err(|_bad| ContextError::BadName(name.chars().take(80).collect()))?;
        Ok(self.directory.join("contexts").join(format!("{name}.json")))
    }
}

impl Remote {
    /// A client with this context's key. `host` may be another node of the cluster.
    pub fn client(&self, host: Host) -> Result<Client, ClientError> {
        let credentials = match self.identity.clone() {
            // Over HTTPS the key itself is sent, and any site has a valid certificate.
            _ if matches!(host, Host::Https(_)) && host != self.host => {
                return Ok(Client::new(host));
            }
            Identity::Ssh => return Ok(Client::new(host)),
            Identity::Certificate(key, proof) => {
                Credentials::certified(key, proof.root, proof.chain)?
            }
            Identity::Login(token, _) => Credentials::bare(token.key, token.cluster)?,
        };
        Ok(Client::new(host).with_credentials(credentials))
    }

    pub fn role_and_cluster(&self) -> (String, String) {
        match &self.identity {
            Identity::Certificate(_, Proof { root, chain }) => {
                let role = chain
                    .verify(root)
                    .map(|verified| verified.power.to_string());
                (
                    role.unwrap_or_else(|_bad| "damaged".to_owned()),
                    ClusterId::of(root).to_string(),
                )
            }
            Identity::Login(token, role) => (role.clone(), token.cluster.to_string()),
            Identity::Ssh => Default::default(),
        }
    }
}

fn decode(text: &str) -> Result<Remote, String> {
    let kept: Kept = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let host = kept.host.parse::<Host>().map_err(|bad| bad.to_string())?;
    let identity = match (kept.version, &host) {
        (1, _) => certificate(&kept)?,
        (2, Host::Ssh { .. }) => Identity::Ssh,
        (2, _) => Identity::Login(
            kept.token.parse::<Token>().map_err(|bad| bad.to_string())?,
            kept.role,
        ),
        (other, _) => return Err(format!("it is of version {other}")),
    };
    Ok(Remote { host, identity })
}

fn certificate(kept: &Kept) -> Result<Identity, String> {
    let hex = |what: &str, text: &str| {
        let bytes = HEXLOWER.decode(text.as_bytes());
        bytes.map_err(|_malformed| format!("its {what} is malformed"))
    };
    let seed: Result<[u8; 32], _> = hex("key", &kept.key)?.try_into();
    let chain = Chain::decode(&hex("certificate", &kept.chain)?);
    let key = SecretKey::from_seed(seed.map_err(|_length| "its key is malformed".to_owned())?);
    let proof = Proof {
        root: kept
            .root
            .parse::<PublicKey>()
            .map_err(|bad| bad.to_string())?,
        chain: chain.map_err(|bad| bad.to_string())?,
    };
    Ok(Identity::Certificate(key, proof))
}

fn write(path: &Path, content: &[u8]) -> Result<(), ContextError> {
    let directory = path.parent().unwrap_or(path);
    modes::folder(0o700)
        .recursive(true)
        .create(directory)
        .map_err(io_error("create", directory))?;
    Ok(write_durably(path, content)?)
}

#[cfg(test)]
mod tests;
