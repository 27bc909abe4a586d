//! The control plane: libp2p connections between members, and the protocols on them.
//!
//! QUIC is dialed first and TCP (noise, yamux) a moment later, both on the port after the membership port;
//! a member that is not reachable there is dialed through the tunnel ([`tunnelled`]). Each
//! connection passes the [`gate`] before any protocol sees it. It then carries one-way [`messages`], [`rpc`] requests
//! and probes, and bidirectional [`streams`].
//!
//! One [`task`] owns the swarm. Other components hold a [`Control`] and read [`ControlEvent`]s. Connections are opened
//! on demand. Those requested with [`Control::connect`] are kept; the others close after a minute without traffic.

mod admission;
mod flow;
mod frames;
mod gate;
mod identity;
mod lan;
mod messages;
mod peers;
mod rpc;
mod streams;
mod task;
#[cfg(test)]
pub(super) mod testing;
mod transport;
mod tunnelled;
mod warnings;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_state::model::NodeId;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::counters::Counters;

pub use self::frames::reread as reread_frames;
pub use self::lan::{Lan, Visit};
pub use self::messages::{MAX_MESSAGE, Place};
#[cfg(test)]
pub(super) use self::peers::REPLACED;
pub use self::rpc::{MAX_REQUEST, MAX_RESPONSE, MAX_RPC_TIME, PROBE_TIME};
pub use self::streams::PeerStream;
pub(super) use self::task::ControlTask;
pub(super) use self::transport::Listen;

/// Commands waiting for the task. It never waits for a peer, so a full queue means an overloaded
/// host.
const COMMANDS: usize = 2_048;

/// The part of the command queue that messages may not use, reserved for commands that are not retried.
const RESERVED: usize = 256;

/// Capacity of the event queue to the node. When it is full, the swarm stops reading from its connections and flow
/// control slows the peers.
const EVENTS: usize = 1_024;

pub(super) fn node_of(seed: [u8; 32]) -> NodeId {
    let peer = libp2p::PeerId::from(identity::keypair(seed).public());
    identity::node_id(&peer).expect("the key was made as an ed25519 key")
}

#[derive(Debug)]
pub enum ControlEvent {
    /// The first connection with a member is up.
    Connected(NodeId),
    /// The last connection with a member has closed.
    Disconnected(NodeId),
    /// Dialing the node for [`Control::connect`] or for a message failed. This layer does not retry.
    Unreachable { node: NodeId, reason: String },
    /// A message from a connected member; never empty.
    Message {
        /// The authenticated sender.
        from: NodeId,
        /// At most [`MAX_MESSAGE`] bytes.
        bytes: Bytes,
        /// Drop this once the message is processed. Each sender has about 60 such permits.
        place: Place,
    },
    /// A member sent a request; dropping `reply` refuses it.
    RpcRequest {
        /// The node that sent the request, authenticated by its connection.
        from: NodeId,
        /// At most [`MAX_REQUEST`] bytes.
        bytes: Bytes,
        /// Takes at most [`MAX_RESPONSE`] bytes, within [`MAX_RPC_TIME`].
        reply: oneshot::Sender<Bytes>,
    },
    /// A member has opened a stream. Dropping it notifies that member.
    Stream {
        /// The node that opened the stream, authenticated by its connection.
        from: NodeId,
        stream: PeerStream,
    },
    /// mDNS found a libp2p node on the local network. The announcement is unauthenticated; only a connection proves
    /// membership.
    Discovered {
        node: NodeId,
        /// The address of its control plane: the port after the membership port.
        control: SocketAddr,
    },
}

