//! Replaces the content of a host's folder or file. Restores, rollbacks, moves and failovers all end here.
//!
//! The folder itself stays, since shells and other programs may hold it, and it may be a mount point. The new data is staged
//! on its disk, the old entries move aside, and the new ones move in. Each phase can be repeated, and the next one is
//! recorded only after the disk is synced.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use dunlin_state::model::{HostLayout, HostVolume};
use rustix::fs::{Access, access, statvfs};
use serde::{Deserialize, Serialize};

use super::PathError;
use super::disks::{Disk, MountTable};
use super::enclosure::check_no_link;
use crate::archive::{Attributes, discard, list, sync};
use crate::snapshot::{fits, needed};
use crate::transfer::copy_idle;
use crate::transfer::folder::rename_to_free;

const TRIAL: &str = ".dunlin-trial";

const COMPOSE_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    Staging,
    Clearing,
    Filling,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Replacement {
    pub(super) phase: Phase,
    /// The path as services mount it.
    pub(super) mounted: PathBuf,
    /// The same without links.
    path: PathBuf,
    disk: Disk,
    /// A private directory on that disk, whose only entry is the new data.
    stage: PathBuf,
    pub(super) aside: PathBuf,
    spared: Vec<PathBuf>,
}

/// The entries of the folder at `path` that stay as this host has them.
pub(super) fn spared(layout: &HostLayout, path: &Path) -> Vec<PathBuf> {
    let mut names = Vec::from([HostVolume::REPLACED, "lost+found", ".zfs"].map(Path::new));
    match &layout.spared {
        _ if layout.is_enclosed => {}
        Some(own) => names.extend(
            own.iter()
                .filter_map(|one| Path::new(one).strip_prefix(&layout.path).ok()),
        ),
        None if COMPOSE_FILES.iter().any(|name| path.join(name).exists()) => {
            names.extend(COMPOSE_FILES.iter().chain(&[".env", ".git"]).map(Path::new))
        }
        None => {}
    }
    names
        .iter()
        .map(|name| path.join(name))
        .filter(|inner| inner != path && exists(inner))
        .collect()
}

/// Checks that data from the directory `from` could replace the content of `path`. Neither has links.
pub(super) fn check(path: &Path, from: &Path, bytes: &dyn Fn() -> u64) -> Result<(), PathError> {
    let table = MountTable::read()?;
    let is_mount_point = table.around(path) == path;
    if let Some(inner) = table
        .within(path)
        .map(PathBuf::as_path)
        .next()
        .or((is_mount_point && !path.is_dir()).then_some(path))
    {
        return Err(PathError::InnerMount(inner.to_owned()));
    }
    check_no_link(&path.join(HostVolume::REPLACED), path)?;
    let near = path
        .ancestors()
        .skip(usize::from(!is_mount_point))
        .find(|above| above.exists())
        .unwrap_or(path);
    let entries = fs::read_dir(path)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| entry.file_name() != "lost+found")
        .map(|entry| entry.path());
    let mut changed = [near.to_owned(), path.to_owned()]
        .into_iter()
        .chain(entries)
        .filter(|one| is_folder(one));
    if let Some(closed) = changed.find(|one| access(one, Access::WRITE_OK).is_err()) {
        return Err(PathError::ReadOnly(closed));
    }
    let room = if is_folder(path) { path } else { near };
    let is_copied = table.around(from) != table.around(path) || !share_room(from, room)?;
    match is_copied.then(bytes) {
        Some(bytes) if !fits(room, bytes) => {
            Err(PathError::NoRoom(path.to_owned(), needed(bytes) >> 20))
        }
        _ => Ok(()),
    }
}

/// Within one mount, a Btrfs subvolume has its own device number, and a folder with a quota its own size.
fn share_room(one: &Path, other: &Path) -> io::Result<bool> {
    Ok(one.metadata()?.dev() == other.metadata()?.dev()
        && statvfs(one)?.f_blocks == statvfs(other)?.f_blocks)
}

/// Whether Linux refuses to rename entries between a folder and its parent; blocking. It does for a mount point, a Btrfs
/// subvolume and a project quota, so this tries it with an empty file. The path has no links.
pub fn has_border(path: &Path) -> io::Result<bool> {
    if MountTable::read()?.around(path) == path {
        return Ok(true);
    }
    if !is_folder(path) {
        return Ok(false);
    }
    let name = path.file_name().unwrap_or_default().display();
    let outer = path.with_file_name(format!("{TRIAL}-{name}"));
    let inner = path.join(TRIAL);
    let clean = || {
        for file in [&outer, &inner] {
            let _missing = fs::remove_file(file);
        }
    };
    // A crash may have left one.
    clean();
    File::create_new(&outer)?;
    let renamed = rename_to_free(&outer, &inner).and_then(|()| rename_to_free(&inner, &outer));
    clean();
    match renamed {
        Ok(()) => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => Ok(true),
        Err(error) => Err(error),
    }
}

/// A name outside the data of `path`, to which its entries can be renamed.
fn beside(path: &Path, prefix: &str, suffix: &str) -> Result<PathBuf, PathError> {
    let name = format!(
        "{prefix}{}{suffix}",
        path.file_name().unwrap_or_default().display()
    );
    if !has_border(path)? {
        return Ok(path.with_file_name(name));
    }
    let inner = path.join(HostVolume::REPLACED);
    check_no_link(&inner, path)?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&inner)?;
    Ok(inner.join(name))
}

