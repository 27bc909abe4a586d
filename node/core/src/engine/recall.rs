//! What this node reported before it forgot that: its state file was damaged, or it had left the
//! cluster.
//!
//! The data of its volumes is still on its disk, and others remember what it said of them. Its next
//! register would take the place of that in every memory. So it tells its peers nothing before they
//! have had the time to say what they know. A node that reaches no peer
//! works with what is on its disk, and asks the first peer that it meets.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_gossip::replication::{self, PersistId};
use dunlin_state::model::NodeId;
use dunlin_state::observed::{Envelope, Register};

use super::{Engine, OWN_PERSIST};
use crate::io::{Effect, Write};

/// Milliseconds that peers have to answer, from the first connection: their tables are compared in two
/// exchanges.
const ANSWER_MS: u64 = 2_000;

/// Milliseconds between the first answer and the end: another peer may remember a newer register.
const MORE_MS: u64 = 300;

#[derive(Default)]
pub(super) struct Recall {
    peers: BTreeSet<NodeId>,
    /// When no further answer is waited for; `None` while there is no peer.
    until: Option<u64>,
    previous: Option<Arc<Register>>,
}

impl Recall {
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        self.until
    }
}

/// Remembers across a restart whether others have yet to be asked.
pub(super) fn note(forgot: bool) -> Effect {
    Effect::Persist {
        id: PersistId(OWN_PERSIST),
        writes: vec![Write::Forgot(forgot)],
    }
}

impl Engine {
    pub(super) fn recall_from(&mut self, peer: NodeId) {
        let until = self.now.mono.saturating_add(ANSWER_MS);
        if let Some(recall) = &mut self.recall {
            recall.peers.insert(peer);
            recall.until.get_or_insert(until);
            self.controller.set_recalling(true);
        }
    }

    pub(super) fn recall_without(&mut self, peer: NodeId) {
        if let Some(recall) = &mut self.recall
            && recall.peers.remove(&peer)
            && recall.peers.is_empty()
        {
            recall.until = None;
            self.controller.set_recalling(false);
        }
    }

    /// A peer knows a former register of this node.
    pub(super) fn on_previous_register(&mut self, register: Arc<Register>) {
        let soon = self.now.mono.saturating_add(MORE_MS);
        let Some(recall) = &mut self.recall else {
            return;
        };
        let known = recall.previous.as_ref().map(|known| known.version());
        if known < Some(register.version()) {
            recall.previous = Some(register);
        }
        recall.until = recall.until.map(|until| until.min(soon));
    }

    /// The same from the disk of a peer, where only this node's seal shows that it is genuine.
    pub(super) fn hear_of_myself(&mut self, bytes: &Bytes) {
        if self.recall.is_none() {
            return;
        }
        let envelope = Envelope::decode(bytes).ok();
        let register = envelope.and_then(|e| Register::open(e, None, &*self.seal).ok());
        let boot = self.config.member.boot;
        if let Some(register) = register.filter(|r| r.version().boot < boot) {
            self.on_previous_register(Arc::new(register));
        }
    }

    /// Ends the wait when it is time: what was found on disk and what others remember become this
    /// node's report.
    pub(super) fn end_recall(&mut self, out: &mut Vec<Effect>) {
        let due = |recall: &mut Recall| recall.until.is_some_and(|at| at <= self.now.mono);
        let Some(recall) = self.recall.take_if(due) else {
            return;
        };
        let previous = recall.previous.as_ref().map(|register| register.view());
        let requests = self
            .controller
            .recall(previous.map(|view| &view.report), self.now);
        self.carry_out(requests, out);
        self.replication_input(replication::Input::Release, out);
        out.push(note(false));
    }
}
