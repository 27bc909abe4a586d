//! Push and anti-entropy of both state planes, as one deterministic state machine.
//!
//! *Push* is for speed: a new change or register goes to the connected peers at once. Each node to which it is new
//! forwards it, to all peers if they are few and to a random handful otherwise. *Anti-entropy* is for correctness:
//! every few seconds, and whenever a connection comes up, two peers compare summaries of a hundred bytes and exchange
//! only the differences. Any message may be lost, duplicated or reordered.
//!
//! - `documents`: changes of desired state, automerge's sync protocol.
//! - `transfers`: whole documents.
//! - `disk`: local writes, which are durable before they become visible.
//! - `registers`, `table`: observed state.

mod differences;
mod disk;
mod documents;
mod io;
mod limits;
mod metrics;
mod peers;
mod pushed;
mod rate_limiter;
mod registers;
mod seen;
mod table;
#[cfg(test)]
mod tests;
mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::{
    AuditRecord, COMPACT_AT, Conflict, Desired, Document, DocumentId, HistoryEntry,
    InvalidRegister, Removed, ServiceVersion,
};
use dunlin_state::model::{NodeId, ServiceKey};
use dunlin_state::observed::{ObservedTable, Seal};
use dunlin_trust::Credential;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

pub use io::{Effect, Input, Message, PersistId, ProposalId, Write};
pub use limits::{MAX_DOCUMENT_BYTES, MAX_NODES, MAX_PUSH_BYTES};
pub use metrics::Metrics;
pub use pushed::Pushed;

use crate::membership::{Distance, Profile};
use differences::Differences;
use disk::Disk;
use documents::Inbox;
use peers::{Misbehaviour, Peer, Topic, Warnings};
use rate_limiter::RateLimiter;
use registers::RegisterTimers;
use seen::Seen;
use table::Registers;

/// With at most this many peers, updates are forwarded to all of them.
const PUSH_TO_ALL: usize = 8;

/// With more peers, updates are forwarded to this many at random. A push that every node forwards to six others misses
/// one node in 400 (e^-6), which anti-entropy repairs within seconds. Three would miss one in 20, and all twelve would
/// double the traffic.
const FANOUT: usize = 6;

/// Beyond this many peers, most connections were made for an auction, since the overlay keeps at most 16. Registers are
/// then not compared on connect, and only some peers get this node's own register at once.
const MANY_PEERS: usize = 16;

/// Beyond [`MANY_PEERS`], the number of peers that get this node's own register at once.
const OWN_FANOUT: usize = 12;

/// Milliseconds between rounds of anti-entropy with peers at other sites, and with those behind metered links. Pushes
/// reach them as fast as others.
const FAR_INTERVAL_MS: u64 = 30_000;
const METERED_INTERVAL_MS: u64 = 600_000;

/// How long a due compaction is left to the peer that ranks first, in milliseconds; after that,
/// any node compacts.
const COMPACT_PATIENCE_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tuning {
    /// Milliseconds between rounds of anti-entropy, each with one random peer. Shorter repairs lost
    /// pushes sooner; each idle round costs two messages of 150 bytes.
    pub interval_ms: u64,
    /// Changes in the document's history at which it is compacted, unless it has very many
    /// registers.
    pub compact_at: usize,
}

impl From<Profile> for Tuning {
    fn from(profile: Profile) -> Self {
        let interval_ms = match profile {
            Profile::Local => 1_000,
            Profile::Lan => 2_000,
            Profile::Wan => 5_000,
        };
        Self {
            interval_ms,
            compact_at: COMPACT_AT,
        }
    }
}

pub struct Replication {
    me: NodeId,
    superseded: Option<u64>,
    tuning: Tuning,
    rng: ChaCha8Rng,
    document: Document,
    disk: Disk,
    registers: Registers,
    timers: RegisterTimers,
    peers: BTreeMap<NodeId, Peer>,
    distances: BTreeMap<NodeId, Distance>,
    differences: Differences,
    seen: Seen,
    inbox: Inbox,
    misbehaviour: Misbehaviour,
    rate_limiter: RateLimiter,
    warnings: Warnings,
    /// Number of the last sync exchange opened; greater than all numbers of earlier boot epochs.
    next_sync: u64,
    /// Mono milliseconds of the next round of anti-entropy.
    next_round: u64,
    /// The greater document that was last requested, and when, in monotonic milliseconds.
    document_asked: Option<(DocumentId, u64)>,
    /// Nodes removed from the cluster; their data is ignored.
    expelled: BTreeSet<NodeId>,
    /// Since when a compaction is due, in mono milliseconds.
    compaction_due: Option<u64>,
    effects: Vec<Effect>,
    metrics: Metrics,
}

