//! Applies differences to a copy.
//!
//! Replaying the steps from the beginning gives the same result, because anything in the way of an entry is removed.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{
    AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, Statx, StatxTimestamp, Timespec,
    Timestamps, Uid, chownat, fallocate, fchmod, fgetxattr, fremovexattr, fstat, fsync,
    ioctl_ficlone, mkdirat, mkfifoat, openat, renameat, symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;

use super::BLOCK;
use super::steps::{Sink, Step, StepReader, bad, read_all};
use crate::archive::{Attributes, MAX_DEPTH, is_kept, names, sync};
use crate::snapshot::{LOOK_EVERY, check_reserve};

const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// Maximum number of changed files and directories that are synced individually. For more, syncing the whole file
/// system is faster.
const FEW: usize = 256;

/// Applies consecutive streams of differences to the copy at `root`.
pub(super) fn apply(from: impl Read, root: &Path) -> io::Result<Changed> {
    let mut changed = Changed::default();
    read_all(from, |steps| {
        let part = std::mem::take(&mut changed);
        changed = apply_part(steps, root, part)?;
        Ok(())
    })?;
    Ok(changed)
}

fn apply_part(
    mut steps: StepReader<impl Read>,
    root: &Path,
    changed: Changed,
) -> io::Result<Changed> {
    let mut copy = Copy::open(root, false)?;
    copy.changed = changed;
    while let Some(step) = steps.next()? {
        copy.take(step, steps.data())?;
    }
    match copy.file {
        None if copy.path.is_empty() => Ok(copy.changed),
        Some(_) | None => Err(bad("it is incomplete")),
    }
}

/// The changed parts of a copy, which may not be on disk yet.
#[derive(Debug, Default)]
pub(super) struct Changed {
    open: Vec<OwnedFd>,
    /// Whether there are more changes than the listed ones.
    is_more: bool,
}

impl Changed {
    fn add(&mut self, entry: impl Into<OwnedFd>) {
        match self.open.len() < FEW {
            true => self.open.push(entry.into()),
            false => self.is_more = true,
        }
    }

    /// Syncs the changes. Syncing them individually spares a waiting service from also waiting for all other programs'
    /// writes.
    pub(super) fn sync(self, root: &Path) -> io::Result<()> {
        match self.is_more {
            true => sync(root),
            false => Ok(self.open.iter().try_for_each(fsync)?),
        }
    }
}

pub(super) struct Copy {
    is_snapshot: bool,
    /// The stack of open directories, outermost first.
    path: Vec<OwnedFd>,
    file: Option<File>,
    /// Bytes written, in whole blocks.
    written: u64,
    changed: Changed,
}

impl Copy {
    pub(super) fn open(root: &Path, is_snapshot: bool) -> io::Result<Self> {
        let root = rustix::fs::open(root, DIRECTORY, Mode::empty())?;
        make_writable(&root)?;
        Ok(Self {
            is_snapshot,
            path: vec![root],
            file: None,
            written: 0,
            changed: Changed::default(),
        })
    }

    /// Lets the open file share the blocks of its original. Returns whether the file system can do that.
    pub(super) fn share(&self, original: &File) -> bool {
        let file = self.file.as_ref();
        file.is_some_and(|file| ioctl_ficlone(file, original).is_ok())
    }

