//! Visits: one message each way between daemons of different clusters on a LAN.
//!
//! A visit takes the place of the gate's handshake, and its connection never reaches the swarm. It uses TCP, which
//! proves the dialer's address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use dunlin_state::model::NodeId;
use futures::future;
use libp2p::core::muxing::StreamMuxerExt;
use libp2p::core::transport::{DialOpts, PortUse};
use libp2p::core::{Endpoint, Transport};
use libp2p::mdns::IPV4_MDNS_MULTICAST_ADDRESS;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, oneshot};

use super::{gate, identity, transport};

pub(super) const MAGIC: &[u8] = b"dunlin2-visit";
const MAX_FOUND: usize = 1_024;
const MAX_QUEUED: usize = 32;
/// A few round trips on a LAN, between busy hosts.
const DEADLINE: Duration = Duration::from_millis(1_500);
const MDNS_PORT: u16 = 5353;
/// A DNS header with one question, for the PTR records of libp2p's service.
const QUERY: &[u8] = b"\0\0\0\0\0\x01\0\0\0\0\0\0\x04_p2p\x04_udp\x05local\0\0\x0c\0\x01";

pub struct Visit {
    /// Authenticated, but not a member.
    pub from: NodeId,
    pub address: IpAddr,
    pub message: Vec<u8>,
    /// Dropping it refuses the visit.
    pub reply: oneshot::Sender<Vec<u8>>,
}

#[derive(Debug, Default)]
pub struct Lan {
    found: Mutex<BTreeMap<SocketAddr, NodeId>>,
    visits: OnceLock<mpsc::Sender<Visit>>,
}

impl Lan {
    /// The control addresses that mDNS has announced. Any device can announce one.
    pub fn found(&self) -> BTreeSet<SocketAddr> {
        self.lock().keys().copied().collect()
    }

    /// Asks the daemons on the link of this host's address `own` to announce themselves. They answer by multicast, so
    /// they appear in [`Self::found`].
    ///
    /// libp2p has no call for this. After an answer from any peer it sends no query for five minutes, even if it has
    /// not sent its first one yet.
    pub async fn query(own: Ipv4Addr) -> std::io::Result<()> {
        let socket = UdpSocket::bind((own, 0)).await?;
        socket
            .send_to(QUERY, (IPV4_MDNS_MULTICAST_ADDRESS, MDNS_PORT))
            .await?;
        Ok(())
    }

    /// Begins to accept visits. Only the first caller gets them.
    pub fn listen(&self) -> mpsc::Receiver<Visit> {
        let (sender, visits) = mpsc::channel(MAX_QUEUED);
        self.visits.get_or_init(|| sender);
        visits
    }

    /// Visits a daemon as the node of `seed`. Returns that daemon's id and its answer.
    pub async fn visit(
        seed: [u8; 32],
        control: SocketAddr,
        message: impl FnOnce(NodeId) -> Vec<u8>,
    ) -> Option<(NodeId, Vec<u8>)> {
        let visit = async {
            let mut transport = transport::plain(&identity::keypair(seed)).ok()?;
            let options = DialOpts {
                role: Endpoint::Dialer,
                port_use: PortUse::New,
            };
            let dial = transport
                .dial(identity::tcp_address(control), options)
                .ok()?;
            let (peer, mut connection) = dial.await.ok()?;
            let node = identity::node_id(&peer)?;
            let mut stream = future::poll_fn(|cx| connection.poll_outbound_unpin(cx))
                .await
                .ok()?;
            let exchange = async {
                gate::write(&mut stream, &[MAGIC, &message(node)].concat())
                    .await
                    .ok()?;
                gate::read(&mut stream).await.ok()?
            };
            tokio::select! {
                answer = exchange => Some((node, answer?)),
                _broken = gate::drive(&mut connection) => None,
            }
        };
        tokio::time::timeout(DEADLINE, visit).await.ok()?
    }

    pub(super) async fn answer(
        &self,
        from: NodeId,
        address: Option<IpAddr>,
        message: &[u8],
    ) -> Option<Vec<u8>> {
        let (reply, answer) = oneshot::channel();
        let visit = Visit {
            from,
            address: address?,
            message: message.to_vec(),
            reply,
        };
        self.visits.get()?.try_send(visit).ok()?;
        answer.await.ok()
    }

    pub(super) fn note(&self, node: NodeId, control: SocketAddr) {
        let mut found = self.lock();
        if found.len() < MAX_FOUND {
            found.insert(control, node);
        }
    }

    pub(super) fn forget(&self, node: NodeId, control: SocketAddr) {
        let mut found = self.lock();
        if found.get(&control) == Some(&node) {
            found.remove(&control);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, NodeId>> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
