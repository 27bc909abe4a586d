//! One scan of a directory, which turns its differences from a copy into steps.
//!
//! Programs may write to the directory at the same time, and may be hostile, so symbolic links are never followed.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{
    Advice, AtFlags, FileType, Mode, OFlags, Statx, StatxFlags, fadvise, makedev, openat,
    readlinkat, statx,
};
use rustix::io::Errno;

use super::apply::time;
use super::blocks::{Buffer, Content};
use super::events::Inodes;
use super::known::{Directory, Entry, KnownFile};
use super::steps::{Sink, Step, sum_of};
use super::tracker::Tracker;
use super::{Sum, sum};
use crate::archive::{Attributes, MAX_DEPTH, names};
use crate::snapshot::{Evidence, Look, Round, Stamp, Writing};

/// Copying this share of a file's blocks takes little time beside reading all.
const FEW_DIFFERENCES: usize = 8;

/// What a source's owner has set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) renames: bool,
    /// The only entry of the directory that is copied.
    pub(super) only: Option<CString>,
    /// See [`super::Source::set_arrived`].
    pub(super) arrived: Option<u64>,
}

pub(super) struct Scanned {
    pub(super) look: Look,
    pub(super) examined: usize,
    /// Whether the copy has matched in everything.
    pub(super) is_same: bool,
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

/// An entry of the original, opened if it must be read.
enum Found {
    /// It equals its copy, or is left to the pause.
    Skipped,
    /// It is gone, or is a socket or device, which is runtime state.
    Nothing,
    Directory(OwnedFd, Statx),
    File(File, Statx),
    Link(CString, Statx),
    Pipe(Statx),
}

pub(super) struct Walk<'a> {
    root: &'a File,
    device: u64,
    round: &'a Round,
    options: &'a Options,
    /// Whether to read the files of which the tracker has let earlier scans skip blocks.
    pub(super) is_audit: bool,
    pub(super) tracker: Option<&'a mut Tracker>,
    out: Output<'a>,
    buffer: Buffer,
    scanned: Scanned,
}

/// Passes steps on. The receiver only enters directories that have differences.
struct Output<'a> {
    sink: &'a mut dyn Sink,
    /// The stack of directories that the scan is in.
    path: Vec<CString>,
    /// How many of those directories the receiver has entered.
    entered: usize,
    /// The step that opens the present file, until something in the file differs.
    opening: Option<Step>,
    has_steps: bool,
}

impl Output<'_> {
    fn step(&mut self, step: Step, data: &[u8]) -> io::Result<()> {
        while let Some(name) = self.path.get(self.entered) {
            self.sink.take(Step::Enter(name.clone()), &[])?;
            self.entered += 1;
        }
        if let Some(opening) = self.opening.take() {
            self.sink.take(opening, &[])?;
        }
        self.has_steps = true;
        self.sink.take(step, data)
    }

    fn keep_times(&self, name: &CStr, original: &Statx) -> io::Result<()> {
        let snapshot = self.sink.snapshot();
        snapshot.map_or(Ok(()), |copy| copy.keep_times(name, original))
    }
}

