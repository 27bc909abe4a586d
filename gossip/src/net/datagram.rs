//! The task that owns the membership socket. It seals outgoing datagrams and opens incoming ones.
//!
//! The task never blocks. A full queue drops the datagram and counts it: SWIM retransmits updates, and a late probe
//! answer is worthless.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_state::model::NodeId;
use thiserror::Error;
use tokio::net::UdpSocket;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::counters::Counters;
use super::seal::{OpenError, Opened, Opener, Pairs, Sealer};
use super::shares::Shares;
use super::trust::DatagramKeys;

/// Queue capacity in each direction. A node in a 1,000-node cluster sees about ten datagrams a second; this holds a
/// burst of joins, or the full bursts of two members (`shares.rs`). At 1,200 bytes each, it is just over two megabytes.
const QUEUE: usize = 2_048;

/// Receive buffer size: one byte more than the largest valid datagram, so that oversized ones are detected.
const READ_BUFFER: usize = super::seal::MAX_SEALED + 1;

/// After this many consecutive read errors the socket counts as broken and the task ends, so that the node stops with
/// an error instead of spinning.
const MAX_FAILURES: u32 = 10_000;

/// A busy node drops datagrams that have waited this long. Their senders have retried, and newer datagrams can still be
/// answered in time.
const STALE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    /// Source address, which can be forged.
    pub from: SocketAddr,
    /// The member that signed it.
    pub sender: NodeId,
    pub bytes: Bytes,
    pub came: Instant,
}

impl Datagram {
    pub fn is_stale(&self) -> bool {
        self.came.elapsed() > STALE
    }
}

#[derive(Debug, Error)]
enum Dropped {
    #[error("too many have come from its address or its sender")]
    Limited,
    /// Datagrams from a removed member are rejected even if correctly sealed.
    #[error("its sender has been removed")]
    Removed,
    #[error(transparent)]
    Unopened(#[from] OpenError),
}

#[derive(Debug, Clone)]
pub struct DatagramSender {
    queue: mpsc::Sender<(SocketAddr, Bytes)>,
    counters: Arc<Counters>,
}

impl DatagramSender {
    /// Queues `bytes` (plain text, at most [`super::seal::MAX_PLAIN`]) for `to`. Never blocks; a datagram that does not
    /// fit is dropped and counted.
    pub fn send(&self, to: SocketAddr, bytes: Bytes) {
        if self.queue.try_send((to, bytes)).is_err() {
            self.counters.datagrams_unsent.add_one();
        }
    }
}

pub(super) struct DatagramTask {
    socket: UdpSocket,
    /// Whether this is an IPv6 socket, which reaches IPv4 through mapped addresses.
    is_v6: bool,
    sealer: Sealer,
    opener: Opener,
    pairs: Pairs,
    shares: Shares,
    keys: watch::Receiver<DatagramKeys>,
    outgoing: mpsc::Receiver<(SocketAddr, Bytes)>,
    incoming: mpsc::Sender<Datagram>,
    counters: Arc<Counters>,
}

impl DatagramTask {
    pub(super) fn new(
        socket: UdpSocket,
        sealer: Sealer,
        pairs: Pairs,
        keys: watch::Receiver<DatagramKeys>,
        counters: Arc<Counters>,
    ) -> (Self, DatagramSender, mpsc::Receiver<Datagram>) {
        let (queue, outgoing) = mpsc::channel(QUEUE);
        let (incoming, received) = mpsc::channel(QUEUE);
        let sender = DatagramSender {
            queue,
            counters: Arc::clone(&counters),
        };
        let task = Self {
            is_v6: socket.local_addr().is_ok_and(|own| own.is_ipv6()),
            socket,
            sealer,
            opener: Opener::default(),
            pairs,
            shares: Shares::new(Instant::now()),
            keys,
            outgoing,
            incoming,
            counters,
        };
        (task, sender, received)
    }

