//! The task that owns the membership socket and the carriers. It seals outgoing datagrams, opens incoming ones, and
//! runs the tunnel's paths.
//!
//! The task never blocks. A full queue drops the datagram and counts it: SWIM retransmits updates, and a late probe
//! answer is worthless.

mod packets;
mod sending;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_state::model::NodeId;
use dunlin_trust::SecretKey;
use futures::future::OptionFuture;
use thiserror::Error;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::counters::Counters;
use super::seal::{OpenError, Opened, Opener, Pairs, Sealer};
use super::shares::Shares;
use super::trust::{DatagramKeys, public};
use super::tunnel::{Came, Carriers, Tunnel, Udp};
use crate::membership;
use crate::paths::{self, Path, Wire};

/// Queue capacity in each direction. A node in a 1,000-node cluster sees about ten datagrams a second; this holds a
/// burst of joins, or the full bursts of two members (`shares.rs`). At 1,200 bytes each, it is just over two megabytes.
const QUEUE: usize = 2_048;

/// Receive buffer size: the most that the kernel joins for one read.
const READ_BUFFER: usize = 1 << 16;

/// After this many consecutive read errors the socket counts as broken and the task ends, so that the node stops with
/// an error instead of spinning.
const MAX_FAILURES: u32 = 10_000;

