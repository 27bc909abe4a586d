//! Keeps other nodes' volume reports for when those nodes are unreachable.
//!
//! Registers live in memory, and a node's register is dropped a day after the node is gone. But the location of a
//! volume's data must be known for as long as the data exists, even if all nodes lose power and the one with the data
//! does not come back. So every node stores on disk the last signed register in which each node reported volumes. If
//! that node's current register is not known, the stored one is sent to each peer that connects, so that nodes that
//! join later get it too.
//!
//! Any member can sign such registers for invented nodes. So their number is limited (`kept.rs`), sending them is
//! rate-limited (`queue.rs`), and a report that does not fit is forgotten together with the current register.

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

/// Milliseconds before a failed write of registers is retried.
const WRITE_AGAIN_MS: u64 = 5_000;

/// Registers of nodes that have data of volumes.
#[derive(Default)]
pub(super) struct Holders {
    pub(super) kept: Kept,
    queue: SendQueue,
    unwritten: BTreeSet<NodeId>,
    /// The versions that are being written to disk.
    writing: BTreeMap<PersistId, Vec<(NodeId, Version)>>,
    due: Option<u64>,
    writes: Pace,
}

enum Insertion {
    /// The register reports the same volumes as before.
    Known,
    NoRoom,
    /// The register was stored, or it removed its node's entry. The listed nodes were evicted for it.
    Changed(Vec<NodeId>),
}

impl Holders {
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Register>> {
        self.kept.all()
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Arc<Register>> {
        self.kept.get(node)
    }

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
        let report = &register.view().report;
        // Of two registers with the same version the first wins; otherwise they would circulate forever.
        let is_known = self.kept.get(node).map_or(!report.has_data(), |known| {
            known.version() >= register.version() || known.view().report.has_same_data(report)
        });
        if is_known {
            return Insertion::Known;
        }
        if !report.has_data() {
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

    /// Records that a node's stored register was replaced or removed.
    fn changed(&mut self, node: NodeId, now: u64) {
        match self.kept.get(node) {
            Some(_) => self.queue.add(node),
            None => self.queue.remove(node),
        }
        self.unwritten.insert(node);
        self.due.get_or_insert(self.writes.until().max(now));
    }

    /// Handles the result of a write. Returns the registers that are now on disk and have had no volume change since;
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

    /// Takes all pending writes if they are due. The more bytes they have, the later the next batch is due.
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

    /// The next peer and the register to send it now. Only registers of `absent` nodes are sent.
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
                // It was saved when there was more space, and no longer fits.
                self.holders.changed(register.node(), self.now.mono);
            }
        }
        self.controller.set_recovered();
    }

    pub(super) fn open_holder(&self, bytes: &[u8]) -> Option<Arc<Register>> {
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

    /// Stores a node's volume report if it is new and fits.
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

    /// Forgets a node's volume report, unless its register is current or stored.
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

    /// Handles the success or failure of writing other nodes' volume reports.
    pub(super) fn holders_written(&mut self, id: PersistId, written: bool) {
        for register in self.holders.written(id, written, self.now.mono) {
            self.controller.note_saved(register.view());
        }
    }

    /// Sends peers the volume reports of absent nodes, as far as the rate limit allows.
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

    /// Handles another node's volume report from a peer. A new report is forwarded to the other peers once.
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
        let report = &register.view().report;
        let kept = self.holders.kept.get(node);
        if kept.is_some_and(|kept| kept.view().report.has_same_data(report)) {
            self.holders.queue.heard_from(from, node);
        }
        if !is_new {
            return;
        }
        if !report.has_data() {
            self.forget_volumes(node, out);
        } else {
            let requests = self.controller.learn_volumes(register.view(), self.now);
            self.carry_out(requests, out);
        }
        self.send_holders(out);
    }

    /// Whether that version of a node's register adds nothing. This check is cheaper than verifying the signature.
    fn knows_better(&mut self, from: NodeId, node: NodeId, version: Version) -> bool {
        let kept = self.holders.kept.get(node).map(|kept| kept.version());
        if kept == Some(version) {
            self.holders.queue.heard_from(from, node);
        }
        let is_here = self.replication.observed().version(node).is_some();
        is_here || kept.is_some_and(|kept| kept >= version)
    }
}
