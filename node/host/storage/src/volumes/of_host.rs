//! Keeps the active data of a host's folder or file at its path.
//!
//! The volume's place is then a link to that path. Restores, moves and failovers put their data into the place, as for any
//! volume, and [`VolumeRoot::publish`] takes it from there. Nothing here deletes or overwrites a file of the host.

#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use dunlin_state::model::{HostVolume, VolumeId, VolumeKind};
use dunlin_workloads::Workload;

use super::{VolumeRoot, make};
use crate::archive::{discard, kept, kept_path, put_in_place, scratch};
use crate::transfer::folder::Folder;

/// Holds the link that a place gets once its data is at the path. After a crash, it says where the data has gone.
const NEXT: &str = ".publishing";

/// Replicas that share a folder start at the same time.
static TURN: Mutex<()> = Mutex::new(());

impl VolumeRoot {
    /// Makes sure that each of a replica's host volumes has its active data at its path; blocking.
    ///
    /// # Errors
    /// When the data is missing, or cannot be put there.
    pub fn open_host_volumes(&self, workload: &Workload) -> io::Result<()> {
        for mount in &workload.spec.volumes {
            if let Some((whole, volume)) = mount
                .part_of
                .as_deref()
                .zip(mount.volume(&workload.replica().slot))
            {
                self.open_at_path(&volume, &whole.path, workload.volumes.contains(&volume))?;
            }
        }
        Ok(())
    }

    fn open_at_path(&self, volume: &VolumeId, path: &str, has_data: bool) -> io::Result<()> {
        if let Some(aside) = self.publish(volume, path, "")? {
            tracing::warn!(
                "{path} has the data of volume {volume} now; its earlier files are in {}",
                aside.display()
            );
        }
        let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let place = self.place(volume);
        // A file system that is not mounted must not look like a folder that is empty.
        let fault = match (fs::exists(path)?, volume.kind() == VolumeKind::File) {
            (true, true) if Path::new(path).is_dir() => {
                "is a folder, but was deployed as a file: run `dunlin deploy` on this host"
            }
            (true, false) if !Path::new(path).is_dir() => {
                "is no folder, but was deployed as one: run `dunlin deploy` on this host"
            }
            (false, true) => "is missing: create it, or restore it",
            (false, false) if has_data => {
                "is missing: mount it again, restore it, or make the folder to start empty"
            }
            // Without the link, nothing says that the files at the path are the newest.
            _ if has_data && !place.is_symlink() => {
                "is not linked to its volume any more: restore the volume"
            }
            (exists, _) => {
                if !exists {
                    make(Path::new(path))?;
                }
                if !place.is_symlink() {
                    self.link(&place, Path::new(path))?;
                }
                return Ok(());
            }
        };
        Err(io::Error::other(format!("{path} {fault}")))
    }

    /// Brings the data in a volume's place to its path, unless it is there. Other files at the path are renamed, with
    /// `reason` in their new name, which is returned; blocking.
    ///
    /// # Errors
    /// When the path cannot be replaced, as a mount point cannot. The data then stays in the place.
    pub fn publish(
        &self,
        volume: &VolumeId,
        path: &str,
        reason: &str,
    ) -> io::Result<Option<PathBuf>> {
        let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let place = self.place(volume);
        if fs::read_link(&place).is_ok_and(|target| target == Path::new(path)) {
            return Ok(None);
        }
        let next = self
            .0
            .join(NEXT)
            .join(volume.namespace())
            .join(volume.name());
        let published = || {
            let mut aside = None;
            match data_in(&place, volume)? {
                Some(data) if data.ends_with(HostVolume::SEED) && fs::exists(path)? => {}
                Some(data) => {
                    let folder = Folder::resolve(path, self.0.parent().unwrap_or(&self.0))?;
                    self.link(&next, Path::new(path))?;
                    aside = self.clear(&folder, (volume, path), reason)?;
                    folder.receive(&data)?;
                }
                None if next.is_symlink() && fs::exists(path)? => {}
                None => return Ok(None),
            }
            self.link(&place, Path::new(path))?;
            discard(&next).map(|()| aside)
        };
        published().map_err(|error: io::Error| {
            io::Error::other(format!(
                "the data of volume {volume} cannot be put at {path}: {error}"
            ))
        })
    }

    /// Checks that [`Self::publish`] could put the data in this directory at the volume's path; blocking.
    ///
    /// # Errors
    /// When the volume is a file, and the directory has something else.
    pub fn check_incoming(data: &Path, volume: &VolumeId) -> io::Result<()> {
        data_in(data, volume)
            .map(drop)
            .map_err(|error| io::Error::other(format!("volume {volume} is a file, so {error}")))
    }

    /// Renames the files at the path. The data that is kept for a rollback is a link, which has to follow them.
    fn clear(
        &self,
        folder: &Folder,
        (volume, path): (&VolumeId, &str),
        reason: &str,
    ) -> io::Result<Option<PathBuf>> {
        let own = kept(&self.0)?
            .into_iter()
            .filter(|one| one.volume == *volume);
        let mut links = Vec::from_iter(own.map(|one| kept_path(&self.0, &one)));
        links.retain(|link| fs::read_link(link).is_ok_and(|target| target == Path::new(path)));
        if links.is_empty() {
            folder.check_unshared()?;
        }
        let aside = folder.free_name(reason)?;
        for link in &links {
            self.link(link, &aside)?;
        }
        // An empty folder is data too, if a rollback may ask for it.
        Ok(folder.clear(&aside, !links.is_empty())?.then_some(aside))
    }

    /// Replaces whatever is at `place` with a link, in one step.
    fn link(&self, place: &Path, target: &Path) -> io::Result<()> {
        let within = scratch(&self.0)?;
        let new = within.join("link");
        symlink(target, &new)?;
        match place.is_symlink() {
            true => fs::rename(&new, place)?,
            false => put_in_place(&self.0, &new, place)?.map_or(Ok(()), |old| discard(&old))?,
        }
        fs::File::open(place.parent().unwrap_or(place))?.sync_all()?;
        discard(&within)
    }
}

/// The folder or file in a place that belongs at the path; `None` if there is none.
fn data_in(place: &Path, volume: &VolumeId) -> io::Result<Option<PathBuf>> {
    if !fs::exists(place)? {
        return Ok(None);
    }
    // A rollback has brought back the link to files that were renamed.
    if place.is_symlink() {
        return fs::read_link(place).map(Some);
    }
    let entries = fs::read_dir(place)?
        .take(2)
        .collect::<io::Result<Vec<_>>>()?;
    match (&entries[..], volume.kind() == VolumeKind::File) {
        ([], true) => Ok(None),
        // A link could give the service any path of this host.
        ([only], true) if only.file_type()?.is_file() => Ok(Some(only.path())),
        (_, true) => Err(io::Error::other("its data must be one regular file")),
        ([only], false) if only.file_name() == HostVolume::SEED && only.file_type()?.is_dir() => {
            Ok(Some(only.path()))
        }
        (_, false) => Ok(Some(place.to_owned())),
    }
}
