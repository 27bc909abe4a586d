//! Finds the differences between a directory and its copy on another node.
//!
//! Programs may write to the directory at the same time, and may be hostile, so symbolic links are never followed.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, Statx, StatxFlags, Timespec, openat, readlinkat, statx,
};

use super::known::{Directory, Entry, KnownFile, Stamps};
use super::steps::{Step, StepWriter, sum_of};
use super::{BLOCK, Sum, sum};
use crate::archive::{self, Attributes, MAX_DEPTH, names};
use crate::snapshot::{Evidence, Limit, Look, Stamp, is_gone, next_data, read_at};

/// Bytes that are read at once.
const PIECE: usize = 64 * BLOCK;

/// A directory on this node, and the known state of its copy.
#[derive(Debug)]
pub struct Source {
    /// Whether the copy's node is of a release that refuses named pipes, and attributes that archives lack.
    is_for_older: bool,
    from: PathBuf,
    /// `None` if the copy's state is uncertain.
    known: Option<Directory>,
    renames: bool,
    /// The only entry of the directory that is copied.
    only: Option<CString>,
    /// See [`Self::set_arrived`].
    arrived: Option<u64>,
}

/// A summary of the differences written in one scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Differences {
    pub bytes: u64,
    /// Whether all entries of the directory matched the copy.
    pub is_same: bool,
}

impl Source {
    /// Creates a source that knows nothing about the copy.
    pub fn new(from: &Path) -> Self {
        Self {
            from: from.to_owned(),
            known: None,
            renames: false,
            is_for_older: false,
            only: None,
            arrived: None,
        }
    }

    /// Creates a source whose copy is a directory with one entry: this file or folder.
    ///
    /// # Errors
    /// When the path has no parent.
    pub fn of_entry(path: &Path) -> io::Result<Self> {
        let parts = path.parent().zip(path.file_name());
        let (parent, name) = parts.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Self {
            only: Some(CString::new(name.as_bytes())?),
            ..Self::new(parent)
        })
    }

    /// Says that the listed copy equals the directory as it arrived on this node at this time, in milliseconds since the
    /// Unix epoch. The next scan then reads only the files that have changed since.
    pub fn set_arrived(&mut self, at: u64) {
        self.arrived = Some(at);
    }

    /// Writes the hashes and stamps of the files, so that this node can list them later without reading them.
    pub(super) fn save(&self, to: &mut impl Write) -> io::Result<()> {
        let known = self.known.as_ref().ok_or(io::ErrorKind::NotFound)?;
        known.write(Stamps::With, to)
    }

    /// Sets whether files that were renamed since the last scan are just renamed in the copy. The copy's node must
    /// support that, and must apply the differences only once.
    pub fn set_renames(&mut self, renames: bool) {
        self.renames = renames;
    }

    pub fn set_for_older(&mut self, is_for_older: bool) {
        self.is_for_older = is_for_older;
    }

    /// Whether the copy has to be listed first.
    pub fn needs_list(&self) -> bool {
        self.known.is_none()
    }

    /// Reads the listing of the copy from its node.
    ///
    /// # Errors
    /// When the listing cannot be read or is invalid.
    pub fn learn(&mut self, mut list: impl Read) -> io::Result<()> {
        self.known = Some(Directory::read(Stamps::Without, &mut list)?);
        Ok(())
    }

    /// Forgets the copy's state, because it may differ from what was sent.
    pub fn forget(&mut self) {
        self.known = None;
    }

    /// Writes the changes that the copy needs. Afterwards the copy matches the directory, provided that all writers
    /// were `frozen`.
    pub(crate) fn write(
        &mut self,
        frozen: bool,
        limit: &Limit,
        to: impl Write,
    ) -> io::Result<Differences> {
        let known = self.known.take();
        let known = known.ok_or_else(|| io::Error::other("the copy was not listed"))?;
        let (known, differences) = walk(self, known, frozen, limit, to)?;
        self.arrived = None;
        self.known = Some(known);
        Ok(differences)
    }

    /// Like `write`, but without a deadline or cancellation.
    ///
    /// # Errors
    /// When the directory cannot be read, or the differences cannot be written. The copy must then be listed again.
    pub fn send(&mut self, frozen: bool, to: impl Write) -> io::Result<Differences> {
        let limit = Limit {
            until: None,
            cuts: Vec::new(),
        };
        self.write(frozen, &limit, to)
    }
}

