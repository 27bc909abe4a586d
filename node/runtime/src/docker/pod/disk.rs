//! Scratch volumes, and the owners and subpaths of a pod's volumes.
//!
//! Containers write to these folders, so every step below a volume's root uses descriptors and follows no link.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use dunlin_core::io::Workload;
use dunlin_state::model::{PodVolume, SlotId};
use rustix::fs::{Mode, OFlags};

use crate::StartError;
use crate::files::Files;

/// The file that names the replica whose init containers have run. No volume's name begins with a dot.
const STAMP: &str = ".initialized";

/// Each level of folders holds two descriptors.
const MAX_DEPTH: usize = 200;

/// The scratch volumes of this node, in one folder for each slot.
pub(super) struct Scratch {
    root: PathBuf,
    files: Files,
}

/// The scratch volumes of one replica.
#[derive(Clone)]
pub(super) struct Place {
    disk: PathBuf,
    memory: Option<PathBuf>,
    stamp: String,
    pub(super) is_initialized: bool,
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, StartError> {
    let done = tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)
        .flatten();
    done.map_err(|error| StartError::transient(format!("its volumes cannot be prepared: {error}")))
}

fn folder(slot: &SlotId) -> String {
    format!(
        "{}.{}.{}",
        slot.service.namespace(),
        slot.service.name(),
        slot.slot
    )
}

impl Scratch {
    pub(super) fn new(data_dir: &Path, files: &Files) -> Self {
        Self {
            root: data_dir.join("scratch"),
            files: files.clone(),
        }
    }

    /// Empties the slot's volumes, unless this replica has initialized them and none was lost in a reboot.
    pub(super) async fn open(&self, workload: &Workload) -> Result<Place, StartError> {
        let name = folder(&workload.id.slot);
        let in_memory = workload
            .spec
            .containers()
            .flat_map(|one| &one.pod)
            .flat_map(|pod| &pod.mounts)
            .any(|mount| matches!(mount.source, PodVolume::Memory(_)));
        let memory = in_memory
            .then(|| self.files.scratch(true))
            .transpose()
            .map_err(StartError::permanent)?;
        let (disk, memory) = (self.root.join(&name), memory.map(|root| root.join(&name)));
        let stamp = format!("{} {}", workload.id.epoch, workload.revision);
        blocking(move || {
            let is_initialized = fs::read_to_string(disk.join(STAMP))
                .is_ok_and(|known| known == stamp)
                && memory.iter().all(|path| path.exists());
            for path in memory.iter().chain([&disk]).filter(|_| !is_initialized) {
                if path.exists() {
                    fs::remove_dir_all(path)?;
                }
                DirBuilder::new().recursive(true).mode(0o700).create(path)?;
            }
            Ok(Place {
                disk,
                memory,
                stamp,
                is_initialized,
            })
        })
        .await
    }

    pub(super) async fn keep_only(&self, slots: &[SlotId]) {
        let keep: BTreeSet<_> = slots.iter().map(folder).collect();
        let roots = Vec::from_iter(
            self.files
                .scratch(false)
                .into_iter()
                .chain([self.root.clone()]),
        );
        let swept = blocking(move || {
            for root in roots {
                for entry in fs::read_dir(&root).into_iter().flatten().flatten() {
                    if !keep.contains(&*entry.file_name().to_string_lossy()) {
                        fs::remove_dir_all(entry.path())?;
                    }
                }
                let _in_use = fs::remove_dir(root);
            }
            Ok(())
        });
        if let Err(error) = swept.await {
            tracing::warn!(%error, "scratch volumes of removed replicas stay on disk");
        }
    }
}

impl Place {
    pub(super) fn volume(&self, name: &str, in_memory: bool) -> io::Result<PathBuf> {
        let path = self
            .memory
            .as_ref()
            .filter(|_| in_memory)
            .unwrap_or(&self.disk)
            .join(name);
        fs::create_dir_all(&path).map(|()| path)
    }

    pub(super) async fn set_initialized(&self) -> Result<(), StartError> {
        let (path, stamp) = (self.disk.join(STAMP), self.stamp.clone());
        blocking(move || fs::write(path, stamp)).await
    }
}

/// A path that leads to exactly this file, whatever happens to its name.
fn pinned(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Opens an entry itself, be it a link or a device, without reading it.
fn entry(folder: &File, name: &Path) -> io::Result<File> {
    Ok(rustix::fs::openat(
        folder,
        name,
        OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )?
    .into())
}

/// Opens a new volume to every user, gives it to the group, and makes the subpath. Returns the path to mount.
pub(super) fn prepare(volume: &Path, subpath: &str, group: Option<u32>) -> io::Result<PathBuf> {
    let mut at = File::open(volume)?;
    let found = at.metadata()?;
    if found.uid() == rustix::process::geteuid().as_raw() && fs::read_dir(volume)?.next().is_none()
    {
        at.set_permissions(PermissionsExt::from_mode(found.mode() | 0o777))?;
    }
    if let Some(group) = group.filter(|group| found.gid() != *group) {
        give(&at, group, 0)?;
    }
    let (mode, mut path) = (at.metadata()?.permissions(), volume.to_owned());
    for part in subpath.split('/').filter(|part| !part.is_empty()) {
        let is_new = fs::create_dir(pinned(&at).join(part)).is_ok();
        at = entry(&at, part.as_ref())?;
        let found = at.metadata()?;
        if part == ".." || !(found.is_dir() || found.is_file()) {
            return Err(io::Error::other(format!(
                "'{part}' in the subpath '{subpath}' is neither a folder nor a file; links are not followed"
            )));
        }
        if is_new && found.is_dir() {
            fs::set_permissions(pinned(&at), mode.clone())?;
        }
        path.push(part);
    }
    Ok(path)
}

/// Lets the group read and write all that is below a folder. The folder comes last, since it shows that this is done.
fn give(file: &File, group: u32, depth: usize) -> io::Result<()> {
    let found = file.metadata()?;
    if found.is_dir() {
        if depth == MAX_DEPTH {
            return Err(io::Error::other(format!(
                "its folders are nested more than {MAX_DEPTH} deep"
            )));
        }
        for child in fs::read_dir(pinned(file))? {
            give(&entry(file, child?.file_name().as_ref())?, group, depth + 1)?;
        }
    } else if !found.is_file() {
        return Ok(());
    }
    std::os::unix::fs::chown(pinned(file), None, Some(group))?;
    let mode = if found.is_dir() {
        found.mode() | 0o2770
    } else {
        found.mode() & 0o777 | 0o660
    };
    fs::set_permissions(pinned(file), PermissionsExt::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_link_leads_out_of_a_volume() {
        let (volume, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let before = outside.path().metadata().unwrap();
        let made = prepare(volume.path(), "a/b", None).unwrap();
        assert_eq!(made.metadata().unwrap().mode() & 0o777, 0o777);
        std::os::unix::fs::symlink(outside.path(), made.join("link")).unwrap();
        for subpath in ["a/b/link", "a/b/link/new", "a/../.."] {
            assert!(prepare(volume.path(), subpath, None).is_err(), "{subpath}");
        }
        give(&File::open(volume.path()).unwrap(), before.gid(), 0).unwrap();
        assert_eq!(made.metadata().unwrap().mode() & 0o7777, 0o2777);
        assert_eq!(outside.path().metadata().unwrap().mode(), before.mode());
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
