//! Answers peer requests outside the engine: logs, resource usage, events, and connect-back requests from nodes that
//! cannot reach this node's replicas.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_gossip::net::Control;
use dunlin_lb::proxy::node_link::NodeLink;
use dunlin_state::model::NodeId;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::driver::PeerRequest;
use super::handle::EngineHandle;
use super::shares::{Pool, Wanted};
use crate::api::{EventLog, GateAuthority, answer_peer};
use dunlin_runtime::RuntimesHandle;

/// Limits on concurrent requests; each reads a file or queries the container engine. A peer's share of the queue is the
/// capacity of one connection, which it needs when a client reads the logs of many of this node's replicas.
const QUESTIONS: Pool = Pool {
    at_once: 32,
    waiting: 256,
};
/// Maximum requests from peers that await handling.
pub(super) const QUEUE: usize = 64;

/// Asks a node to connect back to the sender. Older releases reject it as unknown.
const CALL_ME: &[u8] = b"\"call_me\"";

/// Timeout for asking a node to connect.
const ASKING: Duration = Duration::from_secs(2);

/// Asks nodes that cannot be reached to connect to this one, until `stop`.
pub(super) async fn ask_for_calls(
    engine: &EngineHandle,
    control: &Control,
    mut unreached: mpsc::Receiver<NodeId>,
    stop: CancellationToken,
) {
    loop {
        let node = tokio::select! {
            () = stop.cancelled() => return,
            Some(node) = unreached.recv() => node,
            else => return,
        };
        let find = move |engine: &dunlin_core::engine::Engine| {
            let members = engine.members();
            let member = members.iter().find(|member| member.id.node == node);
            member.map(|member| member.id.address)
        };
        let Ok(Some(address)) = engine.ask(find).await else {
            continue;
        };
        let asked = control.rpc(node, address, Bytes::from_static(CALL_ME), ASKING);
        if let Err(error) = asked.await {
            tracing::debug!(%node, %error, "a node that is not reached cannot be asked to call");
        }
    }
}

/// Answers requests from other nodes.
pub(crate) struct PeerServer {
    pub(super) requests: mpsc::Receiver<PeerRequest>,
    pub(super) runtimes: RuntimesHandle,
    pub(super) engine: EngineHandle,
    pub(super) events: EventLog,
    pub(super) authority: Arc<GateAuthority>,
    pub(super) node: NodeId,
    pub(super) node_link: Arc<NodeLink>,
}

impl PeerServer {
    /// Serves requests until `stop` is cancelled. Requests still in progress are then refused.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let answer = |PeerRequest { from, bytes, reply }| {
            let (runtimes, engine) = (self.runtimes.clone(), self.engine.clone());
            let (events, node_link) = (self.events.clone(), Arc::clone(&self.node_link));
            let people = Arc::clone(&self.authority);
            async move {
                if bytes == CALL_ME {
                    // The peer waits for the connection, not for this reply.
                    let _gone = reply.send(Bytes::from_static(b"null"));
                    return node_link.call(from).await;
                }
                // The peer may have given up, and then the answer is not needed.
                let answer = answer_peer(&runtimes, &engine, (&events, &*people), &bytes).await;
                let _gone = reply.send(answer);
            }
        };
        let answers = QUESTIONS.serve(&mut self.requests, answer, &stop);
        let mut answers = answers.await;
        tracing::debug!(node = %self.node, "no more answers to peers");
        answers.shutdown().await;
    }
}

impl Wanted for PeerRequest {
    fn by(&self) -> Option<NodeId> {
        Some(self.from)
    }
}

#[cfg(test)]
mod tests {
    use super::super::shares::tests::flood;
    use super::*;

    #[tokio::test]
    async fn one_peer_asks_without_an_end_and_others_are_answered() {
        assert_eq!(flood(QUESTIONS).await, (8, 64));
    }
}