/// Writes a listing of a copy that has no other writers. `given` is the [state](Source::save) that the data had when it
/// moved away from this node; it spares reading the files. Returns whether the copy still has that state.
pub(super) fn list(copy: &Path, given: Option<Directory>, to: impl Write) -> io::Result<bool> {
    let is_known = given.is_some();
    let mut source = Source::new(copy);
    source.known = Some(given.unwrap_or_default());
    let differences = source.send(true, io::sink())?;
    let mut to = BufWriter::with_capacity(archive::PIECE, to);
    let found = source.known.unwrap_or_default();
    found.write(Stamps::Without, &mut to)?;
    to.flush()?;
    Ok(is_known && differences.is_same)
}

fn walk(
    source: &Source,
    known: Directory,
    frozen: bool,
    limit: &Limit,
    to: impl Write,
) -> io::Result<(Directory, Differences)> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = File::from(rustix::fs::open(&source.from, flags, Mode::empty())?);
    let evidence = Evidence::of(&directory)?;
    let mut walk = Walk {
        look: Look::begin(&directory, evidence, frozen)?,
        // Steps are small, and each write to the network becomes a frame.
        out: StepWriter::new(BufWriter::with_capacity(archive::PIECE, to)),
        limit,
        is_live: !frozen,
        renames: source.renames,
        is_for_older: source.is_for_older,
        only: source.only.as_deref(),
        buffer: vec![0; PIECE],
        path: Vec::new(),
        entered: 0,
        steps: 0,
    };
    let arrived = source.arrived.filter(|_| evidence != Evidence::Never);
    let arrival = arrived.map(|at| Arrival {
        at,
        has_same_names: false,
    });
    let known = walk.directory(&directory.into(), known, arrival)?;
    // The last step always sets the attributes of the directory itself.
    let is_same = walk.steps == 1;
    let bytes = walk.out.finish()?;
    Ok((known, Differences { bytes, is_same }))
}

/// Says that the copy of a directory is what the directory held when it arrived on this node.
#[derive(Debug, Clone, Copy)]
struct Arrival {
    /// In milliseconds since the Unix epoch.
    at: u64,
    /// Whether no entry of the directory was created, removed or renamed since.
    has_same_names: bool,
}

impl Arrival {
    /// The same for a subdirectory, unless it may have been renamed: that changes it and its parent, but not its files.
    fn below(self, directory: &Stamp) -> Option<Self> {
        let has_same_names = directory.is_before(self.at);
        (has_same_names || self.has_same_names).then_some(Self {
            has_same_names,
            ..self
        })
    }

    /// Whether a file that was only listed so far still equals its copy.
    fn has_kept(self, listed: &KnownFile, stat: &Statx) -> bool {
        listed.stamp.is_none()
            && Stamp::new(stat).is_before(self.at)
            && listed.size == stat.stx_size
            && listed.attributes == sum_of(&basic_attributes(stat))
    }
}

struct Walk<'a, W> {
    look: Look,
    out: StepWriter<W>,
    limit: &'a Limit,
    /// Whether files may be created and deleted during the scan.
    is_live: bool,
    is_for_older: bool,
    renames: bool,
    /// The only entry of the outermost directory that is copied.
    only: Option<&'a CStr>,
    buffer: Vec<u8>,
    /// The stack of directories that the scan is in.
    path: Vec<CString>,
    /// How many of those directories the receiver has entered. It only enters directories that have differences.
    entered: usize,
    steps: u64,
}

