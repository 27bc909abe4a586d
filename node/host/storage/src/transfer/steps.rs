//! The differences between two directories, as a byte stream.
//!
//! The stream ends with a hash of all preceding bytes. It comes from another node, so each name must be a single path
//! component, and every length is bounded.

use std::ffi::CString;
use std::io::{self, BufRead as _, BufReader, Read, Write};

use rustix::fs::Timespec;

use super::apply::Copy;
use super::{BLOCK, Sum, sum};
use crate::archive::Attributes;

/// The first byte of the stream. Any other value comes from a different release.
const VERSION: u8 = 1;

/// Maximum length in bytes of a name or link target: more than Linux allows.
const MAX_TEXT: usize = 4_096;
/// Maximum number of extended attributes per file, and maximum bytes of each. Linux allows 64 KiB in total.
const MAX_EXTENDED: usize = 1_024;
const MAX_VALUE: usize = 64 * 1024;

#[derive(Debug)]
pub(super) enum Step {
    /// Enter a directory, creating it if necessary.
    Enter(CString),
    /// Set the directory's attributes, and return to its parent.
    Leave(Attributes),
    /// Remove the entry with this name, recursively.
    Remove(CString),
    /// Creates a named pipe.
    Pipe(CString, Attributes),
    /// Rename a file within its directory. This step is not idempotent.
    Rename {
        from: CString,
        to: CString,
    },
    Link {
        name: CString,
        target: CString,
        owner: (u32, u32),
    },
    /// Open a file: a new, empty one if `is_new` is set, otherwise the existing one.
    File {
        name: CString,
        is_new: bool,
    },
    /// A block of that file. Only this step comes with data.
    Data {
        block: u64,
    },
    Hole {
        block: u64,
    },
    /// Give the file its size and its attributes.
    Close {
        size: u64,
        attributes: Attributes,
    },
}

/// Takes the steps of a scan: a stream to another node, or a copy on this host.
pub(super) trait Sink {
    fn take(&mut self, step: Step, data: &[u8]) -> io::Result<()>;

    /// The copy, if it is a snapshot on this host. That keeps more of its original than steps can carry.
    fn snapshot(&self) -> Option<&Copy> {
        None
    }
}

const ENTER: u8 = 1;
const LEAVE: u8 = 2;
const REMOVE: u8 = 3;
const LINK: u8 = 4;
const FILE: u8 = 5;
const DATA: u8 = 6;
const HOLE: u8 = 7;
const CLOSE: u8 = 8;
const END: u8 = 9;
const RENAME: u8 = 10;
const PIPE: u8 = 11;

pub(super) struct StepWriter<W> {
    to: W,
    hasher: blake3::Hasher,
    head: Vec<u8>,
    written: u64,
}

impl<W: Write> StepWriter<W> {
    pub(super) fn new(to: W) -> Self {
        Self {
            to,
            hasher: blake3::Hasher::new(),
            head: vec![VERSION],
            written: 0,
        }
    }

    /// Ends the stream. Returns its length in bytes.
    pub(super) fn finish(mut self) -> io::Result<u64> {
        self.head.push(END);
        self.hasher.update(&self.head);
        self.to.write_all(&self.head)?;
        self.to.write_all(self.hasher.finalize().as_bytes())?;
        self.to.flush()?;
        Ok(self.written)
    }
}

impl<W: Write> Sink for StepWriter<W> {
    fn take(&mut self, step: Step, data: &[u8]) -> io::Result<()> {
        let head = &mut self.head;
        match &step {
            Step::Enter(name) => text(head, ENTER, name.to_bytes()),
            Step::Leave(attributes) => {
                head.push(LEAVE);
                put_attributes(head, attributes);
            }
            Step::Remove(name) => text(head, REMOVE, name.to_bytes()),
            Step::Pipe(name, attributes) => {
                text(head, PIPE, name.to_bytes());
                put_attributes(head, attributes);
            }
            Step::Rename { from, to } => {
                text(head, RENAME, from.to_bytes());
                number(head, to.to_bytes().len());
                head.extend_from_slice(to.to_bytes());
            }
            Step::Link {
                name,
                target,
                owner: (uid, gid),
            } => {
                text(head, LINK, name.to_bytes());
                number(head, target.to_bytes().len());
                head.extend_from_slice(target.to_bytes());
                head.extend(uid.to_le_bytes());
                head.extend(gid.to_le_bytes());
            }
            Step::File { name, is_new } => {
                text(head, FILE, name.to_bytes());
                head.push(u8::from(*is_new));
            }
            Step::Data { block } => {
                head.push(DATA);
                head.extend(block.to_le_bytes());
                number(head, data.len());
            }
            Step::Hole { block } => {
                head.push(HOLE);
                head.extend(block.to_le_bytes());
            }
            Step::Close { size, attributes } => {
                head.push(CLOSE);
                head.extend(size.to_le_bytes());
                put_attributes(head, attributes);
            }
        }
        for bytes in [&**head, data] {
            self.hasher.update(bytes);
            self.to.write_all(bytes)?;
            self.written += bytes.len() as u64;
        }
        self.head.clear();
        Ok(())
    }
}

fn number(to: &mut Vec<u8>, count: usize) {
    to.extend(u32::try_from(count).unwrap_or(u32::MAX).to_le_bytes());
}

fn text(to: &mut Vec<u8>, kind: u8, text: &[u8]) {
    to.push(kind);
    number(to, text.len());
    to.extend_from_slice(text);
}

