//! Creates files and directories below a directory that no other program uses.
//!
//! Symbolic links are never followed: each directory is opened relative to its parent, never by path. A link may
//! therefore point anywhere, and nothing outside the tree is touched.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags, chownat, fchmod,
    fchown, fgetxattr, flistxattr, flistxattr_query, fsetxattr, futimens, linkat, mkdirat, mknodat,
    openat, symlinkat, utimensat,
};
use rustix::io::Errno;

use super::is_kept;

/// Block size for detecting zeros. An all-zero block is not written and takes no disk space.
const PIECE: usize = 32 * 1024;

/// A path from the root of the tree, as its components.
pub(super) type Parts = [OsString];

#[derive(Debug, Clone)]
pub(crate) struct Attributes {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) modified: Timespec,
    pub(crate) extended: Vec<(String, Vec<u8>)>,
}

impl Attributes {
    pub(crate) fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        Ok(Self {
            mode: metadata.mode(),
            uid: metadata.uid(),
            gid: metadata.gid(),
            modified: Timespec {
                tv_sec: metadata.mtime(),
                tv_nsec: metadata.mtime_nsec(),
            },
            extended: selected(file, super::is_backed_up)?,
        })
    }

    /// Applies these attributes to a file or directory.
    pub(crate) fn put_on(&self, file: &impl AsFd) -> io::Result<()> {
        // Only root may change a file's owner.
        if rustix::process::geteuid().is_root() {
            let (uid, gid) = (Uid::from_raw(self.uid), Gid::from_raw(self.gid));
            fchown(file, Some(uid), Some(gid))?;
        }
        // Set the mode and extended attributes after the owner, because changing the owner clears some of both.
        fchmod(file, Mode::from_raw_mode(self.mode & 0o7777))?;
        for (name, value) in &self.extended {
            match fsetxattr(file, name.as_str(), value, XattrFlags::empty()) {
                // The file system does not support extended attributes, or this user may not set them.
                Ok(()) | Err(Errno::NOTSUP | Errno::PERM) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(futimens(file, &times(self))?)
    }
}

/// The extended attributes that are archived with a file.
pub(super) fn extended(file: &File) -> io::Result<Vec<(String, Vec<u8>)>> {
    selected(file, is_kept)
}

fn selected(file: &File, is_kept: fn(&str) -> bool) -> io::Result<Vec<(String, Vec<u8>)>> {
    /// The most bytes that Linux stores for one file and returns in one call.
    const MAX: usize = 64 * 1024;
    // Most files have no attributes, and some file systems support none.
    if let Ok(0) | Err(Errno::NOTSUP) = flistxattr_query(file) {
        return Ok(Vec::new());
    }
    let mut names = vec![0; MAX];
    let count = flistxattr(file, &mut names[..])?;
    let names = names[..count].split(|byte| *byte == 0);
    let mut extended = Vec::new();
    for name in names.filter_map(|name| std::str::from_utf8(name).ok()) {
        if is_kept(name) {
            let mut value = vec![0; MAX];
            let count = fgetxattr(file, name, &mut value[..])?;
            value.truncate(count);
            extended.push((name.to_owned(), value));
        }
    }
    Ok(extended)
}

/// Creates files below a root directory without following links.
pub(super) struct Tree {
    root: OwnedFd,
    /// Whether files can be given an owner; only root may do that.
    gives: bool,
}

impl Tree {
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        Ok(Self {
            root: rustix::fs::open(root, DIRECTORY, Mode::empty())?,
            gives: rustix::process::geteuid().is_root(),
        })
    }

    /// Creates a directory and its parents. They are private to this process until they are [finished](Self::finish),
    /// because a read-only directory could not be filled.
    pub(super) fn directory(&self, path: &Parts) -> io::Result<OwnedFd> {
        let mut here = self.root.try_clone()?;
        for name in path {
            here = match openat(&here, name, DIRECTORY, Mode::empty()) {
                Err(Errno::NOENT) => {
                    mkdirat(&here, name, Mode::RWXU)?;
                    openat(&here, name, DIRECTORY, Mode::empty())?
                }
                opened => opened?,
            };
        }
        Ok(here)
    }

    /// Sets a directory's attributes, once its content has been written.
    pub(super) fn finish(&self, path: &Parts, attributes: &Attributes) -> io::Result<()> {
        attributes.put_on(&self.directory(path)?)
    }

    pub(super) fn file(
        &self,
        path: &Parts,
        attributes: &Attributes,
        content: impl Read,
    ) -> io::Result<()> {
        let (parent, name) = self.place(path)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = File::from(openat(&parent, name, flags, Mode::RUSR | Mode::WUSR)?);
        write(&file, content)?;
        attributes.put_on(&file)
    }

    pub(super) fn symbolic_link(
        &self,
        path: &Parts,
        attributes: &Attributes,
        target: &Path,
    ) -> io::Result<()> {
        let (parent, name) = self.place(path)?;
        symlinkat(target, &parent, name)?;
        self.describe_by_name(&parent, name, attributes)
    }

    pub(super) fn hard_link(&self, path: &Parts, target: &Parts) -> io::Result<()> {
        let (from, old) = self.place(target)?;
        let (parent, name) = self.place(path)?;
        Ok(linkat(&from, old, &parent, name, AtFlags::empty())?)
    }

    pub(super) fn pipe(&self, path: &Parts, attributes: &Attributes) -> io::Result<()> {
        let (parent, name) = self.place(path)?;
        let mode = Mode::from_raw_mode(attributes.mode & 0o777);
        mknodat(&parent, name, FileType::Fifo, mode, 0)?;
        // The umask has cleared some bits.
        rustix::fs::chmodat(&parent, name, mode, AtFlags::empty())?;
        self.describe_by_name(&parent, name, attributes)
    }

    fn place<'p>(&self, path: &'p Parts) -> io::Result<(OwnedFd, &'p OsString)> {
        let (name, above) = path.split_last().ok_or(io::ErrorKind::InvalidInput)?;
        Ok((self.directory(above)?, name))
    }

    fn describe_by_name(
        &self,
        parent: &OwnedFd,
        name: &OsString,
        attributes: &Attributes,
    ) -> io::Result<()> {
        let itself = AtFlags::SYMLINK_NOFOLLOW;
        if self.gives {
            let (uid, gid) = (attributes.uid, attributes.gid);
            let (uid, gid) = (Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)));
            chownat(parent, name, uid, gid, itself)?;
        }
        Ok(utimensat(parent, name, &times(attributes), itself)?)
    }
}

const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

fn times(attributes: &Attributes) -> Timestamps {
    Timestamps {
        last_access: attributes.modified,
        last_modification: attributes.modified,
    }
}

/// Writes only the non-zero blocks, so that a sparse file stays sparse.
fn write(file: &File, mut content: impl Read) -> io::Result<()> {
    let mut piece = vec![0; PIECE];
    let mut at = 0;
    loop {
        let mut filled = 0;
        while filled < PIECE {
            match content.read(&mut piece[filled..])? {
                0 => break,
                count => filled += count,
            }
        }
        if piece[..filled].iter().any(|byte| *byte != 0) {
            file.write_all_at(&piece[..filled], at)?;
        }
        at += filled as u64;
        if filled < PIECE {
            return file.set_len(at);
        }
    }
}
