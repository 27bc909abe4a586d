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
use std::sync::{Mutex, MutexGuard, PoisonError};

use dunlin_state::model::{HostLayout, HostVolume, VolumeId, VolumeKind};
use dunlin_workloads::Workload;

use super::enclosure::check_no_link;
use super::replace::{self, Phase, Replacement, crash_point};
use super::{PathError, VolumeRoot, make, migration};
use crate::archive::{discard, kept, kept_path, put_in_place, scratch};
use crate::snapshot::disk_usage;
use crate::transfer::folder::{Folder, resolve};

/// The record of a replacement that has not ended.
const REPLACEMENT: &str = "replacement";

/// Replicas that share a folder start at the same time.
static TURN: Mutex<()> = Mutex::new(());

pub(super) fn take_turn() -> MutexGuard<'static, ()> {
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The data that is to replace the content of a path.
#[derive(Debug, Clone)]
pub enum NewData {
    /// It lies in this directory, or behind this link.
    At(PathBuf),
    /// It has not arrived yet, and has this many bytes.
    Expected(u64),
}

/// All these functions block.
impl VolumeRoot {
    /// Makes sure that each of a replica's host volumes has its active data at its path, with the files of its deploy.
    pub fn open_host_volumes(&self, workload: &Workload) -> Result<(), PathError> {
        let (spec, slot) = (&*workload.spec, &workload.replica().slot);
        for mount in spec.volumes.iter().filter(|mount| mount.kind().is_bind()) {
            if let Some((layout, volume)) =
                HostLayout::of(mount.name(), [spec]).zip(mount.volume(slot))
            {
                self.open_at_path(&volume, &layout, workload.volumes.contains(&volume))?;
                if let Some(version) = spec.delivered(&layout.path) {
                    self.deliver(&volume, &slot.service, version)?;
                }
            }
            self.check_source(Path::new(&mount.source))?;
        }
        Ok(())
    }

    pub(super) fn open_at_path(
        &self,
        volume: &VolumeId,
        layout: &HostLayout,
        has_data: bool,
    ) -> Result<(), PathError> {
        let (path, place) = (Path::new(&layout.path), self.place(volume));
        if let Some(aside) = self.publish(volume, layout, "")? {
            tracing::warn!(
                "{} has the data of volume {volume} now; its earlier files are in {}",
                layout.path,
                aside.display()
            );
        }
        let _turn = take_turn();
        if !place.is_symlink() {
            if has_data {
                check_kind(volume, path)?;
                // Without the link, nothing says that the files at the path are the newest.
                return Err(PathError::Unlinked(path.to_owned()));
            }
            // Another volume may have taken its place since the last turn.
            self.enclose(volume, layout)?;
            self.forget_disks(volume)?;
            if volume.kind() == VolumeKind::Folder && !fs::exists(path)? {
                make(path)?;
            }
            check_kind(volume, path)?;
            self.link(&place, path)?;
        }
        self.observe(volume, layout)
    }

    /// Fails unless a volume's path has its data, whole and on the disks that it had before. Other volumes pass.
    pub fn check_path(&self, volume: &VolumeId) -> Result<(), PathError> {
        if !volume.kind().is_host_volume() {
            return Ok(());
        }
        if let Some(open) = self.record(volume, REPLACEMENT).read::<Replacement>()? {
            return Err(PathError::Unfinished(open.mounted));
        }
        let Ok(path) = fs::read_link(self.place(volume)) else {
            return Ok(());
        };
        self.check_outside_enclosures(&path)?;
        self.check_disks(volume)?;
        check_kind(volume, &path)
    }

    fn observe(&self, volume: &VolumeId, layout: &HostLayout) -> Result<(), PathError> {
        if layout.has_own_mounts {
            self.forget_disks(volume)?;
            return self.check_path(volume);
        }
        self.check_path(volume)?;
        let remembered = self
            .remember_disks(volume, Path::new(&layout.path))
            .and_then(|()| self.mark_in_use(volume));
        if let Err(error) = remembered {
            // A full disk must not stop a service. The next look tries again.
            tracing::debug!(%volume, %error, "its disks are not recorded");
        }
        Ok(())
    }