    /// Runs until `stop` or until the receiver is dropped. Datagrams already queued are still sent, since the last one
    /// is the goodbye.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let mut buffer = [0; READ_BUFFER];
        let mut failures = 0;
        // The runtime refuses to try a send until it has seen the socket writable once.
        let _ = self.socket.writable().await;
        while failures < MAX_FAILURES {
            tokio::select! {
                () = stop.cancelled() => break,
                Some((to, bytes)) = self.outgoing.recv() => self.send(to, &bytes),
                received = self.socket.recv_from(&mut buffer) => match received {
                    Ok((len, from)) => {
                        failures = 0;
                        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                        if !self.receive(from, &buffer[..len], Instant::now()) {
                            break;
                        }
                    }
                    // Usually an ICMP error for an earlier datagram. The peer's silence gives the same information.
                    Err(error) => {
                        failures += 1;
                        tracing::debug!(%error, "membership socket");
                    }
                }
            }
        }
        while let Ok((to, bytes)) = self.outgoing.try_recv() {
            self.send(to, &bytes);
        }
    }

    fn send(&mut self, to: SocketAddr, plain: &[u8]) {
        let sent = self.try_send(to, plain);
        match sent {
            Ok(()) => self.counters.datagrams_sent.add_one(),
            Err(error) => {
                self.counters.datagrams_unsent.add_one();
                tracing::debug!(%to, %error, "membership datagram not sent");
            }
        }
    }

    fn try_send(&mut self, to: SocketAddr, plain: &[u8]) -> io::Result<()> {
        let keys = self.keys.borrow();
        let Some(key) = &keys.current else {
            return Err(io::Error::other("this node has not been let in yet"));
        };
        let sealed = match self.pairs.at(to, Instant::now()) {
            Some(pair) => self.sealer.seal_to(key, &pair, plain),
            None => self.sealer.seal(key, plain),
        };
        let sealed = sealed.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let to = match to.ip() {
            IpAddr::V4(ip) if self.is_v6 => SocketAddr::new(ip.to_ipv6_mapped().into(), to.port()),
            IpAddr::V4(_) | IpAddr::V6(_) => to,
        };
        let sent = self.socket.try_send_to(&sealed, to);
        // Linux reports an earlier datagram's ICMP error on the next call, even for another destination.
        match sent {
            Err(error) if is_icmp(&error) => self.socket.try_send_to(&sealed, to).map(drop),
            other => other.map(drop),
        }
    }

    /// Opens and delivers a datagram. Returns false if the receiver is gone.
    fn receive(&mut self, from: SocketAddr, sealed: &[u8], now: Instant) -> bool {
        let error = match self.open(from, sealed, now) {
            Ok(datagram) => return self.hand_over(datagram),
            Err(error) => error,
        };
        match error {
            Dropped::Limited => self.counters.datagrams_limited.add_one(),
            Dropped::Removed | Dropped::Unopened(_) => self.counters.datagrams_refused.add_one(),
        }
        tracing::trace!(%from, %error, "datagram dropped");
        true
    }

    /// The cheapest checks come first, so that a flood does not cost a signature check per datagram.
    fn open(&mut self, from: SocketAddr, sealed: &[u8], now: Instant) -> Result<Datagram, Dropped> {
        if !self.shares.may_open(from.ip(), now) {
            return Err(Dropped::Limited);
        }
        let keys = self.keys.borrow();
        let previous = keys.previous.as_ref();
        let previous = previous.filter(|(_, until)| now < *until);
        let mut known = keys.current.iter().chain(previous.map(|(key, _)| key));
        let key = known
            .find(|key| key.is_of(sealed))
            .ok_or(OpenError::UnknownKey)?;
        let unsealed = self.opener.unseal(key, sealed)?;
        if keys.revoked.contains(&unsealed.sender) {
            return Err(Dropped::Removed);
        }
        if !self.shares.may_verify(from.ip(), &unsealed.sender, now) {
            return Err(Dropped::Limited);
        }
        let Opened {
            sender,
            text,
            knows_pairs,
        } = self.opener.verify(unsealed, &mut self.pairs)?;
        self.shares.heard(sender, now);
        self.pairs.heard(from, sender, knows_pairs, now);
        Ok(Datagram {
            from,
            sender: NodeId::from_bytes(sender.0),
            bytes: text,
            came: now,
        })
    }

