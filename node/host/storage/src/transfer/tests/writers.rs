//! Seeded programs that change files in every way that a scan could miss.
#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rustix::fs::{CWD, FallocateFlags, RenameFlags, fallocate, renameat_with};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

const PAGE: usize = 4_096;
/// The first is large enough for several threads, and the next two for the tracker.
const SIZES: [usize; 8] = [
    9 << 20,
    2 << 20,
    3 << 19,
    70_000,
    20_000,
    9_000,
    9_000,
    9_000,
];
/// A writer keeps to two files for this many operations, so that the stamps of its others settle.
const PHASE: u64 = 400;

/// A shared mapping whose descriptor is closed.
pub(super) struct Mapping(*mut u8, usize);

impl Mapping {
    pub(super) fn of(path: &Path) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(path)?;
        let length = file.metadata()?.len() as usize;
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address.
        let start = unsafe {
            mmap(
                std::ptr::null_mut(),
                length,
                access,
                MapFlags::SHARED,
                &file,
                0,
            )
        }?;
        Ok(Self(start.cast(), length))
    }

    pub(super) fn change(&mut self, at: usize) {
        // SAFETY: the byte is inside the mapping, and no file is truncated while it is mapped.
        unsafe {
            let byte = self.0.add(at % self.1);
            byte.write_volatile(byte.read_volatile().wrapping_add(1));
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping.
        unsafe { munmap(self.0.cast(), self.1) }.unwrap();
    }
}

pub(super) struct Writer {
    folder: PathBuf,
    /// A folder on the same file system that is not copied.
    outside: PathBuf,
    random: ChaCha8Rng,
    /// By inode.
    mappings: BTreeMap<u64, Mapping>,
    count: u64,
    busy: [usize; 2],
}

impl Writer {
    pub(super) fn new(folder: &Path, outside: &Path, seed: u64) -> Self {
        let mut writer = Self {
            folder: folder.to_owned(),
            outside: outside.join(format!("link-{seed}")),
            random: ChaCha8Rng::seed_from_u64(seed),
            mappings: BTreeMap::new(),
            count: 0,
            busy: [0, 1],
        };
        for (index, size) in SIZES.into_iter().enumerate() {
            fs::create_dir_all(writer.path(index).parent().unwrap()).unwrap();
            fs::write(writer.path(index), writer.bytes(size)).unwrap();
        }
        writer
    }

    fn path(&self, index: usize) -> PathBuf {
        self.folder
            .join(format!("{}/inner/{}", index % 2, index / 2))
    }

    fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.random.random::<u64>().to_le_bytes());
        hasher.finalize_xof().fill(&mut bytes);
        bytes
    }

    /// Makes one change.
    pub(super) fn step(&mut self) -> io::Result<()> {
        self.count += 1;
        if self.count.is_multiple_of(PHASE) {
            self.busy = [0; 2].map(|_| self.random.random_range(0..SIZES.len()));
        }
        // Now and then, a file that has rested gets a single change.
        let index = match self.random.random_ratio(1, 100) {
            true => self.random.random_range(0..SIZES.len()),
            false => self.busy[self.random.random_range(0..2)],
        };
        match self.random.random_ratio(1, 12) {
            true => self.change_names(index),
            false => self.change_content(&self.path(index), SIZES[index]),
        }
    }

    fn change_content(&mut self, path: &Path, usual: usize) -> io::Result<()> {
        let mut options = File::options();
        let options = options.write(true);
        let found = fs::metadata(path)?;
        let (inode, size) = (
            std::os::unix::fs::MetadataExt::ino(&found),
            found.len().max(1),
        );
        let (at, length) = (
            self.random.random_range(0..size),
            self.random.random_range(1..40_000),
        );
        let range = |flags| match fallocate(
            options.open(path)?,
            flags | FallocateFlags::KEEP_SIZE,
            at,
            length,
        ) {
            Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
            done => done.map_err(io::Error::from),
        };
        match self.random.random_range(0..20) {
            0..6 if found.len() > 0 => {
                let mapping = self.mappings.entry(inode);
                let mapping = mapping.or_insert_with(|| Mapping::of(path).unwrap());
                // Half of the writes go to a page that is still dirty.
                let at = if length % 2 == 0 { 0 } else { at as usize };
                mapping.change(at);
                Ok(())
            }
            6 => {
                self.mappings.pop_first();
                Ok(())
            }
            7..10 => {
                let bytes = self.bytes(3 * PAGE);
                let page = &bytes[bytes.as_ptr().align_offset(PAGE)..][..2 * PAGE];
                match options.custom_flags(libc::O_DIRECT).open(path) {
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
                    file => file?.write_all_at(page, at - at % PAGE as u64),
                }
            }
            10 => range(FallocateFlags::PUNCH_HOLE),
            11 => range(FallocateFlags::ZERO_RANGE),
            12 => {
                self.mappings.remove(&inode);
                let new = self
                    .random
                    .random_range(usual - usual / 20..usual + usual / 20);
                options.open(path)?.set_len(new as u64)
            }
            13 => {
                let file = options.open(path)?;
                file.write_all_at(&self.bytes(length as usize), at)?;
                file.set_modified(found.modified()?)
            }
            kind => {
                let file = options.open(path)?;
                file.write_all_at(&self.bytes(length as usize), at)?;
                if kind == 14 { file.sync_data() } else { Ok(()) }
            }
        }
    }

    fn change_names(&mut self, index: usize) -> io::Result<()> {
        let (path, spare) = (self.path(index), self.folder.join("spare"));
        let exchange =
            |one: &Path, other: &Path| renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE);
        let _absent = fs::remove_file(&spare);
        match self.random.random_range(0..24) {
            // Links inside and outside of the volume that live only for one write.
            kind @ 0..8 => {
                let link = if kind % 2 == 0 {
                    spare
                } else {
                    self.outside.clone()
                };
                fs::hard_link(&path, &link)?;
                self.change_content(&link, SIZES[index])?;
                fs::remove_file(link)
            }
            8..11 => fs::hard_link(&path, &spare),
            11..14 => symlink(self.count.to_string(), &spare),
            14..17 => {
                let mode = 0o600 + self.random.random_range(0..0o100);
                fs::set_permissions(path, fs::Permissions::from_mode(mode))
            }
            17..20 if SIZES[index] < 1 << 20 => {
                fs::write(&spare, self.bytes(SIZES[index]))?;
                fs::rename(spare, path)
            }
            20 => {
                let away = self.outside.with_extension("away");
                fs::rename(path.parent().unwrap(), &away)?;
                self.change_content(&away.join(path.file_name().unwrap()), SIZES[index])?;
                fs::rename(away, path.parent().unwrap())
            }
            // After two exchanges, each file has its usual size again.
            21 => {
                let (one, other) = (self.folder.join("0"), self.folder.join("1"));
                exchange(&one, &other)?;
                std::thread::yield_now();
                Ok(exchange(&one, &other)?)
            }
            _ => Ok(exchange(&self.path(6), &self.path(7))?),
        }
    }
}
