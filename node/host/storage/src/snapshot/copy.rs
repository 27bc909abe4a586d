//! A copy of a directory that is updated incrementally, in rounds.
//!
//! Programs may write to the directory at the same time, and may be hostile, so symbolic links are never followed. Only
//! this module writes to the copy.
//!
//! A file's atime in the copy is the ctime of its original, since a ctime cannot be set. Backups find changes by it.

use std::collections::HashMap;
use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

use rustix::fs::{
    AtFlags, CWD, FallocateFlags, FileType, Mode, OFlags, SeekFrom, StatxFlags, StatxTimestamp,
    Timespec, Timestamps, fallocate, futimens, ioctl_ficlone, mkfifoat, openat, readlinkat, seek,
    statx,
};
use rustix::io::Errno;
use tokio_util::sync::CancellationToken;

use super::Follows;
use super::changes::{Evidence, Look, Stamp};
use super::room::{FreeSpace, LOOK_EVERY, check_reserve};
use crate::archive::{Attributes, MAX_DEPTH, names};

/// Block size in bytes for detecting and copying changes in a file.
const BLOCK: usize = 64 * 1024;
/// Bytes that are read at once.
const PIECE: usize = 16 * BLOCK;

/// The checksum of an all-zero block, which takes no disk space.
const HOLE: u64 = 0;

/// The deadline and cancellation tokens that abort a round.
#[derive(Debug, Clone)]
pub(crate) struct Limit {
    pub(crate) until: Option<Instant>,
    pub(crate) cuts: Vec<CancellationToken>,
}

impl Limit {
    pub(crate) fn check(&self) -> io::Result<()> {
        if self.cuts.iter().any(CancellationToken::is_cancelled) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        match self.until.is_some_and(|until| until <= Instant::now()) {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(()),
        }
    }
}

/// The state of a file when it was last copied.
#[derive(Debug)]
struct Known {
    stamp: Stamp,
    is_settled: bool,
    /// Checksums of the copy's blocks.
    sums: Vec<u64>,
}

pub(super) struct LiveCopy {
    from: PathBuf,
    /// The only entry of the directory that is copied.
    only: Option<CString>,
    to: PathBuf,
    evidence: Evidence,
    /// Keyed by a hash of the path, because there may be millions of files.
    known: HashMap<u64, Known>,
    hashes: RandomState,
    /// Whether the file system can share blocks between files.
    shares: bool,
    buffer: Vec<u8>,
    written: u64,
}

impl Follows for LiveCopy {
    fn update(&mut self, frozen: bool, limit: &Limit) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = File::from(rustix::fs::open(&self.from, flags, Mode::empty())?);
        let look = Look::begin(&directory, self.evidence, frozen)?;
        let round = Round {
            look,
            limit,
            is_live: !frozen,
        };
        self.directory(&directory.into(), Path::new(""), (0, false), &round)
    }
}

/// The parameters of one round.
struct Round<'a> {
    look: Look,
    limit: &'a Limit,
    /// Whether files may be created and deleted during the round.
    is_live: bool,
}

impl LiveCopy {
    /// If `from` is a file, it becomes the only entry of the copy.
    pub(super) fn new(from: &Path, to: &Path, room: &FreeSpace) -> io::Result<Self> {
        let (from, only) = match from.parent().zip(from.file_name()) {
            Some((parent, name)) if from.is_file() => {
                (parent, Some(CString::new(name.as_bytes())?))
            }
            _ => (from, None),
        };
        Ok(Self {
            only,
            evidence: Evidence::of(&File::open(from)?)?,
            from: from.to_owned(),
            to: to.to_owned(),
            known: HashMap::new(),
            hashes: RandomState::new(),
            shares: room.shares,
            buffer: vec![0; PIECE],
            written: 0,
        })
    }

