//! The content of a copy, as its sender remembers it.

use std::collections::BTreeMap;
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
    pub(super) entries: BTreeMap<CString, Entry>,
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
    pub(super) blocks: Vec<(u64, Sum)>,
}

const DIRECTORY: u8 = 1;
const FILE: u8 = 2;
const LINK: u8 = 3;
const END: u8 = 0;

impl Directory {
    /// Writes everything except the stamps of the originals.
    pub(super) fn write(&self, to: &mut impl Write) -> io::Result<()> {
        to.write_all(&self.attributes)?;
        for (name, entry) in &self.entries {
            let kind = match entry {
                Entry::Directory(_) => DIRECTORY,
                Entry::File(_) => FILE,
                Entry::Link(_) => LINK,
            };
            let name = name.to_bytes();
            to.write_all(&[kind])?;
            to.write_all(&u32::try_from(name.len()).unwrap_or(u32::MAX).to_le_bytes())?;
            to.write_all(name)?;
            match entry {
                Entry::Directory(directory) => directory.write(to)?,
                Entry::File(file) => file.write(to)?,
                Entry::Link(sum) => to.write_all(sum)?,
            }
        }
        to.write_all(&[END])
    }

    /// Reads a listing from another node.
    pub(super) fn read(from: &mut impl Read) -> io::Result<Self> {
        Self::read_at(from, 0)
    }

    fn read_at(from: &mut impl Read, depth: usize) -> io::Result<Self> {
        if depth > MAX_DEPTH + 1 {
            return Err(bad("its list is too deep"));
        }
        let mut directory = Self {
            attributes: array(from)?,
            entries: BTreeMap::new(),
        };
        loop {
            let kind = byte(from)?;
            if kind == END {
                return Ok(directory);
            }
            let name = name(from)?;
            let entry = match kind {
                DIRECTORY => Entry::Directory(Self::read_at(from, depth + 1)?),
                FILE => Entry::File(KnownFile::read(from)?),
                LINK => Entry::Link(array(from)?),
                _ => return Err(bad("its list has an unknown part")),
            };
            directory.entries.insert(name, entry);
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

    fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut file = Self {
            stamp: None,
            size: long(from)?,
            attributes: array(from)?,
            blocks: Vec::new(),
        };
        // Do not preallocate from this count, because the list may be shorter than it claims.
        let count = word(from)?;
        for _ in 0..count {
            let (block, sum) = (long(from)?, array(from)?);
            let is_next = file.blocks.last().is_none_or(|(last, _)| *last < block);
            if !is_next || block > u64::MAX / BLOCK as u64 {
                return Err(bad("its list is not sorted"));
            }
            file.blocks.push((block, sum));
        }
        Ok(file)
    }
}