impl Replication {
    /// A state machine for node `me` in boot epoch `boot`, with a loaded or new document. The document's actor must
    /// belong to this epoch. `seal` signs this node's registers and verifies those of others; `seed` determines the
    /// choice of peers.
    pub fn new(
        me: NodeId,
        boot: u64,
        document: Document,
        seal: Arc<dyn Seal>,
        seed: u64,
        now: Now,
    ) -> Self {
        let mut machine = Self {
            me,
            superseded: None,
            tuning: Tuning::from(Profile::Lan),
            rng: ChaCha8Rng::seed_from_u64(seed),
            document,
            disk: Disk::default(),
            registers: Registers::new(me, boot, seal),
            timers: RegisterTimers::default(),
            peers: BTreeMap::new(),
            distances: BTreeMap::new(),
            differences: Differences::default(),
            seen: Seen::default(),
            inbox: Inbox::default(),
            misbehaviour: Misbehaviour::default(),
            rate_limiter: RateLimiter::default(),
            warnings: Warnings::default(),
            next_sync: boot << 32,
            next_round: 0,
            document_asked: None,
            expelled: BTreeSet::new(),
            compaction_due: None,
            effects: Vec::new(),
            metrics: Metrics::default(),
        };
        machine.schedule_round(now.mono);
        machine
    }

    /// Replaces the default timing, which suits a LAN.
    #[must_use]
    pub fn with_tuning(mut self, tuning: Tuning) -> Self {
        self.tuning = tuning;
        self
    }

    /// For a node that has lost its earlier reports: withholds its register from peers and requests the previous one
    /// from them ([`Effect::PreviousRegister`]), until [`Input::Release`].
    #[must_use]
    pub fn withholding_own(mut self, withheld: bool) -> Self {
        self.registers.withhold_own(withheld);
        self
    }

    pub fn handle(&mut self, input: Input, now: Now) -> Vec<Effect> {
        match input {
            Input::Propose {
                id,
                commands,
                author,
            } => self.propose(id, disk::Work::Commands(commands, author)),
            Input::Import { id, registers } => self.propose(id, disk::Work::Import(registers)),
            Input::Relayed { from, registers } => {
                self.registers.welcome(from);
                self.take_registers(from, registers, now.mono);
            }
            Input::Report(report) => self.report(*report, now.mono),
            Input::Release => self.release_own(now.mono),
            Input::Connected(peer) => self.connected(peer),
            Input::Disconnected(peer) => drop(self.peers.remove(&peer)),
            Input::Message { from, message } => self.receive(from, message, now.mono),
            Input::Persisted(id) => self.persisted(id),
            Input::PersistFailed { id, reason } => self.persist_failed(id, &reason, now.mono),
            Input::Forget(node) => self.forget(node, now.mono),
            Input::Heard(node) => self.registers.hear(node),
            Input::Distances(distances) => self.distances = distances,
            Input::Rules(rules) => self.document.set_rules(*rules),
            Input::VariableKeys(keys) => {
                let changed = self.document.open_variables(&keys);
                self.announce(changed);
            }
            Input::Expel(node) => {
                self.expelled.insert(node);
                self.peers.remove(&node);
                self.forget(node, now.mono);
            }
        }
        self.finish(now)
    }

