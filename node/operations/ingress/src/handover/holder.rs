//! The process that holds listening sockets while no daemon runs.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use dunlin_lb::publish::Sockets;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, chmod};
use rustix::net::sockopt::socket_peercred;
use rustix::net::{
    AddressFamily, Shutdown, SocketAddrUnix, SocketFlags, SocketType, accept_with, bind, listen,
    shutdown, socket_with,
};

use super::packets::{Head, acknowledge, patient, receive, receive_all, send_all};
use super::{PATIENCE, SOCKET};
use crate::vips;

/// Time for the daemon to exit after the handover. Its parts get 5 s to stop.
const ENDING: Duration = Duration::from_secs(20);

/// Interval for checking that the data directory still exists. A daemon that starts in a recreated directory needs the
/// held ports but cannot find this holder.
const LOOK: Duration = Duration::from_millis(200);

/// Holds the sockets received on standard input until the next daemon of this data directory asks for them, or until
/// the timeout.
pub fn main(data_dir: &Path) -> ExitCode {
    // Fails only if the process already leads a session.
    let _ = rustix::process::setsid();
    let _ = rustix::thread::set_name(c"dunlin-hold");
    match hold(data_dir) {
        Ok(()) => ExitCode::SUCCESS,
        // No process would get the error.
        Err(_not_served) => ExitCode::FAILURE,
    }
}

fn hold(data_dir: &Path) -> io::Result<()> {
    let daemon = rustix::io::dup(rustix::stdio::stdin())?;
    patient(&daemon, PATIENCE)?;
    let (head, sockets) = receive_all(&daemon)?;
    let handover = HandoverSocket::open(data_dir.join(SOCKET))?;
    acknowledge(&daemon)?;
    let taken = handover.serve(&daemon, &head, &sockets);
    drop(handover);
    if taken {
        // Only a process that finishes the daemon's connections reads it.
        let _none = acknowledge(&daemon);
    }
    if !taken && head.has_routes {
        // The connections are reset first, while their packets still have a way.
        let _none = shutdown(&daemon, Shutdown::Write);
        forget_routes(&head);
    }
    Ok(())
}

fn forget_routes(head: &Head) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    if let Ok(runtime) = runtime {
        runtime.block_on(vips::forget_routes(head.range()));
        runtime.block_on(dunlin_runtime::forget_rules());
    }
}

/// Socket for the next daemon; dropping it deletes the socket file.
struct HandoverSocket {
    path: PathBuf,
    socket: OwnedFd,
}

impl HandoverSocket {
    fn open(path: PathBuf) -> io::Result<Self> {
        // Remove the socket file of a holder that was killed.
        let _none = std::fs::remove_file(&path);
        let (family, kind) = (AddressFamily::UNIX, SocketType::SEQPACKET);
        let socket = socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
        bind(&socket, &SocketAddrUnix::new(&path)?)?;
        chmod(&path, Mode::RUSR | Mode::WUSR)?;
        listen(&socket, 1)?;
        Ok(Self { path, socket })
    }

    /// Returns whether a daemon took the sockets before the timeout.
    fn serve(&self, daemon: &OwnedFd, head: &Head, sockets: &Sockets) -> bool {
        let mut until = Instant::now() + ENDING;
        let mut ended = false;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || !self.path.exists() {
                return false;
            }
            let mut fds = [
                PollFd::new(&self.socket, PollFlags::IN),
                PollFd::new(daemon, PollFlags::IN),
            ];
            let watched = if ended { &mut fds[..1] } else { &mut fds[..] };
            let Ok(limit) = Timespec::try_from(left.min(LOOK)) else {
                return false;
            };
            match poll(watched, Some(&limit)) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(_) => return false,
            }
            let asked = !watched[0].revents().is_empty();
            // The daemon sends nothing more on the link, so readability means that it has exited.
            if !ended && !watched[1].revents().is_empty() {
                ended = true;
                until = Instant::now() + Duration::from_millis(head.hold_ms);
            }
            if asked && self.give(head, sockets).is_ok() {
                return true;
            }
        }
    }

    fn give(&self, head: &Head, sockets: &Sockets) -> io::Result<()> {
        let client = accept_with(&self.socket, SocketFlags::CLOEXEC)?;
        let own = rustix::process::geteuid();
        if socket_peercred(client.as_fd())?.uid != own {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        patient(&client, PATIENCE)?;
        send_all(&client, head, sockets)?;
        receive(&client).map(drop)
    }
}

impl Drop for HandoverSocket {
    fn drop(&mut self) {
        let _gone = std::fs::remove_file(&self.path);
    }
}
