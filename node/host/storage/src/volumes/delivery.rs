//! Compares a folder with a deploy's checkout, and writes the files that its [`DeliveryLedger`] allows.
//!
//! A container may have planted links in the folder, so each directory is opened relative to its parent.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::path::Path;

use dunlin_state::model::{
    ContentId, DeliveryLedger, FileChange, FileState, FolderRollback, HostLayout, PathComparison,
    PathOffer, RunId, SentFile, SentFolder, ServiceKey, VolumeId,
};
use rustix::fs::{
    AtFlags, CWD, FileType, Gid, Mode, OFlags, Stat, Uid, fchmod, fchown, fstat, mkdirat, openat,
    readlinkat, renameat, statat, symlinkat, syncfs, unlinkat,
};
use rustix::io::Errno;

use super::of_host::take_turn;
use super::replace::free_name;
use super::{PathError, VolumeRoot};
use crate::archive::MAX_DEPTH;

pub(super) const LEDGER: &str = "ledger";

const FILE: OFlags = OFlags::RDONLY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::NONBLOCK)
    .union(OFlags::CLOEXEC);
const FOLDER: OFlags = FILE.union(OFlags::DIRECTORY);

/// The name of a file until it is complete.
const PARTIAL: &str = ".dunlin-partial";

/// All these functions block.
impl VolumeRoot {
    pub fn ledger(&self, volume: &VolumeId) -> io::Result<DeliveryLedger> {
        Ok(self.record(volume, LEDGER).read()?.unwrap_or_default())
    }

    /// Compares the checkout with the volume's path. With `is_deployed`, the ledger records it too.
    pub fn take_offer(
        &self,
        volume: &VolumeId,
        offer: PathOffer,
        is_deployed: bool,
    ) -> Result<PathComparison, PathError> {
        let (_turn, layout) = (take_turn(), HostLayout::from(&offer.whole));
        self.check_enclosure(volume, &layout)?;
        self.check_path(volume)?;
        let path = self.next_content(volume, &layout)?;
        let (mut ledger, read) = (self.ledger(volume)?, |name: &str| state(&path, name));
        let found = ledger.compare(&offer, &read);
        if is_deployed {
            ledger.record(offer, &read);
            self.record(volume, LEDGER).write(&ledger)?;
        }
        Ok(found)
    }

    pub fn foresee_rollback(
        &self,
        volume: &VolumeId,
        present: &str,
        earlier: Option<&str>,
    ) -> io::Result<FolderRollback> {
        let (ledger, path) = (self.ledger(volume)?, self.path(volume));
        Ok(ledger.foresee_rollback(present, earlier, &|name| state(&path, name)))
    }

    pub fn left_behind(
        &self,
        volume: &VolumeId,
        wanted: &str,
        undone: &str,
    ) -> io::Result<Vec<String>> {
        let (ledger, path) = (self.ledger(volume)?, self.path(volume));
        Ok(ledger.left_behind(wanted, undone, &|name| state(&path, name)))
    }

    pub(super) fn deliver(
        &self,
        volume: &VolumeId,
        service: &ServiceKey,
        version: &str,
    ) -> Result<(), PathError> {
        let _turn = take_turn();
        let (mut ledger, path) = (self.ledger(volume)?, self.path(volume));
        let job = RunId::of_service(service).map(|(job, _)| job);
        let changes = ledger.start(job.as_ref().unwrap_or(service).name(), version, &|name| {
            state(&path, name)
        });
        let root = openat(CWD, &path, FOLDER, Mode::empty())?;
        let aside = changes
            .iter()
            .any(|change| change.keeps_old)
            .then(|| make_aside(&path, &root))
            .transpose()?;
        for change in &changes {
            super::enclosure::check_no_link(
                path.join(&change.name).parent().unwrap_or(&path),
                &path,
            )?;
            apply(&root, aside.as_ref(), change, &ledger).map_err(|error| {
                io::Error::other(format!(
                    "cannot deliver {}/{}: {error}",
                    path.display(),
                    change.name
                ))
            })?;
        }
        if !changes.is_empty() {
            syncfs(&root)?;
        }
        Ok(self.record(volume, LEDGER).write(&ledger)?)
    }
}

fn make_aside(path: &Path, root: &OwnedFd) -> Result<OwnedFd, PathError> {
    let aside = free_name(path, "deploy-")?;
    tracing::info!(
        "the files that are replaced in {} are kept in {}",
        path.display(),
        aside.display()
    );
    let outer = openat(CWD, aside.parent().unwrap_or(path), FOLDER, Mode::empty())?;
    Ok(make_folder(
        &outer,
        &aside.file_name().unwrap_or_default().to_string_lossy(),
        &fstat(root)?,
    )?)
}

