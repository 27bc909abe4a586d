//! UDP: one session per client, relayed to the same replica for the session's lifetime.
//!
//! Between nodes, a session is a stream that names its replica, and its datagrams travel as QUIC datagrams that name
//! the stream. A datagram too large for a packet is sent on the stream itself, with a two-byte length prefix. The
//! session ends with the stream.

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dunlin_clients::{Peer, SessionSocket};
use dunlin_model::Protocol;
use quinn::udp::{RecvMeta, Transmit, UdpSockRef, UdpSocketState};
use rustix::net::sockopt;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::carry::{Path, connect};
use super::counters::{Open, Turn, add};
use super::node_link::{FarSink, FarStream, Inbox, far};
use super::pool::{Lease, Pool};
use super::relay::{Wire, quiet, with_shared};
use super::{Entrance, Shared};

/// Most sessions per listener. A flood of forged sources fills the table and blocks new sessions, but existing ones
/// continue.
const SESSIONS: usize = 4_096;

/// Limit of a client's datagrams that wait for their replica.
const QUEUE: usize = 64;

const MAX_DATAGRAM: usize = 65_535;

/// Default idle timeout of a session. For two minutes the kernel remembers that a client's datagrams went to a replica,
/// and treats the replica's datagrams to that client as answers, so the session must still exist. Later they are routed
/// like any other datagram.
pub(crate) const IDLE: Duration = Duration::from_secs(130);

/// Idle timeout after a single exchange, such as a DNS query, which the kernel forgets after 30 s. There may be a
/// hundred such sessions a second.
const BRIEF: Duration = Duration::from_secs(30);

/// Interval between idle checks of a session.
const LOOK: Duration = Duration::from_secs(10);

/// Pause after a receive error that may persist.
const PAUSE: Duration = Duration::from_millis(50);

/// A socket that reports the local address of each datagram, and answers from that address.
#[derive(Debug)]
pub(crate) struct Listener {
    socket: UdpSocket,
    state: UdpSocketState,
    local: SocketAddr,
}

