//! Recovers this node's previous report from its peers, after its state file was damaged or it left the cluster.
//!
//! The volume data is still on its disk, and peers remember its last report. Its next register would overwrite that
//! report on every node. So it publishes nothing until its peers have had time to send what they know. A node that
//! reaches no peer works with the data on its disk, and asks the first peer that it meets.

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
    /// The deadline for answers; `None` while there is no peer.
    until: Option<u64>,
    previous: Option<Arc<Register>>,
}

impl Recall {
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        self.until
    }
}

/// Persists whether peers still have to be asked.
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

    /// Handles a peer's copy of a previous register of this node.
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

    /// Handles a previous register from a peer's disk. Only this node's signature shows that it is genuine.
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

    /// Ends the recall at its deadline, and builds this node's report from the data on disk and the peers' answers.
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
