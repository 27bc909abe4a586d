//! The only `unsafe` of the process runtime: things that neither std nor rustix can promise
//! to be sound in general, and that are sound here for the reasons given.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::process::{Gid, Signal, Uid};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

/// Closes every file descriptor above standard error. The daemon opens its own with `O_CLOEXEC`, but may have inherited
/// others from its parent. A supervisor that kept a shell's pipe open would block that shell for as long as the
/// workload runs.
pub(super) fn close_inherited() {
    let Ok(entries) = std::fs::read_dir("/proc/self/fd") else {
        return;
    };
    let numbers: Vec<i32> = entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|number| *number > 2)
        .collect();
    for number in numbers {
        // SAFETY: called first thing in `main`, before this program has opened anything that it
        // keeps, so no owner of any of these descriptors exists. The directory that was being
        // listed is closed by now; closing its number again fails harmlessly with EBADF.
        let _ = unsafe { rustix::io::try_close(number) };
    }
}

/// Makes SIGTERM an event on a file descriptor. Children inherit a blocked signal, so the workload must have started.
pub(super) fn catch_term() -> Option<OwnedFd> {
    // SAFETY: zeros are an empty set, the calls only read it, and nothing else owns the new descriptor.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigaddset(&raw mut set, libc::SIGTERM);
        let raw = libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC);
        (raw >= 0).then(|| {
            libc::sigprocmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut());
            OwnedFd::from_raw_fd(raw)
        })
    }
}

/// Makes the child enter the cgroups behind `procs` (open `cgroup.procs` files) and die with its
/// parent, before it executes the program.
pub(super) fn bind_to_parent(command: &mut Command, procs: Vec<File>) {
    let parent = rustix::process::getpid();
    let before_exec = move || -> io::Result<()> {
        for file in &procs {
            // The cgroup only applies limits, so the workload runs even if joining fails.
            let _ = rustix::io::write(file.as_fd(), b"0");
        }
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have died before the line above took effect.
        if rustix::process::getppid() != Some(parent) {
            return Err(io::Error::from_raw_os_error(
                rustix::io::Errno::SRCH.raw_os_error(),
            ));
        }
        Ok(())
    };
    // SAFETY: between fork and exec only system calls are made: no allocation, no lock. The
    // process has a single thread besides.
    unsafe { command.pre_exec(before_exec) };
}

/// Makes the child begin a session, with its standard input as the controlling terminal.
pub(super) fn take_terminal(command: &mut Command) {
    let before_exec = || -> io::Result<()> {
        rustix::process::setsid()?;
        Ok(rustix::process::ioctl_tiocsctty(rustix::stdio::stdin())?)
    };
    // SAFETY: between fork and exec only system calls are made: no allocation, no lock.
    unsafe { command.pre_exec(before_exec) };
}

/// The context in which a command sees the same files as a workload.
#[derive(Debug)]
pub(super) struct Inside {
    /// The workload's mount namespace.
    pub(super) mounts: File,
    pub(super) directory: CString,
    pub(super) user: Option<(u32, u32)>,
}

/// Makes the child enter a workload's mount namespace before it executes the program. It switches to the user only
/// afterwards, because other users may not enter the namespace. It changes directory last, because entering resets the
/// working directory to the root.
pub(super) fn enter(command: &mut Command, inside: Inside) {
    let before_exec = move || -> io::Result<()> {
        // If this fails, the command cannot resolve cluster names, but everything else works.
        let _ = move_into_link_name_space(inside.mounts.as_fd(), Some(LinkNameSpaceType::Mount));
        if let Some((uid, gid)) = inside.user {
            set_thread_groups(&[])?;
            set_thread_gid(Gid::from_raw(gid))?;
            set_thread_uid(Uid::from_raw(uid))?;
        }
        rustix::process::chdir(inside.directory.as_c_str())?;
        Ok(())
    };
    // SAFETY: between fork and exec only system calls are made: no allocation, no lock. The child has a single
    // thread, so that what is set for that one is set for the process.
    unsafe { command.pre_exec(before_exec) };
}