fn put_attributes(to: &mut Vec<u8>, attributes: &Attributes) {
    let Attributes {
        mode,
        uid,
        gid,
        modified,
        extended,
    } = attributes;
    for part in [mode, uid, gid] {
        to.extend(part.to_le_bytes());
    }
    to.extend(modified.tv_sec.to_le_bytes());
    to.extend(modified.tv_nsec.to_le_bytes());
    number(to, extended.len());
    for (name, value) in extended {
        for bytes in [name.as_bytes(), value] {
            number(to, bytes.len());
            to.extend_from_slice(bytes);
        }
    }
}

/// A hash for comparing attributes.
pub(super) fn sum_of(attributes: &Attributes) -> Sum {
    let mut bytes = Vec::new();
    put_attributes(&mut bytes, attributes);
    sum(&bytes)
}

pub(super) struct StepReader<R> {
    from: Hashed<R>,
    data: Vec<u8>,
}

/// Reads consecutive streams until the input ends.
pub(super) fn read_all<R: Read>(
    from: R,
    mut take: impl FnMut(StepReader<&mut BufReader<R>>) -> io::Result<()>,
) -> io::Result<()> {
    let mut from = BufReader::with_capacity(4 * BLOCK, from);
    loop {
        take(StepReader::new(&mut from)?)?;
        if from.fill_buf()?.is_empty() {
            return Ok(());
        }
    }
}

struct Hashed<R> {
    from: R,
    hasher: blake3::Hasher,
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}

impl<R: Read> StepReader<R> {
    fn new(from: R) -> io::Result<Self> {
        let hasher = blake3::Hasher::new();
        let mut from = Hashed { from, hasher };
        match byte(&mut from)? {
            VERSION => Ok(Self {
                from,
                data: Vec::new(),
            }),
            _ => Err(bad("it is of another release")),
        }
    }

    /// The bytes of the last [`Step::Data`].
    pub(super) fn data(&self) -> &[u8] {
        &self.data
    }

    /// The next step. Returns `None` at the end, once the stream's hash has been verified.
    pub(super) fn next(&mut self) -> io::Result<Option<Step>> {
        let from = &mut self.from;
        Ok(Some(match byte(from)? {
            ENTER => Step::Enter(name(from)?),
            LEAVE => Step::Leave(take_attributes(from)?),
            REMOVE => Step::Remove(name(from)?),
            PIPE => Step::Pipe(name(from)?, take_attributes(from)?),
            RENAME => Step::Rename {
                from: name(from)?,
                to: name(from)?,
            },
            LINK => Step::Link {
                name: name(from)?,
                target: c_text(from)?,
                owner: (word(from)?, word(from)?),
            },
            FILE => Step::File {
                name: name(from)?,
                is_new: byte(from)? != 0,
            },
            DATA => {
                let block = long(from)?;
                self.data = bytes(from, BLOCK)?;
                Step::Data { block }
            }
            HOLE => Step::Hole { block: long(from)? },
            CLOSE => Step::Close {
                size: long(from)?,
                attributes: take_attributes(from)?,
            },
            END => {
                let expected = from.hasher.finalize();
                return match array::<32>(from)? == *expected.as_bytes() {
                    true => Ok(None),
                    false => Err(bad("it was changed on its way")),
                };
            }
            _ => return Err(bad("it has an unknown part")),
        }))
    }
}

pub(super) fn bad(why: &str) -> io::Error {
    let text = format!("the differences of the volume cannot be used: {why}");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

pub(super) fn array<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn byte(from: &mut impl Read) -> io::Result<u8> {
    array::<1>(from).map(|[byte]| byte)
}

pub(super) fn word(from: &mut impl Read) -> io::Result<u32> {
    array(from).map(u32::from_le_bytes)
}

pub(super) fn long(from: &mut impl Read) -> io::Result<u64> {
    array(from).map(u64::from_le_bytes)
}

fn bytes(from: &mut impl Read, most: usize) -> io::Result<Vec<u8>> {
    let count = usize::try_from(word(from)?).unwrap_or(usize::MAX);
    if count > most {
        return Err(bad("a part of it is too long"));
    }
    let mut bytes = vec![0; count];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn c_text(from: &mut impl Read) -> io::Result<CString> {
    CString::new(bytes(from, MAX_TEXT)?).map_err(|_nul| bad("a name has a zero byte"))
}

/// The name of one entry of a directory.
pub(super) fn name(from: &mut impl Read) -> io::Result<CString> {
    let name = c_text(from)?;
    match name.to_bytes() {
        b"" | b"." | b".." => Err(bad("a name is invalid")),
        other if other.contains(&b'/') => Err(bad("a name is a path")),
        _ => Ok(name),
    }
}

fn take_attributes(from: &mut impl Read) -> io::Result<Attributes> {
    let (mode, uid, gid) = (word(from)?, word(from)?, word(from)?);
    let modified = Timespec {
        tv_sec: i64::from_le_bytes(array(from)?),
        tv_nsec: i64::from_le_bytes(array(from)?),
    };
    let count = usize::try_from(word(from)?).unwrap_or(usize::MAX);
    if count > MAX_EXTENDED {
        return Err(bad("a file has too many attributes"));
    }
    let mut extended = Vec::new();
    for _ in 0..count {
        let name = String::from_utf8(bytes(from, MAX_TEXT)?);
        let name = name.map_err(|_bytes| bad("an attribute has no name"))?;
        if !crate::archive::is_backed_up(&name) {
            return Err(bad("an attribute belongs to the host"));
        }
        extended.push((name, bytes(from, MAX_VALUE)?));
    }
    Ok(Attributes {
        mode,
        uid,
        gid,
        modified,
        extended,
    })
}