impl<W: Write> Walk<'_, W> {
    fn attributes(&self, file: &File) -> io::Result<Attributes> {
        let mut attributes = Attributes::of(file)?;
        attributes
            .extended
            .retain(|(name, _)| !self.is_for_older || archive::is_kept(name));
        Ok(attributes)
    }

    /// Lists have a pipe as a link, so that all releases read them.
    fn pipe(&mut self, name: &CStr, stat: &Statx, known: &mut Option<Entry>) -> io::Result<()> {
        let attributes = basic_attributes(stat);
        let found = Some(Entry::Link(sum_of(&attributes)));
        if *known != found {
            self.step(&Step::Pipe(name, &attributes))?;
        }
        *known = found;
        Ok(())
    }

    fn step(&mut self, step: &Step<'_>) -> io::Result<()> {
        while let Some(name) = self.path.get(self.entered) {
            self.out.write(&Step::Enter(name))?;
            self.entered += 1;
        }
        self.steps += 1;
        self.out.write(step)
    }

    fn directory(
        &mut self,
        from: &OwnedFd,
        known: Directory,
        arrival: Option<Arrival>,
    ) -> io::Result<Directory> {
        let listed = match self.only.take() {
            Some(only) => Ok(BTreeSet::from([only.to_owned()])),
            None => names(from),
        };
        let there = match listed {
            // The directory was removed in the meantime. The next scan handles that.
            Err(error) if self.is_live && is_gone(&error) => BTreeSet::new(),
            there => there?,
        };
        let mut entries: BTreeMap<CString, Entry> = known.entries.into_iter().collect();
        if self.renames {
            self.rename(from, &there, &mut entries)?;
        }
        let gone = entries.keys().filter(|name| !there.contains(*name));
        for name in gone.cloned().collect::<Vec<_>>() {
            self.step(&Step::Remove(&name))?;
            entries.remove(&name);
        }
        let mut found = Directory::default();
        found.entries.reserve_exact(there.len());
        for name in there {
            self.limit.check()?;
            let mut entry = entries.remove(&name);
            match self.entry(from, &name, &mut entry, arrival) {
                // The entry was deleted or replaced in the meantime.
                Err(error) if self.is_live && is_gone(&error) => {}
                done => done?,
            }
            found.entries.extend(entry.map(|entry| (name, entry)));
        }
        let attributes = self.attributes(&File::from(from.try_clone()?))?;
        found.attributes = sum_of(&attributes);
        // A change inside a directory changes its modification time.
        let is_entered = self.entered == self.path.len();
        if is_entered || found.attributes != known.attributes {
            self.step(&Step::Leave(&attributes))?;
            self.entered = self.entered.saturating_sub(1);
        }
        Ok(found)
    }

    /// Detects files that were only renamed. Databases reuse their old log files that way.
    fn rename(
        &mut self,
        from: &OwnedFd,
        there: &BTreeSet<CString>,
        known: &mut BTreeMap<CString, Entry>,
    ) -> io::Result<()> {
        let gone = known.iter().filter_map(|(name, entry)| match entry {
            Entry::File(file) if !there.contains(name) => Some((file.stamp?.0.inode, name.clone())),
            Entry::File(_) | Entry::Directory(_) | Entry::Link(_) => None,
        });
        let mut gone: BTreeMap<u64, CString> = gone.collect();
        for name in there {
            if gone.is_empty() || known.contains_key(name) {
                continue;
            }
            let flags = AtFlags::SYMLINK_NOFOLLOW;
            // The file may be gone again.
            let inode = statx(from, name, flags, StatxFlags::INO).map(|stat| stat.stx_ino);
            let before = inode.ok().and_then(|inode| gone.remove(&inode));
            if let Some(before) = before
                && let Some(entry) = known.remove(&before)
            {
                let (from, to) = (&*before, &**name);
                self.step(&Step::Rename { from, to })?;
                known.insert(name.clone(), entry);
            }
        }
        Ok(())
    }

    /// Compares one entry with the copy's `known` entry, and updates `known` to the new state.
    fn entry(
        &mut self,
        from: &OwnedFd,
        name: &CStr,
        known: &mut Option<Entry>,
        arrival: Option<Arrival>,
    ) -> io::Result<()> {
        let nofollow = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        let stat = statx(from, name, flags, StatxFlags::BASIC_STATS)?;
        match FileType::from_raw_mode(stat.stx_mode.into()) {
            FileType::Directory if self.path.len() >= MAX_DEPTH => {
                let text = format!(
                    "{} is more than {MAX_DEPTH} directories deep",
                    name.to_string_lossy()
                );
                Err(io::Error::other(text))
            }
            FileType::Directory => {
                let inner = openat(from, name, nofollow | OFlags::DIRECTORY, Mode::empty())?;
                let before = match known.take() {
                    Some(Entry::Directory(before)) => before,
                    Some(Entry::File(_) | Entry::Link(_)) | None => Directory::default(),
                };
                self.path.push(name.to_owned());
                let arrival = arrival.and_then(|arrival| arrival.below(&Stamp::new(&stat)));
                let found = self.directory(&inner, before, arrival)?;
                self.path.pop();
                *known = Some(Entry::Directory(found));
                Ok(())
            }
            FileType::RegularFile => {
                if let Some(Entry::File(before)) = known {
                    let stamp = Stamp::new(&stat);
                    if self.look.is_same(before.stamp, &stamp) {
                        return Ok(());
                    }
                    if arrival.is_some_and(|arrival| arrival.has_kept(before, &stat)) {
                        before.stamp = Some((stamp, self.look.is_settled(&stamp)));
                        return Ok(());
                    }
                }
                let file = File::from(openat(from, name, nofollow, Mode::empty())?);
                let before = match known.take() {
                    Some(Entry::File(before)) => Some(before),
                    Some(Entry::Directory(_) | Entry::Link(_)) | None => None,
                };
                *known = Some(Entry::File(self.file(&file, name, before)?));
                Ok(())
            }
            FileType::Fifo if !self.is_for_older => self.pipe(name, &stat, known),
            FileType::Symlink => {
                let target = readlinkat(from, name, Vec::new())?;
                let (target, owner) = (target.to_bytes(), (stat.stx_uid, stat.stx_gid));
                let found = Entry::Link(sum_of_link(target, owner));
                if known.as_ref() != Some(&found) {
                    self.step(&Step::Link {
                        name,
                        target,
                        owner,
                    })?;
                }
                *known = Some(found);
                Ok(())
            }
            // Sockets and devices are runtime state and are not copied.
            _ => match known.take() {
                Some(_) => self.step(&Step::Remove(name)),
                None => Ok(()),
            },
        }
    }

    fn file(
        &mut self,
        file: &File,
        name: &CStr,
        before: Option<KnownFile>,
    ) -> io::Result<KnownFile> {
        let stat = statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS)?;
        let stamp = Stamp::new(&stat);
        let mut open = Opened {
            name,
            is_new: before.is_none(),
            is_open: false,
        };
        let before = before.unwrap_or_default();
        let blocks = self.blocks(file, &before.blocks, &mut open)?;
        let attributes = self.attributes(file)?;
        let found = KnownFile {
            stamp: Some((stamp, self.look.is_settled(&stamp))),
            size: file.metadata()?.size(),
            attributes: sum_of(&attributes),
            blocks: blocks.as_slice().into(),
        };
        let differs = found.size != before.size || found.attributes != before.attributes;
        if open.is_new || open.is_open || differs {
            open.ready(self)?;
            self.step(&Step::Close {
                size: found.size,
                attributes: &attributes,
            })?;
        }
        Ok(found)
    }

    /// Writes the blocks that differ from those in `before`. Returns the current blocks.
    fn blocks(
        &mut self,
        file: &File,
        before: &[(u64, Sum)],
        open: &mut Opened<'_>,
    ) -> io::Result<Vec<(u64, Sum)>> {
        // Take the buffer out of `self`, because steps are written while it is borrowed.
        let mut buffer = std::mem::take(&mut self.buffer);
        let found = self.compare(file, before, open, &mut buffer);
        self.buffer = buffer;
        found
    }

    fn compare(
        &mut self,
        file: &File,
        before: &[(u64, Sum)],
        open: &mut Opened<'_>,
        buffer: &mut [u8],
    ) -> io::Result<Vec<(u64, Sum)>> {
        let mut found = Vec::new();
        let mut before = before.iter().copied().peekable();
        let mut next = 0;
        while let Some(at) = next_data(file, next * BLOCK as u64)? {
            self.limit.check()?;
            let first = at / BLOCK as u64;
            let count = read_at(file, buffer, first * BLOCK as u64)?;
            for (block, bytes) in (first..).zip(buffer[..count].chunks(BLOCK)) {
                while let Some((hole, _)) = before.next_if(|(old, _)| *old < block) {
                    open.ready(self)?;
                    self.step(&Step::Hole { block: hole })?;
                }
                let old = before.next_if(|(old, _)| *old == block);
                if is_zero(bytes) {
                    if old.is_some() {
                        open.ready(self)?;
                        self.step(&Step::Hole { block })?;
                    }
                    continue;
                }
                let sum = sum(bytes);
                if old != Some((block, sum)) {
                    open.ready(self)?;
                    self.step(&Step::Data { block, bytes })?;
                }
                found.push((block, sum));
            }
            next = first + count.div_ceil(BLOCK) as u64;
            if count < buffer.len() {
                break;
            }
        }
        for (block, _) in before {
            open.ready(self)?;
            self.step(&Step::Hole { block })?;
        }
        Ok(found)
    }
}

