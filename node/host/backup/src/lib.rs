//! Backups of directories in restic's format, so that people can read them without Dunlin.
//!
//! [`rustic_core`] implements the format: chunking, encryption and deduplication. This crate adds the storage backends
//! (`store`), the directory walk (`source`), restic's locks (`lock`), the handling of damage (`index`), and the few
//! operations that a node needs ([`Repository`]). The library logs read and write errors and continues; this crate
//! records each one and fails the operation.
//!
//! All functions block on disk or network I/O: call them on threads that may block.

mod address;
mod cipher;
mod fault;
mod http;
mod index;
mod keys;
mod lock;
mod members;
mod pack;
pub mod remote;
mod repository;
mod rescue;
mod restore;
mod save;
mod serve;
mod source;
mod store;
#[cfg(test)]
mod tests;
mod upkeep;

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

pub use address::{Address, BadAddress};
pub use fault::{Fault, Stop};
pub use keys::Keys;
pub use repository::{Backup, Repository, Subject};
pub use restore::{Restored, SQLITE_LOGS};
pub use serve::serve;

/// A directive for the log's filter. A check returns its findings, and logs even the harmless ones as warnings.
pub const QUIET_CHECKS: &str = "rustic_core::commands::check=error";

/// The credentials of a repository. They are stored as a secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    /// The repository's passphrase, the same for Dunlin and `restic`.
    pub passphrase: String,
    /// The user of a REST server, or the S3 access key id.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub password: String,
    /// The S3 region.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub region: String,
    /// The session token of a temporary S3 access key.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub session_token: String,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Access(..)")
    }
}

/// A connection to an HTTP server.
pub type Connection = Box<dyn dunlin_outbound::Connection>;

/// Opens a connection.
pub type Connect = Arc<dyn Fn() -> BoxFuture<'static, io::Result<Connection>> + Send + Sync>;

/// The means to connect to other hosts.
#[derive(Clone)]
pub struct Network {
    pub runtime: Handle,
    /// Connects to the member that has the repository, for [`Address::Node`].
    pub member: Option<Connect>,
    /// Whether failed requests are retried for 20 s instead of one second, and locks are awaited for minutes. Set when
    /// no client is waiting for the result.
    pub patient: bool,
    pub stop: Stop,
    pub keys: Keys,
}

/// 160 random bits, grouped so that they are easy to copy.
///
/// # Errors
/// When the system's random number generator fails.
pub fn new_passphrase() -> io::Result<String> {
    let mut bytes = [0; 20];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    let text = data_encoding::BASE32_NOPAD.encode(&bytes).to_lowercase();
    let groups = text.as_bytes().chunks(4).map(String::from_utf8_lossy);
    Ok(groups.collect::<Vec<_>>().join("-"))
}