    /// Gives an entry the ctime of its original as its atime, since a ctime cannot be set. Backups find changes by it.
    pub(super) fn keep_times(&self, name: &CStr, original: &Statx) -> io::Result<()> {
        let times = Timestamps {
            last_access: time(original.stx_ctime),
            last_modification: time(original.stx_mtime),
        };
        let here = self.path.last().ok_or_else(no_file)?;
        Ok(utimensat(here, name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Applies attributes, and removes extended attributes that the original no longer has.
    fn close(&mut self, file: File, attributes: &Attributes) -> io::Result<()> {
        for (name, _) in Attributes::of(&file)?.extended {
            if !attributes.extended.iter().any(|(kept, _)| *kept == name) {
                fremovexattr(&file, name.as_str())?;
            }
        }
        attributes.put_on(&file)?;
        if !self.is_snapshot {
            check_privileged(attributes, &file)?;
            self.changed.add(file);
        }
        Ok(())
    }
}

impl Sink for Copy {
    fn snapshot(&self) -> Option<&Copy> {
        self.is_snapshot.then_some(self)
    }

    fn take(&mut self, step: Step, data: &[u8]) -> io::Result<()> {
        let here = || {
            self.path
                .last()
                .ok_or_else(|| bad("it goes on after its end"))
        };
        match step {
            Step::Enter(_) if self.path.len() > MAX_DEPTH + 1 => Err(bad("it is too deep")),
            Step::Enter(name) => {
                let inner = enter(here()?, &name)?;
                self.path.push(inner);
                Ok(())
            }
            Step::Leave(attributes) => {
                let directory = File::from(here()?.try_clone()?);
                self.path.pop();
                self.close(directory, &attributes)
            }
            Step::Remove(name) => remove(here()?, &name),
            Step::Pipe(name, attributes) => {
                self.changed.is_more = true;
                pipe(here()?, &name, &attributes)
            }
            Step::Rename { from, to } => {
                let here = here()?;
                remove(here, &to)?;
                Ok(renameat(here, &from, here, &to)?)
            }
            Step::Link {
                name,
                target,
                owner,
            } => {
                let here = here()?;
                remove(here, &name)?;
                symlinkat(target, here, &name)?;
                own_link(here, &name, owner)?;
                // A symbolic link cannot be synced individually.
                self.changed.is_more = true;
                Ok(())
            }
            Step::File { name, is_new } => {
                let file = open(here()?, &name, is_new)?;
                self.file = Some(file);
                Ok(())
            }
            Step::Data { block } => {
                let file = self.file.as_ref().ok_or_else(no_file)?;
                file.write_all_at(data, offset(block)?)?;
                self.written += BLOCK as u64;
                if self.written.is_multiple_of(LOOK_EVERY) {
                    check_reserve(file, self.written)?;
                }
                Ok(())
            }
            Step::Hole { block } => {
                let file = self.file.as_ref().ok_or_else(no_file)?;
                clear(file, offset(block)?)
            }
            Step::Close { size, attributes } => {
                let file = self.file.take().ok_or_else(no_file)?;
                file.set_len(size)?;
                self.close(file, &attributes)
            }
        }
    }
}

fn pipe(here: &OwnedFd, name: &CStr, attributes: &Attributes) -> io::Result<()> {
    remove(here, name)?;
    mkfifoat(here, name, Mode::RUSR)?;
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    attributes.put_on(&openat(here, name, flags, Mode::empty())?)
}

fn no_file() -> io::Error {
    bad("it changes no file")
}

fn offset(block: u64) -> io::Result<u64> {
    let at = block.checked_mul(BLOCK as u64);
    at.ok_or_else(|| bad("a block is missing"))
}

pub(super) fn time(time: StatxTimestamp) -> Timespec {
    Timespec {
        tv_sec: time.tv_sec,
        tv_nsec: time.tv_nsec.into(),
    }
}

/// Turns a block into a hole.
fn clear(file: &File, at: u64) -> io::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match fallocate(file, flags, at, BLOCK as u64) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => file.write_all_at(&[0; BLOCK], at),
        cleared => Ok(cleared?),
    }
}

/// A file without `security.NTACL` is open to other users of its share.
fn check_privileged(attributes: &Attributes, file: &File) -> io::Result<()> {
    let mut privileged = attributes
        .extended
        .iter()
        .filter(|(name, _)| !is_kept(name));
    match privileged.find(|(name, _)| fgetxattr(file, name.as_str(), &mut [0_u8; 0]).is_err()) {
        Some((name, _)) => Err(io::Error::other(format!(
            "this node cannot store the file attribute {name:?}; that needs a daemon that runs as root, and a file \
             system with extended attributes"
        ))),
        None => Ok(()),
    }
}

fn enter(here: &OwnedFd, name: &CStr) -> io::Result<OwnedFd> {
    let inner = match openat(here, name, DIRECTORY, Mode::empty()) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {
            remove(here, name)?;
            mkdirat(here, name, Mode::RWXU)?;
            openat(here, name, DIRECTORY, Mode::empty())?
        }
        opened => opened?,
    };
    make_writable(&inner)?;
    Ok(inner)
}

/// Root needs no write permission. Other users get it until the directory's attributes are restored.
fn make_writable(directory: &OwnedFd) -> io::Result<()> {
    match rustix::process::geteuid().is_root() {
        true => Ok(()),
        false => Ok(fchmod(directory, Mode::RWXU)?),
    }
}

fn own_link(here: &OwnedFd, name: &CStr, (uid, gid): (u32, u32)) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
    let flags = AtFlags::SYMLINK_NOFOLLOW;
    Ok(chownat(here, name, Some(uid), Some(gid), flags)?)
}

fn open(here: &OwnedFd, name: &CStr, is_new: bool) -> io::Result<File> {
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    if !is_new {
        match openat(here, name, flags, Mode::empty()) {
            Ok(file) if FileType::from_raw_mode(fstat(&file)?.st_mode) == FileType::RegularFile => {
                return Ok(file.into());
            }
            // Without root, a read-only file is writable until its attributes are restored.
            Err(Errno::ACCESS) => {
                let file = openat(here, name, flags.difference(OFlags::RDWR), Mode::empty())?;
                fchmod(file, Mode::RUSR | Mode::WUSR)?;
                return Ok(openat(here, name, flags, Mode::empty())?.into());
            }
            Ok(_) | Err(Errno::NOENT | Errno::ISDIR | Errno::LOOP | Errno::NXIO) => {}
            Err(error) => return Err(error.into()),
        }
    }
    remove(here, name)?;
    let flags = flags | OFlags::CREATE | OFlags::EXCL;
    Ok(openat(here, name, flags, Mode::RUSR | Mode::WUSR)?.into())
}

/// Removes an entry recursively, if it exists.
fn remove(here: &OwnedFd, name: &CStr) -> io::Result<()> {
    match unlinkat(here, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR | Errno::PERM) => {}
        Err(error) => return Err(error.into()),
    }
    let inner = openat(here, name, DIRECTORY, Mode::empty())?;
    make_writable(&inner)?;
    for name in names(&inner)? {
        remove(&inner, &name)?;
    }
    Ok(unlinkat(here, name, AtFlags::REMOVEDIR)?)
}
