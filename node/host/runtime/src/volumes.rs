//! The location of named volumes on this host. Each has one directory that both runtimes use, so a service that changes
//! its runtime keeps its data.

mod of_host;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dunlin_state::model::{VolumeId, VolumeMount};
use dunlin_workloads::Workload;

use super::{OpenError, StartError};
use crate::archive::{recover, sweep};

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
    pub(super) fn prepare(&self) -> Result<(), OpenError> {
        let prepared = make(&self.0).and_then(|()| recover(&self.0));
        let path = self.0.clone();
        prepared.map_err(|source| OpenError::DataDir { path, source })
    }

    /// Deletes the leftovers of an earlier daemon.
    pub(super) async fn sweep(self) {
        let swept = tokio::task::spawn_blocking(move || sweep(&self.0)).await;
        if !matches!(swept, Ok(Ok(()))) {
            tracing::warn!(
                "some volume data that an earlier daemon left behind could not be deleted"
            );
        }
    }

    /// The path of a volume's data, which need not exist. It is a regular file for a mounted file of the host.
    pub fn path(&self, volume: &VolumeId) -> PathBuf {
        let linked = match volume.is_of_host() {
            true => fs::canonicalize(self.place(volume)).ok(),
            false => self.in_engine(volume),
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
    pub(super) fn open(
        &self,
        workload: &Workload,
        mount: &VolumeMount,
    ) -> Result<Option<(VolumeId, PathBuf)>, StartError> {
        if mount.is_bind() {
            return Ok(None);
        }
        if workload.spec.driver_of(mount).is_some() {
            return Err(StartError::permanent(format!(
                "only a container can mount {}, which is the volume of a driver",
                mount.source
            )));
        }
        let Some(volume) = mount.volume(&workload.replica().slot) else {
            return Err(StartError::permanent(format!(
                "'{}' cannot be the name of a volume: use up to 128 letters, digits, '_', '-' and \
                 '.'",
                mount.source
            )));
        };
        let path = self.path(&volume);
        let failed = |error: io::Error| {
            StartError::transient(format!("cannot use {}: {error}", path.display()))
        };
        if workload.volumes.contains(&volume) || self.in_engine(&volume).is_some() {
            // A file system that is not mounted must not look like a volume that is empty.
            if !fs::exists(&path).map_err(failed)? {
                return Err(StartError::transient(format!(
                    "the data of volume {volume} is not where it was, in {}: mount that again, or \
                     bring a copy with `dunlin volume import`",
                    path.display()
                )));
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