impl<'a> Walk<'a> {
    pub(super) fn new(
        (root, device): (&'a File, u64),
        round: &'a Round,
        options: &'a Options,
        look: Look,
        sink: &'a mut dyn Sink,
    ) -> Self {
        Self {
            root,
            device,
            round,
            options,
            is_audit: false,
            tracker: None,
            out: Output {
                sink,
                path: Vec::new(),
                entered: 0,
                opening: None,
                has_steps: false,
            },
            buffer: Buffer::default(),
            scanned: Scanned {
                look,
                examined: 0,
                is_same: true,
            },
        }
    }

    /// Updates `known` to the state that the steps give the copy. If it is known which inodes have `changed`, it
    /// examines no others.
    pub(super) fn run(
        mut self,
        known: &mut Directory,
        changed: Option<&Inodes>,
    ) -> io::Result<Scanned> {
        if let Some(changed) = changed {
            known.mark(changed);
        }
        let has_evidence = self.scanned.look.evidence != Evidence::Never;
        let arrival = self
            .options
            .arrived
            .filter(|_| has_evidence)
            .map(|at| Arrival {
                at,
                has_same_names: false,
            });
        let stat = match statx(self.root, c"", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS) {
            Err(Errno::NOSYS) => {
                let cause = "the kernel lacks the system call statx of Linux 4.11";
                return Err(io::Error::new(io::ErrorKind::Unsupported, cause));
            }
            stat => stat?,
        };
        let root = (self.root.try_clone()?.into(), stat);
        let (attributes, differs) = self.directory(root, known, changed, arrival)?;
        // The directory around a single entry is no part of the data.
        let is_data = self.options.only.is_none();
        self.scanned.is_same &= !(self.out.has_steps || differs && is_data);
        // A stream always ends with this step.
        if is_data || self.out.sink.snapshot().is_none() {
            self.out.step(Step::Leave(attributes), &[])?;
        }
        Ok(self.scanned)
    }

    /// The number by which events name an entry, if they cover it.
    fn inode(&self, stat: &Statx) -> Option<u64> {
        let device = makedev(stat.stx_dev_major, stat.stx_dev_minor);
        (device == self.device).then_some(stat.stx_ino)
    }

    /// Compares the entries of a directory. Returns its attributes, and whether they differ from the copy's.
    fn directory(
        &mut self,
        (from, stat): (OwnedFd, Statx),
        known: &mut Directory,
        changed: Option<&Inodes>,
        arrival: Option<Arrival>,
    ) -> io::Result<(Attributes, bool)> {
        let before = std::mem::replace(&mut known.inode, self.inode(&stat));
        // Events say nothing about a directory that has taken the place of another.
        let changed = changed.filter(|_| before.is_some() && before == known.inode);
        let by_events = changed.filter(|changed| !changed.may_have(known.inode));
        if by_events.is_none() {
            self.list(&from, known)?;
        }
        for (name, entry) in &mut known.entries {
            if by_events.is_none_or(|changed| entry.is_among(changed)) {
                let found = match self.find(&from, name, entry, (changed, arrival)) {
                    // The next scan finds what has taken its place.
                    Err(error) if is_gone(&error) && !self.round.is_frozen() => {
                        self.scanned.is_same = false;
                        Found::Nothing
                    }
                    found => found?,
                };
                self.entry(found, name, entry, (changed, arrival))?;
            }
        }
        known
            .entries
            .retain(|(_, entry)| !matches!(entry, Entry::Absent));
        let attributes = Attributes::of(&from.into())?;
        let before = std::mem::replace(&mut known.attributes, sum_of(&attributes));
        Ok((attributes, before != known.attributes))
    }

    /// Gives `known` the names that the directory has now, and removes the others from the copy.
    fn list(&mut self, from: &OwnedFd, known: &mut Directory) -> io::Result<()> {
        let listed = match self
            .options
            .only
            .as_ref()
            .filter(|_| self.out.path.is_empty())
        {
            Some(only) => Ok(BTreeSet::from([only.clone()])),
            None => names(from),
        };
        let there = match listed {
            // The directory was removed in the meantime. The next scan handles that.
            Err(error) if is_gone(&error) && !self.round.is_frozen() => BTreeSet::new(),
            there => there?,
        };
        if there.iter().eq(known.entries.iter().map(|(name, _)| name)) {
            return Ok(());
        }
        let mut entries = BTreeMap::from_iter(std::mem::take(&mut known.entries));
        if self.options.renames {
            self.rename(from, &there, &mut entries)?;
        }
        known.entries.reserve_exact(there.len());
        for name in there {
            let entry = entries.remove(&name).unwrap_or_default();
            known.entries.push((name, entry));
        }
        let mut gone = entries.into_keys();
        gone.try_for_each(|name| self.out.step(Step::Remove(name), &[]))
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
            _ => None,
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
            if let Some((from, entry)) = before.and_then(|before| known.remove_entry(&before)) {
                self.out.step(
                    Step::Rename {
                        from,
                        to: name.clone(),
                    },
                    &[],
                )?;
                known.insert(name.clone(), entry);
            }
        }
        Ok(())
    }

