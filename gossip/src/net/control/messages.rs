//! One-way messages between connected nodes, protocol `/dunlin/control/1`.
//!
//! Every connection carries two long-lived streams in each direction, one for small messages and one for large ones, so
//! that a whole document in transit does not delay a bid. On each stream, messages keep their order, have four bytes of
//! overhead and need no round trip. (One stream per message, as in libp2p's request-response, costs a protocol
//! negotiation each time and keeps no order.)
//!
//! Every stream has a bounded send queue; messages that do not fit are dropped and counted. A peer that reads slowly or
//! not at all therefore costs bounded memory and no time. A received message holds a [`Place`] until it is processed,
//! and each connection has its own places, so a peer that sends too fast blocks only itself.
//!
//! TCP has no keep-alive that ends a dead connection within seconds, so an idle TCP connection carries empty frames,
//! and a silent one is closed. QUIC does this by itself.

mod handler;
mod queue;
mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use dunlin_state::model::NodeId;
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::behaviour::FromSwarm;
use libp2p::swarm::{
    CloseConnection, ConnectionDenied, ConnectionId, NetworkBehaviour, THandler, THandlerInEvent,
    ToSwarm,
};
use libp2p::{Multiaddr, PeerId};

use self::handler::{FromHandler, Handler};
use self::queue::Bound;
use self::wire::Budget;
pub use self::wire::Place;
use super::identity;
use crate::net::counters::Counters;

/// Bytes of the largest message: a saved document of 8 MiB and its envelope.
pub const MAX_MESSAGE: usize = 8 * 1024 * 1024 + 100 * 1024;

/// Size in bytes from which a message uses the stream for large messages.
const LARGE: usize = 64 * 1024;

/// Small messages waiting for a connection: several seconds of a busy node's traffic to one peer.
const SMALL_BOUND: Bound = Bound {
    messages: 256,
    bytes: 4 * 1024 * 1024,
};

/// Large messages waiting for a connection: room for two documents and some bundles of changes.
const LARGE_BOUND: Bound = Bound {
    messages: 16,
    bytes: 2 * MAX_MESSAGE,
};

/// The stream that a message travels on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    Small,
    Large,
}

impl Lane {
    fn of(bytes: &Bytes) -> Self {
        if bytes.len() < LARGE {
            Self::Small
        } else {
            Self::Large
        }
    }
}

#[derive(Debug)]
pub(super) enum MessagesEvent {
    /// The message is never empty.
    Received(NodeId, Bytes, Place),
    /// After [`Behaviour::finish`], a peer has read everything.
    Finished,
    /// A connection is unusable. A clean TCP close may take minutes, so it counts as closed from now on.
    Dead(NodeId, ConnectionId),
}

/// The queues of one connection.
#[derive(Debug)]
struct Connection {
    small: queue::Sender,
    large: queue::Sender,
}

/// libp2p's half of this module: one [`Handler`] per connection.
#[derive(Debug)]
pub(super) struct Behaviour {
    connections: BTreeMap<NodeId, BTreeMap<ConnectionId, Connection>>,
    /// Connections with closed queues that the peer has not finished reading.
    finishing: BTreeSet<ConnectionId>,
    /// Bounded by the events of one poll of the swarm.
    events: VecDeque<ToSwarm<MessagesEvent, std::convert::Infallible>>,
    budget: Budget,
    counters: Arc<Counters>,
}

impl Behaviour {
    pub(super) fn new(counters: Arc<Counters>) -> Self {
        Self {
            connections: BTreeMap::new(),
            finishing: BTreeSet::new(),
            events: VecDeque::new(),
            budget: Budget::new(),
            counters,
        }
    }

    /// Queues a message. Returns false if the connection has ended or its queue is full.
    pub(super) fn send(&self, to: &NodeId, id: ConnectionId, bytes: Bytes) -> bool {
        let Some(connection) = self.connections.get(to).and_then(|all| all.get(&id)) else {
            return false;
        };
        match Lane::of(&bytes) {
            Lane::Small => connection.small.push(bytes),
            Lane::Large => connection.large.push(bytes),
        }
    }

    /// Ends all queues. From now on nothing can be sent.
    pub(super) fn finish(&mut self) {
        let all = std::mem::take(&mut self.connections).into_values();
        self.finishing.extend(all.flat_map(BTreeMap::into_keys));
    }

    /// Whether, since [`Behaviour::finish`], the peers have read everything.
    pub(super) fn is_finished(&self) -> bool {
        self.finishing.is_empty()
    }

    fn handler(&mut self, id: ConnectionId, peer: PeerId, address: &Multiaddr) -> Handler {
        let (small, small_out) = queue::queue(SMALL_BOUND);
        let (large, large_out) = queue::queue(LARGE_BOUND);
        if let Some(node) = identity::node_id(&peer) {
            let connections = self.connections.entry(node).or_default();
            connections.insert(id, Connection { small, large });
        }
        let tcp = identity::socket_address(address).is_some_and(|(_, tcp)| tcp);
        Handler::new([small_out, large_out], tcp, self.budget.clone())
    }

    /// Removes a connection, so that nothing more is sent over it.
    pub(super) fn forget(&mut self, node: NodeId, id: ConnectionId) {
        self.finishing.remove(&id);
        if let Some(connections) = self.connections.get_mut(&node) {
            connections.remove(&id);
            if connections.is_empty() {
                self.connections.remove(&node);
            }
        }
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = MessagesEvent;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(self.handler(id, peer, remote))
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        _role: Endpoint,
        _port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(self.handler(id, peer, address))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        if let Some((node, id)) = identity::ended(&event) {
            self.forget(node, id);
        }
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, id: ConnectionId, event: FromHandler) {
        let Some(node) = identity::node_id(&peer) else {
            return;
        };
        match event {
            FromHandler::Message(bytes, place) => {
                self.counters.messages_received.add_one();
                let received = MessagesEvent::Received(node, bytes, place);
                self.events.push_back(ToSwarm::GenerateEvent(received));
            }
            FromHandler::Finished => {
                self.finishing.remove(&id);
                self.events
                    .push_back(ToSwarm::GenerateEvent(MessagesEvent::Finished));
            }
            FromHandler::Broken(error) => {
                if error.kind() == std::io::ErrorKind::InvalidData {
                    self.counters.messages_oversize.add_one();
                }
                tracing::debug!(%node, %error, "control connection given up");
                self.forget(node, id);
                let dead = MessagesEvent::Dead(node, id);
                self.events.push_back(ToSwarm::GenerateEvent(dead));
                self.events.push_back(ToSwarm::CloseConnection {
                    peer_id: peer,
                    connection: CloseConnection::One(id),
                });
            }
        }
    }

    fn poll(
        &mut self,
        _cx: &mut Context<'_>,
    ) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        // Woken by the swarm, which polls behaviours after every event of a connection.
        self.events.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}