fn make_folder(outer: &OwnedFd, name: &str, like: &Stat) -> rustix::io::Result<OwnedFd> {
    mkdirat(outer, name, Mode::RWXU)?;
    let inner = openat(outer, name, FOLDER, Mode::empty())?;
    set_access(&inner, (like.st_mode, like.st_uid, like.st_gid))?;
    Ok(inner)
}

fn set_access(file: &OwnedFd, (mode, uid, gid): (u32, u32, u32)) -> rustix::io::Result<()> {
    if rustix::process::geteuid().is_root() && uid.max(gid) != u32::MAX {
        fchown(file, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
    }
    fchmod(file, Mode::from_raw_mode(mode & 0o777))
}

/// The directory of a file, and its name there.
fn parent<'n>(
    root: &OwnedFd,
    name: &'n str,
    creates: bool,
) -> rustix::io::Result<(OwnedFd, &'n str)> {
    let mut parts = name.split('/');
    if parts.clone().any(|part| matches!(part, "" | "." | ".."))
        || parts.clone().count() > MAX_DEPTH
    {
        return Err(Errno::INVAL);
    }
    let (mut here, last) = (
        openat(root, ".", FOLDER, Mode::empty())?,
        parts.next_back().unwrap_or_default(),
    );
    for part in parts {
        here = match openat(&here, part, FOLDER, Mode::empty()) {
            Err(Errno::NOENT) if creates => make_folder(&here, part, &fstat(&here)?)?,
            opened => opened?,
        };
    }
    Ok((here, last))
}

/// The state of a file of the folder at `path`, or with an empty name that of `path` itself.
pub(super) fn state(path: &Path, name: &str) -> Option<FileState> {
    let (path, name) = if name.is_empty() {
        (path.parent()?, path.file_name()?.to_str()?)
    } else {
        (path, name)
    };
    let read = || -> io::Result<FileState> {
        let (folder, name) = parent(&openat(CWD, path, FOLDER, Mode::empty())?, name, false)?;
        let mode = statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode;
        Ok(match FileType::from_raw_mode(mode) {
            FileType::Symlink => FileState::Link(ContentId::of(
                readlinkat(&folder, name, Vec::new())?.as_bytes(),
            )),
            FileType::RegularFile => {
                let (file, mut bytes) = (
                    File::from(openat(&folder, name, FILE, Mode::empty())?),
                    Vec::new(),
                );
                file.take(SentFolder::MAX_BYTES as u64 + 1)
                    .read_to_end(&mut bytes)?;
                if bytes.len() > SentFolder::MAX_BYTES {
                    FileState::Other
                } else {
                    FileState::of_regular(&bytes, mode)
                }
            }
            _ => FileState::Other,
        })
    };
    match read() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        found => Some(found.unwrap_or(FileState::Other)),
    }
}

fn apply(
    root: &OwnedFd,
    aside: Option<&OwnedFd>,
    change: &FileChange,
    ledger: &DeliveryLedger,
) -> io::Result<()> {
    let (folder, name) = parent(root, &change.name, true)?;
    if let Some(new) = &change.new {
        write_partial(
            &folder,
            name,
            new,
            ledger.content(new).ok_or(io::ErrorKind::InvalidData)?,
        )?;
    }
    match aside.filter(|_| change.keeps_old) {
        Some(aside) => renameat(&folder, name, parent(aside, &change.name, true)?.0, name)?,
        None if change.new.is_none() => unlinkat(&folder, name, AtFlags::empty())?,
        None => {}
    }
    if change.new.is_some() {
        renameat(&folder, PARTIAL, &folder, name)?;
    }
    Ok(())
}

fn write_partial(folder: &OwnedFd, name: &str, new: &SentFile, bytes: &[u8]) -> io::Result<()> {
    let _absent = unlinkat(folder, PARTIAL, AtFlags::empty());
    if matches!(new.state, FileState::Link(_)) {
        return Ok(symlinkat(bytes, folder, PARTIAL)?);
    }
    // The host's choice of who may read a file outlives its content, since git does not keep that.
    let old = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)
        .ok()
        .filter(|old| FileType::from_raw_mode(old.st_mode) == FileType::RegularFile);
    let outer = fstat(folder)?;
    let (mode, uid, gid) = old
        .map(|old| (old.st_mode, old.st_uid, old.st_gid))
        .or(new.private)
        .unwrap_or((0o644, outer.st_uid, outer.st_gid));
    let runs = if matches!(new.state, FileState::Executable(_)) {
        0o100 | (mode & 0o044) >> 2
    } else {
        0
    };
    let file = openat(
        folder,
        PARTIAL,
        OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC,
        Mode::RUSR,
    )?;
    set_access(&file, (mode & 0o666 | runs, uid, gid))?;
    let mut file = File::from(file);
    file.write_all(bytes)?;
    file.sync_all()
}
