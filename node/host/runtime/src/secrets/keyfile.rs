//! The keys of secrets on disk, each sealed to this node's own key.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dunlin_state::model::{ContentId, ItemKey};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::durable::write_durably;

pub(super) const NAME: &str = "secret-keys.json";

/// Maximum bytes of the file: 1,000 keys of about 300 bytes.
const MAX_FILE: u64 = 1024 * 1024;

/// The pause after a write, for each key in the file. Many new secrets then share the writes of a large file.
const PAUSE_PER_KEY: Duration = Duration::from_micros(200);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Kept {
    pub(super) content: ContentId,
    pub(super) sealed: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct KeyFile(BTreeMap<ItemKey, Kept>);

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    keys: BTreeMap<ItemKey, StoredKey>,
}

#[derive(Serialize, Deserialize)]
struct StoredKey {
    content: ContentId,
    sealed: String,
}

const VERSION: u32 = 1;

impl KeyFile {
    pub(super) fn read(path: &Path) -> Self {
        let fits = std::fs::metadata(path).is_ok_and(|m| m.len() <= MAX_FILE);
        let bytes = if fits { std::fs::read(path).ok() } else { None };
        let stored = bytes.and_then(|bytes| serde_json::from_slice::<Stored>(&bytes).ok());
        let Some(stored) = stored.filter(|stored| stored.version == VERSION) else {
            if path.exists() {
                tracing::warn!(path = %path.display(), "cannot be read; other nodes are asked for the keys of secrets again");
            }
            return Self::default();
        };
        let decode = |(key, stored): (ItemKey, StoredKey)| {
            let sealed = data_encoding::BASE64.decode(stored.sealed.as_bytes());
            let kept = Kept {
                content: stored.content,
                sealed: sealed.ok()?.into(),
            };
            Some((key, kept))
        };
        Self(stored.keys.into_iter().filter_map(decode).collect())
    }

    fn encode(&self) -> Vec<u8> {
        let keys = self.0.iter().map(|(key, kept)| {
            let stored = StoredKey {
                content: kept.content,
                sealed: data_encoding::BASE64.encode(&kept.sealed),
            };
            (key.clone(), stored)
        });
        let stored = Stored {
            version: VERSION,
            keys: keys.collect(),
        };
        // Strings and numbers always serialise.
        serde_json::to_vec(&stored).unwrap_or_default()
    }

    pub(super) fn get(&self, secret: &ItemKey, content: ContentId) -> Option<Bytes> {
        let kept = self.0.get(secret).filter(|kept| kept.content == content)?;
        Some(kept.sealed.clone())
    }

    /// Returns whether the file's content changed.
    pub(super) fn insert(&mut self, secret: &ItemKey, kept: Kept) -> bool {
        if self.0.get(secret) == Some(&kept) {
            return false;
        }
        self.0.insert(secret.clone(), kept);
        true
    }

    /// Returns whether the file's content changed.
    pub(super) fn remove(&mut self, secret: &ItemKey) -> bool {
        self.0.remove(secret).is_some()
    }
}

/// Writes the key file whenever its content changes. It runs separately from the engine, which never waits for the
/// disk. A lost write only costs a request to another node after a restart.
#[derive(Debug)]
pub struct KeyWriter {
    path: PathBuf,
    changes: watch::Receiver<KeyFile>,
}

impl KeyWriter {
    pub(super) fn new(path: PathBuf, mut changes: watch::Receiver<KeyFile>) -> Self {
        changes.mark_unchanged();
        Self { path, changes }
    }

    /// Runs until `stop` is cancelled, and writes any pending change before it returns.
    pub async fn run(mut self, stop: CancellationToken) {
        loop {
            let ended = tokio::select! {
                () = stop.cancelled() => true,
                changed = self.changes.changed() => changed.is_err(),
            };
            if !ended || self.changes.has_changed().unwrap_or(false) {
                self.write().await;
            }
            if ended {
                return;
            }
            let keys = u32::try_from(self.changes.borrow().0.len()).unwrap_or(0);
            let pause = tokio::time::sleep(PAUSE_PER_KEY * keys);
            stop.run_until_cancelled(pause).await;
        }
    }

    async fn write(&mut self) {
        let (path, bytes) = (self.path.clone(), self.changes.borrow_and_update().encode());
        let written = tokio::task::spawn_blocking(move || write_durably(&path, &bytes)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, "the keys of secrets are not kept over a restart");
        }
    }
}
