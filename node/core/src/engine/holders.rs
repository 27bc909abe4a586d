//! What other nodes have said of their volumes, kept for when they cannot say it again.
//!
//! Registers live in memory, and a node's is forgotten a day after the node. But where the data of a
//! volume is has to be known for as long as the data is there, also after all nodes lost power and
//! the one with the data does not come back. So every node keeps the last register that reported
//! volumes, as its author signed it, on disk; and sends it to each peer that connects, as far as the
//! author's present register is not known, so that nodes which join later know it too.
//!
//! Any member can sign such registers for nodes that it invents. So there is room for some only
//! (`kept.rs`), they are sent to peers slowly (`queue.rs`), and what has no room is forgotten
//! with the present register.

mod kept;
mod pace;
mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use dunlin_gossip::replication::PersistId;
use dunlin_state::model::{NodeId, Version};
use dunlin_state::observed::{Envelope, Register};

use super::{Engine, note};
use crate::io::{Effect, Write};
use crate::wire::PeerMessage;
use kept::{Kept, Needs};
use pace::Pace;
use queue::SendQueue;

#[cfg(test)]
pub(super) use kept::{MAX_HOLDER_BYTES, MAX_HOLDERS};
#[cfg(test)]
pub(super) use pace::BYTES_PER_SECOND;

/// Milliseconds before registers are written again that the disk has refused.
const WRITE_AGAIN_MS: u64 = 5_000;

/// Registers of nodes that have data of volumes.
#[derive(Default)]
pub(super) struct Holders {
    pub(super) kept: Kept,
    queue: SendQueue,
    unwritten: BTreeSet<NodeId>,
    /// The versions on their way to the disk.
    writing: BTreeMap<PersistId, Vec<(NodeId, Version)>>,
    due: Option<u64>,
    writes: Pace,
}

enum Insertion {
    /// It reports the same volumes as before.
    Known,
    NoRoom,
    /// It is kept, or has ended what was kept of its node. These had to go for it.
    Changed(Vec<NodeId>),
}

impl Holders {
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let times = [self.due, self.queue.poll_timeout()];
        times.into_iter().flatten().min()
    }

    pub(super) fn connected(&mut self, peer: NodeId) {
        self.queue.connected(peer);
    }

    pub(super) fn disconnected(&mut self, peer: NodeId) {
        self.queue.disconnected(peer);
    }

    pub(super) fn services_changed(&mut self) {
        self.kept.services_changed();
    }

    fn take(&mut self, register: &Arc<Register>, needs: Needs<'_>, now: u64) -> Insertion {
        let node = register.node();
        let volumes = &register.view().report.volumes;
        // Of two words with one number the first counts, or they would go round for ever.
        let is_known = self.kept.get(node).map_or(volumes.is_empty(), |known| {
            known.version() >= register.version() || known.view().report.volumes == *volumes
        });
        if is_known {
            return Insertion::Known;
        }
        if volumes.is_empty() {
            self.kept.remove(node);
            self.changed(node, now);
            return Insertion::Changed(Vec::new());
        }
        let Some(gone) = self.kept.put(register, needs) else {
            return Insertion::NoRoom;
        };
        for other in &gone {
            self.changed(*other, now);
        }
        self.changed(node, now);
        Insertion::Changed(gone)
    }

    /// What is kept of a node is another register than before, or none.
    fn changed(&mut self, node: NodeId, now: u64) {
        match self.kept.get(node) {
            Some(_) => self.queue.add(node),
            None => self.queue.remove(node),
        }
        self.unwritten.insert(node);
        self.due.get_or_insert(self.writes.until().max(now));
    }

    /// The disk has taken a request, or not. Returns the registers that it has, and in which no volume has changed since;
    /// the others are written again.
    pub(super) fn written(&mut self, id: PersistId, written: bool, now: u64) -> Vec<Arc<Register>> {
        let mut saved = Vec::new();
        for (node, version) in self.writing.remove(&id).into_iter().flatten() {
            let kept = self.kept.get(node).cloned();
            let Some(kept) = kept.filter(|kept| kept.version() == version) else {
                continue;
            };
            if written {
                saved.push(kept);
            } else {
                self.unwritten.insert(node);
                self.due.get_or_insert(now.saturating_add(WRITE_AGAIN_MS));
            }
        }
        saved
    }

    /// What is to be written, when it is time: all of it, and the more it is, the later the next.
    fn take_due(&mut self, now: u64) -> Vec<Write> {
        if self.due.is_none_or(|due| due > now) {
            return Vec::new();
        }
        self.due = None;
        let unwritten = std::mem::take(&mut self.unwritten);
        let writes = unwritten.into_iter().map(|node| {
            let known = self.kept.get(node);
            let bytes = known.map_or_else(Bytes::new, |register| register.encode(None));
            self.writes.spend(bytes.len(), now);
            Write::Holder(node, bytes)
        });
        writes.collect()
    }

    /// The next register to send now, of the nodes that are `absent`, and to which peer.
    fn next_to_send(
        &mut self,
        absent: impl Fn(NodeId) -> bool,
        now: u64,
    ) -> Option<(NodeId, Bytes)> {
        let (to, node) = self.queue.next(absent, now)?;
        let bytes = self.kept.get(node)?.encode(None);
        self.queue.sent(bytes.len(), now);
        Some((to, bytes))
    }
}