    /// Copies a directory at this depth. `is_new` means that the copy has none of its entries yet.
    fn directory(
        &mut self,
        from: &OwnedFd,
        path: &Path,
        (depth, is_new): (usize, bool),
        round: &Round<'_>,
    ) -> io::Result<()> {
        if depth > MAX_DEPTH {
            let text = format!(
                "{} is more than {MAX_DEPTH} directories deep",
                path.display()
            );
            return Err(io::Error::other(text));
        }
        let to = self.to.join(path);
        let there = match &self.only {
            Some(name) => [name.clone()].into(),
            None => names(from)?,
        };
        for old in fs::read_dir(&to)? {
            let old = old?;
            let name = CString::new(old.file_name().as_bytes())?;
            if !there.contains(&name) {
                self.remove(&path.join(old.file_name()))?;
            }
        }
        for name in there {
            round.limit.check()?;
            let below = path.join(OsStr::from_bytes(name.to_bytes()));
            if is_new {
                // The file's directory was missing for a while, so its record is stale.
                self.known.remove(&self.hashes.hash_one(&*below));
            }
            match self.entry(from, &name, &below, depth, round) {
                // The entry was deleted or replaced in the meantime. The next round handles that.
                Err(error) if round.is_live && is_gone(&error) => {}
                copied => copied?,
            }
        }
        if round.is_live || self.only.is_some() {
            // Do not apply the attributes yet, because later rounds could not copy into a read-only directory.
            return Ok(());
        }
        Attributes::of(&File::from(from.try_clone()?))?.put_on(&File::open(&to)?)
    }

    fn entry(
        &mut self,
        from: &OwnedFd,
        name: &CString,
        path: &Path,
        depth: usize,
        round: &Round<'_>,
    ) -> io::Result<()> {
        let nofollow = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let stat = statx(
            from,
            name,
            AtFlags::SYMLINK_NOFOLLOW,
            StatxFlags::BASIC_STATS,
        )?;
        let to = self.to.join(path);
        match FileType::from_raw_mode(stat.stx_mode.into()) {
            FileType::Directory => {
                let inner = openat(from, name, nofollow | OFlags::DIRECTORY, Mode::empty())?;
                let is_new = !fs::symlink_metadata(&to).is_ok_and(|found| found.is_dir());
                if is_new {
                    self.remove(path)?;
                    fs::create_dir(&to)?;
                }
                self.directory(&inner, path, (depth + 1, is_new), round)
            }
            FileType::RegularFile => {
                let key = self.hashes.hash_one(path);
                let known = self
                    .known
                    .get(&key)
                    .map(|known| (known.stamp, known.is_settled));
                if round.look.is_same(known, &Stamp::new(&stat)) {
                    return Ok(());
                }
                let file = File::from(openat(from, name, nofollow, Mode::empty())?);
                self.file(&file, key, path, round)
            }
            FileType::Symlink => {
                let target = readlinkat(from, name, Vec::new())?;
                let target = Path::new(OsStr::from_bytes(target.to_bytes()));
                self.remove(path)?;
                std::os::unix::fs::symlink(target, &to)?;
                let times = Timestamps {
                    last_access: time(stat.stx_mtime),
                    last_modification: time(stat.stx_mtime),
                };
                rustix::fs::utimensat(CWD, &to, &times, AtFlags::SYMLINK_NOFOLLOW)?;
                match rustix::process::geteuid().is_root() {
                    true => std::os::unix::fs::lchown(&to, Some(stat.stx_uid), Some(stat.stx_gid)),
                    false => Ok(()),
                }
            }
            FileType::Fifo => {
                self.remove(path)?;
                mkfifoat(CWD, &to, Mode::RUSR)?;
                // Opening the original would wake a program that waits to write to it.
                let attributes = Attributes {
                    mode: stat.stx_mode.into(),
                    uid: stat.stx_uid,
                    gid: stat.stx_gid,
                    modified: time(stat.stx_mtime),
                    extended: Vec::new(),
                };
                attributes.put_on(&openat(CWD, &to, nofollow, Mode::empty())?)
            }
            // Sockets and devices are runtime state and are not copied.
            _ => self.remove(path),
        }
    }

