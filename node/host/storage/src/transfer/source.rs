//! Finds the differences between a directory and its copy on another node.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};

use super::events::Events;
use super::known::{Directory, Stamps};
use super::steps::{Sink, StepWriter};
use super::tracker::{Tracker, Untracked};
use super::walk::{Options, Walk};
use crate::archive;
use crate::snapshot::{Evidence, Look, Round, Writing};

/// Examining fewer entries takes no longer than finding the open files.
const MANY_ENTRIES: usize = 5_000;
/// Time between two scans that trust neither events nor the tracker.
const AUDIT_EVERY: Duration = Duration::from_secs(3_600);

/// What a scan may learn from the kernel instead of examining it. Each includes the one before.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortcuts {
    #[default]
    None,
    ChangedFiles,
    ChangedBlocks,
}

/// A directory on this node, and the known state of its copy.
#[derive(Debug, Default)]
pub struct Source {
    from: PathBuf,
    /// `None` if the copy's state is uncertain. [Forks](Self::fork) share it until one of them scans.
    pub(super) known: Option<Arc<Directory>>,
    options: Options,
    look: Option<Look>,
    shortcuts: Shortcuts,
    has_many_entries: bool,
    pub(super) events: Option<Events>,
    pub(super) tracker: Option<Tracker>,
    /// `None` if the next scan is to be an audit.
    pub(super) audited: Option<Instant>,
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
            ..Self::default()
        }
    }

    /// Creates a source whose copy is a directory with one entry: this file or folder.
    ///
    /// # Errors
    /// When the path has no parent.
    pub fn of_entry(path: &Path) -> io::Result<Self> {
        let parts = path.parent().zip(path.file_name());
        let (parent, name) = parts.ok_or(io::ErrorKind::InvalidInput)?;
        let mut source = Self::new(parent);
        source.options.only = Some(CString::new(name.as_bytes())?);
        Ok(source)
    }

    /// Creates the source of a volume, which may be a single file.
    ///
    /// # Errors
    /// As for [`Self::of_entry`].
    pub fn of_volume(path: &Path) -> io::Result<Self> {
        match path.is_file() {
            true => Self::of_entry(path),
            false => Ok(Self::new(path)),
        }
    }

    /// Creates a source for a second copy with the same content, which is updated separately from now on.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self {
            known: self.known.clone(),
            options: self.options.clone(),
            shortcuts: self.shortcuts,
            audited: self.audited,
            ..Self::new(&self.from)
        }
    }

    /// Whether the two copies have the same content and take the same steps, so that one scan serves both.
    pub fn is_like(&self, other: &Self) -> bool {
        let content = |source: &Self| {
            let mut hasher = BufWriter::new(blake3::Hasher::new());
            let known = source.known.as_ref()?;
            known.write(Stamps::Without, &mut hasher).ok()?;
            Some(hasher.into_inner().ok()?.finalize())
        };
        self.options == other.options
            && content(self).is_some_and(|own| Some(own) == content(other))
    }

    /// After a change to fewer shortcuts, the next scan also reads what earlier ones have skipped.
    pub fn set_shortcuts(&mut self, shortcuts: Shortcuts) {
        if shortcuts < self.shortcuts {
            (self.events, self.tracker, self.audited) = (None, None, None);
        }
        self.shortcuts = shortcuts;
    }

    /// Why changed blocks are not tracked although that was asked for.
    pub fn untracked(&self) -> Option<&Untracked> {
        self.tracker.as_ref()?.fault()
    }

    /// Says that the listed copy equals the directory as it arrived on this node at this time, in milliseconds since the
    /// Unix epoch. The next scan then reads only the files that have changed since.
    pub fn set_arrived(&mut self, at: u64) {
        self.options.arrived = Some(at);
    }

    /// Writes the hashes and stamps of the files, so that this node can list them later without reading them.
    pub(super) fn save(&self, to: &mut impl Write) -> io::Result<()> {
        let known = self.known.as_ref().ok_or(io::ErrorKind::NotFound)?;
        known.write(Stamps::With, to)
    }

    /// Sets whether files that were renamed since the last scan are just renamed in the copy. The copy's node must
    /// apply the differences only once.
    pub fn set_renames(&mut self, renames: bool) {
        self.options.renames = renames;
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
        self.known = Some(Directory::read(Stamps::Without, &mut list)?.into());
        Ok(())
    }

    /// Says what the copy holds, as this node has stored it.
    pub(super) fn assume(&mut self, known: Directory) {
        self.known = Some(known.into());
    }

    /// Forgets the copy's state, because it may differ from what was sent.
    pub fn forget(&mut self) {
        self.known = None;
    }

    /// Finds the changes that the copy needs. Afterwards the copy matches the directory, provided that all writers
    /// were frozen. Returns whether it is certain that the copy needed none.
    pub(super) fn scan(&mut self, round: &Round, out: &mut dyn Sink) -> io::Result<bool> {
        let known = self.known.take();
        let known = known.ok_or_else(|| io::Error::other("the copy was not listed"))?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let root = File::from(rustix::fs::open(&self.from, flags, Mode::empty())?);
        let (frozen, device) = (round.is_frozen(), root.metadata()?.dev());
        let look = Look::begin(&root, self.look, frozen)?;
        let is_audit = self
            .audited
            .is_none_or(|last| last.elapsed() >= AUDIT_EVERY)
            && (!frozen || self.shortcuts == Shortcuts::None);
        if is_audit {
            self.audited = Some(Instant::now());
            // The disk may only have been full.
            self.tracker
                .take_if(|tracker| matches!(tracker.fault(), Some(Untracked::Unavailable(_))));
        }
        self.events.take_if(|events| !events.watches(device));
        let changed = self.events.as_mut().and_then(Events::changed);
        let is_local = look.evidence == Evidence::AtOnce;
        if self.events.is_none()
            && self.has_many_entries
            && is_local
            && self.shortcuts > Shortcuts::None
        {
            let started = Events::watch(&root, device);
            self.events = started
                .inspect_err(|error| tracing::debug!(%error, "all files are examined"))
                .ok();
        }
        if self.shortcuts == Shortcuts::ChangedBlocks {
            self.tracker.get_or_insert_default().begin_round();
        }
        let mut walk = Walk::new((&root, device), round, &self.options, look, out);
        (walk.is_audit, walk.tracker) = (is_audit, self.tracker.as_mut());
        let mut known = Arc::unwrap_or_clone(known);
        let scanned = walk.run(&mut known, changed.filter(|_| !is_audit).as_ref())?;
        self.has_many_entries |= scanned.examined > MANY_ENTRIES;
        (self.known, self.look, self.options.arrived) =
            (Some(known.into()), Some(scanned.look), None);
        Ok(scanned.is_same && (frozen || look.evidence != Evidence::Never))
    }

    /// Writes the steps of a [scan](Self::scan) as a stream.
    pub(super) fn write(&mut self, round: &Round, to: impl Write) -> io::Result<Differences> {
        // Steps are small, and each write to the network becomes a frame.
        let mut out = StepWriter::new(BufWriter::with_capacity(archive::PIECE, to));
        let is_same = self.scan(round, &mut out)?;
        let bytes = out.finish()?;
        Ok(Differences { bytes, is_same })
    }

    /// Like `write`, but without a deadline or cancellation.
    ///
    /// # Errors
    /// When the directory cannot be read, or the differences cannot be written. The copy must then be listed again.
    pub fn send(&mut self, frozen: bool, to: impl Write) -> io::Result<Differences> {
        let writing = match frozen {
            true => Writing::Frozen(None),
            false => Writing::GoesOn,
        };
        self.write(&Round::new(writing, &[]), to)
    }
}

/// Writes a listing of a copy that has no other writers. `given` is the [state](Source::save) that the data had when it
/// moved away from this node; it spares reading the files. Returns whether the copy still has that state.
pub(super) fn list(copy: &Path, given: Option<Directory>, to: impl Write) -> io::Result<bool> {
    let is_known = given.is_some();
    let mut source = Source::new(copy);
    source.assume(given.unwrap_or_default());
    let differences = source.send(true, io::sink())?;
    let mut to = BufWriter::with_capacity(archive::PIECE, to);
    let found = source.known.unwrap_or_default();
    found.write(Stamps::Without, &mut to)?;
    to.flush()?;
    Ok(is_known && differences.is_same)
}
