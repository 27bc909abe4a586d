//! Per-peer replication state.

use std::collections::BTreeMap;

use dunlin_state::desired::{DocumentId, SyncSession};
use dunlin_state::model::{NodeId, Version};

use super::transfers::{Download, Upload};

/// Limit of tracked offenders; the one warned about longest ago is dropped first.
const MAX_OFFENDERS: usize = 256;

const WARN_EVERY_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Peer {
    pub(super) session: Option<Session>,
    /// Registers to send with the next flush, each with the version that the peer is believed to have, as the base of a
    /// delta.
    pub(super) outbox: BTreeMap<NodeId, Option<Version>>,
    /// Mono milliseconds of the last summary sent to it.
    pub(super) summary_at: Option<u64>,
    /// Mono milliseconds of the last whole document sent to it.
    pub(super) document_sent_at: Option<u64>,
    /// That document, and the bytes that must have arrived before it is offered again.
    pub(super) document_sent: Option<(DocumentId, u64)>,
    /// Mono milliseconds of the last whole document accepted from it for loading.
    pub(super) document_taken_at: Option<u64>,
    pub(super) upload: Option<Upload>,
    pub(super) download: Option<Download>,
}

impl Peer {
    /// Queues a register for the peer. Of two assumed base versions, the older counts.
    pub(super) fn owes(&mut self, node: NodeId, known: Option<Version>) {
        let entry = self.outbox.entry(node).or_insert(known);
        *entry = (*entry).min(known);
    }
}

/// One exchange of automerge's sync protocol.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) round: u64,
    pub(super) sync: SyncSession,
    /// Mono milliseconds of the last step.
    pub(super) active_at: u64,
}

/// Rate limit of one event per `gap` milliseconds. Records the event if it is allowed.
pub(super) fn may_again(last: &mut Option<u64>, gap: u64, mono: u64) -> bool {
    let may = last.is_none_or(|last| mono >= last.saturating_add(gap));
    if may {
        *last = Some(mono);
    }
    may
}

/// Counts invalid messages per peer, also across reconnects.
#[derive(Debug, Default)]
pub(super) struct Misbehaviour {
    known: BTreeMap<NodeId, Offender>,
}

#[derive(Debug, Default)]
struct Offender {
    /// Since the last warning.
    count: u64,
    warned_at: Option<u64>,
}

impl Misbehaviour {
    /// Counts an offence. Returns a warning about it, at most one per peer and minute.
    pub(super) fn note(&mut self, peer: NodeId, reason: &str, mono: u64) -> Option<String> {
        if !self.known.contains_key(&peer) && self.known.len() >= MAX_OFFENDERS {
            let quietest = self.known.iter().min_by_key(|(_, o)| o.warned_at);
            let quietest = quietest.map(|(peer, _)| *peer);
            quietest.and_then(|peer| self.known.remove(&peer));
        }
        let offender = self.known.entry(peer).or_default();
        offender.count = offender.count.saturating_add(1);
        if !may_again(&mut offender.warned_at, WARN_EVERY_MS, mono) {
            return None;
        }
        let count = std::mem::take(&mut offender.count);
        Some(format!(
            "node {} sent unusable data ({count} times since the last warning): {reason}",
            peer.short()
        ))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Disk,
    /// Another daemon uses this node's identity.
    Impostor,
    /// The document is larger than a peer accepts.
    DocumentSize,
    /// This node's own report exceeds a limit.
    OwnReport,
    Compaction,
    /// The register table is full.
    NoRoom,
}

#[derive(Debug, Default)]
pub(super) struct Warnings {
    last: BTreeMap<Topic, Option<u64>>,
}

impl Warnings {
    /// Whether a warning on this topic is allowed now. If so, records it.
    pub(super) fn may_warn(&mut self, topic: Topic, mono: u64) -> bool {
        may_again(self.last.entry(topic).or_default(), WARN_EVERY_MS, mono)
    }
}
