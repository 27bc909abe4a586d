//! Scratch volumes, and the owners and subpaths of a pod's volumes.
//!
//! Containers write to these folders, so every step below a volume's root uses descriptors and follows no link.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dunlin_state::model::{PodVolume, SlotId};
use dunlin_workloads::{Workload, WorkloadId};
use rustix::fs::{Mode, OFlags};
use rustix::mount::{UnmountFlags, mount_bind, unmount};

use super::memory;
use crate::StartError;
use crate::files::{Files, leaf};

/// The file that names the replica to which the volumes belong. No volume's name begins with a dot.
const STAMP: &str = ".replica";

/// The content of an init container's [`record`] after its success. Until then it names the attempt.
const DONE: &str = "done";

/// How long the volumes of a start that the daemon's end has interrupted wait for the next attempt.
const RESUME_WITHIN: Duration = Duration::from_secs(120);

/// Each level of folders holds two descriptors.
const MAX_DEPTH: usize = 200;

/// The scratch volumes of this node, in one folder for each slot.
pub(super) struct Scratch {
    root: PathBuf,
    files: Files,
    interrupted: BTreeMap<SlotId, Instant>,
}

/// The scratch volumes of one replica.
#[derive(Clone)]
pub(super) struct Place {
    disk: PathBuf,
    pub(super) memory: Option<PathBuf>,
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

/// The file with the progress of an init container.
fn record(folder: &Path, init: &WorkloadId) -> PathBuf {
    folder.join(format!(".{}", init.slot.service.name()))
}

impl Scratch {
    pub(super) fn new(data_dir: &Path, files: &Files) -> Self {
        Self {
            root: data_dir.join("scratch"),
            files: files.clone(),
            interrupted: BTreeMap::new(),
        }
    }

    /// Keeps the progress of a start that an earlier daemon began. `succeeded` are containers that have ended well.
    pub(super) async fn resume(&mut self, slot: &SlotId, succeeded: &[WorkloadId]) {
        self.interrupted.insert(slot.clone(), Instant::now());
        for id in succeeded {
            let path = record(&self.root.join(folder(slot)), id);
            if tokio::fs::read_to_string(&path)
                .await
                .is_ok_and(|known| known == leaf(id))
            {
                let _runs_again = tokio::fs::write(path, DONE).await;
            }
        }
    }

    /// Empties the slot's volumes, unless they are this replica's and none was lost in a reboot.
    pub(super) async fn open(&mut self, workload: &Workload) -> Result<Place, StartError> {
        self.interrupted.remove(&workload.id.slot);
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
        let may_mount = workload.spec.containers().any(memory::is_wanted);
        let memory = memory.or_else(|| may_mount.then(|| self.files.scratch(true).ok())?);
        let (disk, memory) = (self.root.join(&name), memory.map(|root| root.join(&name)));
        let mut stamp = format!("{} {}", workload.id.epoch, workload.revision);
        if workload.spec.policy.pod.fresh_retries && workload.id.attempt > 0 {
            stamp = format!("{stamp} {}", workload.id.attempt);
        }
        blocking(move || {
            let is_own = fs::read_to_string(disk.join(STAMP)).is_ok_and(|known| known == stamp)
                && memory.iter().all(|path| path.exists());
            for path in memory.iter().chain([&disk]).filter(|_| !is_own) {
                if path.exists() {
                    memory::remove(path)?;
                }
                DirBuilder::new().recursive(true).mode(0o700).create(path)?;
            }
            if !is_own {
                fs::write(disk.join(STAMP), stamp)?;
            }
            Ok(Place { disk, memory })
        })
        .await
    }

    pub(super) async fn keep_only(&self, slots: &[SlotId]) {
        let waiting = self
            .interrupted
            .iter()
            .filter(|(_, since)| since.elapsed() < RESUME_WITHIN);
        let keep: BTreeSet<_> = waiting
            .map(|(slot, _)| slot)
            .chain(slots)
            .map(folder)
            .collect();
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
                        memory::remove(&entry.path())?;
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

    /// Like [`prepare`], for a subpath that a container could replace with a link. The engine at `socket` follows the path
    /// of a mount again for each copy and each start, as root. So it gets a mount point that no container can reach.
    pub(super) fn anchor(
        &self,
        name: &str,
        (volume, subpath): (&Path, &str),
        group: Option<u32>,
        socket: &str,
    ) -> io::Result<PathBuf> {
        let (_, file) = open(volume, subpath, group)?;
        let point = self.disk.join(format!("{}{name}", memory::PREFIX));
        let _not_mounted = unmount(&point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        let _absent = fs::remove_dir(&point).or_else(|_| fs::remove_file(&point));
        match file.metadata()?.is_dir() {
            true => fs::create_dir(&point)?,
            false => drop(File::create_new(&point)?),
        }
        let mounted = mount_bind(pinned(&file), &point)
            .map_err(io::Error::from)
            .and_then(|()| memory::check_seen(&point, socket));
        mounted.map(|()| point).map_err(|error| io::Error::other(format!("the subpath '{subpath}' is in a folder that the pod writes to, and this node cannot secure it ({error}); give that mount a volume of its own")))
    }

    /// Stores the holder's program, and returns its path.
    pub(super) async fn keep_program(&self, program: Vec<u8>) -> Result<String, StartError> {
        let path = self.disk.join(".pause");
        blocking(move || {
            let _absent = fs::remove_file(&path);
            fs::write(&path, program)?;
            fs::set_permissions(&path, PermissionsExt::from_mode(0o755))?;
            Ok(path.to_string_lossy().into_owned())
        })
        .await
    }

    /// An empty file that a container of any user can write its last message to.
    pub(super) fn termination_log(&self, container: &str) -> io::Result<PathBuf> {
        let path = self.disk.join(format!(".termination-{container}"));
        File::create(&path)?.set_permissions(PermissionsExt::from_mode(0o666))?;
        Ok(path)
    }

    pub(super) async fn is_done(&self, init: &WorkloadId) -> bool {
        tokio::fs::read_to_string(record(&self.disk, init))
            .await
            .is_ok_and(|known| known == DONE)
    }

    pub(super) async fn set_running(&self, init: &WorkloadId) -> Result<(), StartError> {
        let (path, attempt) = (record(&self.disk, init), leaf(init));
        blocking(move || fs::write(path, attempt)).await
    }

    pub(super) async fn set_done(&self, init: &WorkloadId) -> Result<(), StartError> {
        let path = record(&self.disk, init);
        blocking(move || fs::write(path, DONE)).await
    }

    /// Gives the next attempt empty volumes, and so all init containers.
    pub(super) async fn start_over(&self) -> Result<(), StartError> {
        let path = self.disk.join(STAMP);
        blocking(move || fs::remove_file(path)).await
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
    open(volume, subpath, group).map(|(path, _)| path)
}

fn open(volume: &Path, subpath: &str, group: Option<u32>) -> io::Result<(PathBuf, File)> {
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
    Ok((path, at))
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
