//! The content of a copy, as its sender remembers it.

use std::ffi::CString;
use std::io::{self, Read, Write};

use super::steps::{array, bad, byte, long, name, word};
use super::{BLOCK, Sum};
use crate::archive::MAX_DEPTH;
use crate::snapshot::Stamp;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Directory {
    /// Hash of the attributes.
    pub(super) attributes: Sum,
    /// Sorted by name. A map would take twice the memory.
    pub(super) entries: Vec<(CString, Entry)>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Directory(Directory),
    File(KnownFile),
    /// Hash of the link's target and owner.
    Link(Sum),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct KnownFile {
    /// The original's stamp when it was read, and whether the stamp reliably shows later changes. `None` if the entry
    /// comes from a listing of the copy.
    pub(super) stamp: Option<(Stamp, bool)>,
    pub(super) size: u64,
    pub(super) attributes: Sum,
    /// The blocks that are not holes, in order.
    pub(super) blocks: Box<[(u64, Sum)]>,
}

const DIRECTORY: u8 = 1;
const FILE: u8 = 2;
const LINK: u8 = 3;
/// A file with its stamp, which is stored on this node and never sent.
const STAMPED: u8 = 4;
const END: u8 = 0;

/// Whether a listing includes the stamps of the originals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stamps {
    With,
    Without,
}

impl Directory {
    pub(super) fn write(&self, stamps: Stamps, to: &mut impl Write) -> io::Result<()> {
        to.write_all(&self.attributes)?;
        for (name, entry) in &self.entries {
            let stamp = match entry {
                Entry::File(file) if stamps == Stamps::With => file.stamp,
                Entry::File(_) | Entry::Directory(_) | Entry::Link(_) => None,
            };
            let stamp = stamp.filter(|(_, is_settled)| *is_settled);
            let kind = match entry {
                Entry::Directory(_) => DIRECTORY,
                Entry::File(_) if stamp.is_some() => STAMPED,
                Entry::File(_) => FILE,
                Entry::Link(_) => LINK,
            };
            let name = name.to_bytes();
            to.write_all(&[kind])?;
            to.write_all(&u32::try_from(name.len()).unwrap_or(u32::MAX).to_le_bytes())?;
            to.write_all(name)?;
            match entry {
                Entry::Directory(directory) => directory.write(stamps, to)?,
                Entry::File(file) => file.write(to)?,
                Entry::Link(sum) => to.write_all(sum)?,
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
            entries: Vec::new(),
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
                LINK => Entry::Link(array(from)?),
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
            stamp: None,
            size,
            attributes,
            blocks: blocks.as_slice().into(),
        })
    }
}
