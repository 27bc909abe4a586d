//! Stores this node's certificates on disk, sealed with a key derived from the node's key.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dunlin_base::identity::{IdentityError, io_error, write_durably};
use dunlin_trust::{ContentKey, SecretKey};

use super::bundle::Bundle;

const NAME: &str = "certificates";

/// Maximum file size: 4,000 certificates of 4 kB.
const MAX_FILE: u64 = 16 * 1024 * 1024;

/// Context string for the file's encryption. Changing it would make stored files unreadable.
const ABOUT: &str = "certificates of the front door";

/// Certificates, by the name that they are for.
pub(super) type Bundles = BTreeMap<String, Bundle>;

pub(super) struct Store {
    path: PathBuf,
    key: ContentKey,
}

impl Store {
    pub(super) fn new(dir: &Path, own: &SecretKey) -> Self {
        let context = "dunlin 2026 certificates on disk";
        Self {
            path: dir.join(NAME),
            // All versions of the file can share one key, because the nonces are random and long.
            key: ContentKey::new(blake3::derive_key(context, &own.seed())),
        }
    }

    /// Reads the stored certificates. An unreadable file is not fatal, because other nodes have them too.
    pub(super) fn read(&self) -> Bundles {
        let fits = std::fs::metadata(&self.path).is_ok_and(|m| m.len() <= MAX_FILE);
        let Some(sealed) = fits.then(|| std::fs::read(&self.path).ok()).flatten() else {
            return Bundles::new();
        };
        let text = self.key.open(ABOUT, &sealed).ok();
        let bundles = text.and_then(|text| serde_json::from_slice(&text).ok());
        bundles.unwrap_or_else(|| {
            let path = self.path.display();
            tracing::warn!(%path, "cannot be read; other nodes are asked for certificates again");
            Bundles::new()
        })
    }

    pub(super) fn write(&self, bundles: &Bundles) -> Result<(), String> {
        let text = serde_json::to_vec(bundles).map_err(|error| error.to_string())?;
        let mut nonce = [0; 24];
        getrandom::fill(&mut nonce).map_err(|error| error.to_string())?;
        let sealed = self.key.seal(ABOUT, nonce, &text);
        let sealed = sealed.map_err(|error| error.to_string())?;
        write_durably(&self.path, &sealed).map_err(|error| error.to_string())
    }
}

/// Deletes the file when this node has left its cluster.
pub fn forget(dir: &Path) -> Result<(), IdentityError> {
    let path = dir.join(NAME);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(io_error("delete", &path)(error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
