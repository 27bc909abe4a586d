//! Works inside the network namespace of a container.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use rustix::net::sockopt::{set_socket_linger, set_tcp_quickack};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::net::TcpSocket;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::network::tools;

/// Timeout for a test packet, which only crosses a bridge or a private network.
const PATIENCE: Duration = Duration::from_secs(1);

/// Settings of the tracking of connections.
const TRACKING: [(&str, &str); 2] = [
    // Without it, a segment that the tracking finds out of its window is not translated, and the caller answers it
    // with a reset.
    ("be_liberal", "1"),
    // A caller that has closed its sending side would lose an answer that takes more than the usual minute.
    ("timeout_close_wait", "86400"),
];

/// It holds no descriptor, which would keep the container's interfaces and addresses alive after its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Namespace {
    pub(super) pid: i64,
    inode: u64,
    /// One of its addresses. The PID may refer to another process if the engine uses a different PID namespace.
    address: Ipv4Addr,
}

impl Namespace {
    pub(super) fn of(pid: i64, address: Ipv4Addr) -> Option<Self> {
        let inode = fs::metadata(path(pid)).ok()?.ino();
        Some(Self {
            pid,
            inode,
            address,
        })
    }

    pub(super) fn exists(self) -> bool {
        Self::of(self.pid, self.address) == Some(self)
    }

    /// Runs `work` in a thread that has entered the namespace. Its sockets and child processes stay there.
    pub(super) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let ((done, result), runtime) = (oneshot::channel(), Handle::current());
        std::thread::Builder::new().spawn(move || {
            let _inside = runtime.enter();
            let _caller_gone = done.send(self.enter().and_then(|()| work()));
        })?;
        result.await.map_err(io::Error::other)?
    }

    fn enter(self) -> io::Result<()> {
        let file = File::open(path(self.pid))?;
        if file.metadata()?.ino() != self.inode {
            return Err(io::ErrorKind::NotFound.into());
        }
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
        UdpSocket::bind((self.address, 0)).map(drop)
    }

    pub(super) async fn load(self, script: &str) -> Result<(), String> {
        let mut command = tools::command("nft", &["-f", "-"])?;
        let child = self.run(move || command.spawn()).await;
        tools::finish("nft", child, script).await?;
        let set = |(name, value): (&str, &str)| {
            fs::write(
                format!("/proc/sys/net/netfilter/nf_conntrack_tcp_{name}"),
                value,
            )
        };
        let _read_only = self
            .run(move || TRACKING.into_iter().try_for_each(set))
            .await;
        Ok(())
    }

    /// Begins a connection from here, and resets it before the handshake is complete, so that no program accepts it.
    pub(super) async fn knock(self, address: SocketAddrV4) -> io::Result<()> {
        let socket = self.run(TcpSocket::new_v4).await?;
        set_tcp_quickack(&socket, false)?;
        set_socket_linger(&socket, Some(Duration::ZERO))?;
        let connecting = socket.connect(address.into());
        tokio::time::timeout(PATIENCE, connecting).await?.map(drop)
    }
}

fn path(pid: i64) -> String {
    format!("/proc/{pid}/ns/net")
}
