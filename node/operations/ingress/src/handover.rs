//! Hands listening sockets from a stopping daemon to its successor.
//!
//! Between two daemons, for example during an upgrade, connections would be refused. So a stopping daemon passes its
//! listening sockets to a small process, the *holder*. The holder runs this same executable and keeps the sockets open
//! without accepting, so the kernel completes and queues incoming connections. The next daemon with the same data
//! directory takes the sockets from the holder and serves the queued connections. If no daemon comes in time, the
//! holder closes the sockets and exits, which resets the queued connections.
//!
//! The sockets are sent with their names in packets over Unix sockets (`SCM_RIGHTS`, unix(7)). The holder listens on a
//! socket in the data directory that only the daemon's user can access.

mod holder;
mod packets;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dunlin_lb::publish::Sockets;
use rustix::net::{
    AddressFamily, Shutdown, SocketAddrUnix, SocketFlags, SocketType, connect, shutdown,
    socket_with, socketpair,
};
use tokio_util::sync::CancellationToken;

use self::packets::{Head, patient, receive, receive_all, send_all};
use crate::vips::Vips;

pub use holder::main;

/// The hidden subcommand that the executable must route to [`main`].
pub const SUBCOMMAND: &str = "__hold";

/// Default time for which sockets are held after the daemon exits. A start takes a tenth of a second, after systemd's
/// `RestartSec=1`. If no daemon comes, clients should not wait much longer than that.
pub const HOLD: Duration = Duration::from_secs(5);

/// Maximum configurable hold time. After this long, clients are better off with an error.
pub const MAX_HOLD: Duration = Duration::from_secs(60);

/// Timeout for the holder to confirm that it has all sockets.
const PATIENCE: Duration = Duration::from_secs(2);

const SOCKET: &str = "listeners.sock";

/// Hands the sockets over, once, when the daemon stops.
#[derive(Debug)]
pub struct Handover {
    data_dir: PathBuf,
    hold: Duration,
    head: Head,
    /// The reservation of the virtual address range, which is included in every handover.
    claim: Mutex<Sockets>,
    /// Duplicates of the sockets of parts that stop on their own, so that no client is refused in the meantime.
    kept: Mutex<Sockets>,
    /// Cancelled when this node leaves its cluster, in which case there is no successor.
    left: CancellationToken,
    /// Cancelled with it, and when the host shuts down.
    needless: CancellationToken,
    /// Closing it notifies the holder that this process has ended.
    link: Mutex<Option<OwnedFd>>,
}

impl Handover {
    /// The handover includes the virtual address range.
    pub fn new(data_dir: &Path, hold: Duration, vips: &Vips) -> Self {
        let left = CancellationToken::new();
        Self {
            data_dir: data_dir.to_owned(),
            hold,
            head: Head::new(hold, vips.range, vips.has_routes()),
            claim: Mutex::new(vips.claim()),
            kept: Mutex::default(),
            needless: left.child_token(),
            left,
            link: Mutex::default(),
        }
    }

    /// Adds sockets to hand over.
    pub fn keep(&self, mut sockets: Sockets) {
        if !self.hold.is_zero() {
            lock(&self.kept).append(&mut sockets);
        }
    }

    /// Closes the duplicate of a socket, so that it no longer queues connections.
    pub fn release(&self, name: &str) {
        lock(&self.kept).remove(name);
    }

    /// The caller cancels it when this node leaves its cluster.
    pub fn left(&self) -> CancellationToken {
        self.left.clone()
    }

    /// For a shutdown of the host: the socket of a holder would keep the data disk from being unmounted.
    pub fn forgo(&self) {
        self.needless.cancel();
    }

    /// Passes the sockets to a holder, unless no successor is expected. Blocks for a few milliseconds.
    pub fn pass(&self, mut sockets: Sockets) {
        sockets.append(&mut lock(&self.kept));
        if self.hold.is_zero() || self.needless.is_cancelled() || sockets.is_empty() {
            return;
        }
        sockets.append(&mut lock(&self.claim));
        let count = sockets.len();
        match self.start_holder(&sockets) {
            Ok(link) => {
                tracing::info!(sockets = count, hold = ?self.hold, "listeners are held for the next daemon");
                *lock(&self.link) = Some(link);
            }
            Err(error) => tracing::warn!(%error, "listeners are not held for the next daemon"),
        }
    }

    /// Whether a holder has the sockets and is now responsible for the routes.
    pub fn is_done(&self) -> bool {
        lock(&self.link).is_some()
    }

    /// Takes the link to the holder, for a process that outlasts the daemon.
    pub fn holder(&self) -> Option<Holder> {
        lock(&self.link).take().map(Holder)
    }

    fn start_holder(&self, sockets: &Sockets) -> io::Result<OwnedFd> {
        let kind = (AddressFamily::UNIX, SocketType::SEQPACKET);
        let (own, its) = socketpair(kind.0, kind.1, SocketFlags::CLOEXEC, None)?;
        // `/proc/self/exe` is still this version even if an upgrade has replaced the file.
        let mut child = Command::new("/proc/self/exe")
            .arg(SUBCOMMAND)
            .arg(&self.data_dir)
            .current_dir("/")
            .stdin(Stdio::from(its))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        patient(&own, PATIENCE)?;
        let sent = send_all(&own, &self.head, sockets).and_then(|()| receive(&own));
        if let Err(error) = sent {
            // The holder would exit when the link closes, but not before this process does, so kill it.
            let _gone = child.kill();
            let _reaped = child.wait();
            return Err(error);
        }
        Ok(own)
    }
}

/// The link to the process that holds this daemon's sockets.
#[derive(Debug)]
pub struct Holder(OwnedFd);

impl Holder {
    /// Tells the holder that the daemon has ended, and blocks until a successor has the sockets or the holder gives up.
    pub fn finds_successor(self, limit: Duration) -> bool {
        // The holder may have served a successor already.
        let _gone = shutdown(&self.0, Shutdown::Write);
        patient(&self.0, limit)
            .and_then(|()| receive(&self.0))
            .is_ok()
    }
}

/// Takes the previous daemon's sockets from the holder. Returns none if there is no holder.
pub fn take(data_dir: &Path) -> Sockets {
    let asked = ask(&data_dir.join(SOCKET));
    match asked {
        Ok(sockets) => {
            if !sockets.is_empty() {
                let count = sockets.len();
                tracing::info!(
                    sockets = count,
                    "listeners are taken over from the previous daemon"
                );
            }
            sockets
        }
        Err(error) => {
            tracing::warn!(%error, "listeners of the previous daemon cannot be taken over");
            BTreeMap::new()
        }
    }
}

fn ask(path: &Path) -> io::Result<Sockets> {
    let kind = (AddressFamily::UNIX, SocketType::SEQPACKET);
    let socket = socket_with(kind.0, kind.1, SocketFlags::CLOEXEC, None)?;
    match connect(&socket, &SocketAddrUnix::new(path)?) {
        Ok(()) => {}
        // There was no holder, or it has exited or been killed.
        Err(rustix::io::Errno::NOENT | rustix::io::Errno::CONNREFUSED) => {
            return Ok(BTreeMap::new());
        }
        Err(error) => return Err(error.into()),
    }
    patient(&socket, PATIENCE)?;
    let (_head, sockets) = receive_all(&socket)?;
    packets::acknowledge(&socket)?;
    Ok(sockets)
}

/// Ignores poisoning, because no code panics while it holds the lock.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
