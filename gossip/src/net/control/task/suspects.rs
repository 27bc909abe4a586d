//! Checks an older connection that carries an operation, after its peer has opened another one.
//!
//! Closing a live connection would fail an operation that takes effect. Keeping a dead one would make the operation wait
//! for the idle timeout.

use dunlin_state::model::NodeId;
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::super::ControlEvent;
use super::super::rpc::PROBE_TIME;
use super::super::transport::MAX_PER_PEER;
use super::{ControlTask, Request};

pub(super) struct Checked {
    node: NodeId,
    since: Instant,
    /// Whether any connection has answered. Otherwise the peer may only be busy.
    is_answered: bool,
}

impl ControlTask {
    pub(super) fn check_suspects(&mut self, node: NodeId) {
        let since = Instant::now();
        // Requests use a peer's connections in turn.
        let answers = join_all((0..MAX_PER_PEER).map(|_| {
            let (reply, answer) = oneshot::channel();
            self.ask(node, Request::Probe { reply, retry: None });
            timeout(PROBE_TIME, answer)
        }));
        self.checks.push(Box::pin(async move {
            let is_answered = answers.await.contains(&Ok(Ok(true)));
            Checked {
                node,
                since,
                is_answered,
            }
        }));
    }

    pub(super) fn on_checked(&mut self, checked: &Checked) {
        let node = checked.node;
        for id in self.peers.silent(node, checked.since) {
            if checked.is_answered && self.peers.is_suspect(node, id) {
                tracing::debug!(%node, "its older connection is dead: only the new one answers");
                self.abandon(node, id);
                if self.peers.disconnected(node, id) {
                    self.outbox.push_back(ControlEvent::Disconnected(node));
                }
            }
        }
    }
}