    fn file(&mut self, file: &File, key: u64, path: &Path, round: &Round<'_>) -> io::Result<()> {
        let stat = statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS)?;
        let stamp = Stamp::new(&stat);
        // A different inode means a different file, even under the same name.
        let known = self.known.remove(&key);
        let sums = match known.filter(|known| known.stamp.inode == stamp.inode) {
            Some(known) => known.sums,
            None => {
                self.remove(path)?;
                Vec::new()
            }
        };
        let copy = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(self.to.join(path))?;
        let sums = match self.shares && ioctl_ficlone(&copy, file).is_ok() {
            true => Vec::new(),
            false => self.blocks(file, &copy, sums, round.limit)?,
        };
        Attributes::of(file)?.put_on(&copy)?;
        let times = Timestamps {
            last_access: time(stat.stx_ctime),
            last_modification: time(stat.stx_mtime),
        };
        futimens(&copy, &times)?;
        let known = Known {
            is_settled: round.look.is_settled(&stamp),
            stamp,
            sums,
        };
        self.known.insert(key, known);
        Ok(())
    }

    /// Removes whatever the copy has at this path.
    fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.known.remove(&self.hashes.hash_one(path));
        let path = self.to.join(path);
        match fs::symlink_metadata(&path) {
            Ok(found) if found.is_dir() => fs::remove_dir_all(path),
            Ok(_) => fs::remove_file(path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Copies the blocks that differ from the copy's known checksums. Returns the new checksums.
    fn blocks(
        &mut self,
        file: &File,
        copy: &File,
        mut sums: Vec<u64>,
        limit: &Limit,
    ) -> io::Result<Vec<u64>> {
        let mut index = 0;
        loop {
            limit.check()?;
            let data = next_data(file, offset(index))?;
            let from = data.map_or(usize::MAX, |at| {
                usize::try_from(at).unwrap_or(usize::MAX) / BLOCK
            });
            let holes = index..from.min(sums.len().max(index));
            for hole in holes.filter(|hole| sums[*hole] != HOLE).collect::<Vec<_>>() {
                clear(copy, offset(hole), BLOCK)?;
                sums[hole] = HOLE;
            }
            if data.is_none() {
                break;
            }
            let count = read_at(file, &mut self.buffer, offset(from))?;
            for (number, block) in (from..).zip(self.buffer[..count].chunks(BLOCK)) {
                if sums.len() <= number {
                    sums.resize(number + 1, HOLE);
                }
                let sum = sum(block);
                match sum == sums[number] {
                    true => continue,
                    false if sum == HOLE => clear(copy, offset(number), BLOCK)?,
                    false => copy.write_all_at(block, offset(number))?,
                }
                sums[number] = sum;
                self.written += block.len() as u64;
                if self.written % LOOK_EVERY < block.len() as u64 {
                    check_reserve(copy, self.written)?;
                }
            }
            index = from + count.div_ceil(BLOCK);
            if count < self.buffer.len() {
                break;
            }
        }
        let size = file.metadata()?.size();
        copy.set_len(size)?;
        let blocks = usize::try_from(size).unwrap_or(usize::MAX).div_ceil(BLOCK);
        sums.truncate(blocks);
        Ok(sums)
    }
}

fn time(time: StatxTimestamp) -> Timespec {
    Timespec {
        tv_sec: time.tv_sec,
        tv_nsec: time.tv_nsec.into(),
    }
}

fn offset(block: usize) -> u64 {
    block as u64 * BLOCK as u64
}

fn sum(block: &[u8]) -> u64 {
    /// Comparing with this block is faster than checking each byte.
    static ZEROS: [u8; BLOCK] = [0; BLOCK];
    if block == &ZEROS[..block.len()] {
        return HOLE;
    }
    let hash = blake3::hash(block);
    let first = hash.as_bytes().first_chunk().copied().unwrap_or_default();
    u64::from_le_bytes(first).max(HOLE + 1)
}

/// The offset of the next data. `None` if only a hole remains, or nothing.
pub(crate) fn next_data(file: &File, at: u64) -> io::Result<Option<u64>> {
    match seek(file, SeekFrom::Data(at)) {
        Ok(found) => Ok(Some(found)),
        Err(Errno::NXIO) => Ok(None),
        // This file system does not report holes.
        Err(Errno::INVAL) => Ok(Some(at)),
        Err(error) => Err(error.into()),
    }
}

/// Punches a hole of `len` bytes.
pub(crate) fn clear(copy: &File, at: u64, len: usize) -> io::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match fallocate(copy, flags, at, len as u64) {
        Ok(()) => Ok(()),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => copy.write_all_at(&vec![0; len], at),
        Err(error) => Err(error.into()),
    }
}

/// Fills the buffer, unless the file ends first.
pub(crate) fn read_at(file: &File, buffer: &mut [u8], at: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], at + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

pub(crate) fn is_gone(error: &io::Error) -> bool {
    let gone = [Errno::NOENT, Errno::NOTDIR, Errno::LOOP, Errno::STALE];
    gone.iter()
        .any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}
