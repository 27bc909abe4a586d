//! Keeps the allocator from returning large buffers to the system after every use.
//!
//! glibc shrinks a heap as soon as 128 kB are free at its top, so that every page of the next buffer is faulted in
//! anew. That costs a stream between nodes a third of its throughput, and a backup half.
#![allow(unsafe_code)]

use std::sync::{Mutex, PoisonError};

/// glibc's own threshold for mapping a buffer separately is half of this.
const LEAST: u32 = 256 * 1024;

static REQUESTS: Mutex<Vec<u32>> = Mutex::new(Vec::new());

/// While it exists, each heap of the process keeps free memory at its top. The largest request counts.
#[derive(Debug)]
#[must_use]
pub struct FreeHeap(u32);

impl FreeHeap {
    pub fn keep(bytes: u32) -> Self {
        change(|requests| requests.push(bytes));
        Self(bytes)
    }
}

impl Drop for FreeHeap {
    fn drop(&mut self) {
        change(|requests| {
            if let Some(place) = requests.iter().position(|bytes| *bytes == self.0) {
                requests.swap_remove(place);
            }
        });
    }
}

fn change(edit: impl FnOnce(&mut Vec<u32>)) {
    let mut requests = REQUESTS.lock().unwrap_or_else(PoisonError::into_inner);
    edit(&mut requests);
    set(requests.iter().copied().fold(LEAST, u32::max));
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn set(bytes: u32) {
    let bytes = libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX);
    // SAFETY: it takes no pointer, and changes the settings under the allocator's lock.
    unsafe {
        libc::mallopt(libc::M_TRIM_THRESHOLD, bytes);
        // Once the first is set, glibc no longer raises this one by itself, in the same proportion.
        libc::mallopt(libc::M_MMAP_THRESHOLD, bytes / 2);
    }
}

/// Other allocators have no such setting.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn set(_bytes: u32) {}

#[cfg(test)]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod tests {
    use super::*;

    fn page_faults() -> u64 {
        let status = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let (_name, rest) = status.rsplit_once(") ").unwrap();
        rest.split(' ').nth(7).unwrap().parse().unwrap()
    }

    #[test]
    fn bursts_use_the_pages_of_earlier_ones() {
        let _free = FreeHeap::keep(2 << 20);
        drop(FreeHeap::keep(8 << 20));
        let before = page_faults();
        for _burst in 0..100 {
            let window: Vec<_> = (0..16).map(|_| vec![1_u8; 64 * 1024]).collect();
            std::hint::black_box(window);
        }
        let faults = page_faults() - before;
        assert!(faults < 10 * 256, "{faults} faults for 256 pages");
    }
}