    /// Looks after active data: finishes what a crash has interrupted, checks the path, and remembers new disks.
    pub fn watch(&self, volume: &VolumeId, layout: &HostLayout) -> Result<(), PathError> {
        // A disk that hangs must do so before this look takes the turn from all other volumes.
        let _answers = rustix::fs::statvfs(&layout.path);
        let _turn = take_turn();
        self.finish(volume)?;
        if self.is_at(volume, Path::new(&layout.path)) {
            self.observe(volume, layout)
        } else {
            Ok(())
        }
    }

    pub(super) fn is_at(&self, volume: &VolumeId, path: &Path) -> bool {
        fs::read_link(self.place(volume)).is_ok_and(|target| target == path)
    }

    /// Where the files are with which a service would start now. New data waits in the volume's place for that start.
    pub(super) fn next_content(
        &self,
        volume: &VolumeId,
        layout: &HostLayout,
    ) -> io::Result<PathBuf> {
        let waiting = data_in(&self.place(volume), volume)?;
        let waiting = waiting.filter(|data| !takes_what_is_there(data, layout));
        resolve(waiting.as_deref().unwrap_or(Path::new(&layout.path)))
    }

    pub(super) fn folder(&self, layout: &HostLayout) -> io::Result<Folder> {
        Folder::of_volume(&layout.path, self.0.parent().unwrap_or(&self.0))
    }

    /// Checks that [`Self::publish`] could put this data at the path, before anything is stopped or switched for it.
    pub fn check_replacement(
        &self,
        volume: &VolumeId,
        layout: &HostLayout,
        new: &NewData,
    ) -> Result<(), PathError> {
        self.check_enclosure(volume, layout)?;
        let data = match new {
            NewData::At(place) => data_in(place, volume)?,
            NewData::Expected(_) => None,
        };
        if data
            .as_ref()
            .is_some_and(|data| takes_what_is_there(data, layout))
        {
            return Ok(());
        }
        let (folder, path) = (self.folder(layout)?, Path::new(&layout.path));
        if data
            .as_ref()
            .is_some_and(|data| data.ends_with(HostVolume::SEED))
        {
            // The user accepts whatever disk the path has now, but a new folder in place of a link would be on another.
            if let Ok(target) = fs::read_link(path) {
                return Err(PathError::BrokenLink(path.to_owned(), target));
            }
        } else {
            let turn = take_turn();
            self.finish(volume)?;
            drop(turn);
            if self.is_at(volume, path) {
                self.check_disks(volume)?;
            } else {
                self.check_arrival(volume, layout)?;
            }
        }
        let bytes = || match new {
            NewData::At(place) => disk_usage(place),
            NewData::Expected(bytes) => *bytes,
        };
        replace::check(
            folder.path(),
            &fs::canonicalize(data.as_ref().unwrap_or(&self.0))?,
            &bytes,
        )
    }

    fn check_arrival(&self, volume: &VolumeId, layout: &HostLayout) -> Result<(), PathError> {
        let path = Path::new(&layout.path);
        if self.kept_links(volume, path)?.is_empty() {
            self.folder(layout)?.check_unshared()?;
        }
        self.check_mounted(volume, path)
    }

    /// Brings the data in a volume's place to its path, unless it is there. Returns where the earlier entries are now;
    /// that name has `reason` in it. After an error, the next call continues.
    pub fn publish(
        &self,
        volume: &VolumeId,
        layout: &HostLayout,
        reason: &str,
    ) -> Result<Option<PathBuf>, PathError> {
        let _turn = take_turn();
        self.enclose(volume, layout)?;
        self.try_publish(volume, layout, reason).map_err(|error| {
            PathError::NotPublished(volume.clone(), layout.path.clone().into(), Box::new(error))
        })
    }