/// A busy node drops datagrams that have waited this long. Their senders have retried, and newer datagrams can still be
/// answered in time.
const STALE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    /// Source address, which can be forged. Through a relay or a carrier, the address that the sender announces.
    pub from: SocketAddr,
    /// Whether the sender is reached through the tunnel.
    pub tunnelled: bool,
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
    me: NodeId,
    udp: Arc<Udp>,
    tunnel: Tunnel,
    carriers: Carriers,
    /// The address that this node announces, and when its other addresses were looked up.
    looked: Option<(SocketAddr, u64)>,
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
        (udp, tunnel, carriers): (Arc<Udp>, Tunnel, Carriers),
        (key, boot): (SecretKey, u64),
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
            me: NodeId::from_bytes(key.public().0),
            udp,
            tunnel,
            carriers,
            looked: None,
            sealer: Sealer::new(key.clone(), boot),
            opener: Opener::default(),
            pairs: Pairs::new(key),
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
        let mut buffer = vec![0; READ_BUFFER];
        let (mut failures, mut is_heard) = (0, true);
        while failures < MAX_FAILURES && is_heard {
            let is_used = !self.tunnel.0.reaches.borrow().is_empty();
            let alarm = self.settle(is_used);
            tokio::select! {
                () = stop.cancelled() => break,
                Some((to, bytes)) = self.outgoing.recv() => self.send(to, &bytes),
                received = self.udp.receive(&mut buffer) => match received {
                    Ok((from, len, stride)) => {
                        failures = 0;
                        is_heard = self.take(Wire::Udp(from), &buffer[..len], stride);
                    }
                    // Usually an ICMP error for an earlier datagram. The peer's silence gives the same information.
                    Err(error) => {
                        failures += 1;
                        tracing::debug!(%error, "membership socket");
                    }
                },
                came = self.carriers.next() => is_heard = self.on_carrier(came),
                Ok(()) = self.keys.changed() => self.forget_removed(),
                () = self.tunnel.0.wake.notified() => {}
                Some(()) = OptionFuture::from(alarm.map(sleep_until)) => {}
            }
        }
        while let Ok((to, bytes)) = self.outgoing.try_recv() {
            self.send(to, &bytes);
        }
    }

    fn on_carrier(&mut self, came: Came) -> bool {
        let shared = &self.tunnel.0;
        match came {
            Came::Packet(carrier, packet) => {
                return self.take(Wire::Tcp(carrier), &packet, packet.len().max(1));
            }
            Came::Up(host, carrier) => shared.lock().paths.carrier_up(host, carrier, shared.now()),
            Came::Down(carrier) => shared.lock().paths.carrier_down(carrier, shared.now()),
        }
        true
    }

    fn forget_removed(&mut self) {
        let revoked = Arc::clone(&self.keys.borrow_and_update().revoked);
        let mut state = self.tunnel.0.lock();
        for key in revoked.iter() {
            state.paths.forget(NodeId::from_bytes(key.0));
        }
    }

    /// Opens and delivers a datagram. Returns false if the receiver is gone.
    fn receive(&mut self, by: Path, sealed: &[u8], now: Instant) -> bool {
        let error = match self.open(by, sealed, now) {
            Ok((sender, text)) => return self.deliver(sender, by, text, now),
            Err(error) => error,
        };
        match error {
            Dropped::Limited => self.counters.datagrams_limited.add_one(),
            Dropped::Removed | Dropped::Unopened(_) => self.counters.datagrams_refused.add_one(),
        }
        // A target of its own, so that only the level `trace` shows it: anyone can send many.
        tracing::debug!(target: "datagrams", ?by, %error, "datagram dropped");
        true
    }

    /// The cheapest checks come first, so that a flood does not cost a signature check per datagram.
    fn open(&mut self, by: Path, sealed: &[u8], now: Instant) -> Result<(NodeId, Bytes), Dropped> {
        let from = match by {
            Path::Direct(Wire::Udp(from)) => Some(from.ip()),
            Path::Direct(Wire::Tcp(carrier)) => self.tunnel.host(carrier),
            Path::Relay(_) => None,
        };
        let from = from.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        if !self.shares.may_open(from, now) {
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
        if !self.shares.may_verify(from, &unsealed.sender, now) {
            return Err(Dropped::Limited);
        }
        let Opened {
            sender,
            text,
            knows_pairs,
        } = self.opener.verify(unsealed, &mut self.pairs)?;
        self.shares.heard(sender, now);
        match by {
            Path::Direct(Wire::Udp(from)) => self.pairs.heard(from, sender, knows_pairs, now),
            Path::Direct(Wire::Tcp(carrier)) => self.carriers.proven(carrier),
            Path::Relay(_) => {}
        }
        Ok((NodeId::from_bytes(sender.0), text))
    }

    /// Gives a datagram to the paths and, unless it is theirs alone, to membership.
    fn deliver(&mut self, sender: NodeId, by: Path, bytes: Bytes, came: Instant) -> bool {
        let (mut state, now) = (self.tunnel.0.lock(), self.tunnel.0.now());
        if paths::is_message(&bytes) {
            state.paths.on_message(sender, by, &bytes, now);
            return true;
        }
        let announced = membership::ends(&bytes).map(|ends| ends.from.address);
        if let Some(announced) = announced {
            state.paths.on_datagram((sender, announced), by, now);
        }
        let (from, tunnelled) = match (by, announced) {
            (Path::Direct(Wire::Udp(from)), _) => (from, state.paths.view(sender, now).is_some()),
            (_, Some(announced)) => (announced, true),
            (_, None) => return true,
        };
        drop(state);
        self.hand_over(Datagram {
            from,
            tunnelled,
            sender,
            bytes,
            came,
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

#[cfg(test)]
mod tests {
    use super::super::seal::SealKey;
    use super::super::shares::{ADDRESS, SENDER};
    use super::*;

    const HERE: Path = Path::Direct(Wire::Udp(SocketAddr::new(
        IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)),
        7_946,
    )));

    fn key() -> SealKey {
        SealKey::new(&[1; 32])
    }

    fn task() -> (DatagramTask, mpsc::Receiver<Datagram>) {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let (_, keys) = watch::channel(DatagramKeys {
            current: Some(key()),
            previous: None,
            revoked: Arc::default(),
        });
        let (udp, key) = (
            Arc::new(Udp::new(socket).unwrap()),
            SecretKey::from_seed([1; 32]),
        );
        let (tunnel, _, orders) = Tunnel::new(key.clone(), &udp, 0, Arc::default());
        let wires = (udp, tunnel.clone(), Carriers::new(tunnel, None, orders));
        let (task, _, received) = DatagramTask::new(wires, (key, 1), keys, Arc::default());
        (task, received)
    }

    fn sealer(n: u8) -> Sealer {
        Sealer::new(SecretKey::from_seed([n; 32]), 1)
    }

    fn node(n: u8) -> NodeId {
        NodeId::from_bytes(SecretKey::from_seed([n; 32]).public().0)
    }

    /// Holds even when the members share an IP address.
    // docs/operate/security.md: resource exhaustion
    // docs/operate/security.md: Nothing grows without end
    #[tokio::test]
    async fn a_member_that_floods_is_held_to_its_share_and_the_others_are_heard() {
        let (mut task, mut received) = task();
        let (mut flooder, mut friend) = (sealer(2), sealer(3));
        let now = Instant::now();
        for _ in 0..SENDER.burst * 2 {
            let sealed = flooder.seal(&key(), b"flood").unwrap();
            assert!(task.receive(HERE, &sealed, now));
        }
        let sealed = friend.seal(&key(), b"hello").unwrap();
        assert!(task.receive(HERE, &sealed, now));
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
        let (mut task, mut received) = task();
        let now = Instant::now();
        let foreign = sealer(4).seal(&SealKey::new(&[9; 32]), b"x").unwrap();
        let mut forged = sealer(2).seal(&key(), b"x").unwrap();
        *forged.last_mut().unwrap() ^= 1;
        for _ in 0..ADDRESS.burst {
            for sealed in [&foreign, &forged] {
                assert!(task.receive(HERE, sealed, now));
            }
        }
        let sealed = sealer(3).seal(&key(), b"hello").unwrap();
        assert!(task.receive(HERE, &sealed, now));
        assert_eq!(received.try_recv().unwrap().sender, node(3));
        assert_eq!(task.counters.read().datagrams_limited, 0);
    }
}
