//! Asks a file system where the data of a file lies on its device (FIEMAP).
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::ops::Range;

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

const FIEMAP: Opcode = opcode::read_write::<Header>(b'f', 11);
/// Writes the file's dirty pages first.
const SYNC: u32 = 1;
const LAST: u32 = 1;
const AT_ONCE: usize = 256;

#[derive(Debug, Clone)]
pub(super) struct Extent {
    /// The part of the file.
    pub(super) bytes: Range<u64>,
    /// Where that begins on the device.
    pub(super) physical: u64,
}

impl Extent {
    /// What to add, with wrapping, to an offset in the file to get that on the device.
    pub(super) fn shift(&self) -> u64 {
        self.physical.wrapping_sub(self.bytes.start)
    }
}

/// The kernel's `struct fiemap`.
#[repr(C)]
#[derive(Default)]
struct Header {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    capacity: u32,
    _reserved: u32,
}

/// The kernel's `struct fiemap_extent`.
#[repr(C)]
#[derive(Default, Clone, Copy)]
struct Mapped {
    logical: u64,
    physical: u64,
    length: u64,
    _reserved: [u64; 2],
    flags: u32,
    _padding: [u32; 3],
}

#[repr(C)]
struct Request(Header, [Mapped; AT_ONCE]);

fn ask(file: &File, bytes: Range<u64>, flags: u32) -> io::Result<Vec<Mapped>> {
    let header = Header {
        start: bytes.start,
        length: bytes.end - bytes.start,
        flags,
        capacity: AT_ONCE as u32,
        ..Header::default()
    };
    let mut request = Request(header, [Mapped::default(); AT_ONCE]);
    // SAFETY: the request has the kernel's layout, with room for the extents that its header announces.
    unsafe { ioctl(file, Updater::<FIEMAP, _>::new(&mut request)) }?;
    Ok(request
        .1
        .into_iter()
        .take(request.0.mapped as usize)
        .collect())
}

/// Writes all dirty pages of the file and waits for them. Unlike `fsync`, it waits for no journal.
pub(super) fn flush(file: &File) -> io::Result<()> {
    ask(file, 0..1, SYNC).map(drop)
}

/// The extents that hold plain data, in order. Those that are unwritten, shared, encoded or not placed yet are left out.
pub(super) fn extents(file: &File) -> io::Result<Vec<Extent>> {
    let (mut all, mut next) = (Vec::new(), 0);
    loop {
        let found = ask(file, next..u64::MAX, 0)?;
        for mapped in &found {
            // An extent may have grown towards the front since the previous call.
            let bytes = mapped.logical.max(next)..mapped.logical + mapped.length;
            next = next.max(bytes.end);
            if mapped.flags & !LAST == 0 && !bytes.is_empty() {
                let physical = mapped.physical + (bytes.start - mapped.logical);
                all.push(Extent { bytes, physical });
            }
        }
        if found.len() < AT_ONCE {
            return Ok(all);
        }
    }
}