    /// Examines an entry. It writes no step, so the scan can go on if the entry vanishes meanwhile.
    fn find(
        &mut self,
        from: &OwnedFd,
        name: &CStr,
        known: &mut Entry,
        (changed, arrival): (Option<&Inodes>, Option<Arrival>),
    ) -> io::Result<Found> {
        self.round.check()?;
        self.scanned.examined += 1;
        let nofollow = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let stat = statx(
            from,
            name,
            AtFlags::SYMLINK_NOFOLLOW,
            StatxFlags::BASIC_STATS,
        )?;
        let kind = |stat: &Statx| FileType::from_raw_mode(stat.stx_mode.into());
        let open = |flags| -> io::Result<_> {
            let opened = openat(from, name, nofollow | flags, Mode::empty())?;
            let now = statx(&opened, c"", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS)?;
            match kind(&now) == kind(&stat) {
                true => Ok((opened, now)),
                false => Err(Errno::NOENT.into()),
            }
        };
        Ok(match (kind(&stat), known) {
            (FileType::Directory, _) if self.out.path.len() >= MAX_DEPTH => {
                let name = name.to_string_lossy();
                let text = format!("{name} is more than {MAX_DEPTH} directories deep");
                return Err(io::Error::other(text));
            }
            (FileType::Directory, Entry::Directory(known))
                if changed.is_some() && !known.is_marked && known.inode == self.inode(&stat) =>
            {
                Found::Skipped
            }
            (FileType::Directory, _) => {
                let (inner, stat) = open(OFlags::DIRECTORY)?;
                Found::Directory(inner, stat)
            }
            (FileType::RegularFile, known) => {
                if let Entry::File(known) = known
                    && self.skips(known, &stat, arrival)
                {
                    return Ok(Found::Skipped);
                }
                self.scanned.look.prepare_reading(self.root)?;
                let (file, stat) = open(OFlags::empty())?;
                Found::File(file.into(), stat)
            }
            (FileType::Symlink, _) => match readlinkat(from, name, Vec::new()) {
                Err(Errno::INVAL) => return Err(Errno::NOENT.into()),
                target => Found::Link(target?, stat),
            },
            (FileType::Fifo, _) => Found::Pipe(stat),
            _ => Found::Nothing,
        })
    }

    /// Whether this scan need not read a file.
    fn skips(&mut self, known: &mut KnownFile, stat: &Statx, arrival: Option<Arrival>) -> bool {
        let (look, stamp) = (self.scanned.look, Stamp::new(stat));
        if self.is_audit && known.is_inferred {
            return false;
        }
        if arrival.is_some_and(|arrival| arrival.has_kept(known, stat)) {
            // No program had the file mapped when it arrived.
            known.stamp = Some((stamp, !stamp.is_recent()));
            return true;
        }
        if look.is_same(known.stamp, &stamp) {
            return true;
        }
        let waits = self.round.writing == Writing::UntilPause
            && known.changes_little
            && known.stamp.is_some_and(|(before, _)| before != stamp)
            && stamp.is_recent()
            && self
                .tracker
                .as_ref()
                .is_none_or(|tracker| tracker.fault().is_some());
        if waits {
            // The pause must read all of it anyway.
            known.stamp = known.stamp.map(|(before, _)| (before, false));
            self.scanned.is_same = false;
        }
        waits
    }

    /// Writes the steps for one entry, and updates `known` to the new state.
    fn entry(
        &mut self,
        found: Found,
        name: &CStr,
        known: &mut Entry,
        (changed, arrival): (Option<&Inodes>, Option<Arrival>),
    ) -> io::Result<()> {
        *known = match (found, std::mem::take(known)) {
            (Found::Skipped, before) | (Found::Nothing, before @ Entry::Absent) => before,
            (Found::Nothing, _) => {
                self.out.step(Step::Remove(name.into()), &[])?;
                Entry::Absent
            }
            (Found::Directory(inner, stat), before) => {
                let mut known = match before {
                    Entry::Directory(before) => before,
                    _ => Directory::default(),
                };
                self.out.path.push(name.into());
                let arrival = arrival.and_then(|arrival| arrival.below(&Stamp::new(&stat)));
                let (attributes, differs) =
                    self.directory((inner, stat), &mut known, changed, arrival)?;
                // A change inside a directory changes its modification time.
                if differs || self.out.entered == self.out.path.len() {
                    self.out.step(Step::Leave(attributes), &[])?;
                    self.out.entered -= 1;
                }
                self.out.path.pop();
                Entry::Directory(known)
            }
            (Found::File(file, stat), Entry::File(before)) => {
                Entry::File(self.file((&file, &stat), name, Some(before))?)
            }
            (Found::File(file, stat), _) => Entry::File(self.file((&file, &stat), name, None)?),
            (Found::Link(target, stat), before) => {
                let owner = (stat.stx_uid, stat.stx_gid);
                let sum = sum_of_link(target.to_bytes(), owner);
                let step = Step::Link {
                    name: name.into(),
                    target,
                    owner,
                };
                self.link((name, &stat), (sum, step), &before)?
            }
            // Lists have a pipe as a link.
            (Found::Pipe(stat), before) => {
                let attributes = basic_attributes(&stat);
                let found = (sum_of(&attributes), Step::Pipe(name.into(), attributes));
                self.link((name, &stat), found, &before)?
            }
        };
        Ok(())
    }

    fn link(
        &mut self,
        (name, stat): (&CStr, &Statx),
        (sum, step): (Sum, Step),
        before: &Entry,
    ) -> io::Result<Entry> {
        if !matches!(before, Entry::Link(known, _) if *known == sum) {
            self.out.step(step, &[])?;
            self.out.keep_times(name, stat)?;
        }
        Ok(Entry::Link(sum, self.inode(stat)))
    }

