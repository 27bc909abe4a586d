//! Asks the kernel whether a container's main process is alive. The container ends with that process, but its engine
//! notices later, by seconds on slow hosts.

use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

/// Shows whether a process has ended.
#[derive(Debug)]
pub(super) struct ProcessHandle(OwnedFd);

impl ProcessHandle {
    /// Opens a handle to a process. Returns `None` if the kernel is older than 5.3 or the process has exited.
    pub(super) fn of(pid: i64) -> Option<Self> {
        let pid = Pid::from_raw(i32::try_from(pid).ok()?)?;
        pidfd_open(pid, PidfdFlags::empty()).ok().map(Self)
    }

    /// Costs one non-blocking system call.
    pub(super) fn is_over(&self) -> bool {
        let mut process = [PollFd::new(&self.0, PollFlags::IN)];
        let now = Timespec::default();
        poll(&mut process, Some(&now)) == Ok(1)
    }
}

/// Whether this process is running, according to the kernel.
pub(in super::super) fn runs(pid: i64) -> bool {
    let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
        return false;
    };
    match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(process) => !ProcessHandle(process).is_over(),
        Err(error) => error != Errno::SRCH,
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_end_of_a_process_is_seen() {
        let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
        let process_handle = ProcessHandle::of(child.id().into()).unwrap();
        assert!(!process_handle.is_over() && runs(child.id().into()));
        child.kill().unwrap();
        while !process_handle.is_over() {}
        assert!(!runs(child.id().into()), "it is not reaped yet");
        child.wait().unwrap();
        assert!(!runs(child.id().into()));
        assert!(ProcessHandle::of(child.id().into()).is_none());
    }
}
