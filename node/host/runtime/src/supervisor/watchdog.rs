//! The thread that kills a workload at the end of its lease.
//!
//! The supervisor's loop writes to the data disk, which may hang. So this thread takes over the control FIFO, and passes
//! on all orders but the renewals. It touches no disk.
//!
//! A process that waits for a hung disk does not die of SIGKILL, but never runs another instruction. So it is enough that
//! every process of the workload gets the signal in time.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::OFlags;
use rustix::process::{Pid, Signal, getpid, kill_process_group, pidfd_send_signal};

use super::cgroup::CgroupPlan;
use super::session;
use crate::Deadline;

const STACK_BYTES: usize = 256 * 1024;

/// Moves the deadline, if any, to a new thread. If none can be started, it stays with the supervisor's loop.
pub(super) fn guard(
    control: &mut File,
    dead_by: &mut Option<Deadline>,
    (leader, leader_fd): (Pid, &OwnedFd),
    cgroup: Option<&CgroupPlan>,
) {
    let Some((at, Ok(leader_fd))) = dead_by.map(|at| (at, leader_fd.try_clone())) else {
        return;
    };
    let cgroup = cgroup.cloned();
    let kill = move || {
        // Once the leader is reaped, its PID may name another group.
        if pidfd_send_signal(&leader_fd, Signal::KILL).is_ok() {
            let _ended = kill_process_group(leader, Signal::KILL);
        }
        // PostgreSQL's children have sessions of their own, and would serve on beside a leader that cannot die.
        session::kill_descendants(getpid().as_raw_nonzero().get());
        if let Some(cgroup) = &cgroup {
            cgroup.kill_all();
        }
    };
    if let Ok(others) = start(control, at, kill) {
        (*control, *dead_by) = (others, None);
    }
}

/// Returns the stream of the other orders.
fn start(control: &File, dead_by: Deadline, kill: impl Fn() + Send + 'static) -> io::Result<File> {
    let (control, (sender, receiver)) = (control.try_clone()?, UnixStream::pair()?);
    sender.set_nonblocking(true)?;
    receiver.set_nonblocking(true)?;
    // An update of the FIFO's access time would wait for the disk's journal.
    let _best_effort = rustix::fs::fcntl_setfl(&control, OFlags::NONBLOCK | OFlags::NOATIME);
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    thread.spawn(move || run(&control, &sender, Some(dead_by), kill))?;
    Ok(OwnedFd::from(receiver).into())
}

fn run(
    mut control: &File,
    mut others: &UnixStream,
    mut dead_by: Option<Deadline>,
    kill: impl Fn(),
) {
    let mut text = [0; 4096];
    loop {
        // Round up, so that the deadline has passed when the poll times out.
        let wait = dead_by.map(|at| at.left() + Duration::from_millis(1));
        let wait = wait.and_then(|wait| Timespec::try_from(wait).ok());
        let _interrupted =
            rustix::event::poll(&mut [PollFd::new(&control, PollFlags::IN)], wait.as_ref());
        let count = match control.read(&mut text) {
            Ok(0) => return,
            read => read.unwrap_or(0),
        };
        for line in text[..count].split_inclusive(|byte| *byte == b'\n') {
            match parse_lease(line.trim_ascii_end()) {
                Some(later) => dead_by = Some(later),
                // The daemon kills a supervisor that does not obey.
                None => drop(others.write_all(line)),
            }
        }
        if dead_by.take_if(|at| at.left().is_zero()).is_some() {
            kill();
        }
    }
}

/// Reads `lease <ms of the monotonic clock>`.
pub(super) fn parse_lease(line: &[u8]) -> Option<Deadline> {
    let text = std::str::from_utf8(line).ok()?;
    text.strip_prefix("lease ")?.parse().ok().map(Deadline)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn the_last_deadline_is_enforced_while_no_other_order_is_read() {
        let (mut daemon, control) = UnixStream::pair().unwrap();
        control.set_nonblocking(true).unwrap();
        let later = Deadline::after(300);
        daemon
            .write_all(format!("stop 15 1\nlease {}\n", later.0).as_bytes())
            .unwrap();
        let (killed, kills) = mpsc::channel();
        let kill = move || killed.send(later.left()).unwrap();
        let mut others = start(&OwnedFd::from(control).into(), Deadline(0), kill).unwrap();

        assert_eq!(
            kills.recv_timeout(Duration::from_secs(60)),
            Ok(Duration::ZERO)
        );
        let mut text = [0; 64];
        let count = others.read(&mut text).unwrap();
        assert_eq!(&text[..count], b"stop 15 1\n");
    }
}