    fn file(
        &mut self,
        (file, stat): (&File, &Statx),
        name: &CStr,
        before: Option<KnownFile>,
    ) -> io::Result<KnownFile> {
        let is_snapshot = self.out.sink.snapshot().is_some();
        // A snapshot's file without hashes may share the blocks of its original.
        let before = before.filter(|before| !(is_snapshot && before.blocks.is_empty()));
        let (is_new, before) = (before.is_none(), before.unwrap_or_default());
        let (opening, stamp) = (
            Step::File {
                name: name.into(),
                is_new,
            },
            Stamp::new(stat),
        );
        match is_new || is_snapshot {
            true => self.out.step(opening, &[])?,
            false => self.out.opening = Some(opening),
        }
        let attributes = Attributes::of(file)?;
        let is_settled = self.scanned.look.is_settled(&stamp);
        let mut found = KnownFile {
            stamp: Some((stamp, is_settled)),
            size: stat.stx_size,
            is_foreign: self.inode(stat).is_none(),
            attributes: sum_of(&attributes),
            ..KnownFile::default()
        };
        if !(is_new
            && self
                .out
                .sink
                .snapshot()
                .is_some_and(|copy| copy.share(file)))
        {
            self.content(file, &before, &mut found)?;
        }
        let differs = found.size != before.size || found.attributes != before.attributes;
        if differs || self.out.opening.is_none() {
            let size = found.size;
            self.out.step(Step::Close { size, attributes }, &[])?;
            self.out.keep_times(name, stat)?;
        }
        self.out.opening = None;
        Ok(found)
    }

    /// Writes the blocks that differ from those `before`, and gives `found` the present ones.
    fn content(
        &mut self,
        file: &File,
        before: &KnownFile,
        found: &mut KnownFile,
    ) -> io::Result<()> {
        let content = Content {
            file,
            size: found.size,
            round: self.round,
        };
        // Reading ahead makes the cache use large pages, each of which a write through a mapping then dirties whole.
        let _advice = fadvise(file, 0, None, Advice::Random);
        let tracker = self.tracker.as_deref_mut();
        found.layout = tracker.and_then(|tracker| tracker.locate(self.root, file, found.size));
        let tracked = self
            .tracker
            .as_deref()
            .zip(before.layout.as_deref().zip(found.layout.as_deref()));
        let unwritten = tracked.and_then(|(tracker, (before, now))| tracker.unwritten(before, now));
        found.is_inferred = unwritten.is_some() && !self.is_audit && Tracker::bypass_cache(file);
        let (same, claimed) = match found.is_inferred {
            true => (unwritten.unwrap_or_default(), Vec::new()),
            false => (
                content.verify(&before.blocks)?,
                unwritten.unwrap_or_default(),
            ),
        };
        let (mut differing, mut unexplained) = (0, Vec::new());
        found.blocks = content.compare(
            &before.blocks,
            &same,
            &mut self.buffer,
            &mut |block, bytes| {
                differing += 1;
                unexplained.extend(Tracker::covers(&claimed, block).then_some(block));
                match bytes.is_empty() {
                    true => self.out.step(Step::Hole { block }, &[]),
                    false => self.out.step(Step::Data { block }, bytes),
                }
            },
        )?;
        found.changes_little = differing < found.blocks.len() / FEW_DIFFERENCES;
        if let Some((tracker, layout)) = self.tracker.as_deref_mut().zip(found.layout.as_deref()) {
            tracker.audit(self.root, file, layout, &unexplained);
        }
        Ok(())
    }
}

fn basic_attributes(stat: &Statx) -> Attributes {
    Attributes {
        mode: stat.stx_mode.into(),
        uid: stat.stx_uid,
        gid: stat.stx_gid,
        modified: time(stat.stx_mtime),
        extended: Vec::new(),
    }
}

fn sum_of_link(target: &[u8], (uid, gid): (u32, u32)) -> Sum {
    let owner = [uid.to_le_bytes(), gid.to_le_bytes()].concat();
    sum(&[&owner, target].concat())
}

/// Whether an entry was deleted, or replaced by one of another kind.
fn is_gone(error: &io::Error) -> bool {
    let gone = [
        Errno::NOENT,
        Errno::NOTDIR,
        Errno::LOOP,
        Errno::NXIO,
        Errno::STALE,
    ];
    Errno::from_io_error(error).is_some_and(|errno| gone.contains(&errno))
}