impl Engine {
    pub(super) fn recover_holders(&mut self, kept: Vec<Bytes>, out: &mut Vec<Effect>) {
        for bytes in kept {
            let Some(register) = self.open_holder(&bytes) else {
                let me = self.config.member.node;
                let text = "the saved volume report of another node is damaged; it is replaced \
                            when that node answers";
                out.push(note(me, true, text.to_owned()));
                continue;
            };
            if self.take_holder(&register, out) {
                let requests = self.controller.learn_volumes(register.view(), self.now);
                self.carry_out(requests, out);
                self.controller.note_saved(register.view());
                self.holders.unwritten.remove(&register.node());
            } else {
                // Written when there was more room.
                self.holders.changed(register.node(), self.now.mono);
            }
        }
        self.controller.set_recovered();
    }

    fn open_holder(&self, bytes: &[u8]) -> Option<Arc<Register>> {
        let envelope = Envelope::decode(bytes).ok()?;
        let register = Register::open(envelope, None, &*self.seal).ok()?;
        (register.node() != self.config.member.node).then(|| Arc::new(register))
    }

    pub(super) fn note_holders(&mut self, nodes: &[NodeId], out: &mut Vec<Effect>) {
        let me = self.config.member.node;
        let table = self.replication.observed();
        let others = nodes.iter().filter(|node| **node != me);
        let registers = others.filter_map(|node| table.sealed(*node).cloned());
        for register in registers.collect::<Vec<_>>() {
            self.take_holder(&register, out);
        }
        self.send_holders(out);
    }

    /// Keeps what a node says of its volumes, if it is news and there is room.
    fn take_holder(&mut self, register: &Arc<Register>, out: &mut Vec<Effect>) -> bool {
        let desired = self.replication.desired();
        let needs = Needs {
            desired: &desired,
            removed: &self.removed,
        };
        match self.holders.take(register, needs, self.now.mono) {
            Insertion::Known => false,
            Insertion::NoRoom => {
                let node = register.node();
                let text = format!(
                    "the volume report of node {} is not kept, as there is no room. A member may \
                     be reporting nodes that do not exist.",
                    node.short()
                );
                self.complain(node, text, out);
                false
            }
            Insertion::Changed(gone) => {
                for node in gone {
                    self.forget_volumes(node, out);
                }
                true
            }
        }
    }

    /// Forgets what a node has said of its volumes, unless its register is here or kept.
    pub(super) fn forget_volumes(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        let is_here = self.replication.observed().version(node).is_some();
        if !is_here && self.holders.kept.get(node).is_none() {
            let requests = self.controller.forget_volumes(node, self.now);
            self.carry_out(requests, out);
        }
    }

    pub(super) fn write_holders(&mut self, out: &mut Vec<Effect>) {
        let writes = self.holders.take_due(self.now.mono);
        if writes.is_empty() {
            return;
        }
        let nodes = writes.iter().filter_map(|write| match write {
            Write::Holder(node, _) => Some((*node, self.holders.kept.get(*node)?.version())),
            _ => None,
        });
        let versions = nodes.collect();
        let id = self.persist(writes, out);
        self.holders.writing.insert(id, versions);
    }

    /// The disk has taken note of what others said of their volumes, or has not.
    pub(super) fn holders_written(&mut self, id: PersistId, written: bool) {
        for register in self.holders.written(id, written, self.now.mono) {
            self.controller.note_saved(register.view());
        }
    }

    /// Reports volumes on nodes that cannot report them themselves to peers, as much as may be sent
    /// now.
    pub(super) fn send_holders(&mut self, out: &mut Vec<Effect>) {
        let now = self.now.mono;
        loop {
            let table = self.replication.observed();
            let absent = |node| table.version(node).is_none();
            let Some((to, bytes)) = self.holders.next_to_send(absent, now) else {
                return;
            };
            self.send(to, PeerMessage::Holder(bytes), out);
        }
    }

    /// A peer reports a node's volumes. What is news goes on to the others, once.
    pub(super) fn hear_of_holder(&mut self, from: NodeId, bytes: &Bytes, out: &mut Vec<Effect>) {
        let head = Envelope::peek(bytes).ok().map(|(header, _)| header);
        if head.is_some_and(|head| head.node == self.config.member.node) {
            return self.hear_of_myself(bytes);
        }
        if let Some(head) = head
            && self.knows_better(from, head.node, head.version)
        {
            return;
        }
        let Some(register) = self.open_holder(bytes) else {
            let text = format!("{} reports volumes that no node has signed", from.short());
            self.complain(from, text, out);
            return;
        };
        let node = register.node();
        let is_new = self.take_holder(&register, out);
        let volumes = &register.view().report.volumes;
        let kept = self.holders.kept.get(node);
        if kept.is_some_and(|kept| kept.view().report.volumes == *volumes) {
            self.holders.queue.heard_from(from, node);
        }
        if !is_new {
            return;
        }
        if volumes.is_empty() {
            self.forget_volumes(node, out);
        } else {
            let requests = self.controller.learn_volumes(register.view(), self.now);
            self.carry_out(requests, out);
        }
        self.send_holders(out);
    }

    /// Whether that version of a node's register has nothing new, which is cheaper to find out
    /// than whether the node has signed it.
    fn knows_better(&mut self, from: NodeId, node: NodeId, version: Version) -> bool {
        let kept = self.holders.kept.get(node).map(|kept| kept.version());
        if kept == Some(version) {
            self.holders.queue.heard_from(from, node);
        }
        let is_here = self.replication.observed().version(node).is_some();
        is_here || kept.is_some_and(|kept| kept >= version)
    }
}
