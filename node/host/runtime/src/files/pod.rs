//! The files of a pod: those of its further containers, and folders with the keys of secrets and configs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dunlin_state::model::{Entry, EntryValue, ItemRef, Keys, PodMount, PodVolume, ServiceSpec};
use dunlin_workloads::WorkloadId;

use super::write::{self, Ownership, put};
use super::{Bind, Files};
use crate::select::Choice;

const DEFAULT_MODE: u32 = 0o644;

/// Limit for one folder in bytes, since a small compressed item could fill the host's memory. A file takes a page at least.
const MAX_FOLDER: usize = 4 << 20;
const PAGE: usize = 4096;

pub(super) fn has_files(spec: &ServiceSpec) -> bool {
    spec.item_sources().next().is_some()
        || spec
            .containers()
            .any(|one| folders(Path::new(""), one).next().is_some())
}

pub(super) fn of_companion(directory: &Path, spec: &ServiceSpec) -> PathBuf {
    directory.join(format!("container-{}", spec.container_name()))
}

fn folders<'a>(
    directory: &'a Path,
    spec: &'a ServiceSpec,
) -> impl Iterator<Item = (PathBuf, &'a PodMount, &'a [Entry])> {
    let mounts = spec.pod.iter().flat_map(|pod| &pod.mounts).enumerate();
    mounts.filter_map(|(index, mount)| match &mount.source {
        PodVolume::Folder(files) => Some((
            directory.join(format!("folder-{index}")),
            mount,
            files.as_slice(),
        )),
        PodVolume::Scratch(_) | PodVolume::Memory(_) => None,
    })
}

pub(super) fn binds(directory: &Path, spec: &ServiceSpec) -> Vec<Bind> {
    folders(directory, spec)
        .map(|(folder, mount, _)| Bind {
            source: folder.join(&mount.subpath).components().collect(),
            target: mount.target.clone(),
        })
        .collect()
}

/// Makes a folder and those between it and `root`. Only the daemon writes there, so no part is a link.
fn make_below(root: &Path, relative: &Path) -> io::Result<()> {
    let parts: Vec<_> = relative.ancestors().collect();
    parts.into_iter().rev().try_for_each(|part| {
        write::directory(
            &root.join(part),
            Ownership::new(None).of_directories(Choice::Docker),
        )
    })
}

impl Files {
    pub(crate) fn keys(
        &self,
        id: &WorkloadId,
        spec: &ServiceSpec,
        item: &ItemRef,
    ) -> Result<Keys, String> {
        self.vault
            .as_ref()
            .ok_or("this daemon holds no secrets or configs")?
            .keys(&id.slot.service, spec, item)
    }

    /// The folder for scratch volumes in memory. With `make`, its parent is created and checked.
    pub(crate) fn scratch(&self, make: bool) -> Result<PathBuf, String> {
        let base = if make {
            self.base.make()
        } else {
            self.base.path()
        };
        Ok(base?.with_extension("scratch"))
    }

    pub(super) fn write_pod(
        &self,
        directory: &Path,
        id: &WorkloadId,
        spec: &ServiceSpec,
    ) -> io::Result<()> {
        for companion in spec.companions() {
            let directory = of_companion(directory, &companion.spec);
            make_below(&directory, Path::new(""))?;
            let contents = self
                .contents(id, &companion.spec)
                .map_err(io::Error::other)?;
            self.write(&directory, &contents, Ownership::new(None), Choice::Docker)?;
            self.write_pod(&directory, id, &companion.spec)?;
        }
        let Some(pod) = &spec.pod else { return Ok(()) };
        let owner = Ownership::new(None).of_file(None, pod.fs_group);
        for (folder, mount, entries) in folders(directory, spec) {
            let mut files = self.files_of(id, spec, entries).map_err(io::Error::other)?;
            files.retain(|path, _| path.starts_with(&mount.subpath));
            make_below(&folder, Path::new(""))?;
            for (path, (bytes, mode)) in &files {
                make_below(&folder, path.parent().unwrap_or(path))?;
                put(
                    &folder.join(path),
                    bytes,
                    mode | pod.fs_group.map_or(0, |_| 0o440),
                    owner,
                    true,
                )?;
            }
            for entry in fs::read_dir(&folder)?.flatten() {
                if entry.file_type()?.is_file()
                    && !files.contains_key(Path::new(&entry.file_name()))
                {
                    fs::remove_file(entry.path())?;
                }
            }
            // The engine cannot make mount points in a read-only folder.
            let targets = pod
                .mounts
                .iter()
                .map(|other| &other.target)
                .chain(spec.volumes.iter().map(|other| &other.target));
            let inside =
                targets.filter_map(|target| Path::new(target).strip_prefix(&mount.target).ok());
            for point in inside
                .filter(|point| point.iter().all(|part| part != ".."))
                .map(|point| Path::new(&mount.subpath).join(point))
            {
                if !files.contains_key(&point) {
                    make_below(&folder, &point)?;
                }
            }
        }
        Ok(())
    }

    fn files_of(
        &self,
        id: &WorkloadId,
        spec: &ServiceSpec,
        entries: &[Entry],
    ) -> Result<BTreeMap<PathBuf, (Vec<u8>, u32)>, String> {
        let mut files = BTreeMap::new();
        for Entry { name, value, mode } in entries {
            let mode = mode.unwrap_or(DEFAULT_MODE);
            match value {
                EntryValue::Text(text) => {
                    drop(files.insert(name.into(), (text.clone().into_bytes(), mode)))
                }
                EntryValue::Item(item) => {
                    for (key, bytes) in self.keys(id, spec, item)?.0 {
                        let path = if item.key.is_some() {
                            name.into()
                        } else {
                            Path::new(name).join(key)
                        };
                        files.insert(path, (bytes, mode));
                    }
                }
                EntryValue::Template(_) | EntryValue::PodAddress | EntryValue::HostAddress => {}
            }
            if files
                .values()
                .map(|(bytes, _)| bytes.len().max(PAGE))
                .sum::<usize>()
                > MAX_FOLDER
            {
                return Err(format!("a folder takes more than {} MiB", MAX_FOLDER >> 20));
            }
        }
        Ok(files)
    }
}
