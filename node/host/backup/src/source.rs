//! Walks the data of a backup without following symlinks. Each folder is opened relative to its parent, never by path,
//! since a replica may start and write to the folders.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::iter::{Once, once};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, lgetxattr, lgetxattr_query, llistxattr,
    llistxattr_query, openat, readlinkat, statat,
};
use rustix::io::Errno;
use serde_json::{Value, json};

use crate::fault::Faults;

/// Maximum nesting depth: each level holds a file descriptor open while it is read.
pub(crate) const MAX_DEPTH: usize = 128;

/// A folder that is saved under another name.
pub(crate) struct Source {
    pub(crate) folder: PathBuf,
    /// An absolute path.
    pub(crate) name: PathBuf,
    /// See [`crate::Subject`].
    pub(crate) settled: Option<u64>,
    /// See [`crate::Repository::save_copy`].
    pub(crate) is_copy: bool,
    pub(crate) faults: Faults,
}

impl ReadSource for Source {
    type Open = Content;
    type Iter = Walk;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Walk {
        let mut walk = Walk {
            open: Vec::new(),
            first: None,
            settled: self.settled.and_then(time_of),
            is_copy: self.is_copy,
            begun: Timestamp::now(),
            faults: self.faults.clone(),
        };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = openat(CWD, &self.folder, flags, Mode::empty())
            .map_err(io::Error::from)
            .and_then(|folder| {
                let about = rustix::fs::fstat(&folder)?;
                let mut node = node(&self.name, NodeType::Dir, &about);
                let attributes = Value::Array(attributes(&folder, &".".into())?);
                node.meta.extended_attributes = serde_json::from_value(attributes)?;
                Ok((walk.enter(folder, self.name.clone())?, node))
            });
        match opened {
            Ok(((), node)) => {
                let path = self.name.clone();
                let open = None;
                walk.first = Some(ReadSourceEntry { path, node, open });
            }
            Err(error) => walk.fail(&self.folder, &error),
        }
        walk
    }
}

/// A text that is saved as a file.
pub(crate) struct Text {
    /// An absolute path.
    pub(crate) name: PathBuf,
    pub(crate) text: Vec<u8>,
}

impl ReadSource for Text {
    type Open = Cursor<Vec<u8>>;
    type Iter = Once<RusticResult<ReadSourceEntry<Self::Open>>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let meta = Metadata {
            mode: Some(0o600),
            mtime: Some(Timestamp::now()),
            size: self.text.len() as u64,
            links: 1,
            ..Metadata::default()
        };
        let name = self.name.file_name().unwrap_or_default();
        once(Ok(ReadSourceEntry {
            path: self.name.clone(),
            node: Node::new_node(name, NodeType::File, meta),
            open: Some(Cursor::new(self.text.clone())),
        }))
    }
}

struct Open {
    folder: Arc<OwnedFd>,
    path: PathBuf,
    /// The remaining names, in reverse order.
    names: Vec<OsString>,
}

pub(crate) struct Walk {
    open: Vec<Open>,
    first: Option<ReadSourceEntry<Content>>,
    settled: Option<Timestamp>,
    is_copy: bool,
    begun: Timestamp,
    faults: Faults,
}

pub(crate) fn time_of(millis: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(millis).ok()?).ok()
}

impl Walk {
    fn fail(&self, path: &Path, error: &io::Error) {
        let text = format!("{} cannot be read: {error}", path.display());
        self.faults.note(&text);
    }

    fn enter(&mut self, folder: OwnedFd, path: PathBuf) -> io::Result<()> {
        if self.open.len() >= MAX_DEPTH {
            let text = format!("it lies below more than {MAX_DEPTH} folders");
            return Err(io::Error::other(text));
        }
        let mut names = Vec::new();
        for entry in Dir::read_from(&folder)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if name != b"."
                && name != b".."
                && name != dunlin_model::HostVolume::REPLACED.as_bytes()
            {
                names.push(OsString::from_vec(name.to_vec()));
            }
        }
        names.sort_unstable_by(|a, b| b.cmp(a));
        let folder = Arc::new(folder);
        self.open.push(Open {
            folder,
            path,
            names,
        });
        Ok(())
    }

    fn entry(
        &mut self,
        folder: &Arc<OwnedFd>,
        name: &OsString,
        path: &Path,
    ) -> io::Result<Option<ReadSourceEntry<Content>>> {
        let about = match statat(&**folder, name, AtFlags::SYMLINK_NOFOLLOW) {
            // If the data is not frozen, files may be deleted during the walk.
            Err(Errno::NOENT) => return Ok(None),
            about => about?,
        };
        let mut open = None;
        let kind = match FileType::from_raw_mode(about.st_mode) {
            FileType::Directory => {
                let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let below = openat(&**folder, name, flags, Mode::empty())?;
                self.enter(below, path.to_owned())?;
                NodeType::Dir
            }
            FileType::RegularFile => {
                open = Some(Content {
                    folder: Arc::clone(folder),
                    name: name.clone(),
                    path: path.to_owned(),
                    file: None,
                    faults: self.faults.clone(),
                });
                NodeType::File
            }
            FileType::Symlink => {
                let target = readlinkat(&**folder, name, Vec::new())?;
                NodeType::from_link(Path::new(std::ffi::OsStr::from_bytes(target.as_bytes())))
            }
            FileType::Fifo => NodeType::Fifo,
            // Programs recreate such special files as needed, and devices would give access outside the volume.
            _ => return Ok(None),
        };
        let mut node = node(path, kind, &about);
        if open.is_some() {
            node.meta.ctime = self.stamp(&about);
        }
        if !node.is_symlink() {
            let attributes = Value::Array(attributes(folder, name)?);
            node.meta.extended_attributes = serde_json::from_value(attributes)?;
        }
        let path = path.to_owned();
        Ok(Some(ReadSourceEntry { path, node, open }))
    }
}

