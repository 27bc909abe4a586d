//! The content of a copy, as its sender remembers it.

use std::ffi::CString;
use std::io::{self, Read, Write};

use super::events::Inodes;
use super::steps::{array, bad, byte, long, name, word};
use super::tracker::Layout;
use super::{BLOCK, Sum};
use crate::archive::MAX_DEPTH;
use crate::snapshot::Stamp;

#[derive(Debug, Clone, Default)]
pub(super) struct Directory {
    /// The original's inode. `None` if events cannot show its changes: it was only listed, or is on another device.
    pub(super) inode: Option<u64>,
    /// Whether the present scan must enter it; see [`Self::mark`].
    pub(super) is_marked: bool,
    /// Hash of the attributes.
    pub(super) attributes: Sum,
    /// Sorted by name. A map would take twice the memory.
    pub(super) entries: Vec<(CString, Entry)>,
}

#[derive(Debug, Clone, Default)]
pub(super) enum Entry {
    /// The copy has nothing of this name. It occurs only during a scan.
    #[default]
    Absent,
    Directory(Directory),
    File(KnownFile),
    /// Hash of the link's target and owner, and the original's inode as in [`Directory::inode`].
    Link(Sum, Option<u64>),
}

#[derive(Debug, Clone, Default)]
pub(super) struct KnownFile {
    /// The original's stamp when it was read, and whether the stamp reliably shows later changes. `None` if the entry
    /// comes from a listing of the copy.
    pub(super) stamp: Option<(Stamp, bool)>,
    pub(super) size: u64,
    pub(super) attributes: Sum,
    /// The blocks that are not holes, in order.
    pub(super) blocks: Box<[(u64, Sum)]>,
    /// Whether the original is on another device, which events do not cover.
    pub(super) is_foreign: bool,
    /// Whether the last reading found few differences, so that reading it took longer than copying them.
    pub(super) changes_little: bool,
    /// Whether some blocks were not read, because the tracker saw no write to them.
    pub(super) is_inferred: bool,
    pub(super) layout: Option<Box<Layout>>,
}

impl Entry {
    /// Whether the original may have changed, if only these inodes have. Directories must have been marked.
    pub(super) fn is_among(&self, changed: &Inodes) -> bool {
        match self {
            Self::Absent => true,
            Self::Directory(directory) => directory.is_marked,
            Self::File(file) => {
                let settled = file
                    .stamp
                    .filter(|(_, is_settled)| *is_settled && !file.is_foreign);
                changed.may_have(settled.map(|(stamp, _)| stamp.inode))
            }
            Self::Link(_, inode) => changed.may_have(*inode),
        }
    }
}

const DIRECTORY: u8 = 1;
const FILE: u8 = 2;
const LINK: u8 = 3;
/// A file with its stamp, which is stored on this node and never sent. The kind 4 must stay unknown: stored lists
/// that have it can hide a write through a memory mapping, so they are refused and their files read.
const STAMPED: u8 = 5;
const END: u8 = 0;

/// Whether a listing includes the stamps of the originals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stamps {
    With,
    Without,
}

impl Directory {
    /// Marks the directories that are among the changed inodes, or have such an entry below them.
    pub(super) fn mark(&mut self, changed: &Inodes) {
        self.is_marked = changed.may_have(self.inode);
        for (_, entry) in &mut self.entries {
            if let Entry::Directory(inner) = entry {
                inner.mark(changed);
            }
            self.is_marked = self.is_marked || entry.is_among(changed);
        }
    }

    pub(super) fn write(&self, stamps: Stamps, to: &mut impl Write) -> io::Result<()> {
        to.write_all(&self.attributes)?;
        for (name, entry) in &self.entries {
            let stamp = match entry {
                Entry::File(file) if stamps == Stamps::With => file.stamp,
                _ => None,
            };
            let stamp = stamp.filter(|(_, is_settled)| *is_settled);
            let kind = match entry {
                Entry::Absent => continue,
                Entry::Directory(_) => DIRECTORY,
                Entry::File(_) if stamp.is_some() => STAMPED,
                Entry::File(_) => FILE,
                Entry::Link(..) => LINK,
            };
            let name = name.to_bytes();
            to.write_all(&[kind])?;
            to.write_all(&u32::try_from(name.len()).unwrap_or(u32::MAX).to_le_bytes())?;
            to.write_all(name)?;
            match entry {
                Entry::Directory(directory) => directory.write(stamps, to)?,
                Entry::File(file) => file.write(to)?,
                Entry::Link(sum, _) => to.write_all(sum)?,
                Entry::Absent => {}
            }
            for word in stamp.iter().flat_map(|(stamp, _)| stamp.to_words()) {
                to.write_all(&word.to_le_bytes())?;
            }
        }
        to.write_all(&[END])
    }

    /// Reads a listing, which may come from another node.
    pub(super) fn read(stamps: Stamps, from: &mut impl Read) -> io::Result<Self> {
        Self::read_at(stamps, from, 0)
    }

    fn read_at(stamps: Stamps, from: &mut impl Read, depth: usize) -> io::Result<Self> {
        if depth > MAX_DEPTH + 1 {
            return Err(bad("its list is too deep"));
        }
        let mut directory = Self {
            attributes: array(from)?,
            ..Self::default()
        };
        loop {
            let kind = byte(from)?;
            if kind == END {
                directory.entries.shrink_to_fit();
                return Ok(directory);
            }
            let name = name(from)?;
            if directory
                .entries
                .last()
                .is_some_and(|(last, _)| *last >= name)
            {
                return Err(bad("its list is not sorted"));
            }
            let entry = match kind {
                DIRECTORY => Entry::Directory(Self::read_at(stamps, from, depth + 1)?),
                FILE => Entry::File(KnownFile::read(from)?),
                STAMPED if stamps == Stamps::With => Entry::File(KnownFile::read_stamped(from)?),
                LINK => Entry::Link(array(from)?, None),
                _ => return Err(bad("its list has an unknown part")),
            };
            directory.entries.push((name, entry));
        }
    }
}

impl KnownFile {
    fn write(&self, to: &mut impl Write) -> io::Result<()> {
        to.write_all(&self.size.to_le_bytes())?;
        to.write_all(&self.attributes)?;
        let count = u32::try_from(self.blocks.len()).map_err(io::Error::other)?;
        to.write_all(&count.to_le_bytes())?;
        for (block, sum) in &self.blocks {
            to.write_all(&block.to_le_bytes())?;
            to.write_all(sum)?;
        }
        Ok(())
    }

    fn read_stamped(from: &mut impl Read) -> io::Result<Self> {
        let file = Self::read(from)?;
        let mut words = [0; 6];
        for word in &mut words {
            *word = long(from)?;
        }
        let stamp = Stamp::from_words(words).map(|stamp| (stamp, true));
        Ok(Self { stamp, ..file })
    }

    fn read(from: &mut impl Read) -> io::Result<Self> {
        let (size, attributes) = (long(from)?, array(from)?);
        let mut blocks: Vec<(u64, Sum)> = Vec::new();
        // Do not preallocate from this count, because the list may be shorter than it claims.
        let count = word(from)?;
        for _ in 0..count {
            let (block, sum) = (long(from)?, array(from)?);
            let is_next = blocks.last().is_none_or(|(last, _)| *last < block);
            if !is_next || block > u64::MAX / BLOCK as u64 {
                return Err(bad("its list is not sorted"));
            }
            blocks.push((block, sum));
        }
        Ok(Self {
            size,
            attributes,
            blocks: blocks.as_slice().into(),
            ..Self::default()
        })
    }
}
