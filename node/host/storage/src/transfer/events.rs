//! Learns from the kernel which files of a file system may have changed.
//!
//! Fanotify names inodes, so it also reports a write through a hard link that is elsewhere or has gone again, and it
//! needs no watch for each directory. It reports writes through a memory mapping, and asynchronous ones, only when the
//! file is released. Until then, `/proc` shows the file. The kernel merges and bounds the events between two scans.
#![allow(unsafe_code)]

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};
use rustix::io::Errno;

/// The inode of the only PID namespace that shows all processes.
const FIRST_PID_NAMESPACE: u64 = 0xefff_fffc;
/// Where an event has its file handle. On ext4, XFS, Btrfs and F2FS, that begins with the inode's number.
const HANDLE_AT: usize = 44;
/// Programs that write this many files while the events are read would keep a scan from ever beginning.
const MAX_INODES: usize = 1 << 20;

/// The lower halves of inode numbers, sorted. A chance match only costs an examination.
#[derive(Debug)]
pub(super) struct Inodes(Vec<u32>);

impl Inodes {
    pub(super) fn may_have(&self, inode: Option<u64>) -> bool {
        inode.is_none_or(|inode| self.0.binary_search(&(inode as u32)).is_ok())
    }
}

#[derive(Debug)]
pub(super) struct Events {
    queue: File,
    device: u64,
}

impl Events {
    /// Begins to watch the file system of a directory, which needs root and Linux 5.1.
    pub(super) fn watch(directory: &File, device: u64) -> io::Result<Self> {
        if fs::metadata("/proc/self/ns/pid")?.ino() != FIRST_PID_NAMESPACE
            || cfg!(target_endian = "big")
        {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let flags = libc::FAN_REPORT_FID | libc::FAN_NONBLOCK | libc::FAN_CLOEXEC;
        // SAFETY: the call takes no pointer, and nothing else owns the descriptor that it returns.
        let queue = unsafe {
            match libc::fanotify_init(flags, 0) {
                ..0 => return Err(io::Error::last_os_error()),
                queue => File::from_raw_fd(queue),
            }
        };
        let content = libc::FAN_MODIFY | libc::FAN_ATTRIB | libc::FAN_CLOSE_WRITE;
        let names = libc::FAN_CREATE | libc::FAN_DELETE | libc::FAN_MOVE | libc::FAN_ONDIR;
        let (how, at) = (
            libc::FAN_MARK_ADD | libc::FAN_MARK_FILESYSTEM,
            directory.as_raw_fd(),
        );
        // SAFETY: both descriptors are open, and the path is a C string.
        match unsafe {
            libc::fanotify_mark(queue.as_raw_fd(), how, content | names, at, c".".as_ptr())
        } {
            0 => Ok(Self { queue, device }),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Whether the events are still those of this device. Unmounting it ends them without a word.
    pub(super) fn watches(&self, device: u64) -> bool {
        let marks = fs::read_to_string(format!("/proc/self/fdinfo/{}", self.queue.as_raw_fd()));
        self.device == device && marks.is_ok_and(|marks| marks.contains("fanotify sdev:"))
    }

    /// The inodes that may have changed since the last call. `None` if some may be missing.
    pub(super) fn changed(&mut self) -> Option<Inodes> {
        // Open files come first: one that is closed meanwhile then has its event.
        let mut inodes = Vec::new();
        let open = add_open_files(&mut inodes).inspect_err(|error| {
            tracing::debug!(%error, "a process hides its open files, so all files are examined");
        });
        let is_whole = open.is_ok() & self.add_reported(&mut inodes);
        inodes.sort_unstable();
        inodes.dedup();
        is_whole.then_some(Inodes(inodes))
    }

    /// Empties the queue. Returns whether it had all events.
    fn add_reported(&mut self, inodes: &mut Vec<u32>) -> bool {
        let (mut buffer, mut is_whole) = (vec![0; 1 << 16], true);
        let word =
            |bytes: &[u8], at: usize| Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?));
        while inodes.len() < MAX_INODES {
            let mut events = match self.queue.read(&mut buffer) {
                Ok(count) => &buffer[..count],
                Err(error) => return is_whole && error.kind() == io::ErrorKind::WouldBlock,
            };
            while let Some((event, rest)) =
                word(events, 0).and_then(|length| events.split_at_checked(length.max(1) as usize))
            {
                // The event of an overflow has no handle.
                let inode = word(event, HANDLE_AT);
                is_whole &= inode.is_some();
                inodes.extend(inode);
                events = rest;
            }
        }
        false
    }
}

/// Adds the files that any process has open, or has mapped so that its writes reach them.
fn add_open_files(inodes: &mut Vec<u32>) -> io::Result<()> {
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let is_process = entry
            .file_name()
            .as_encoded_bytes()
            .iter()
            .all(u8::is_ascii_digit);
        // Some hosts hide their init even from root, and it is never a replica.
        let is_process = is_process && entry.file_name() != "1";
        // A process whose first thread has ended shows its files only in the other threads.
        if is_process && !add_of_thread(&entry.path(), inodes)? {
            let threads = fs::read_dir(entry.path().join("task"))
                .into_iter()
                .flatten();
            for thread in threads.flatten().skip(1) {
                add_of_thread(&thread.path(), inodes)?;
            }
        }
    }
    Ok(())
}

/// Returns whether the thread has any memory.
fn add_of_thread(thread: &Path, inodes: &mut Vec<u32>) -> io::Result<bool> {
    let read = fs::read_dir(thread.join("fd")).and_then(|descriptors| {
        for descriptor in descriptors.flatten() {
            // The file may be on a server that does not answer.
            let found = statx(
                CWD,
                descriptor.path(),
                AtFlags::STATX_DONT_SYNC,
                StatxFlags::TYPE | StatxFlags::INO,
            );
            let file = found
                .ok()
                .filter(|found| FileType::from_raw_mode(found.stx_mode.into()).is_file());
            inodes.extend(file.map(|file| file.stx_ino as u32));
        }
        fs::read(thread.join("maps"))
    });
    let maps = match read {
        // It has ended. One that may not be examined could hide any file.
        Err(error)
            if matches!(
                Errno::from_io_error(&error),
                Some(Errno::NOENT | Errno::SRCH)
            ) =>
        {
            return Ok(false);
        }
        maps => maps?,
    };
    for line in maps.split(|byte| *byte == b'\n') {
        let mut fields = line.split(|byte| *byte == b' ');
        if fields.nth(1).is_some_and(|access| access.ends_with(b"s")) {
            let inode = fields
                .nth(2)
                .and_then(|text| str::from_utf8(text).ok()?.parse::<u64>().ok());
            inodes.push(inode.ok_or(io::ErrorKind::InvalidData)? as u32);
        }
    }
    Ok(!maps.is_empty())
}