    fn try_publish(
        &self,
        volume: &VolumeId,
        layout: &HostLayout,
        reason: &str,
    ) -> Result<Option<PathBuf>, PathError> {
        let (place, path, journal) = (
            self.place(volume),
            Path::new(&layout.path),
            self.record(volume, REPLACEMENT),
        );
        if !place.is_symlink() && place.join(HostVolume::SEED).exists() {
            // The user accepts whatever disk the path has now.
            journal.remove()?;
            self.forget_disks(volume)?;
        }
        let aside = self.finish(volume)?;
        if self.is_at(volume, path) {
            return Ok(aside);
        }
        match data_in(&place, volume)? {
            Some(data) if takes_what_is_there(&data, layout) => {}
            Some(data) => {
                let folder = self.folder(layout)?;
                self.check_arrival(volume, layout)?;
                if data.starts_with(folder.path()) {
                    check_no_link(&data, folder.path())?;
                }
                replace::check(folder.path(), &fs::canonicalize(&data)?, &|| 0)?;
                self.make_parents(volume, folder.path(), &data)?;
                let replacement = Replacement::begin(layout, folder.path(), reason)?;
                journal.write(&replacement)?;
                replacement.stage(&data)?;
                self.link(&place, path)?;
                return self.finish(volume);
            }
            None if migration::awaits_link(&self.0, volume, path)? => {}
            None => return Ok(None),
        }
        self.link(&place, path)?;
        migration::note_linked(&self.0, volume)?;
        Ok(None)
    }

    /// Takes a recorded replacement to its end.
    fn finish(&self, volume: &VolumeId) -> Result<Option<PathBuf>, PathError> {
        let (journal, place) = (self.record(volume, REPLACEMENT), self.place(volume));
        let Some(mut work) = journal.read::<Replacement>()? else {
            return Ok(None);
        };
        crash_point()?;
        if !work.has_disk()? {
            return Err(PathError::OtherDisk(work.mounted, volume.clone()));
        }
        if work.phase == Phase::Staging {
            if !self.is_at(volume, &work.mounted) && data_in(&place, volume)?.is_some() {
                // The data has not left its place, so nothing has happened yet.
                journal.remove()?;
                return Ok(None);
            }
            self.link(&place, &work.mounted)?;
            // The data that is kept for a rollback is a link, which has to follow the old entries.
            for link in self.kept_links(volume, &work.mounted)? {
                self.link(&link, &work.aside)?;
            }
            crash_point()?;
            work.phase = Phase::Clearing;
            journal.write(&work)?;
        }
        if work.phase == Phase::Clearing {
            work.clear(!self.kept_links(volume, &work.aside)?.is_empty())?;
            work.phase = Phase::Filling;
            journal.write(&work)?;
        }
        work.fill()?;
        self.forget_disks(volume)?;
        self.remember_disks(volume, &work.mounted)?;
        crash_point()?;
        journal.remove()?;
        Ok(Some(work.aside).filter(|aside| aside.exists()))
    }

    /// Checks that the data in this directory has the form of its volume: a file's has only that file.
    pub fn check_incoming(data: &Path, volume: &VolumeId) -> io::Result<()> {
        data_in(data, volume)
            .map(drop)
            .map_err(|error| io::Error::other(format!("volume {volume} is a file, so {error}")))
    }

    fn kept_links(&self, volume: &VolumeId, target: &Path) -> io::Result<Vec<PathBuf>> {
        let own = kept(&self.0)?
            .into_iter()
            .filter(|one| one.volume == *volume)
            .map(|one| kept_path(&self.0, &one));
        Ok(own
            .filter(|link| fs::read_link(link).is_ok_and(|found| found == target))
            .collect())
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

fn check_kind(volume: &VolumeId, path: &Path) -> Result<(), PathError> {
    if !fs::exists(path)? {
        return Err(PathError::Missing(path.to_owned()));
    }
    match (volume.kind(), path.is_dir()) {
        (VolumeKind::File, true) => Err(PathError::IsFolder(path.to_owned())),
        (VolumeKind::Folder, false) => Err(PathError::IsNoFolder(path.to_owned())),
        _ => Ok(()),
    }
}

fn takes_what_is_there(data: &Path, layout: &HostLayout) -> bool {
    let path = Path::new(&layout.path);
    data == path || data.ends_with(HostVolume::SEED) && path.exists()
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
