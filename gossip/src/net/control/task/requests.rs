//! Outgoing and incoming requests and probes.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;

use bytes::Bytes;
use dunlin_state::model::NodeId;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use libp2p::PeerId;
use libp2p::request_response::{
    Event as RpcEvent, InboundRequestId, Message as RpcMessage, OutboundFailure, OutboundRequestId,
    ResponseChannel,
};
use libp2p::swarm::ConnectionId;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::super::peers::Waiting;
use super::super::rpc::{MAX_RESPONSE, MAX_RPC_TIME};
use super::super::{ControlEvent, RpcError, identity, streams};
use super::ControlTask;

/// Limit of requests from other nodes that wait for this node's answer.
const MAX_UNANSWERED: usize = 256;

/// Requests of this node that wait for an answer, over all peers.
const MAX_ASKED: usize = 1_024;

#[derive(Debug)]
pub(in crate::net::control) enum Request {
    Rpc {
        bytes: Bytes,
        reply: oneshot::Sender<Result<Bytes, RpcError>>,
    },
    Probe {
        reply: oneshot::Sender<bool>,
        /// Where the probe may be retried on a new connection. A restarted peer resets the old connection but is alive.
        retry: Option<SocketAddr>,
    },
    Stream(streams::Reply),
}

impl Request {
    pub(in crate::net::control) fn len(&self) -> usize {
        match self {
            Self::Rpc { bytes, .. } => bytes.len(),
            Self::Probe { .. } | Self::Stream(_) => 0,
        }
    }

    pub(super) fn fail(self, error: RpcError) {
        // The caller may have stopped waiting.
        match self {
            Self::Rpc { reply, .. } => drop(reply.send(Err(error))),
            Self::Probe { reply, .. } => drop(reply.send(false)),
            Self::Stream(reply) => drop(reply.send(Err(error))),
        }
    }
}

/// `None` refuses the request.
pub(super) type Answer = (ResponseChannel<Bytes>, Option<Bytes>);

#[derive(Default)]
pub(super) struct Requests {
    rpcs: HashMap<OutboundRequestId, (NodeId, oneshot::Sender<Result<Bytes, RpcError>>)>,
    /// The requests of other nodes whose answer has not been sent.
    incoming: HashMap<InboundRequestId, ConnectionId>,
    probes: HashMap<OutboundRequestId, Request>,
    pub(super) answers: FuturesUnordered<BoxFuture<'static, Answer>>,
}

impl ControlTask {
    /// The connections that may carry a stream or a request. libp2p does not tell which one it has chosen for a request.
    pub(super) fn busy(&self) -> BTreeSet<ConnectionId> {
        let mut busy = self.swarm.behaviour().streams.busy();
        busy.extend(self.requests.incoming.values());
        for (node, _) in self.requests.rpcs.values() {
            busy.extend(self.peers.connections(*node));
        }
        busy
    }

    pub(super) fn ask(&mut self, node: NodeId, request: Request) {
        let asked = self.requests.rpcs.len() + self.requests.probes.len();
        if asked >= MAX_ASKED {
            request.fail(RpcError::Unavailable);
            return;
        }
        let peer = identity::peer_id(&node);
        let behaviour = self.swarm.behaviour_mut();
        match request {
            Request::Rpc { bytes, reply } => {
                let id = behaviour.rpc.send_request(&peer, bytes);
                self.requests.rpcs.insert(id, (node, reply));
            }
            probe @ Request::Probe { .. } => {
                let id = behaviour.probe.send_request(&peer, Bytes::new());
                self.requests.probes.insert(id, probe);
            }
            Request::Stream(reply) => match self.peers.preferred(node) {
                Some(id) => behaviour.streams.open(&node, id, reply),
                None => Request::Stream(reply).fail(RpcError::Disconnected),
            },
        }
    }