/// A file that the receiver opens only when something in it differs.
struct Opened<'a> {
    name: &'a CStr,
    is_new: bool,
    is_open: bool,
}

impl Opened<'_> {
    fn ready<W: Write>(&mut self, walk: &mut Walk<'_, W>) -> io::Result<()> {
        if std::mem::replace(&mut self.is_open, true) {
            return Ok(());
        }
        walk.step(&Step::File {
            name: self.name,
            is_new: self.is_new,
        })
    }
}

fn basic_attributes(stat: &Statx) -> Attributes {
    Attributes {
        mode: stat.stx_mode.into(),
        uid: stat.stx_uid,
        gid: stat.stx_gid,
        modified: Timespec {
            tv_sec: stat.stx_mtime.tv_sec,
            tv_nsec: stat.stx_mtime.tv_nsec.into(),
        },
        extended: Vec::new(),
    }
}

fn sum_of_link(target: &[u8], (uid, gid): (u32, u32)) -> Sum {
    let owner = [uid.to_le_bytes(), gid.to_le_bytes()].concat();
    sum(&[&owner, target].concat())
}

fn is_zero(block: &[u8]) -> bool {
    /// Comparing with this block is faster than checking each byte.
    static ZEROS: [u8; BLOCK] = [0; BLOCK];
    block == &ZEROS[..block.len()]
}
