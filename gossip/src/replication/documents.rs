//! Push and anti-entropy of the document.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use dunlin_state::desired::{Applied, Document, DocumentId, SyncSession};
use dunlin_state::model::NodeId;

use super::differences::Comparison;
use super::limits::{self, MAX_BUNDLE_BYTES, MAX_CHANGES};
use super::peers::{Session, may_again};
use super::transfers::DOCUMENT_GAP_MS;
use super::{Effect, Message, Replication};

/// Milliseconds between two summaries to one peer outside the regular rounds.
const SUMMARY_GAP_MS: u64 = 200;

/// Number of gathering periods after which no more changes are expected to be in flight: about the number of hops
/// across a large cluster.
const BUSY_GATHERINGS: u64 = 4;

/// Milliseconds without a step after which a sync exchange counts as lost and is reopened.
const SYNC_STALL_MS: u64 = 1_500;

/// Received changes that wait to be applied together, in a large cluster.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    document: Option<DocumentId>,
    pushes: Vec<(NodeId, Vec<Bytes>)>,
    /// When they are applied, in mono milliseconds.
    pub(super) due_at: Option<u64>,
    /// Until this time more changes are expected, so a difference from a peer means nothing yet.
    busy_until: u64,
    /// Whether the previous batch already lacked earlier changes.
    waited: bool,
    /// The peer that has the missing changes.
    first: Option<NodeId>,
}

impl Replication {
    /// Applies pushed changes, or gathers them first in a large cluster.
    pub(super) fn take_changes(
        &mut self,
        from: NodeId,
        document: DocumentId,
        changes: Vec<Bytes>,
        mono: u64,
    ) {
        if !self.is_mine(from, document, mono) {
            return;
        }
        if changes.len() > MAX_CHANGES {
            self.note_misbehaviour(from, "a push has too many changes", mono);
            return;
        }
        let count = changes.len();
        let new: Vec<Bytes> = changes
            .into_iter()
            .filter(|change| !self.seen.contains(change))
            .collect();
        self.metrics.changes_repeated += (count - new.len()) as u64;
        if new.is_empty() {
            return;
        }
        let gather = self.gathering();
        let waiting: usize = self.inbox.pushes.iter().map(|(_, c)| c.len()).sum();
        if gather <= 1 || waiting + new.len() > MAX_CHANGES {
            self.apply(from, &new, mono);
            return;
        }
        // Applying many changes at once costs little more than applying one.
        self.inbox.document = Some(document);
        self.inbox.pushes.push((from, new));
        let due = mono.saturating_add(gather);
        let due_at = self.inbox.due_at.get_or_insert(due);
        *due_at = (*due_at).min(due);
        self.inbox.busy_until = mono.saturating_add(BUSY_GATHERINGS * gather);
    }

    /// Applies the gathered changes once they are due.
    pub(super) fn empty_inbox(&mut self, mono: u64) {
        if self.inbox.due_at.is_none_or(|due| mono < due) {
            return;
        }
        let inbox = std::mem::take(&mut self.inbox);
        self.inbox.busy_until = inbox.busy_until;
        if inbox.pushes.is_empty() {
            // No further push arrived that could have filled the gap.
            if let Some(peer) = inbox.first.filter(|_| self.document.waiting() > 0) {
                self.ask(peer, mono);
                self.look_again(peer, mono);
            }
            return;
        }
        if inbox.document != Some(self.document.id()) || self.disk.is_succeeding() {
            // Anti-entropy delivers any of these changes that are still missing.
            return;
        }
        let mut all = BTreeSet::new();
        let mut changes = Vec::new();
        for change in inbox.pushes.iter().flat_map(|(_, changes)| changes) {
            if !self.seen.contains(change) && all.insert(change) {
                changes.push(change.clone());
            }
        }
        match self.document.apply_changes(&changes) {
            Ok(applied) => {
                let known = self.document.waiting() == 0;
                let from = inbox.pushes.first().map_or(self.me, |(from, _)| *from);
                self.integrate(from, applied, mono);
                if known {
                    changes.iter().for_each(|change| self.seen.insert(change));
                } else if inbox.waited {
                    self.ask(from, mono);
                }
                // The missing changes most likely arrive with the next batch.
                self.inbox.waited = !known;
                if !known {
                    self.look_again(from, mono);
                }
            }
            // One peer sent invalid data, so each push is applied separately.
            Err(_) => {
                for (from, changes) in inbox.pushes {
                    self.apply(from, &changes, mono);
                }
            }
        }
    }

