//! Finishes the open connections of a daemon that restarts, in a process that is no node.
//!
//! A service manager waits for the daemon's process to end, and an upgrade replaces its program. But the state of TLS
//! and HTTP cannot be passed to another program. So the daemon stops everything else, pauses the proxies' threads, and
//! forks. The child, the *finisher*, closes all but the connections and resumes those threads.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, BorrowedFd, RawFd};
use std::time::Duration;

use dunlin_base::identity::Identity;
use dunlin_ingress::handover::Holder;
use dunlin_lb::FINISH;
use rustix::event::epoll;
use rustix::net::sockopt::{set_socket_linger, socket_acceptconn, socket_type};
use rustix::net::{SocketType, getsockname};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::{Part, proxy_threads};

/// Time for the daemon's blocking tasks to end. The fork leaves them behind anyway.
const SETTLE: Duration = Duration::from_millis(500);

/// The kernel ends the finisher after this time, in case a thread held a lock at the fork.
const LONGEST: Duration = FINISH.saturating_add(Duration::from_secs(10));

/// The connections that a stopped node leaves. Dropping this resets them.
pub struct OpenConnections {
    /// The tasks that own them, on the proxies' threads.
    pub(super) proxies: JoinSet<Part>,
    pub(super) holder: Holder,
    /// The UDP port of HTTP/3.
    pub(super) quic_port: Option<u16>,
    /// Keeps the next daemon waiting until the node's ports are free.
    pub(super) _lock: Identity,
}

impl OpenConnections {
    /// Leaves the connections to a new process. The caller must then exit or `exec`.
    #[allow(unsafe_code)]
    pub fn finish_in_background(self, daemon: Runtime) {
        tracing::info!("open connections go on for up to {} s", FINISH.as_secs());
        daemon.shutdown_timeout(SETTLE);
        let runtimes = proxy_threads::pause();
        // SAFETY: the C library's allocator works in the child. The threads that shared other state with the proxies have
        // ended, and the child never returns to code that expects them.
        match unsafe { libc::fork() } {
            0 => {
                let finished = self.finish(runtimes);
                // SAFETY: it takes no pointer. The daemon's exit handlers are not the child's.
                unsafe { libc::_exit(i32::from(finished.is_err())) }
            }
            -1 => tracing::warn!(error = %io::Error::last_os_error(), "open connections are cut"),
            // The child shares the sockets and their registrations, which a drop would shut down and remove.
            _child => std::mem::forget((self, runtimes)),
        }
    }

    #[allow(unsafe_code)]
    fn finish(mut self, runtimes: Vec<Runtime>) -> io::Result<()> {
        // SAFETY: these calls take no pointer.
        unsafe {
            libc::signal(libc::SIGTERM, libc::SIG_DFL);
            libc::alarm(u32::try_from(LONGEST.as_secs()).unwrap_or(u32::MAX));
        }
        rustix::process::setsid()?;
        rustix::thread::set_name(c"dunlin-finish")?;
        close_the_rest(self.quic_port)?;
        proxy_threads::resume(runtimes)?;
        let (in_vain, no_successor) = oneshot::channel();
        let holder = self.holder;
        std::thread::Builder::new().spawn(move || {
            if !holder.finds_successor(LONGEST) {
                let _finished = in_vain.send(());
            }
        })?;
        proxy_threads::runtimes()?.traffic.block_on(async {
            tokio::select! {
                () = async { while self.proxies.join_next().await.is_some() {} } => {}
                // The holder removes the routes that the connections need.
                Ok(()) = no_successor => reset_at_close(),
            }
            self.proxies.shutdown().await;
        });
        Ok(())
    }
}

/// Makes the remaining connections end with a reset. The process may exit before their tasks are dropped, and a clean
/// close would pass a part of an answer for the whole.
#[allow(unsafe_code)]
fn reset_at_close() {
    for number in descriptors().unwrap_or_default() {
        // SAFETY: a number that another thread has closed, or that is no socket, only makes the call fail.
        let _no_socket = set_socket_linger(
            unsafe { BorrowedFd::borrow_raw(number) },
            Some(Duration::ZERO),
        );
    }
}

fn descriptors() -> io::Result<Vec<RawFd>> {
    let entries = fs::read_dir("/proc/self/fd")?;
    Ok(entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect())
}

/// Closes everything that makes this process a node: its ports, devices, files and, last, its lock. Their numbers then
/// refer to `/dev/null`, since their owners may still use them.
#[allow(unsafe_code)]
fn close_the_rest(quic_port: Option<u16>) -> io::Result<()> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    let open = descriptors()?.into_iter().filter_map(|number| {
        let kind = fs::read_link(format!("/proc/self/fd/{number}")).ok()?;
        // SAFETY: it is open, and no other thread could close it.
        let fd = unsafe { BorrowedFd::borrow_raw(number) };
        Some((fd, kind.to_string_lossy().into_owned()))
    });
    let (polls, mut rest): (Vec<_>, Vec<_>) =
        open.partition(|(_, kind)| kind.ends_with("[eventpoll]"));
    rest.retain(|(fd, kind)| {
        let is_needed = kind.ends_with("[eventfd]") || carries_clients(*fd, quic_port);
        fd.as_raw_fd() <= libc::STDERR_FILENO || !is_needed
    });
    rest.sort_by_key(|(_, kind)| kind.starts_with('/'));
    for (fd, _) in rest {
        // A registration lasts as long as any process has the socket.
        for (poll, _) in &polls {
            let _not_registered = epoll::delete(poll, fd);
        }
        // SAFETY: both are open, and the number stays valid for its owner.
        if unsafe { libc::dup2(null.as_raw_fd(), fd.as_raw_fd()) } < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Whether it is a connection, or the port of HTTP/3.
fn carries_clients(fd: BorrowedFd<'_>, quic_port: Option<u16>) -> bool {
    match socket_type(fd) {
        Ok(SocketType::STREAM | SocketType::SEQPACKET) => socket_acceptconn(fd) == Ok(false),
        Ok(SocketType::DGRAM) => {
            let own = getsockname(fd)
                .ok()
                .and_then(|own| SocketAddr::try_from(own).ok());
            own.is_some_and(|own| Some(own.port()) == quic_port)
        }
        Ok(_) | Err(_) => false,
    }
}
