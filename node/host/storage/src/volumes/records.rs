//! What this host remembers about its mounted paths: one JSON file for each subject in `volumes/.paths/NAMESPACE/NAME/`.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dunlin_files::durable::write_durably;
use dunlin_state::model::VolumeId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::VolumeRoot;

const PATHS: &str = ".paths";

/// The file of one record.
pub(super) struct Record(pub(super) PathBuf);

impl VolumeRoot {
    pub(super) fn record(&self, volume: &VolumeId, subject: &str) -> Record {
        self.record_at(format!("{volume}/{subject}"))
    }

    pub(super) fn record_at(&self, name: impl AsRef<Path>) -> Record {
        Record(self.0.join(PATHS).join(name))
    }

    /// The folders and files that have records here; blocking.
    pub fn recorded(&self) -> Vec<VolumeId> {
        host_volumes_in(&self.0.join(PATHS))
    }
}

/// The folders and files that have an entry `NAMESPACE/NAME` in this directory.
pub(super) fn host_volumes_in(root: &Path) -> Vec<VolumeId> {
    let list = |path: PathBuf| {
        fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let all = list(root.to_owned()).flat_map(list).filter_map(|path| {
        path.strip_prefix(root)
            .ok()?
            .to_str()?
            .parse::<VolumeId>()
            .ok()
    });
    all.filter(|volume| volume.kind().is_host_volume())
        .collect()
}

impl Record {
    pub(super) fn read<T: DeserializeOwned>(&self) -> io::Result<Option<T>> {
        match fs::read(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => serde_json::from_slice(&read?).map_err(|error| {
                io::Error::other(format!("{} is damaged: {error}", self.0.display()))
            }),
        }
    }

    /// Does not touch the disk if the record has this value, so that a full disk keeps no replica from restarting.
    pub(super) fn write(&self, value: &impl Serialize) -> io::Result<()> {
        let bytes = serde_json::to_vec(value)?;
        if fs::read(&self.0).is_ok_and(|known| known == bytes) {
            return Ok(());
        }
        let directory = self.0.parent().unwrap_or(&self.0);
        if !directory.exists() {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)?;
            for above in directory.ancestors().skip(1).take(3) {
                File::open(above)?.sync_all()?;
            }
        }
        write_durably(&self.0, &bytes).map_err(io::Error::other)
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        if self.0.exists() {
            fs::remove_file(&self.0)?;
            File::open(self.0.parent().unwrap_or(&self.0))?.sync_all()?;
        }
        Ok(())
    }
}