    fn hand_over(&self, datagram: Datagram) -> bool {
        match self.incoming.try_send(datagram) {
            Ok(()) => self.counters.datagrams_received.add_one(),
            Err(TrySendError::Full(_)) => self.counters.datagrams_overrun.add_one(),
            Err(TrySendError::Closed(_)) => return false,
        }
        true
    }
}

fn is_icmp(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset
    )
}

#[cfg(test)]
mod tests {
    use dunlin_trust::SecretKey;

    use super::super::seal::SealKey;
    use super::super::shares::{ADDRESS, SENDER};
    use super::*;

    const HERE: ([u8; 4], u16) = ([10, 0, 0, 1], 7_946);

    fn key() -> SealKey {
        SealKey::new(&[1; 32])
    }

    async fn task() -> (DatagramTask, mpsc::Receiver<Datagram>) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (_, keys) = watch::channel(DatagramKeys {
            current: Some(key()),
            previous: None,
            revoked: Arc::default(),
        });
        let pairs = Pairs::new(SecretKey::from_seed([1; 32]));
        let (task, _, received) = DatagramTask::new(socket, sealer(1), pairs, keys, Arc::default());
        (task, received)
    }

    fn sealer(n: u8) -> Sealer {
        Sealer::new(SecretKey::from_seed([n; 32]), 1)
    }

    fn node(n: u8) -> NodeId {
        NodeId::from_bytes(SecretKey::from_seed([n; 32]).public().0)
    }

    /// Holds even when the members share an IP address.
    // docs/security.md: resource exhaustion
    // docs/security.md: Nothing grows without end
    #[tokio::test]
    async fn a_member_that_floods_is_held_to_its_share_and_the_others_are_heard() {
        let (mut task, mut received) = task().await;
        let (mut flooder, mut friend) = (sealer(2), sealer(3));
        let now = Instant::now();
        for _ in 0..SENDER.burst * 2 {
            let sealed = flooder.seal(&key(), b"flood").unwrap();
            assert!(task.receive(HERE.into(), &sealed, now));
        }
        let sealed = friend.seal(&key(), b"hello").unwrap();
        assert!(task.receive(HERE.into(), &sealed, now));
        let mut heard = Vec::new();
        while let Ok(datagram) = received.try_recv() {
            heard.push(datagram.sender);
        }
        let mut expected = vec![node(2); SENDER.burst as usize];
        expected.push(node(3));
        assert!(heard == expected, "{} were heard", heard.len());
        let counters = task.counters.read();
        assert_eq!(counters.datagrams_limited, u64::from(SENDER.burst));
        assert_eq!(counters.datagrams_overrun, 0);
    }

    /// Unsealed datagrams can carry a forged source address.
    #[tokio::test]
    async fn outsiders_use_up_no_members_share() {
        let (mut task, mut received) = task().await;
        let now = Instant::now();
        let foreign = sealer(4).seal(&SealKey::new(&[9; 32]), b"x").unwrap();
        let mut forged = sealer(2).seal(&key(), b"x").unwrap();
        *forged.last_mut().unwrap() ^= 1;
        for _ in 0..ADDRESS.burst {
            for sealed in [&foreign, &forged] {
                assert!(task.receive(HERE.into(), sealed, now));
            }
        }
        let sealed = sealer(3).seal(&key(), b"hello").unwrap();
        assert!(task.receive(HERE.into(), &sealed, now));
        assert_eq!(received.try_recv().unwrap().sender, node(3));
        assert_eq!(task.counters.read().datagrams_limited, 0);
    }
}