    /// Schedules a request for missing changes that `from` has. It is sent if no push delivers them by the time that
    /// `from` expects no more changes itself.
    fn look_again(&mut self, from: NodeId, mono: u64) {
        let calm = (BUSY_GATHERINGS + 2) * self.gathering().max(1);
        self.inbox.first = Some(from);
        self.inbox.due_at = Some(mono.saturating_add(calm));
    }

    fn apply(&mut self, from: NodeId, new: &[Bytes], mono: u64) {
        match self.document.apply_changes(new) {
            Ok(applied) => {
                self.integrate(from, applied, mono);
                if self.document.waiting() == 0 {
                    new.iter().for_each(|change| self.seen.insert(change));
                } else {
                    // Earlier changes are missing, and the sender has them.
                    self.ask(from, mono);
                }
            }
            Err(refused) => self.note_misbehaviour(from, &refused.to_string(), mono),
        }
    }

    pub(super) fn take_summary(
        &mut self,
        from: NodeId,
        document: DocumentId,
        heads: [u8; 32],
        reply: bool,
        mono: u64,
    ) {
        let is_same = document == self.document.id() && heads == self.document.fingerprint();
        if is_same {
            self.differences.compared(from, Comparison::Same, mono);
        } else if document != self.document.id() {
            self.differences
                .compared(from, Comparison::OtherDocument, mono);
        } else if mono >= self.inbox.busy_until {
            self.differences
                .compared(from, Comparison::OtherChanges, mono);
        }
        match self.document.id().cmp(&document) {
            Ordering::Greater => self.send_document(from, mono),
            Ordering::Less if reply && self.wants(document, mono) => {
                self.send_summary(from, false);
            }
            Ordering::Less => {}
            Ordering::Equal if is_same || mono < self.inbox.busy_until => {}
            Ordering::Equal if self.me < from => self.open_sync(from, mono),
            Ordering::Equal if reply => self.send_summary(from, false),
            Ordering::Equal => {}
        }
    }

    /// The node with the smaller id opens the exchange, so that there is only one at a time.
    fn open_sync(&mut self, with: NodeId, mono: u64) {
        let Some(peer) = self.peers.get_mut(&with) else {
            return;
        };
        let busy = |session: &Session| mono < session.active_at.saturating_add(SYNC_STALL_MS);
        if self.disk.is_succeeding() || peer.session.as_ref().is_some_and(busy) {
            return;
        }
        self.next_sync = self.next_sync.saturating_add(1);
        peer.session = Some(Session {
            round: self.next_sync,
            sync: SyncSession::new(),
            active_at: mono,
        });
        self.metrics.syncs_opened += 1;
        self.continue_sync(with, mono);
    }

    pub(super) fn take_sync(
        &mut self,
        from: NodeId,
        document: DocumentId,
        round: u64,
        step: &[u8],
        mono: u64,
    ) {
        if !self.is_mine(from, document, mono) {
            return;
        }
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let current = peer.session.as_ref().map(|session| session.round);
        if self.me > from && current.is_none_or(|current| current < round) {
            peer.session = Some(Session {
                round,
                sync: SyncSession::new(),
                active_at: mono,
            });
        }
        let session = peer.session.as_mut().filter(|s| s.round == round);
        let Some(session) = session else {
            return;
        };
        match self.document.receive_step(&mut session.sync, step) {
            Ok(applied) => {
                self.integrate(from, applied, mono);
                self.continue_sync(from, mono);
            }
            Err(refused) => {
                peer.session = None;
                self.note_misbehaviour(from, &refused.to_string(), mono);
            }
        }
    }

    fn continue_sync(&mut self, with: NodeId, mono: u64) {
        let session = self.peers.get_mut(&with).and_then(|p| p.session.as_mut());
        let Some(session) = session else {
            return;
        };
        session.active_at = mono;
        let round = session.round;
        if let Some(step) = self.document.generate_step(&mut session.sync) {
            let document = self.document.id();
            let step = Message::Sync {
                document,
                round,
                step,
            };
            self.send(with, step);
        }
    }

