//! The location of named volumes on this host. Each has one directory that both runtimes use, so a service that changes
//! its runtime keeps its data.

mod attachment;
mod delivery;
mod disks;
mod edits;
mod enclosure;
mod fault;
mod gaps;
mod migration;
mod of_host;
#[cfg(test)]
mod power_cuts;
mod progress;
mod records;
mod replace;
mod writes;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dunlin_state::model::{VolumeId, VolumeKind, VolumeMount};
use dunlin_workloads::Workload;
use thiserror::Error;

use crate::archive::{recover, sweep};
pub use attachment::Attachment;
pub use fault::PathError;
pub use gaps::Gap;
pub use of_host::NewData;
pub use progress::ProgressFile;
pub use replace::{copy_beside, has_border};

/// Why a mount has no directory.
#[derive(Debug, Error)]
pub enum MountError {
    #[error("only a container can mount {0}, which is the volume of a driver")]
    OfDriver(String),
    #[error(
        "'{0}' cannot be the name of a volume: use up to 128 letters, digits, '_', '-' and '.'"
    )]
    BadName(String),
    #[error(
        "the data of volume {volume} is not where it was, in {path}: mount that again, or bring a \
         copy with `dunlin volume import`"
    )]
    Missing { volume: VolumeId, path: PathBuf },
    #[error("cannot use {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

#[derive(Debug, Clone)]
pub struct VolumeRoot(PathBuf);

impl VolumeRoot {
    pub fn below(data_dir: &Path) -> Self {
        Self(data_dir.join("volumes"))
    }

    pub fn root(&self) -> &Path {
        &self.0
    }

    /// Creates the volumes' root directory, and completes operations that a crash interrupted.
    pub fn prepare(&self) -> io::Result<()> {
        make(&self.0).and_then(|()| recover(&self.0))
    }

    /// Deletes the leftovers of an earlier daemon.
    pub async fn sweep(self) {
        let swept = tokio::task::spawn_blocking(move || sweep(&self.0)).await;
        if !matches!(swept, Ok(Ok(()))) {
            tracing::warn!(
                "some volume data that an earlier daemon left behind could not be deleted"
            );
        }
    }

    /// The path of a volume's data, which need not exist. It is a regular file for a mounted file of the host.
    pub fn path(&self, volume: &VolumeId) -> PathBuf {
        let linked = match volume.kind() {
            VolumeKind::Folder | VolumeKind::File => fs::canonicalize(self.place(volume)).ok(),
            VolumeKind::Named | VolumeKind::Anonymous | VolumeKind::PlainBind => {
                self.in_engine(volume)
            }
        };
        linked.unwrap_or_else(|| self.place(volume))
    }

    /// The container engine's folder, for a volume that was taken over from it. Its place is a link to that folder.
    pub fn in_engine(&self, volume: &VolumeId) -> Option<PathBuf> {
        fs::read_link(self.place(volume))
            .ok()
            .filter(|folder| folder.ends_with(Path::new(volume.name()).join("_data")))
    }

    /// A file with the id of the volume that has taken over the engine's volume of this name. It outlives that volume.
    pub fn adoption_record(&self, name: &str) -> PathBuf {
        self.0.join(".adopted").join(name)
    }

    /// The entry that is renamed to give a volume other data. No component can be `..` or contain a slash.
    pub fn place(&self, volume: &VolumeId) -> PathBuf {
        self.0.join(volume.namespace()).join(volume.local_name())
    }

    /// The directory of a mount. It is created for a new volume, and must exist otherwise. `None` for a bind mount.
    pub fn open(
        &self,
        workload: &Workload,
        mount: &VolumeMount,
    ) -> Result<Option<(VolumeId, PathBuf)>, MountError> {
        if mount.kind().is_bind() {
            return Ok(None);
        }
        if workload.spec.driver_of(mount).is_some() {
            return Err(MountError::OfDriver(mount.source.clone()));
        }
        let Some(volume) = mount.volume(&workload.replica().slot) else {
            return Err(MountError::BadName(mount.source.clone()));
        };
        let path = self.path(&volume);
        let failed = |source| MountError::Io {
            path: path.clone(),
            source,
        };
        if workload.volumes.contains(&volume) || self.in_engine(&volume).is_some() {
            // A file system that is not mounted must not look like a volume that is empty.
            if !fs::exists(&path).map_err(failed)? {
                return Err(MountError::Missing { volume, path });
            }
        } else {
            make(&path).map_err(failed)?;
        }
        Ok(Some((volume, path)))
    }
}

/// The content belongs to the replica's user. The parent directories belong to the daemon.
fn make(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o755).create(path)
}