    pub(super) fn on_rpc_event(&mut self, event: RpcEvent<Bytes, Bytes>) {
        match event {
            RpcEvent::Message {
                peer,
                message:
                    RpcMessage::Request {
                        request_id,
                        request,
                        channel,
                    },
                connection_id,
            } => {
                self.requests.incoming.insert(request_id, connection_id);
                self.on_request(&peer, request, channel);
            }
            RpcEvent::Message {
                message:
                    RpcMessage::Response {
                        request_id,
                        response,
                    },
                ..
            } => self.finish_rpc(request_id, Ok(response)),
            RpcEvent::OutboundFailure {
                request_id, error, ..
            } => self.finish_rpc(request_id, Err(rpc_error(error))),
            RpcEvent::InboundFailure {
                peer,
                request_id,
                error,
                ..
            } => {
                self.requests.incoming.remove(&request_id);
                tracing::debug!(%peer, %error, "a request was not answered");
            }
            RpcEvent::ResponseSent { request_id, .. } => {
                self.requests.incoming.remove(&request_id);
            }
        }
    }

    fn finish_rpc(&mut self, id: OutboundRequestId, answer: Result<Bytes, RpcError>) {
        if let Some((_, reply)) = self.requests.rpcs.remove(&id) {
            // The caller may have stopped waiting.
            let _ = reply.send(answer);
        }
    }

    fn on_request(&mut self, peer: &PeerId, bytes: Bytes, channel: ResponseChannel<Bytes>) {
        let Some(from) = identity::node_id(peer) else {
            return;
        };
        self.peers.used(&from, Instant::now());
        if self.requests.answers.len() >= MAX_UNANSWERED {
            // Dropping the channel notifies the peer.
            self.counters.requests_refused.add_one();
            return;
        }
        let (reply, answer) = oneshot::channel();
        self.outbox
            .push_back(ControlEvent::RpcRequest { from, bytes, reply });
        self.requests.answers.push(Box::pin(async move {
            let answer = timeout(MAX_RPC_TIME, answer).await;
            (channel, answer.ok().and_then(Result::ok))
        }));
    }

    pub(super) fn on_answer(&mut self, (channel, answer): Answer) {
        match answer {
            Some(bytes) if bytes.len() <= MAX_RESPONSE => {
                // Fails if the requester is gone.
                let _ = self.swarm.behaviour_mut().rpc.send_response(channel, bytes);
            }
            Some(bytes) => {
                let len = bytes.len();
                tracing::warn!(len, max = MAX_RESPONSE, "an answer is too large to be sent");
            }
            None => {}
        }
    }

    pub(super) fn on_probe_event(&mut self, event: RpcEvent<Bytes, Bytes>) {
        match event {
            RpcEvent::Message {
                message: RpcMessage::Request { channel, .. },
                ..
            } => {
                // Fails if the requester is gone.
                let probe = &mut self.swarm.behaviour_mut().probe;
                let _ = probe.send_response(channel, Bytes::new());
            }
            RpcEvent::Message {
                peer,
                message: RpcMessage::Response { request_id, .. },
                connection_id,
            } => {
                if let Some(node) = identity::node_id(&peer) {
                    self.peers.answered(node, connection_id, Instant::now());
                }
                self.finish_probe(&peer, request_id, true);
            }
            RpcEvent::OutboundFailure {
                peer, request_id, ..
            } => self.finish_probe(&peer, request_id, false),
            RpcEvent::InboundFailure { .. } | RpcEvent::ResponseSent { .. } => {}
        }
    }

    fn finish_probe(&mut self, peer: &PeerId, id: OutboundRequestId, alive: bool) {
        let Some(Request::Probe { reply, retry }) = self.requests.probes.remove(&id) else {
            return;
        };
        let Some(node) = identity::node_id(peer) else {
            return;
        };
        let Some(address) = retry.filter(|_| !alive && !reply.is_closed()) else {
            // The caller may have stopped waiting.
            let _ = reply.send(alive);
            return;
        };
        let again = Request::Probe { reply, retry: None };
        self.submit(node, address, Waiting::Request(again));
    }
}

fn rpc_error(failure: OutboundFailure) -> RpcError {
    match failure {
        OutboundFailure::DialFailure => {
            RpcError::Unreachable("the connection has just gone".into())
        }
        OutboundFailure::Timeout => RpcError::TimedOut,
        OutboundFailure::ConnectionClosed => RpcError::Disconnected,
        OutboundFailure::UnsupportedProtocols => {
            RpcError::Refused("it does not speak /dunlin/rpc/1".to_owned())
        }
        OutboundFailure::Io(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
            RpcError::Refused("it is overloaded or does not know this kind of request".to_owned())
        }
        OutboundFailure::Io(error) => RpcError::Refused(error.to_string()),
    }
}
