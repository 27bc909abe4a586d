//! The files and folders of bind mounts, when other data takes their place.
//!
//! They belong to the host, so nothing here deletes or overwrites them. The copy is built in a directory of its own next
//! to its place, and renamed into the place once that is free.

#[cfg(test)]
mod tests;

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dunlin_state::model::{is_system_path, overlap};
use rustix::fs::{CWD, RenameFlags, renameat_with, statfs};
use rustix::io::Errno;

use crate::archive::MAX_DEPTH;

/// The magic numbers of NFS, CIFS, SMB2 and Ceph.
const NETWORK: [i128; 4] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400];

/// A path of this host that a move may read or create, with symbolic links resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Folder(PathBuf);

impl Folder {
    /// Resolves the source of a bind mount, which need not exist.
    ///
    /// # Errors
    /// When the path belongs to the system, overlaps the daemon's `data_dir`, or is a mount point.
    pub fn resolve(source: &str, data_dir: &Path) -> io::Result<Self> {
        let Self(path) = Self::of_volume(source, data_dir)?;
        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        if device(&path).is_some_and(|own| Some(own) != path.parent().and_then(device)) {
            let why = "is a mount point; only a folder below it can move";
            return Err(refusal(&path, why));
        }
        Ok(Self(path))
    }

    /// Like [`Self::resolve`], but a volume may be a mount point.
    pub(crate) fn of_volume(source: &str, data_dir: &Path) -> io::Result<Self> {
        let written = Path::new(source);
        let path = resolve(written)?;
        if is_system_path(written) || is_system_path(&path) {
            return Err(refusal(&path, "belongs to the system"));
        }
        if overlap(&path, &resolve(data_dir)?) {
            return Err(refusal(&path, "overlaps the data directory of the daemon"));
        }
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Checks that the files can be sent.
    ///
    /// # Errors
    /// When the path is missing, is no folder or regular file, or is on a network file system.
    pub fn check_source(&self) -> io::Result<()> {
        match about(&self.0)? {
            None => Err(refusal(&self.0, "is missing")),
            Some(found) if !is_data(&found) => {
                Err(refusal(&self.0, "is not a folder or a regular file"))
            }
            Some(_) => self.check_unshared(),
        }
    }

    /// Fails if other hosts may have the same files.
    pub(crate) fn check_unshared(&self) -> io::Result<()> {
        if about(&self.0)?.is_some()
            && NETWORK.contains(&(i128::from(statfs(&self.0)?.f_type) & 0xffff_ffff))
        {
            let why = "is on a network file system; mark the mount with `x-dunlin: {shared: true}`";
            return Err(refusal(&self.0, why));
        }
        Ok(())
    }

    /// Checks that a copy may be put here: the path is missing, is an empty folder, or is unchanged since its files
    /// moved away at the time `given`, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// When the path has other files.
    pub fn check_free(&self, given: Option<u64>) -> io::Result<()> {
        match given {
            _ if is_vacant(&self.0)? => Ok(()),
            None => Err(refusal(&self.0, "exists and is not empty")),
            Some(given) if has_changed(&self.0, given, 0)? => {
                Err(refusal(&self.0, "was changed after its files moved away"))
            }
            Some(_) => Ok(()),
        }
    }

    /// Moves the only entry of the directory `copy` here, unless that has happened before a crash. Files that moved
    /// away at the time `given` are renamed first; their new path is returned.
    ///
    /// # Errors
    /// When the path is taken, or the entry is no folder or regular file.
    pub fn put(&self, copy: &Path, given: Option<u64>) -> io::Result<Option<PathBuf>> {
        let mut entries = fs::read_dir(copy)?;
        let entry = match (entries.next().transpose()?, entries.next()) {
            (None, _) if about(&self.0)?.is_some() => return Ok(None),
            // A link could give the service any path of this host.
            (Some(entry), None) if is_data(&entry.metadata()?) => entry.path(),
            _ => return Err(refusal(copy, "does not hold one file or folder")),
        };
        let mut aside = None;
        match (about(&self.0)?, given) {
            (None, _) => {}
            (Some(_), Some(given)) if !is_vacant(&self.0)? => {
                let mut name = self.0.clone().into_os_string();
                name.push(format!(".before-move-{}", given / 1_000));
                rename_to_free(&self.0, aside.insert(PathBuf::from(name)))?;
            }
            // This fails unless the folder is empty.
            (Some(_), _) => fs::remove_dir(&self.0)?,
        }
        rename_to_free(&entry, &self.0)?;
        for directory in [self.0.parent().unwrap_or(copy), copy] {
            File::open(directory)?.sync_all()?;
        }
        Ok(aside)
    }
}

/// Resolves the links in the part of a path that exists.
pub(crate) fn resolve(path: &Path) -> io::Result<PathBuf> {
    match (fs::canonicalize(path), path.parent().zip(path.file_name())) {
        (Err(error), Some((parent, name))) if error.kind() == io::ErrorKind::NotFound => {
            Ok(resolve(parent)?.join(name))
        }
        (Err(error), _) => Err(refusal(path, &format!("cannot be used: {error}"))),
        (Ok(path), _) => Ok(path),
    }
}

fn refusal(path: &Path, why: &str) -> io::Error {
    io::Error::other(format!("{} {why}", path.display()))
}

fn about(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

fn is_data(found: &Metadata) -> bool {
    found.is_dir() || found.is_file()
}

fn is_vacant(path: &Path) -> io::Result<bool> {
    match about(path)? {
        Some(found) => Ok(found.is_dir() && fs::read_dir(path)?.next().is_none()),
        None => Ok(true),
    }
}

/// Whether a file, or anything in a folder, has changed after this time.
fn has_changed(path: &Path, since: u64, depth: usize) -> io::Result<bool> {
    let found = fs::symlink_metadata(path)?;
    let changed = i128::from(found.ctime()) * 1_000 + i128::from(found.ctime_nsec() / 1_000_000);
    if changed > i128::from(since) || depth > MAX_DEPTH {
        return Ok(true);
    }
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            if has_changed(&entry?.path(), since, depth + 1)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

pub(crate) fn rename_to_free(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Some file systems, such as ZFS before 2.2, lack the flag.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) if about(to)?.is_none() => {
            fs::rename(from, to)
        }
        renamed => Ok(renamed?),
    }
}