/// A client's address and the local address that it sends to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    client: SocketAddr,
    to: Option<IpAddr>,
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// quinn forbids fragments, as QUIC needs. A service may answer with more than fits into a packet.
#[allow(unsafe_code)]
fn allow_fragments(socket: &UdpSocket, is_ipv6: bool) -> io::Result<()> {
    sockopt::set_ip_mtu_discover(socket, sockopt::Ipv4PathMtuDiscovery::WANT)?;
    if is_ipv6 {
        sockopt::set_ipv6_mtu_discover(socket, sockopt::Ipv6PathMtuDiscovery::WANT)?;
        let no: libc::c_int = 0;
        let size = libc::socklen_t::try_from(size_of_val(&no)).unwrap_or_default();
        let (fd, value) = (socket.as_raw_fd(), std::ptr::from_ref(&no).cast());
        // SAFETY: the kernel only reads the integer, and `size` is its size.
        if unsafe { libc::setsockopt(fd, libc::SOL_IPV6, libc::IPV6_DONTFRAG, value, size) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

impl Listener {
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new(UdpSockRef::from(&socket))?;
        let local = socket.local_addr()?;
        allow_fragments(&socket, local.is_ipv6())?;
        Ok(Self {
            socket,
            state,
            local,
        })
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<RecvMeta> {
        let read = || {
            let mut meta = [RecvMeta::default()];
            let mut slices = [IoSliceMut::new(buffer)];
            self.state
                .recv(UdpSockRef::from(&self.socket), &mut slices, &mut meta)?;
            Ok(meta[0])
        };
        self.socket.async_io(Interest::READABLE, read).await
    }

    async fn answer(&self, pair: Pair, payload: &[u8]) -> io::Result<()> {
        let transmit = Transmit {
            destination: pair.client,
            ecn: None,
            contents: payload,
            segment_size: None,
            src_ip: pair.to,
        };
        let write = || {
            self.state
                .try_send(UdpSockRef::from(&self.socket), &transmit)
        };
        self.socket.async_io(Interest::WRITABLE, write).await
    }
}

/// Relays the sessions of one listener until `stop` is cancelled. They then end at once, since the proxy cannot tell
/// when a UDP client has finished.
pub(crate) async fn serve(
    listener: Arc<Listener>,
    entrance: Entrance,
    shared: Arc<Shared>,
    stop: CancellationToken,
) {
    let mut table = Sessions {
        listener,
        entrance,
        shared,
        sessions: BTreeMap::new(),
        tasks: JoinSet::new(),
    };
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        tokio::select! {
            () = stop.cancelled() => break,
            Some(ended) = table.tasks.join_next() => match ended {
                Ok(pair) => drop(table.sessions.remove(&pair)),
                Err(error) => warn!(%error, "the task of a UDP session failed"),
            },
            received = table.listener.receive(&mut buffer) => match received {
                Ok(meta) => {
                    let pair = Pair { client: meta.addr, to: meta.dst_ip };
                    // The kernel may coalesce several datagrams of equal size (GRO).
                    let bytes = buffer.get(..meta.len).unwrap_or_default();
                    for payload in bytes.chunks(meta.stride.max(1)) {
                        table.take(pair, Bytes::copy_from_slice(payload));
                    }
                }
                Err(error) => {
                    debug!(%error, "nothing could be received");
                    sleep(PAUSE).await;
                }
            }
        }
    }
}

/// Holds the UDP sessions of one listener.
struct Sessions {
    listener: Arc<Listener>,
    entrance: Entrance,
    shared: Arc<Shared>,
    sessions: BTreeMap<Pair, mpsc::Sender<Bytes>>,
    tasks: JoinSet<Pair>,
}

impl Sessions {
    /// Gives a datagram to its session, which is opened if need be.
    fn take(&mut self, pair: Pair, payload: Bytes) {
        let dropped = &self.entrance.pool.counters.dropped;
        if let Some(session) = self.sessions.get(&pair) {
            match session.try_send(payload) {
                Ok(()) => return,
                Err(TrySendError::Full(_)) => return add(dropped, 1),
                // The session has just ended, so open a new one.
                Err(TrySendError::Closed(again)) => return self.open(pair, again),
            }
        }
        if self.sessions.len() >= SESSIONS || self.entrance.pool.admit(pair.client.ip()).is_err() {
            return add(dropped, 1);
        }
        self.open(pair, payload);
    }

    fn open(&mut self, pair: Pair, payload: Bytes) {
        let (sender, queue) = mpsc::channel(QUEUE);
        let _room = sender.try_send(payload);
        self.sessions.insert(pair, sender);
        let listener = Arc::clone(&self.listener);
        let (entrance, shared) = (self.entrance.clone(), Arc::clone(&self.shared));
        self.tasks.spawn(async move {
            session(&listener, pair, queue, entrance, &shared).await;
            pair
        });
    }
}

async fn session(
    listener: &Listener,
    pair: Pair,
    mut queue: mpsc::Receiver<Bytes>,
    entrance: Entrance,
    shared: &Shared,
) {
    let Ok(_place) = Arc::clone(&shared.places).try_acquire_owned() else {
        add(&entrance.pool.counters.dropped, 1);
        return;
    };
    let mut server = listener.local;
    if let Some(to) = pair.to {
        server.set_ip(to);
    }
    let patience = shared.limits.patience;
    let peer = Peer {
        protocol: Protocol::Udp,
        from: pair.client,
        to: server,
    };
    if !entrance.is_open_to(peer, patience).await {
        add(&entrance.pool.counters.dropped, 1);
        return;
    }
    let pool = entrance.share();
    let found = connect(shared, (&pool, entrance.only), pair.client, server);
    let Ok(Ok((lease, path))) = pool.wait(patience, Box::pin(found)).await else {
        add(&pool.counters.unserved, 1);
        return;
    };
    add(&pool.counters.connections, 1);
    let _open = Open::count(&pool.counters.active);
    let idle = pool.policy().idle_timeout_ms.map(Duration::from_millis);
    let carried = Session {
        listener,
        pair,
        pool: &pool,
        touched: AtomicBool::new(false),
        turn: Turn::default(),
    };
    carried.run(&mut queue, lease, path, idle).await;
}

struct Session<'a> {
    listener: &'a Listener,
    pair: Pair,
    pool: &'a Pool,
    touched: AtomicBool,
    turn: Turn,
}

impl Session<'_> {
    async fn run(
        &self,
        queue: &mut mpsc::Receiver<Bytes>,
        lease: Lease,
        path: Path,
        idle: Option<Duration>,
    ) {
        let counters = &self.pool.counters;
        let carry = async {
            match path {
                Path::Udp(socket) => self.local(queue, &socket).await,
                Path::NodeLink(link, Wire::NodeLink(send, recv)) => {
                    let (sink, inbox, stream) = far(link, send, recv);
                    self.remote(queue, sink, inbox, stream).await
                }
                Path::Tcp(_) | Path::Direct(..) | Path::NodeLink(_, Wire::Tcp(_)) => Ok(()),
            }
        };
        tokio::select! {
            ended = carry => if let Err(error) = ended {
                debug!(%error, "a UDP session broke; the client's next datagram opens another");
                add(&counters.broken, 1);
                lease.failed();
            },
            // The client's next datagram opens a new session, which need not wait for a node that may have died.
            () = lease.ends.lost.cancelled() => add(&counters.cut, 1),
            () = silence(&self.touched, idle) => add(&counters.idle, 1),
        }
    }

    async fn local(&self, queue: &mut mpsc::Receiver<Bytes>, socket: &UdpSocket) -> io::Result<()> {
        loop {
            tokio::select! {
                payload = queue.recv() => {
                    let Some(payload) = payload else { return Ok(()) };
                    self.note_asked(payload.len());
                    socket.send(&payload).await?;
                }
                payload = receive(socket) => self.reply(&payload?).await?,
            }
        }
    }

    async fn remote(
        &self,
        queue: &mut mpsc::Receiver<Bytes>,
        mut sink: FarSink,
        mut inbox: Inbox,
        mut stream: FarStream,
    ) -> io::Result<()> {
        let up = async {
            while let Some(payload) = queue.recv().await {
                self.note_asked(payload.len());
                sink.send(&payload).await?;
            }
            Ok(())
        };
        let down = async {
            while let Some(payload) = inbox.datagrams.recv().await {
                self.reply(&payload).await?;
            }
            Ok(())
        };
        let large = async {
            while let Some(payload) = stream.next().await? {
                self.reply(&payload).await?;
            }
            Ok(())
        };
        tokio::select! {
            ended = up => ended,
            ended = down => ended,
            ended = large => ended,
        }
    }

    async fn reply(&self, payload: &[u8]) -> io::Result<()> {
        self.turn.answer();
        self.note(&self.pool.counters.sent, payload.len());
        self.listener.answer(self.pair, payload).await
    }

    fn note_asked(&self, bytes: usize) {
        self.turn.ask(&self.pool.counters.requests);
        self.note(&self.pool.counters.received, bytes);
    }

    fn note(&self, counter: &AtomicU64, bytes: usize) {
        self.touched.store(true, Ordering::Relaxed);
        add(counter, bytes as u64);
    }
}