/// Why the control plane did not start. Nothing is left bound.
#[derive(Debug, Error)]
pub enum StartError {
    #[error("the control plane needs the port after the membership port {0}: choose a lower one")]
    NoPort(u16),
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// As a multiaddr.
        address: String,
        source: io::Error,
    },
    #[error("cannot derive a noise key from the node key: {0}")]
    Noise(#[source] libp2p::noise::Error),
    #[error("cannot set up connections through the tunnel: {0}")]
    Tunnel(#[source] io::Error),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RpcError {
    /// The request never reached the peer.
    #[error("no connection: {0}")]
    Unreachable(String),
    /// The peer may or may not have acted on the request.
    #[error("the connection broke before the answer came")]
    Disconnected,
    /// The peer may or may not have acted on the request.
    #[error("no answer in time")]
    TimedOut,
    /// The peer is overloaded, or does not answer this kind of request.
    #[error("the node refused to answer: {0}")]
    Refused(String),
    /// Nothing was sent.
    #[error("a request of {0} bytes is over the limit of {MAX_REQUEST}")]
    TooLarge(usize),
    /// Nothing was sent: this node is overloaded or stopping.
    #[error("the control plane of this node takes no requests now")]
    Unavailable,
}

#[derive(Debug)]
enum Command {
    Send {
        node: NodeId,
        address: SocketAddr,
        bytes: Bytes,
    },
    Connect {
        node: NodeId,
        address: SocketAddr,
    },
    Disconnect(NodeId),
    Knock(SocketAddr),
    Renew,
    Expel(NodeId),
    CloseSilent(NodeId, tokio::time::Instant),
    Probe {
        node: NodeId,
        address: SocketAddr,
        reply: oneshot::Sender<bool>,
    },
    Rpc {
        node: NodeId,
        address: SocketAddr,
        bytes: Bytes,
        reply: oneshot::Sender<Result<Bytes, RpcError>>,
    },
    Open {
        node: NodeId,
        address: SocketAddr,
        reply: streams::Reply,
    },
}

/// A shared handle to the control plane. Every `address` is a node's *membership* address; the control plane listens on
/// the next port.
#[derive(Debug, Clone)]
pub struct Control {
    pub lan: Arc<Lan>,
    commands: mpsc::Sender<Command>,
    counters: Arc<Counters>,
}

impl Control {
    /// Sends a message, connecting first if needed. Never blocks or fails: a message is dropped and counted if it is
    /// empty or too large ([`MAX_MESSAGE`]), or if there is no connection or queue space.
    pub fn send(&self, node: NodeId, address: SocketAddr, bytes: Bytes) {
        if bytes.len() > MAX_MESSAGE {
            self.counters.messages_oversize.add_one();
        } else if bytes.is_empty() || self.commands.capacity() < RESERVED {
            self.counters.messages_dropped.add_one();
        } else {
            self.command(Command::Send {
                node,
                address,
                bytes,
            });
        }
    }

    /// Requests a persistent connection, and dials if there is none. An event reports a failure or loss; the caller
    /// must redial.
    pub fn connect(&self, node: NodeId, address: SocketAddr) {
        self.command(Command::Connect { node, address });
    }

    /// Cancels the request for a persistent connection. Connections that this node dialed close now; the peer closes
    /// those that it dialed.
    pub fn disconnect(&self, node: NodeId) {
        self.command(Command::Disconnect(node));
    }

    /// Dials a membership address without knowing the node there. Used by a node that holds a ticket or has lost
    /// contact with all members. The results are the usual connection events and the gate's events.
    pub fn knock(&self, address: SocketAddr) {
        self.command(Command::Knock(address));
    }

    /// Closes all connections after this host has lost their local address, since each would take seconds to time out.
    /// Callers get the disconnect events and reconnect.
    pub fn renew(&self) {
        self.command(Command::Renew);
    }

    /// Closes all connections with a node, including those that it dialed. The gate decides whether it may reconnect.
    pub fn expel(&self, node: NodeId) {
        self.command(Command::Expel(node));
    }

    /// Whether `node` answers within [`PROBE_TIME`], over an existing or a new connection.
    pub async fn probe(&self, node: NodeId, address: SocketAddr) -> bool {
        let (reply, answer) = oneshot::channel();
        self.command(Command::Probe {
            node,
            address,
            reply,
        });
        matches!(timeout(PROBE_TIME, answer).await, Ok(Ok(true)))
    }

    /// Closes those connections with a restarted node that still lead to its previous daemon. They would otherwise
    /// swallow messages until they time out.
    pub async fn drop_dead(&self, node: NodeId, address: SocketAddr) {
        let since = tokio::time::Instant::now();
        for _ in 0..2 {
            // Requests use a peer's connections in turn.
            let probes = (0..transport::MAX_PER_PEER).map(|_| self.probe(node, address));
            let answers = futures::future::join_all(probes).await;
            match (answers.contains(&false), answers.contains(&true)) {
                (false, _) => return,
                (true, true) => break,
                // The new daemon may only be busy.
                (true, false) => {}
            }
        }
        self.command(Command::CloseSilent(node, since));
    }

    /// Sends a request to `node` and waits for the answer, at most `deadline` (and [`MAX_RPC_TIME`]).
    pub async fn rpc(
        &self,
        node: NodeId,
        address: SocketAddr,
        bytes: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, RpcError> {
        if bytes.len() > MAX_REQUEST {
            return Err(RpcError::TooLarge(bytes.len()));
        }
        let (reply, answer) = oneshot::channel();
        self.command(Command::Rpc {
            node,
            address,
            bytes,
            reply,
        });
        match timeout(deadline.min(MAX_RPC_TIME), answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_dropped)) => Err(RpcError::Unavailable),
            Err(_elapsed) => Err(RpcError::TimedOut),
        }
    }

    /// Opens a stream to `node`, connecting first if need be; waits at most `deadline` (and
    /// [`MAX_RPC_TIME`]).
    pub async fn open_stream(
        &self,
        node: NodeId,
        address: SocketAddr,
        deadline: Duration,
    ) -> Result<PeerStream, RpcError> {
        let (reply, answer) = oneshot::channel();
        let open = Command::Open {
            node,
            address,
            reply,
        };
        if self.commands.try_send(open).is_err() {
            self.counters.commands_dropped.add_one();
            return Err(RpcError::Unavailable);
        }
        match timeout(deadline.min(MAX_RPC_TIME), answer).await {
            Ok(Ok(answer)) => answer,
            // A connection that ends drops the streams that it was opening.
            Ok(Err(_dropped)) => Err(RpcError::Disconnected),
            Err(_elapsed) => Err(RpcError::TimedOut),
        }
    }

    fn command(&self, command: Command) {
        if self.commands.try_send(command).is_err() {
            self.counters.commands_dropped.add_one();
        }
    }
}
