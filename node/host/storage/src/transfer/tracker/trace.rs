//! Reads the completed writes of a disk from a private instance of the kernel's tracing.
//!
//! The kernel keeps them in a ring until they are read, so no writer waits. When this process ends, even by a kill, the
//! kernel stops the recording and frees the ring.
#![allow(unsafe_code)]

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::ops::Range;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rustix::fs::{major, minor};

const SECTOR: u64 = 512;
/// The size of the rings of all processors, which hold about 250,000 writes, and the least size of each.
const RING_KIB: usize = 16 << 10;
const LEAST_RING_KIB: usize = 512;
/// The beginning of the instances' names.
const NAME: &str = "dunlin-";

#[derive(Debug)]
pub(super) struct Trace {
    /// The device of the file system.
    pub(super) device: u64,
    /// Its first sector on the disk.
    offset: u64,
    /// The disk's folder in sysfs.
    disk: PathBuf,
    /// The disk's own count of written sectors, when it was last read.
    counted: u64,
    /// Sectors that were traced before the disk counted them.
    ahead: u64,
    pub(super) pipe: BufReader<File>,
    /// Closing it frees the ring.
    _ring: File,
    /// Comes last, since an instance with open files cannot be removed.
    _instance: Instance,
}

/// A folder of tracefs, and the mount through which it is reached.
#[derive(Debug)]
struct Instance(PathBuf, Option<OwnedFd>);

impl Drop for Instance {
    fn drop(&mut self) {
        // Removing it waits for all processors.
        let (path, mount) = (std::mem::take(&mut self.0), self.1.take());
        let _left = std::thread::Builder::new().spawn(move || (fs::remove_dir(path), mount));
    }
}

/// Mounts tracefs where only the descriptor leads to it, so that the host's mounts do not matter and do not change.
fn mount() -> io::Result<OwnedFd> {
    const CLOEXEC: u32 = 1;
    const CREATE: u32 = 6;
    let checked = |result: libc::c_long| {
        i32::try_from(result)
            .ok()
            .filter(|result| *result >= 0)
            .ok_or_else(io::Error::last_os_error)
    };
    // SAFETY: the only pointer is a C string, and nothing else owns the descriptors that the calls return.
    unsafe {
        let context = OwnedFd::from_raw_fd(checked(libc::syscall(
            libc::SYS_fsopen,
            c"tracefs".as_ptr(),
            CLOEXEC,
        ))?);
        checked(libc::syscall(
            libc::SYS_fsconfig,
            context.as_raw_fd(),
            CREATE,
            0_usize,
            0_usize,
            0,
        ))?;
        Ok(OwnedFd::from_raw_fd(checked(libc::syscall(
            libc::SYS_fsmount,
            context.as_raw_fd(),
            CLOEXEC,
            0,
        ))?))
    }
}

/// The number at this position of a file in sysfs.
fn number(file: &Path, position: usize) -> io::Result<u64> {
    let text = fs::read_to_string(file)?;
    let found = text
        .split([' ', ':', '\n'])
        .filter(|word| !word.is_empty())
        .nth(position);
    found
        .and_then(|word| word.parse().ok())
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn written_sectors(disk: &Path) -> io::Result<u64> {
    number(&disk.join("stat"), 6)
}

impl Trace {
    pub(super) fn start(device: u64) -> io::Result<Self> {
        /// The number of instances so far. It is held until the new one has open files, which keep others from removing it.
        static MADE: Mutex<u64> = Mutex::new(0);
        let explain =
            |need: &str, error: io::Error| io::Error::other(format!("it needs {need}: {error}"));
        let own = fs::canonicalize(format!(
            "/sys/dev/block/{}:{}",
            major(device),
            minor(device)
        ));
        let own = own.map_err(|error| explain("ext4 or XFS on a block device", error))?;
        let (disk, offset) = match number(&own.join("start"), 0) {
            Ok(offset) => (own.join(".."), offset),
            Err(_whole_disk) => (own, 0),
        };
        let mount = mount().map_err(|error| explain("root, and a kernel with tracefs", error))?;
        let all = PathBuf::from(format!("/proc/self/fd/{}/instances", mount.as_raw_fd()));
        let mut made = MADE
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        for left in fs::read_dir(&all)?.flatten() {
            if left.file_name().to_string_lossy().starts_with(NAME) {
                let _in_use = fs::remove_dir(left.path());
            }
        }
        *made += 1;
        let now = std::time::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_micros();
        let path = all.join(format!("{NAME}{now:x}-{made}"));
        fs::create_dir(&path)?;
        let instance = Instance(path.clone(), Some(mount));
        let ring = File::options().write(true).open(path.join("free_buffer"))?;
        let processors = std::thread::available_parallelism()
            .map_or(1, usize::from)
            .max(4);
        let traced = number(&disk.join("dev"), 0)? << 20 | number(&disk.join("dev"), 1)?;
        for (file, value) in [
            ("options/disable_on_free", "1".to_owned()),
            // Otherwise each line begins with a name that a program has chosen.
            ("options/context-info", "0".to_owned()),
            (
                "buffer_size_kb",
                (RING_KIB / processors).max(LEAST_RING_KIB).to_string(),
            ),
            (
                "events/block/block_rq_complete/filter",
                format!("dev == {traced} && nr_sector > 0 && rwbs ~ \"[!RD]*\""),
            ),
            ("events/block/block_rq_complete/enable", "1".to_owned()),
        ] {
            fs::write(path.join(file), value)
                .map_err(|error| explain("a kernel that traces block devices", error))?;
        }
        let pipe = File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(path.join("trace_pipe"))?;
        Ok(Self {
            device,
            offset,
            counted: written_sectors(&disk)?,
            ahead: 0,
            disk,
            pipe: BufReader::new(pipe),
            _ring: ring,
            _instance: instance,
        })
    }

    /// Passes on the bytes of the device that were written since the last call.
    ///
    /// # Errors
    /// When some may be missing: the ring has overflowed, or the disk has counted more sectors than were traced.
    pub(super) fn drain(&mut self, mut written: impl FnMut(Range<u64>)) -> io::Result<()> {
        // The kernel traces a write before it counts it.
        let counted = written_sectors(&self.disk)?;
        let due = counted.checked_sub(std::mem::replace(&mut self.counted, counted));
        let (mut traced, mut is_whole) = (std::mem::take(&mut self.ahead), true);
        for line in (&mut self.pipe).lines() {
            match line.as_deref().map(parse) {
                Ok(Some((sector, count))) => {
                    traced += count;
                    let [from, to] =
                        [sector, sector + count].map(|at| at.saturating_sub(self.offset) * SECTOR);
                    written(from..to);
                }
                Ok(None) => is_whole = false,
                Err(error) => {
                    is_whole &= error.kind() == io::ErrorKind::WouldBlock;
                    break;
                }
            }
        }
        let ahead = due.and_then(|due| traced.checked_sub(due));
        // A surplus that the disk does not count must not hide a later loss.
        self.ahead = ahead
            .unwrap_or(0)
            .min(written_sectors(&self.disk)?.saturating_sub(counted));
        match is_whole && ahead.is_some() {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "{traced} of {due:?} sectors were traced"
            ))),
        }
    }
}

/// The first sector and the length in `block_rq_complete: 8,0 WS () 2048 + 16 [0]`.
fn parse(line: &str) -> Option<(u64, u64)> {
    let (before, after) = line
        .strip_prefix("block_rq_complete: ")?
        .split_once(" + ")?;
    let (sector, count) = (before.rsplit(' ').next()?, after.split(' ').next()?);
    sector.parse().ok().zip(count.parse().ok())
}
