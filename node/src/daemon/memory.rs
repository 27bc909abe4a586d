//! Returns unused memory to the system: free heap that the allocator keeps, and parts of the program that were used
//! only once.
//!
//! glibc's allocator returns free memory at the top of a heap but keeps the holes below it. After a peak (a compaction,
//! a flood of connections) the daemon would stay large forever: 60 MB after a thousand changes, of which 16 MB were in
//! use.
//!
//! The kernel maps sixteen pages of the program around each page that is used, and keeps them mapped: most of the
//! program after startup, of which an idle daemon needs a small part. Unmapped pages stay in the page cache until
//! the memory is needed for something else.
#![allow(unsafe_code)]

use std::time::Duration;

use rustix::mm::{Advice, madvise};
use tokio_util::sync::CancellationToken;

/// Delay before the first sweep, by which time startup is over.
const FIRST: Duration = Duration::from_secs(10);

/// Interval between sweeps. A sweep visits every free chunk, which takes 1 ms for a 30 MB heap. That is negligible
/// twice a minute, and the returned memory is not needed again soon.
const EVERY: Duration = Duration::from_secs(30);

/// Returns unused memory to the system until `stop` is cancelled.
pub(super) async fn give_back(stop: CancellationToken) {
    let sweeping = async {
        tokio::time::sleep(FIRST).await;
        loop {
            // Tasks that allocate during the sweep wait for the heap's lock; no other task is blocked.
            if tokio::task::spawn_blocking(sweep).await.is_err() {
                return;
            }
            tokio::time::sleep(EVERY).await;
        }
    };
    stop.run_until_cancelled(sweeping).await;
    stop.cancelled().await;
}

fn sweep() {
    trim();
    if let Err(error) = unmap_program() {
        tracing::debug!(%error, "the unused pages of the program stay mapped");
    }
}

/// Unmaps the pages of this program's code and constants. Pages that are still in use are faulted back in.
fn unmap_program() -> std::io::Result<()> {
    let program = std::fs::read_link("/proc/self/exe")?;
    let maps = std::fs::read_to_string("/proc/self/maps")?;
    for (start, length) in unwritten(&program.to_string_lossy(), &maps) {
        // SAFETY: the range is a file mapping that was never written, so it has no private data. The kernel
        // reloads a missing page from the file.
        unsafe { madvise(start as *mut _, length, Advice::LinuxDontNeed)? };
    }
    Ok(())
}

/// Address and length of the mappings of `program` that nothing writes, in the text of `/proc/PID/maps`: its code, and
/// the start of its file. Later read-only parts may have been written by the loader.
fn unwritten<'a>(program: &'a str, maps: &'a str) -> impl Iterator<Item = (usize, usize)> + 'a {
    maps.lines().filter_map(move |line| {
        let (range, rest) = line.split_once(' ')?;
        let is_unwritten = rest.starts_with("r-xp ") || rest.starts_with("r--p 00000000 ");
        let is_wanted = is_unwritten && rest.ends_with(&format!(" {program}"));
        let (start, end) = range.split_once('-').filter(|_| is_wanted)?;
        let start = usize::from_str_radix(start, 16).ok()?;
        let end = usize::from_str_radix(end, 16).ok()?;
        Some((start, end.checked_sub(start)?))
    })
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn trim() {
    // SAFETY: it takes no pointer, may be called at any time from any thread (malloc_trim(3)),
    // and moves or frees nothing that is in use.
    unsafe { libc::malloc_trim(0) };
}

/// Other allocators return memory by themselves, or offer no way to request it.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn trim() {}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn only_parts_of_the_program_that_were_never_written_are_unmapped() {
        let maps = "\
55d0c0000000-55d0c0400000 r--p 00000000 fe:00 17 /usr/bin/dunlin
55d0c0400000-55d0c1400000 r-xp 00400000 fe:00 17 /usr/bin/dunlin
55d0c1400000-55d0c1480000 r--p 01400000 fe:00 17 /usr/bin/dunlin
55d0c1480000-55d0c1500000 rw-p 01480000 fe:00 17 /usr/bin/dunlin
7f0000000000-7f0000200000 r-xp 00000000 fe:00 18 /usr/lib/libc.so.6
7f0000300000-7f0000400000 rwxp 00000000 00:00 0
";
        let found: Vec<_> = unwritten("/usr/bin/dunlin", maps).collect();
        assert_eq!(
            found,
            [
                (0x55d0_c000_0000, 0x40_0000),
                (0x55d0_c040_0000, 0x100_0000)
            ]
        );
    }

    #[test]
    fn a_program_runs_on_without_its_pages() {
        // Other tests would map pages meanwhile, so this one gets a process of its own.
        const ALONE: &str = "DUNLIN_TEST_ALONE";
        if std::env::var_os(ALONE).is_none() {
            let mut itself = std::process::Command::new(std::env::current_exe().unwrap());
            itself.arg("a_program_runs_on_without_its_pages");
            let ended = itself.env(ALONE, "1").output().unwrap();
            let output = String::from_utf8_lossy(&ended.stdout);
            return assert!(output.contains("ok. 1 passed"), "{ended:?}");
        }
        let mapped = || {
            let status =
                std::fs::read_to_string("/proc/self/status").expect("this process's status");
            let line = status.lines().find(|line| line.starts_with("RssFile:"));
            let kb = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
            kb.expect("how much of files is mapped")
        };
        // A process this young has few pages, and the measuring itself may map as many as are released.
        let program = std::env::current_exe().unwrap();
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
        let memory = std::fs::File::open("/proc/self/mem").unwrap();
        let mut touched = 0;
        for (start, length) in unwritten(&program.to_string_lossy(), &maps) {
            memory
                .read_exact_at(&mut vec![0; length], start as u64)
                .unwrap();
            touched += length as u64 / 1024;
        }
        let before = mapped();
        unmap_program().expect("code that can be unmapped");
        let released = before.saturating_sub(mapped());
        assert!(
            released > touched / 2,
            "{released} of {touched} kB were released"
        );
    }
}
