//! Queries over UDP. Under load, one system call handles many.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use quinn_udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSockRef, UdpSocketState};
use rustix::net::addr::SocketAddrArg as _;
use rustix::net::{MMsgHdr, SendAncillaryBuffer, SendFlags, sockopt};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tracing::debug;

use super::admission::{ClientFilter, Welcome};
use super::current::{Answer, Current};
use crate::forward::Back;
use crate::respond::refuse;
use crate::wire::{MAX_UDP, Transport};

/// Buffer size for one receive. The kernel may coalesce datagrams from one client (GRO) up to the maximum datagram
/// size.
const RECEIVE: usize = 65_535;

/// Size of the kernel's receive buffer, where each query counts for almost a kilobyte. It covers the tens of
/// milliseconds for which a busy host may not schedule this task.
const WAITING: usize = 2 << 20;

/// Most bytes in one GSO batch: the maximum datagram size without headers.
const MAX_PIECE: usize = 65_507;

/// Largest query in bytes. A question is 271 bytes at most, EDNS options add little.
const MAX_QUERY: usize = MAX_UDP as usize;

/// After this many consecutive errors the UDP socket counts as broken, and the server stops.
const MAX_FAILURES: u32 = 100;

/// A UDP socket that answers from the local address on which the query arrived. Clients reject an answer from any other
/// address as forged.
pub(crate) struct Datagrams {
    socket: UdpSocket,
    state: UdpSocketState,
    /// Whether the socket is bound to the wildcard address, so that each answer needs an explicit source.
    everywhere: bool,
}

impl Datagrams {
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new(UdpSockRef::from(&socket))?;
        let everywhere = socket.local_addr()?.ip().is_unspecified();
        // Exceeding the system's limit needs privileges. Without them the buffer is capped, and a flood loses queries
        // earlier.
        if sockopt::set_socket_recv_buffer_size_force(&socket, WAITING).is_err() {
            let _less = sockopt::set_socket_recv_buffer_size(&socket, WAITING);
        }
        Ok(Self {
            socket,
            state,
            everywhere,
        })
    }

    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    async fn receive(
        &self,
        buffers: &mut [IoSliceMut<'_>],
        from: &mut [RecvMeta],
    ) -> io::Result<usize> {
        let receive = || {
            self.state
                .recv(UdpSockRef::from(&self.socket), buffers, from)
        };
        self.socket.async_io(Interest::READABLE, receive).await
    }

    /// Sends one answer, or drops it if the socket is not ready. The client retries.
    pub(crate) fn send_one(&self, reply: &[u8], client: SocketAddr, local: Option<IpAddr>) {
        let transmit = Transmit {
            destination: client,
            ecn: None,
            contents: reply,
            segment_size: None,
            src_ip: local.filter(|_| self.everywhere),
        };
        let send = || {
            self.state
                .try_send(UdpSockRef::from(&self.socket), &transmit)
        };
        if let Err(error) = self.socket.try_io(Interest::WRITABLE, send) {
            debug!(%error, %client, "a DNS answer could not be sent");
        }
    }

    /// Sends answers. Answers of equal length to one client pass through the network stack as one GSO batch, since the
    /// stack is most of an answer's cost. The rest are sent with one system call.
    fn send(&self, replies: &mut Replies) {
        let Replies { all, used, piece } = replies;
        let all = all.get_mut(..std::mem::take(used)).unwrap_or_default();
        let most = self.state.max_gso_segments();
        for at in 0..all.len() {
            let (before, after) = all.split_at_mut(at + 1);
            let Some(first) = before.last_mut().filter(|first| !first.sent) else {
                continue;
            };
            let others = after
                .iter_mut()
                .filter(|other| !other.sent && other.goes_with(first));
            piece.clear();
            let mut count = 1;
            for other in others {
                if count == 1 {
                    piece.extend_from_slice(&first.bytes);
                }
                if count == most || piece.len() + other.bytes.len() > MAX_PIECE {
                    break;
                }
                piece.extend_from_slice(&other.bytes);
                other.sent = true;
                count += 1;
            }
            if count > 1 {
                first.sent = true;
                self.send_piece(piece, first);
            }
        }
        self.send_apart(all);
    }

    /// Sends equally long answers to one client in one system call.
    fn send_piece(&self, piece: &[u8], first: &Reply) {
        let transmit = Transmit {
            destination: first.client,
            ecn: None,
            contents: piece,
            segment_size: Some(first.bytes.len()),
            src_ip: first.local.filter(|_| self.everywhere),
        };
        let send = || {
            self.state
                .try_send(UdpSockRef::from(&self.socket), &transmit)
        };
        if let Err(error) = self.socket.try_io(Interest::WRITABLE, send) {
            debug!(%error, "DNS answers are sent one by one");
            for bytes in piece.chunks(first.bytes.len()) {
                self.send_one(bytes, first.client, first.local);
            }
        }
    }

    /// Sends all answers that have not been sent yet.
    fn send_apart(&self, all: &[Reply]) {
        let rest = || all.iter().filter(|reply| !reply.sent);
        if self.everywhere || rest().nth(1).is_none() {
            for reply in rest() {
                self.send_one(&reply.bytes, reply.client, reply.local);
            }
            return;
        }
        let addresses: Vec<_> = rest().map(|r| r.client.as_any()).collect();
        let slices: Vec<_> = rest().map(|r| [IoSlice::new(&r.bytes)]).collect();
        let mut controls: Vec<_> = rest().map(|_| SendAncillaryBuffer::default()).collect();
        let parts = addresses.iter().zip(&slices).zip(&mut controls);
        let mut messages: Vec<MMsgHdr<'_>> = parts
            .map(|((address, slice), control)| MMsgHdr::new_with_addr(address, slice, control))
            .collect();
        let mut rest = &mut messages[..];
        while !rest.is_empty() {
            let send = || {
                Ok(rustix::net::sendmmsg(
                    &self.socket,
                    rest,
                    SendFlags::empty(),
                )?)
            };
            // An error applies to the first remaining message.
            let sent = self.socket.try_io(Interest::WRITABLE, send).unwrap_or(1);
            let sent = sent.clamp(1, rest.len());
            rest = &mut rest[sent..];
        }
    }
}

