//! Keeps some space of the data directory's disk for the daemon's next start. A start writes a few files, and so does
//! each replica that it brings back. Without that space, a power cut would take a device with a full disk out of reach.

use std::fs::OpenOptions;
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

use super::free_bytes;

const FILE: &str = "reserve";
const BYTES: u64 = 8 << 20;

/// The free bytes that a start needs. Applications may fill them again, so the reserve lasts for several starts.
const STEP: u64 = 1 << 20;

/// Gives up a part of the reserve if the disk is full, and refills it otherwise.
pub fn prepare_start(data_dir: &Path) {
    if free_bytes(data_dir).is_none_or(|free| free >= STEP) {
        return refill(data_dir);
    }
    let release = || -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(data_dir.join(FILE))?;
        file.set_len(file.metadata()?.len().saturating_sub(STEP))?;
        file.sync_all()
    };
    match release() {
        Ok(()) => tracing::warn!("the disk is full; the daemon starts with space from its reserve"),
        Err(error) => tracing::warn!(%error, "the disk is full, and the daemon has no reserve"),
    }
}

/// Takes the space only from a disk that has as much to spare.
pub fn refill(data_dir: &Path) {
    let fill = || -> io::Result<()> {
        let file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(data_dir.join(FILE))?;
        if file.metadata()?.len() < BYTES {
            fallocate(&file, FallocateFlags::empty(), 0, BYTES)?;
        }
        Ok(())
    };
    if free_bytes(data_dir).is_some_and(|free| free >= 2 * BYTES)
        && let Err(error) = fill()
    {
        tracing::debug!(%error, "no space is reserved for a start on a full disk");
    }
}
