//! Answers peer requests outside the engine: logs, resource usage, events, and connect-back requests from nodes that
//! cannot reach this node's replicas.

mod answers;
mod shares;
mod streams;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_base::handle::EngineHandle;
use dunlin_base::streams::IncomingStream;
use dunlin_gossip::net::Control;
use dunlin_state::model::NodeId;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use self::answers::answer_peer;
use self::shares::{Pool, Wanted};
use crate::Subjects;

/// Limits on concurrent requests; each reads a file or queries the container engine. A peer's share of the queue is the
/// capacity of one connection, which it needs when a client reads the logs of many of this node's replicas.
const QUESTIONS: Pool = Pool {
    at_once: 32,
    waiting: 256,
};
/// Maximum requests from peers that await handling.
pub const QUEUE: usize = 64;

/// Asks a node to connect back to the sender.
const CALL_ME: &[u8] = b"\"call_me\"";

/// Timeout for asking a node to connect.
const ASKING: Duration = Duration::from_secs(2);

/// Asks nodes that cannot be reached to connect to this one, until `stop`.
pub async fn ask_for_calls(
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

/// Serves other nodes until `stop` is cancelled. Requests still in progress are then refused.
pub async fn serve(
    subjects: Arc<Subjects>,
    mut requests: mpsc::Receiver<PeerRequest>,
    incoming: mpsc::Receiver<IncomingStream>,
    stop: CancellationToken,
) {
    let answer = |PeerRequest { from, bytes, reply }| {
        let subjects = Arc::clone(&subjects);
        async move {
            if bytes == CALL_ME {
                // The peer waits for the connection, not for this reply.
                let _gone = reply.send(Bytes::from_static(b"null"));
                return subjects.monitor.traffic.node_link.call(from).await;
            }
            // The peer may have given up, and then the answer is not needed.
            let _gone = reply.send(answer_peer(&subjects, from, &bytes).await);
        }
    };
    let questions = async {
        let mut answers = QUESTIONS.serve(&mut requests, answer, &stop).await;
        answers.shutdown().await;
    };
    tokio::join!(questions, streams::serve(incoming, &subjects, &stop));
}

impl Wanted for PeerRequest {
    fn by(&self) -> Option<NodeId> {
        Some(self.from)
    }
}

/// A request from another node that is answered outside the engine.
#[derive(Debug)]
pub struct PeerRequest {
    pub from: NodeId,
    pub bytes: Bytes,
    pub reply: oneshot::Sender<Bytes>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::shares::tests::flood;

    #[tokio::test]
    async fn one_peer_asks_without_an_end_and_others_are_answered() {
        assert_eq!(flood(QUESTIONS).await, (8, 64));
    }
}