#[derive(Debug)]
struct Reply {
    bytes: Vec<u8>,
    client: SocketAddr,
    local: Option<IpAddr>,
    sent: bool,
}

impl Reply {
    /// Whether both replies have the same length, destination and source.
    fn goes_with(&self, other: &Self) -> bool {
        self.bytes.len() == other.bytes.len()
            && self.client.port() == other.client.port()
            && self.client == other.client
            && self.local == other.local
    }
}

/// Answers waiting to be sent together. Their buffers are reused.
#[derive(Debug)]
struct Replies {
    all: Vec<Reply>,
    used: usize,
    piece: Vec<u8>,
}

impl Replies {
    fn new() -> Self {
        let reply = || Reply {
            bytes: Vec::with_capacity(MAX_UDP.into()),
            client: SocketAddr::from(([0, 0, 0, 0], 0)),
            local: None,
            sent: false,
        };
        Self {
            all: std::iter::repeat_with(reply).take(BATCH_SIZE).collect(),
            used: 0,
            piece: Vec::new(),
        }
    }

    fn is_full(&self) -> bool {
        self.used == self.all.len()
    }

    /// The next unused reply; `None` if all are used.
    fn next(&mut self) -> Option<&mut Reply> {
        self.all.get_mut(self.used)
    }

    fn keep(&mut self) {
        self.used += 1;
    }
}

/// Serves until the socket fails. Boxed, because an `async fn` is compiled in the crate that awaits it, and the daemon
/// is optimised for size.
pub(super) fn serve(
    socket: Arc<Datagrams>,
    admission: ClientFilter,
    current: Current,
) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send>> {
    Box::pin(answer_all(socket, admission, current))
}

async fn answer_all(
    socket: Arc<Datagrams>,
    mut admission: ClientFilter,
    mut current: Current,
) -> io::Result<()> {
    // Zeroed memory costs nothing until it is touched, and only a few bytes of each buffer are.
    let mut memory = vec![0; BATCH_SIZE * RECEIVE];
    let mut from = vec![RecvMeta::default(); BATCH_SIZE];
    let mut replies = Replies::new();
    let mut failures = 0;
    loop {
        let received = {
            let mut buffers: Vec<_> = memory.chunks_mut(RECEIVE).map(IoSliceMut::new).collect();
            socket.receive(&mut buffers, &mut from).await
        };
        let count = match received {
            Ok(count) => count,
            Err(error) if failures >= MAX_FAILURES => return Err(error),
            Err(error) => {
                failures += 1;
                debug!(%error, "no DNS query could be received");
                continue;
            }
        };
        failures = 0;
        let now = Instant::now();
        for (meta, piece) in from.iter().zip(memory.chunks(RECEIVE)).take(count) {
            let datagrams = piece.get(..meta.len).unwrap_or_default();
            for packet in datagrams.chunks(meta.stride.max(1)) {
                if replies.is_full() {
                    socket.send(&mut replies);
                }
                let packet = packet.get(..MAX_QUERY).unwrap_or(packet);
                if let Some(reply) = replies.next()
                    && answer(
                        &socket,
                        &mut admission,
                        &mut current,
                        packet,
                        meta,
                        now,
                        &mut reply.bytes,
                    )
                {
                    reply.client = meta.addr;
                    reply.local = meta.dst_ip;
                    reply.sent = false;
                    replies.keep();
                }
            }
        }
        socket.send(&mut replies);
    }
}

/// Answers one packet; false when there is nothing to send now.
fn answer(
    socket: &Arc<Datagrams>,
    admission: &mut ClientFilter,
    current: &mut Current,
    packet: &[u8],
    meta: &RecvMeta,
    now: Instant,
    reply: &mut Vec<u8>,
) -> bool {
    match admission.meet(meta.addr, now) {
        Welcome::Ignored => return false,
        Welcome::Refused => return refuse(packet, reply),
        Welcome::Served => {}
    }
    let ip = meta.addr.ip().to_canonical();
    let asked = match current.answer(packet, (Transport::Udp, ip), now, reply) {
        Answer::None => return false,
        Answer::Ready => return true,
        Answer::Ask(asked) => asked,
    };
    let back = Back::Datagram {
        socket: socket.clone(),
        client: meta.addr,
        local: meta.dst_ip,
    };
    if current.forwarder().is_some_and(|f| f.ask(&asked, ip, back)) {
        return false;
    }
    current.fail(&asked, reply);
    true
}