    /// Monotonic milliseconds at which the caller must call [`Self::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<u64> {
        [
            Some(self.next_round),
            self.timers.own_at,
            self.inbox.due_at,
            self.timers.flush_at,
            self.timers.republish_at,
            self.disk.retry_at(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Does the work that is due; an early call is harmless.
    pub fn handle_timeout(&mut self, now: Now) -> Vec<Effect> {
        self.empty_inbox(now.mono);
        self.republish(now.mono);
        self.flush(now.mono);
        if now.mono >= self.next_round {
            self.round(now.mono);
        }
        self.finish(now)
    }

    /// Holds only changes that some node has on disk.
    pub fn desired(&self) -> Arc<Desired> {
        self.document.snapshot()
    }

    /// The newest register of every node, this one's among them.
    pub fn observed(&self) -> &ObservedTable {
        self.registers.table()
    }

    /// Whether this node has a credential for changes of that service.
    pub fn may_change(&self, service: &ServiceKey) -> bool {
        self.document.may_change(service)
    }

    /// The kept versions of a service, newest first.
    pub fn history(&self, service: &ServiceKey) -> Vec<HistoryEntry> {
        self.document.history(service)
    }

    pub fn version_of(&self, service: &ServiceKey) -> ServiceVersion {
        self.document.version_of(service)
    }

    /// Removed objects, in their last state.
    pub fn removed(&self) -> Removed {
        self.document.removed()
    }

    /// Concurrent edits of a service that disagree and have not been settled.
    pub fn conflicts_of(&self, service: &ServiceKey) -> Vec<Conflict> {
        self.document.conflicts_of(service)
    }

    /// Unsettled conflicting edits of all services.
    pub fn conflicts(&self) -> Vec<Conflict> {
        self.document.conflicts()
    }

    /// Newest first.
    pub fn audit(&self) -> Vec<AuditRecord> {
        self.document.audit()
    }

    /// Registers of desired state that are kept but not used.
    pub fn invalid(&self) -> Vec<InvalidRegister> {
        self.document.invalid()
    }

    pub fn credentials(&self) -> &[Credential] {
        self.document.credentials()
    }

    pub fn variable_keys(&self) -> &dunlin_state::desired::VariableKeys {
        self.document.variable_keys()
    }

    pub fn document(&self) -> &Document {
        &self.document
    }

    pub fn document_id(&self) -> DocumentId {
        self.document.id()
    }

    /// Hash of the document's history: equal ones mean equal desired state.
    pub fn fingerprint(&self) -> [u8; 32] {
        self.document.fingerprint()
    }

    pub fn change_count(&self) -> usize {
        self.document.change_count()
    }

    /// The peers that have had another desired state for minutes.
    pub fn differing(&self) -> impl Iterator<Item = NodeId> {
        self.differences.lasting()
    }

    /// Totals since this process started, and the current queue depths.
    pub fn metrics(&self) -> Metrics {
        Metrics {
            proposals_waiting: self.disk.waiting(),
            changes_waiting: self.document.waiting(),
            ..self.metrics
        }
    }

    /// A later boot epoch that this node's key has signed. The other nodes ignore this process from then on.
    pub fn superseded(&self) -> Option<u64> {
        self.superseded
    }

    fn finish(&mut self, now: Now) -> Vec<Effect> {
        self.pump(now);
        std::mem::take(&mut self.effects)
    }

    fn connected(&mut self, peer: NodeId) {
        if peer != self.me && !self.expelled.contains(&peer) {
            self.registers.hear(peer);
            let many = self.peers.len() >= MANY_PEERS;
            self.peers.insert(peer, Peer::default());
            match many {
                true => self.send(peer, self.summary(None, true)),
                false => self.send_summary(peer, true),
            }
        }
    }

    fn receive(&mut self, from: NodeId, message: Message, mono: u64) {
        if !self.peers.contains_key(&from) {
            return;
        }
        self.metrics.messages_received += 1;
        if message.asks() && !self.rate_limiter.may_ask(from, mono) {
            self.note_misbehaviour(from, "it keeps asking for the whole state", mono);
            return;
        }
        let before = self.effects.len();
        self.take(from, message, mono);
        let given = self.effects.iter().skip(before);
        let given = given.map(|effect| match effect {
            Effect::Send { to, message } if *to == from => message.size(),
            _ => 0,
        });
        self.rate_limiter.charge(from, given.sum(), mono);
    }

    fn take(&mut self, from: NodeId, message: Message, mono: u64) {
        match message {
            Message::Changes { document, changes } => {
                self.take_changes(from, document, changes, mono);
            }
            Message::Summary {
                document,
                heads,
                table,
                reply,
            } => {
                self.take_summary(from, document, heads, reply, mono);
                if table.is_some_and(|table| table != self.registers.summary()) {
                    self.compare_registers(from);
                }
            }
            Message::Sync {
                document,
                round,
                step,
            } => self.take_sync(from, document, round, &step, mono),
            Message::Document { document, saved } => {
                self.take_document(from, document, saved, mono);
            }
            Message::Piece {
                document,
                total,
                offset,
                bytes,
            } => self.take_piece(from, document, total, offset, &bytes, mono),
            Message::NextPiece { document, offset } => {
                self.send_piece(from, document, offset, mono)
            }
            Message::Registers(pushes) => self.take_registers(from, pushes, mono),
            Message::Want(wanted) => self.take_want(from, &wanted, mono),
            Message::Buckets(theirs) => self.take_buckets(from, &theirs, mono),
            Message::Digest {
                versions,
                buckets,
                reply,
            } => self.take_digest(from, versions, buckets, reply, mono),
        }
    }

    /// One round of anti-entropy, with one random peer.
    fn round(&mut self, mono: u64) {
        self.schedule_round(mono);
        if !self.peers.is_empty() {
            let index = self.rng.random_range(0..self.peers.len());
            if let Some(peer) = self.peers.keys().nth(index).copied()
                && !self.spares(peer)
            {
                self.send_summary(peer, true);
            }
        }
        for peer in self.differences.due(mono) {
            self.ask(peer, mono);
        }
        self.tend_transfers(mono);
        self.consider_compaction(mono);
    }

    /// Whether to leave out a round, because it would cross a link between sites.
    fn spares(&mut self, peer: NodeId) -> bool {
        let interval = match self.distances.get(&peer) {
            None => return false,
            Some(Distance::Far) => FAR_INTERVAL_MS,
            Some(Distance::Metered) => METERED_INTERVAL_MS,
        };
        self.rng.random_range(0..interval) >= self.tuning.interval_ms
    }

    /// Schedules the next round with a jitter of a quarter of the interval, so that nodes started together drift apart.
    fn schedule_round(&mut self, mono: u64) {
        let interval = self.tuning.interval_ms.max(4);
        let wait = self.rng.random_range(interval * 3 / 4..=interval * 5 / 4);
        self.next_round = mono.saturating_add(wait);
    }

    /// Nodes that compact the same document produce the same successor, and of different successors the greater wins,
    /// so the choice of node affects only traffic. The first in rank among this node and its peers compacts, or any
    /// node if that one does not.
    fn consider_compaction(&mut self, mono: u64) {
        if !self.document.should_compact(self.tuning.compact_at) {
            self.compaction_due = None;
            return;
        }
        let due = *self.compaction_due.get_or_insert(mono);
        let id = self.document.id();
        let rank = |node: &NodeId| {
            let mut hasher = blake3::Hasher::new();
            hasher.update(&id.root);
            hasher.update(node.as_bytes());
            *hasher.finalize().as_bytes()
        };
        let mine = rank(&self.me);
        let first = self.peers.keys().all(|peer| rank(peer) > mine);
        if first || mono >= due.saturating_add(COMPACT_PATIENCE_MS) {
            self.disk.compact();
        }
    }

    /// All peers, or a random few when there are many.
    fn push_targets(&mut self, except: Option<NodeId>) -> Vec<NodeId> {
        let peers = self.peers.keys().copied();
        let peers: Vec<NodeId> = peers.filter(|peer| Some(*peer) != except).collect();
        match peers.len() > PUSH_TO_ALL {
            true => self.some_of(peers, FANOUT),
            false => peers,
        }
    }

    /// Peers that get this node's own register: all, or a random few.
    fn own_targets(&mut self) -> Vec<NodeId> {
        let peers: Vec<NodeId> = self.peers.keys().copied().collect();
        match peers.len() > MANY_PEERS {
            true => self.some_of(peers, OWN_FANOUT),
            false => peers,
        }
    }

    fn some_of(&mut self, mut peers: Vec<NodeId>, count: usize) -> Vec<NodeId> {
        for place in 0..count {
            let other = self.rng.random_range(place..peers.len());
            peers.swap(place, other);
        }
        peers.truncate(count);
        peers
    }

    fn send(&mut self, to: NodeId, message: Message) {
        if !self.peers.contains_key(&to) {
            return;
        }
        match message {
            // Pushes and transfers are counted where they begin: a register may also answer a digest.
            Message::Changes { .. }
            | Message::Registers(_)
            | Message::Piece { .. }
            | Message::NextPiece { .. } => {}
            Message::Document { .. } => self.metrics.documents_sent += 1,
            Message::Summary { .. }
            | Message::Sync { .. }
            | Message::Buckets(_)
            | Message::Want(_)
            | Message::Digest { .. } => self.metrics.anti_entropy_sent += 1,
        }
        self.effects.push(Effect::Send { to, message });
    }

    fn note_misbehaviour(&mut self, from: NodeId, reason: &str, mono: u64) {
        self.metrics.misbehaviour += 1;
        let warning = self.misbehaviour.note(from, reason, mono);
        self.effects.extend(warning.map(Effect::Warning));
    }

    fn warn(&mut self, topic: Topic, text: &str, mono: u64) {
        if self.warnings.may_warn(topic, mono) {
            self.effects.push(Effect::Warning(text.to_owned()));
        }
    }
}