    /// Replaces this node's document; `carried` holds local changes to push to peers.
    pub(super) fn succeed(&mut self, document: Document, carried: &[Bytes]) {
        let before = self.document.snapshot();
        // Keys may have arrived while the copy was being written.
        let old = std::mem::replace(&mut self.document, document);
        self.document.open_variables(old.variable_keys());
        self.seen.clear();
        for peer in self.peers.values_mut() {
            peer.session = None;
        }
        self.disclose(carried);
        let peers: Vec<NodeId> = self.peers.keys().copied().collect();
        for peer in peers {
            self.send_summary(peer, true);
        }
        self.announce(before != self.document.snapshot());
    }

    /// Sends every peer local changes, which are on disk by now.
    pub(super) fn disclose(&mut self, changes: &[Bytes]) {
        changes.iter().for_each(|change| self.seen.insert(change));
        let peers = self.peers.keys().copied().collect();
        self.push_changes(peers, changes.to_vec());
    }

    pub(super) fn announce(&mut self, changed: bool) {
        if changed {
            self.effects.push(Effect::DesiredChanged);
        }
    }

    fn integrate(&mut self, from: NodeId, applied: Applied, mono: u64) {
        if let Some(refused) = applied.refused.first() {
            self.note_misbehaviour(from, &refused.to_string(), mono);
        }
        let new = applied.persist;
        self.announce(!applied.changes.is_empty());
        if new.is_empty() {
            return;
        }
        self.metrics.changes_taken += new.len() as u64;
        new.iter().for_each(|change| self.seen.insert(change));
        self.disk.save_later(&new);
        let bytes: usize = new.iter().map(limits::change_weight).sum();
        if bytes <= MAX_BUNDLE_BYTES {
            let targets = self.push_targets(Some(from));
            self.push_changes(targets, new);
            return;
        }
        // This many changes come from a healed partition, and reach several nodes at once.
        let others: Vec<NodeId> = self.peers.keys().copied().filter(|p| *p != from).collect();
        for peer in others {
            self.ask(peer, mono);
        }
    }

    fn push_changes(&mut self, targets: Vec<NodeId>, changes: Vec<Bytes>) {
        let document = self.document.id();
        let parts = limits::split(changes, limits::change_weight);
        for target in targets {
            for changes in parts.iter().cloned() {
                self.metrics.pushes_sent += 1;
                self.send(target, Message::Changes { document, changes });
            }
        }
    }

    /// Whether a message for `document` applies to the local document. If not, makes sure that the outdated side gets
    /// the greater document.
    fn is_mine(&mut self, from: NodeId, document: DocumentId, mono: u64) -> bool {
        match self.document.id().cmp(&document) {
            Ordering::Equal => return !self.disk.is_succeeding(),
            Ordering::Greater => self.send_document(from, mono),
            Ordering::Less if self.wants(document, mono) => self.ask(from, mono),
            Ordering::Less => {}
        }
        false
    }

    /// Whether to request a greater document, which is needless if it is already on its way. Several peers announce it
    /// at the same time, and each would send all of it.
    fn wants(&mut self, document: DocumentId, mono: u64) -> bool {
        let recent = |(asked, at): (DocumentId, u64)| {
            asked >= document && mono < at.saturating_add(DOCUMENT_GAP_MS)
        };
        if self.disk.awaits(document) || self.document_asked.is_some_and(recent) {
            return false;
        }
        self.document_asked = Some((document, mono));
        true
    }

    /// Sends a summary outside the regular rounds, because the two sides are known to differ.
    pub(super) fn ask(&mut self, peer: NodeId, mono: u64) {
        let Some(known) = self.peers.get_mut(&peer) else {
            return;
        };
        if may_again(&mut known.summary_at, SUMMARY_GAP_MS, mono) {
            // Compares only the document; registers are repaired separately.
            self.send(peer, self.summary(None, true));
        }
    }

    /// Sends a summary; one that asks for a `reply` compares the registers as well.
    pub(super) fn send_summary(&mut self, to: NodeId, reply: bool) {
        let table = reply.then(|| self.registers.summary());
        let summary = self.summary(table, reply);
        self.send(to, summary);
    }

    pub(super) fn summary(&self, table: Option<[u8; 16]>, reply: bool) -> Message {
        Message::Summary {
            document: self.document.id(),
            heads: self.document.fingerprint(),
            table,
            reply,
        }
    }
}
