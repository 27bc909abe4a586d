//! Keeps the allocator from returning the buffers of a bulk stream to the system after every burst.
//!
//! glibc shrinks a heap as soon as 128 kB are free at its top. A stream between nodes allocates and frees up to a
//! window at a time, so that every page would be faulted in anew. That costs a third of the throughput.
#![allow(unsafe_code)]

/// Lets each heap of the process keep `bytes` of free memory at its top.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(super) fn keep_free(bytes: u32) {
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
pub(super) fn keep_free(_bytes: u32) {}

#[cfg(test)]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod tests {
    use super::super::transport::FREE_HEAP;
    use super::*;

    fn page_faults() -> u64 {
        let status = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let (_name, rest) = status.rsplit_once(") ").unwrap();
        rest.split(' ').nth(7).unwrap().parse().unwrap()
    }

    #[test]
    fn bursts_use_the_pages_of_earlier_ones() {
        keep_free(FREE_HEAP);
        let before = page_faults();
        for _burst in 0..100 {
            let window: Vec<_> = (0..16).map(|_| vec![1_u8; 64 * 1024]).collect();
            std::hint::black_box(window);
        }
        let faults = page_faults() - before;
        assert!(faults < 10 * 256, "{faults} faults for 256 pages");
    }
}