impl Walk {
    /// The next backup treats a file with the same size and times as unchanged. A file modified just before it is read
    /// may change again within the same clock tick, so it gets a time that no later backup will match.
    fn stamp(&self, about: &Stat) -> Option<Timestamp> {
        let (seconds, nanoseconds) = match self.is_copy {
            true => (about.st_atime, about.st_atime_nsec),
            false => (about.st_ctime, about.st_ctime_nsec),
        };
        let changed = Timestamp::new(seconds, i32::try_from(nanoseconds).unwrap_or(0)).ok();
        match changed.is_some() && changed < self.settled {
            true => changed,
            false => Some(self.begun),
        }
    }
}

impl Iterator for Walk {
    type Item = RusticResult<ReadSourceEntry<Content>>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(first) = self.first.take() {
            return Some(Ok(first));
        }
        loop {
            let open = self.open.last_mut()?;
            let Some(name) = open.names.pop() else {
                self.open.pop();
                continue;
            };
            let (folder, path) = (Arc::clone(&open.folder), open.path.join(&name));
            match self.entry(&folder, &name, &path) {
                Ok(Some(entry)) => return Some(Ok(entry)),
                Ok(None) => {}
                Err(error) => self.fail(&path, &error),
            }
        }
    }
}

/// The metadata stored for a file. The inode is left out: the source may be a copy, in which it is new although the
/// content is not.
fn node(path: &Path, kind: NodeType, about: &Stat) -> Node {
    let nanoseconds = i32::try_from(about.st_mtime_nsec).unwrap_or(0);
    let time = Timestamp::new(about.st_mtime, nanoseconds).ok();
    let is_file = matches!(kind, NodeType::File);
    let meta = Metadata {
        mode: Some(mode(about.st_mode)),
        mtime: time,
        atime: time,
        uid: Some(about.st_uid),
        gid: Some(about.st_gid),
        size: match is_file {
            true => u64::try_from(about.st_size).unwrap_or(0),
            false => 0,
        },
        links: u64::from(is_file),
        ..Metadata::default()
    };
    Node::new_node(path.file_name().unwrap_or_default(), kind, meta)
}

/// The setuid, setgid and sticky bits, each with its equivalent in Go.
const SPECIAL: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// Converts permissions and file type to Go's representation, which restic uses.
fn mode(mode: u32) -> u32 {
    let special = SPECIAL.iter().filter(|(own, _)| mode & own != 0);
    let special: u32 = special.map(|(_, other)| *other).sum();
    let kind = match FileType::from_raw_mode(mode) {
        FileType::Directory => 1 << 31,
        FileType::Symlink => 1 << 27,
        FileType::Fifo => 1 << 25,
        _ => 0,
    };
    (mode & 0o777) | special | kind
}

/// Reads user and trusted attributes, ACLs and file capabilities, in the repository's format. Other extended attributes
/// are specific to the host.
fn attributes(folder: &OwnedFd, name: &OsString) -> io::Result<Vec<Value>> {
    let path = Path::new("/proc/self/fd")
        .join(folder.as_raw_fd().to_string())
        .join(name);
    let length = match llistxattr_query(&path) {
        Err(Errno::OPNOTSUPP | Errno::NOENT) | Ok(0) => return Ok(Vec::new()),
        length => length?,
    };
    let mut names = vec![0_u8; length];
    let length = llistxattr(&path, &mut names[..])?;
    let names = names[..length].split(|byte| *byte == 0);
    let names = names.filter_map(|name| std::str::from_utf8(name).ok());
    let kept = |name: &&str| {
        name.starts_with("user.")
            || name.starts_with("system.posix_acl_")
            || name.starts_with("trusted.")
            || ["security.capability", "security.NTACL"].contains(name)
    };
    let mut found = Vec::new();
    let mut names: Vec<_> = names.filter(kept).collect();
    // A restore stops at the first attribute that it may not set, so those that need root come last.
    names.sort_by_key(|name| {
        (
            name.starts_with("trusted.") || name.starts_with("security."),
            *name,
        )
    });
    for name in names {
        let mut value = vec![0_u8; lgetxattr_query(&path, name)?];
        let length = lgetxattr(&path, name, &mut value[..])?;
        let value = data_encoding::BASE64.encode(&value[..length]);
        found.push(json!({"name": name, "value": value}));
    }
    Ok(found)
}

/// The content of a file, opened when it is read.
pub(crate) struct Content {
    folder: Arc<OwnedFd>,
    name: OsString,
    path: PathBuf,
    file: Option<File>,
    faults: Faults,
}

impl Content {
    fn read_on(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.faults.stop.check()?;
        if self.file.is_none() {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let file = openat(&*self.folder, &self.name, flags, Mode::empty())?;
            self.file = Some(file.into());
        }
        match &mut self.file {
            Some(file) => file.read(buffer),
            None => Ok(0),
        }
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.read_on(buffer);
        if let Err(error) = &read
            && error.kind() != io::ErrorKind::Interrupted
        {
            let text = format!("{} cannot be read: {error}", self.path.display());
            self.faults.note(&text);
        }
        read
    }
}
