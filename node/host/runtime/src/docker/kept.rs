//! Small records about containers and images that must survive a daemon restart and that the engine cannot store.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::warn;

use crate::durable::write_durably;

/// A value that is held in memory and persisted to a file.
#[derive(Debug, Clone)]
pub(super) struct Kept<T> {
    path: PathBuf,
    value: Arc<Mutex<T>>,
}

impl<T> Kept<T>
where
    T: Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + 'static,
{
    /// Loads the saved value, or the default if there is none.
    pub(super) fn read(data_dir: &Path, name: &str) -> Self {
        let path = data_dir.join(name);
        let value = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                warn!(path = %path.display(), %error, "a file of the daemon is damaged and was skipped");
                T::default()
            }),
            Err(_absent) => T::default(),
        };
        Self {
            path,
            value: Arc::new(Mutex::new(value)),
        }
    }

    pub(super) fn get(&self) -> MutexGuard<'_, T> {
        self.value.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the value and returns once it is saved.
    pub(super) async fn change(&self, change: impl FnOnce(&mut T)) {
        let changed = {
            let mut value = self.get();
            let before = value.clone();
            change(&mut value);
            *value != before
        };
        if !changed {
            return;
        }
        let kept = self.clone();
        let written = tokio::task::spawn_blocking(move || {
            // Write under the lock, so that the newest value is written last.
            let value = kept.get();
            let text = serde_json::to_vec(&*value).map_err(io::Error::other)?;
            write_durably(&kept.path, &text).map_err(io::Error::other)
        });
        if let Ok(Err(error)) | Err(error) = written.await.map_err(io::Error::other) {
            warn!(path = %self.path.display(), %error, "a file of the daemon cannot be written");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[tokio::test]
    async fn a_value_is_there_after_a_restart_and_damage_loses_only_itself() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Kept::<BTreeMap<String, u32>>::read(dir.path(), "kept.json");
        open()
            .change(|map| {
                map.insert("a".to_owned(), 1);
            })
            .await;
        assert_eq!(open().get().get("a"), Some(&1));
        std::fs::write(dir.path().join("kept.json"), "{\"a\":").unwrap();
        assert!(open().get().is_empty());
    }
}