/// Returns when the session has been idle for the specified timeout, or else for the default.
async fn silence(touched: &AtomicBool, idle: Option<Duration>) {
    if let Some(idle) = idle {
        return quiet(touched, idle).await;
    }
    let mut silence = Silence::default();
    loop {
        sleep(LOOK).await;
        if silence.is_over(touched.swap(false, Ordering::Relaxed)) {
            return;
        }
    }
}

/// Counts the checks that saw traffic, and the idle checks since the last of them.
#[derive(Debug, Default)]
struct Silence {
    busy: u32,
    silent: u32,
}

impl Silence {
    fn is_over(&mut self, touched: bool) -> bool {
        if touched {
            self.busy = self.busy.saturating_add(1);
            self.silent = 0;
            return false;
        }
        self.silent += 1;
        let limit = if self.busy > 1 { IDLE } else { BRIEF };
        LOOK * self.silent >= limit
    }
}

/// The receiving side: relays a session that a peer has opened to this node's own replica.
pub(crate) async fn serve_far(
    mut sink: FarSink,
    mut inbox: Inbox,
    mut stream: FarStream,
    socket: SessionSocket,
    idle: Duration,
) {
    let touched = AtomicBool::new(false);
    let touch = || touched.store(true, Ordering::Relaxed);
    let small = async {
        while let Some(payload) = inbox.datagrams.recv().await {
            touch();
            socket.send(&payload).await?;
        }
        Ok(())
    };
    let large = async {
        while let Some(payload) = stream.next().await? {
            touch();
            socket.send(&payload).await?;
        }
        Ok(())
    };
    let back = async {
        loop {
            let payload = receive(&socket).await?;
            touch();
            sink.send(&payload).await?;
        }
    };
    let ended: io::Result<()> = tokio::select! {
        ended = small => ended,
        ended = large => ended,
        ended = back => ended,
        () = quiet(&touched, idle) => Ok(()),
    };
    if let Err(error) = ended {
        debug!(%error, "a UDP session of a peer broke");
    }
}

/// Receives the next datagram into the thread's shared buffer, so that thousands of sessions need no buffers of their
/// own.
async fn receive(socket: &UdpSocket) -> io::Result<Bytes> {
    loop {
        socket.readable().await?;
        let received: io::Result<Bytes> = with_shared(|buffer| {
            let count = socket.try_recv(buffer)?;
            Ok(Bytes::copy_from_slice(
                buffer.get(..count).unwrap_or_default(),
            ))
        });
        match received {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            other => return other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_exchange_is_forgotten_sooner_than_a_conversation() {
        let ends_after = |looks: &[bool]| {
            let mut silence = Silence::default();
            assert!(!looks.iter().any(|touched| silence.is_over(*touched)));
            let silent = (1..).find(|_| silence.is_over(false));
            LOOK * silent.unwrap_or_default()
        };
        assert_eq!(ends_after(&[true]), BRIEF);
        assert_eq!(ends_after(&[true, true]), IDLE);
        assert_eq!(ends_after(&[true, false, false, true]), IDLE);
    }
}
