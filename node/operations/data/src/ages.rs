//! Counts how long this node has kept data, in the time that its daemon has run. The wall clock may be wrong, both when
//! data is set aside and when it is looked at.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dunlin_base::identity::write_durably;
use dunlin_core::data::leftovers::KEEP_MS;

pub(crate) struct Ages {
    file: PathBuf,
    /// Milliseconds, by a key that names the data.
    counted: BTreeMap<String, u64>,
    looked_at: Instant,
}

impl Ages {
    /// A missing or damaged file only delays deletions.
    pub(crate) async fn read(file: PathBuf) -> Self {
        let text = tokio::fs::read(&file).await.unwrap_or_default();
        Self {
            file,
            counted: serde_json::from_slice(&text).unwrap_or_default(),
            looked_at: Instant::now(),
        }
    }

    /// Adds the time since the last call to the data that was here then too, and forgets the data that is gone.
    pub(crate) async fn count(&mut self, present: Vec<String>) {
        let passed = std::mem::replace(&mut self.looked_at, Instant::now()).elapsed();
        self.add(passed, present).await;
    }

    async fn add(&mut self, passed: Duration, present: Vec<String>) {
        let passed = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        let counted = BTreeMap::from_iter(present.into_iter().map(|key| {
            let age = self
                .counted
                .get(&key)
                .map_or(0, |age| age.saturating_add(passed));
            (key, age.min(KEEP_MS))
        }));
        if counted == self.counted {
            return;
        }
        self.counted = counted;
        let (file, text) = (
            self.file.clone(),
            serde_json::json!(self.counted).to_string(),
        );
        let write = tokio::task::spawn_blocking(move || write_durably(&file, text.as_bytes()));
        // A full disk must not keep data from expiring, so the count goes on in memory.
        let _unsaved = write.await;
    }

    pub(crate) fn has_expired(&self, key: &str) -> bool {
        self.counted.get(key).is_some_and(|age| *age >= KEEP_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn data_expires_after_a_day_of_running_time_across_restarts() {
        let folder = tempfile::tempdir().unwrap();
        let (file, hours) = (folder.path().join("ages"), |n: u64| {
            Duration::from_secs(n * 3_600)
        });
        let keys = |keys: &[&str]| Vec::from_iter(keys.iter().map(|key| (*key).to_owned()));
        let mut ages = Ages::read(file.clone()).await;
        ages.count(keys(&["old", "back"])).await;
        ages.add(hours(20), keys(&["old", "new"])).await;

        let mut ages = Ages::read(file).await;
        ages.count(keys(&["old", "new", "back"])).await;
        assert!(!ages.has_expired("old"));
        ages.add(hours(4), keys(&["old", "new", "back"])).await;
        assert_eq!(
            ["old", "new", "back"].map(|key| ages.has_expired(key)),
            [true, false, false]
        );
    }
}
