//! Remembers the disks of a mounted path, so that a disk that is not mounted never passes for an empty folder.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use dunlin_state::model::VolumeId;
use serde::{Deserialize, Serialize};

use super::{PathError, VolumeRoot};
use crate::transfer::folder::resolve;

const DISKS: &str = "disks";

/// The mount points of this host, with the types of their file systems.
pub(super) struct MountTable(BTreeMap<PathBuf, String>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Disk {
    mount_point: PathBuf,
    /// Only for file systems that have an identity which outlives a reboot.
    identity: Option<u64>,
    inode: Option<u64>,
}

impl MountTable {
    pub(super) fn read() -> io::Result<Self> {
        let text = fs::read("/proc/self/mounts")?;
        let text = String::from_utf8_lossy(&text);
        let mounts = text.lines().filter_map(|line| {
            let mut fields = line.split(' ').skip(1);
            let escapes = [
                ("\\040", " "),
                ("\\011", "\t"),
                ("\\012", "\n"),
                ("\\134", "\\"),
            ];
            let path = escapes
                .iter()
                .fold(fields.next()?.to_owned(), |path, (code, plain)| {
                    path.replace(code, plain)
                });
            Some((path.into(), fields.next()?.to_owned()))
        });
        // Containers come and go with the first two, and the third only waits for a disk.
        Ok(Self(
            mounts
                .filter(|(_, kind)| !matches!(kind.as_str(), "overlay" | "nsfs" | "autofs"))
                .collect(),
        ))
    }

    /// The mount point that has a path without links.
    pub(super) fn around<'p>(&self, path: &'p Path) -> &'p Path {
        path.ancestors()
            .find(|above| self.0.contains_key(*above))
            .unwrap_or(Path::new("/"))
    }

    pub(super) fn within<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a PathBuf> {
        // ZFS mounts a snapshot only while a program reads it.
        self.0.keys().filter(move |inner| {
            *inner != path && inner.starts_with(path) && !inner.iter().any(|part| part == ".zfs")
        })
    }

    pub(super) fn disk(&self, path: &Path) -> io::Result<Disk> {
        let path = resolve(path)?;
        let mount_point = self.around(&path);
        let born = || {
            Some(
                fs::metadata(mount_point)
                    .ok()?
                    .created()
                    .ok()?
                    .duration_since(UNIX_EPOCH)
                    .ok()?
                    .as_secs(),
            )
        };
        let identity = match self.0.get(mount_point).map(String::as_str) {
            Some("ext2" | "ext3" | "ext4") => Some(rustix::fs::statvfs(mount_point)?.f_fsid),
            // Their ids depend on the number of the device, or on the kernel's version.
            Some("xfs" | "btrfs" | "zfs") => born(),
            _ => None,
        };
        Ok(Disk {
            mount_point: mount_point.to_owned(),
            identity,
            inode: fs::metadata(&path).ok().map(|found| found.ino()),
        })
    }
}

impl Disk {
    pub(super) fn continues(&self, known: &Self) -> bool {
        if self.mount_point == known.mount_point {
            // The root disk may have been cloned, with the daemon's own state.
            self.identity == known.identity || self.mount_point == Path::new("/")
        } else {
            // The sandbox of a systemd unit adds mount points, which show the same folders.
            self.identity.is_some() && (self.identity, self.inode) == (known.identity, known.inode)
        }
    }
}

impl VolumeRoot {
    /// Groups volumes by the mount points of their data, leaving out that of the data directory; blocking.
    pub fn on_other_disks<T>(
        &self,
        data_dir: &Path,
        volumes: BTreeMap<VolumeId, T>,
    ) -> io::Result<BTreeMap<PathBuf, BTreeMap<VolumeId, T>>> {
        let (table, root) = (MountTable::read()?, fs::canonicalize(self.root())?);
        let mut disks: BTreeMap<PathBuf, BTreeMap<VolumeId, T>> = BTreeMap::new();
        for (volume, value) in volumes {
            // A broken disk resolves no path, and a standby copy has no place.
            let place = self.place(&volume);
            let path = fs::canonicalize(&place).or_else(|_| fs::read_link(&place));
            let disk = table.around(path.as_ref().unwrap_or(&root)).to_owned();
            disks.entry(disk).or_default().insert(volume, value);
        }
        disks.remove(table.around(&fs::canonicalize(data_dir)?));
        Ok(disks)
    }

    /// The disks of the path, and of the mount points within it.
    fn known_disks(&self, volume: &VolumeId) -> io::Result<BTreeMap<PathBuf, Disk>> {
        let known: BTreeMap<PathBuf, Disk> = self.record(volume, DISKS).read()?.unwrap_or_default();
        // This wakes an automounter.
        known.keys().for_each(|path| drop(fs::read_dir(path)));
        Ok(known)
    }

    pub(super) fn check_disks(&self, volume: &VolumeId) -> Result<(), PathError> {
        let (known, table) = (self.known_disks(volume)?, MountTable::read()?);
        for (path, disk) in known {
            if !table.disk(&path)?.continues(&disk) {
                return Err(PathError::OtherDisk(path, volume.clone()));
            }
        }
        Ok(())
    }

    /// Data that returns to this host may get a new disk. Below a bare mount point, the old disk would later hide it.
    pub(super) fn check_mounted(&self, volume: &VolumeId, path: &Path) -> Result<(), PathError> {
        let (mut known, table) = (self.known_disks(volume)?, MountTable::read()?);
        match known.remove(path) {
            Some(disk)
                if disk.mount_point.exists()
                    && table.around(&disk.mount_point) != disk.mount_point
                    && !table.disk(path)?.continues(&disk) =>
            {
                Err(PathError::Unmounted(disk.mount_point))
            }
            _ => Ok(()),
        }
    }

    /// Adds the disks that the path has now. A disk that is known stays so, even if it has just gone.
    pub(super) fn remember_disks(&self, volume: &VolumeId, path: &Path) -> io::Result<()> {
        let (mut known, real) = (self.known_disks(volume)?, fs::canonicalize(path)?);
        let table = MountTable::read()?;
        for path in table.within(&real).map(PathBuf::as_path).chain([path]) {
            let disk = table.disk(path)?;
            if known.get(path).is_none_or(|known| disk.continues(known)) {
                known.insert(path.to_owned(), disk);
            }
        }
        self.record(volume, DISKS).write(&known)
    }

    pub(super) fn forget_disks(&self, volume: &VolumeId) -> io::Result<()> {
        self.record(volume, DISKS).remove()
    }
}
