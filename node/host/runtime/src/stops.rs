//! Remembers which attempts the daemon has asked to stop, as empty files below its data directory.
//!
//! A daemon may restart between the signal and the exit. Without this record it would take the exit for the program's
//! own, and a program that ends with code 0 would never run again. The files are not synced, since a power loss leaves
//! no such exit code.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_workloads::WorkloadId;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::files::leaf;

/// How long a stop waits for its record. A disk that hangs must not keep a replica running.
const PATIENCE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub(super) struct Stops(PathBuf);

impl Stops {
    pub(super) fn below(data_dir: &Path) -> Self {
        Self(data_dir.join("stops"))
    }

    pub(super) async fn record(&self, id: &WorkloadId) {
        let (directory, name) = (self.0.clone(), leaf(id));
        let writing = spawn_blocking(move || {
            let made = fs::create_dir_all(&directory);
            if let Err(error) = made.and_then(|()| File::create(directory.join(&name))) {
                warn!(%error, "cannot record that {name} is asked to stop");
            }
        });
        let _late = tokio::time::timeout(PATIENCE, writing).await;
    }

    pub(super) async fn has(&self, id: &WorkloadId) -> bool {
        let found = tokio::fs::try_exists(self.0.join(leaf(id))).await;
        found.unwrap_or(false)
    }

    pub(super) async fn forget(&self, id: &WorkloadId) {
        // Most attempts have no record, and the next sweep tries again.
        let _missing = tokio::fs::remove_file(self.0.join(leaf(id))).await;
    }

    /// Deletes the records of all attempts but these; blocking.
    pub(super) fn sweep(&self, known: &BTreeSet<WorkloadId>) {
        let keep: BTreeSet<String> = known.iter().map(leaf).collect();
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            if !entry.file_name().to_str().is_some_and(|n| keep.contains(n)) {
                let _next_time = fs::remove_file(entry.path());
            }
        }
    }
}