/// An unused name for what `path` has now.
pub(super) fn free_name(path: &Path, reason: &str) -> Result<PathBuf, PathError> {
    let mut seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    loop {
        let name = beside(path, "", &format!(".before-{reason}{seconds}"))?;
        if !exists(&name) {
            return Ok(name);
        }
        seconds += 1;
    }
}

fn empty_stage(path: &Path) -> Result<PathBuf, PathError> {
    let stage = beside(path, ".dunlin-new-", "")?;
    // A crash may have left one.
    discard(&stage)?;
    DirBuilder::new().mode(0o700).create(&stage)?;
    Ok(stage)
}

/// Copies a folder to the disk of `path`, so that its entries can be renamed there; blocking.
pub fn copy_beside(data: &Path, path: &Path) -> io::Result<PathBuf> {
    let copy = empty_stage(path)?;
    match copy_idle(data, &copy).and_then(|()| sync(&copy)) {
        Ok(()) => Ok(copy),
        Err(error) => discard(&copy).and(Err(error)),
    }
}

impl Replacement {
    pub(super) fn begin(layout: &HostLayout, path: &Path, reason: &str) -> Result<Self, PathError> {
        Ok(Self {
            phase: Phase::Staging,
            mounted: layout.path.clone().into(),
            path: path.to_owned(),
            disk: MountTable::read()?.disk(path)?,
            stage: empty_stage(path)?,
            aside: free_name(path, reason)?,
            spared: spared(layout, path),
        })
    }

    pub(super) fn has_disk(&self) -> io::Result<bool> {
        Ok(MountTable::read()?.disk(&self.path)?.continues(&self.disk))
    }

    /// Moves the data to the path's disk. From another file system it is copied.
    pub(super) fn stage(&self, data: &Path) -> io::Result<()> {
        let staged = self.stage.join("data");
        match rename(data, &staged) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                let to = if data.is_dir() { &staged } else { &self.stage };
                fs::create_dir_all(to)?;
                copy_idle(data, to).or_else(|error| discard(&self.stage).and(Err(error)))?;
            }
            renamed => renamed?,
        }
        self.sync()
    }

    fn staged(&self) -> io::Result<Option<PathBuf>> {
        Ok(list(&self.stage)?.pop())
    }

    /// Moves the old entries aside. With `keeps_empty`, an empty folder leaves an empty one, for a rollback.
    pub(super) fn clear(&self, keeps_empty: bool) -> io::Result<()> {
        let staged = self.staged()?.ok_or_else(|| {
            io::Error::other(format!("the new data in {} is gone", self.stage.display()))
        })?;
        if is_folder(&self.path) && is_folder(&staged) {
            self.move_out(&self.path, &self.aside)?;
            if !keeps_empty {
                let _has_entries = fs::remove_dir(&self.aside);
            }
        } else if exists(&self.path) {
            rename(&self.path, &self.aside)?;
        }
        self.sync()
    }

    fn move_out(&self, from: &Path, to: &Path) -> io::Result<()> {
        let attributes = Attributes::of(&File::open(from)?)?;
        DirBuilder::new().recursive(true).mode(0o700).create(to)?;
        for entry in list(from)?
            .iter()
            .filter(|entry| !self.spared.contains(entry))
        {
            let to = to.join(entry.file_name().unwrap_or_default());
            if self.holds_spared(entry) {
                self.move_out(entry, &to)?;
            } else {
                rename(entry, &to)?;
            }
        }
        attributes.put_on(&File::open(to)?)
    }

    fn holds_spared(&self, folder: &Path) -> bool {
        self.spared.iter().any(|inner| inner.starts_with(folder)) && is_folder(folder)
    }

    pub(super) fn fill(&self) -> io::Result<()> {
        if let Some(staged) = self.staged()? {
            self.move_in(&staged, &self.path)?;
        }
        self.sync()?;
        discard(&self.stage)
    }

    fn move_in(&self, from: &Path, to: &Path) -> io::Result<()> {
        if self.spared.iter().any(|spared| spared == to) {
            return Ok(());
        }
        if !(is_folder(from) && is_folder(to)) {
            return rename(from, to);
        }
        let attributes = Attributes::of(&File::open(from)?)?;
        for entry in list(from)? {
            self.move_in(&entry, &to.join(entry.file_name().unwrap_or_default()))?;
        }
        attributes.put_on(&File::open(to)?)
    }

    fn sync(&self) -> io::Result<()> {
        sync(self.stage.parent().unwrap_or(&self.stage)).and_then(|()| crash_point())
    }
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    crash_point()?;
    rename_to_free(from, to).map_err(|error| {
        io::Error::new(
            error.kind(),
            format!(
                "cannot rename {} to {}: {error}",
                from.display(),
                to.display()
            ),
        )
    })
}

/// Tests cut the power at each call in turn.
pub(super) fn crash_point() -> io::Result<()> {
    #[cfg(test)]
    super::power_cuts::count_down()?;
    Ok(())
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn is_folder(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_dir())
}
