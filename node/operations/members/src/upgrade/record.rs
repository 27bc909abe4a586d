//! This node's progress in an upgrade, on its disk. Two releases read it, so fields may only be added.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use dunlin_api::UpgradePhase;
use dunlin_files::durable::{FileError, io_error, write_durably};
use dunlin_state::model::SlotId;
use serde::{Deserialize, Serialize};

pub(super) const FILE: &str = "progress";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub id: u64,
    pub phase: UpgradePhase,
    pub reason: String,
    /// Trials that have begun.
    pub attempts: u32,
    /// The installed program.
    pub program: PathBuf,
    /// The package to install, if the program belongs to one.
    pub package: Option<PathBuf>,
    pub monitor_ms: u64,
    /// What worked before the trial, and must work during it.
    pub had_peers: bool,
    pub runtimes: Vec<String>,
    pub ready: BTreeSet<SlotId>,
}

pub(super) fn folder(data_dir: &Path) -> PathBuf {
    data_dir.join("upgrade")
}

/// The new program, until it is installed.
pub fn candidate(data_dir: &Path) -> PathBuf {
    folder(data_dir).join("dunlin")
}

impl Record {
    pub fn read(data_dir: &Path) -> Self {
        let bytes = fs::read(folder(data_dir).join(FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    pub fn write(&self, data_dir: &Path) -> Result<(), FileError> {
        let folder = folder(data_dir);
        fs::create_dir_all(&folder).map_err(io_error("create", &folder))?;
        let bytes = serde_json::to_vec(self)
            .map_err(|error| io_error("write in", &folder)(error.into()))?;
        write_durably(&folder.join(FILE), &bytes)
    }
}
