//! A safe and bounded subset of automerge's sync protocol.
//!
//! Only version 1 is used: it sends changes one by one, so that each is inspected before it is applied. (Version 2 may
//! send a whole saved document instead.) The document buffers changes with missing dependencies outside automerge, so
//! this module adds those dependencies to its requests. Otherwise a false positive of the Bloom filter could hide a
//! change until the next write.

use automerge::sync::{ChunkList, Message, State, SyncDoc};
use automerge::{Change, ChangeHash};
use bytes::Bytes;

use super::chunk::read_uleb;
use super::{Engine, EngineFault, Hash, contained, refused};

/// Maximum number of hashes in each list of a message. Only a cluster that has never synced has more concurrent heads.
const MAX_HASHES: usize = 10_000;

/// Maximum number of Bloom filters in a message; automerge sends at most one.
const MAX_FILTERS: usize = 4;

/// Limit for the probes and the bits per entry of a peer's Bloom filter; automerge uses 7 and 10. Each probe costs time
/// for each local change.
const MAX_FILTER_PARAMETER: u64 = 32;

#[derive(Debug, Clone, Default)]
pub(in super::super) struct SyncState(State);

/// A peer's sync message, decoded and checked against limits.
pub(in super::super) struct Step {
    message: Message,
    pub(in super::super) changes: Vec<Bytes>,
}

impl Step {
    /// Decodes a step without applying anything.
    pub(in super::super) fn decode(bytes: &[u8]) -> Result<Self, EngineFault> {
        contained(|| {
            let mut message = Message::decode(bytes).map_err(refused)?;
            if message.heads.len() > MAX_HASHES || message.need.len() > MAX_HASHES {
                return Err(EngineFault::Foreign("it names too many changes"));
            }
            if message.have.len() > MAX_FILTERS {
                return Err(EngineFault::Foreign("it has too many filters"));
            }
            for have in &message.have {
                check_filter(&have.bloom.to_bytes())?;
            }
            // Without flags, the local sync state never learns that the peer accepts whole documents.
            message.flags = None;
            let chunks = std::mem::replace(&mut message.changes, ChunkList::empty());
            let changes = chunks.iter().map(Bytes::copy_from_slice).collect();
            Ok(Self { message, changes })
        })
    }
}

/// Refuses filters that would be slow to evaluate or cause a division by zero.
fn check_filter(bytes: &[u8]) -> Result<(), EngineFault> {
    if bytes.is_empty() {
        return Ok(());
    }
    let mut rest = bytes;
    let mut numbers = [0; 3];
    for number in &mut numbers {
        *number = read_uleb(&mut rest).ok_or(EngineFault::Foreign("a filter is cut off"))?;
    }
    let [_, bits_per_entry, probes] = numbers;
    let fine = |n: u64| (1..=MAX_FILTER_PARAMETER).contains(&n);
    if !fine(bits_per_entry) || !fine(probes) || rest.is_empty() {
        return Err(EngineFault::Foreign("a filter has absurd parameters"));
    }
    Ok(())
}

impl Engine {
    /// The next step to send, if any. `wanted` are the missing dependencies of pending changes. Changes beyond
    /// `max_bytes` are left for a later step.
    pub(in super::super) fn sync_generate(
        &self,
        state: &mut SyncState,
        wanted: impl Iterator<Item = Hash>,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, EngineFault> {
        let am = &self.am;
        let generated = contained(|| {
            let Some(mut message) = am.generate_sync_message(&mut state.0) else {
                return Ok(None);
            };
            message.flags = None;
            message
                .need
                .extend(wanted.map(ChangeHash).take(MAX_HASHES / 2));
            message.need.sort_unstable();
            message.need.dedup();
            message.changes = fitting(&message.changes, &mut state.0, max_bytes);
            Ok(Some(Bytes::from(message.encode())))
        });
        if generated.is_err() {
            *state = SyncState::default();
        }
        generated
    }

    /// Updates the peer's sync state from a step, after the step's changes have been handled.
    pub(in super::super) fn sync_note(
        &mut self,
        state: &mut SyncState,
        step: Step,
    ) -> Result<(), EngineFault> {
        let Step {
            mut message,
            changes,
        } = step;
        // Automerge always answers a step that contained changes, so that the peer learns that they arrived. Passing it
        // one known change, which it skips, keeps that behaviour without applying anything twice.
        let known = changes.into_iter().find(|bytes| {
            matches!(contained(|| Change::try_from(&bytes[..]).map_err(refused)),
                Ok(change) if self.has(&change.hash().0))
        });
        let touched = known.is_some();
        if let Some(known) = known {
            message.changes = vec![known.to_vec()].into();
        }
        let am = &mut self.am;
        let noted = contained(|| {
            am.receive_sync_message(&mut state.0, message)
                .map_err(refused)
        });
        if noted.is_err() {
            *state = SyncState::default();
            if touched {
                self.restore();
            }
        }
        noted
    }
}

/// The changes that fit. The others are marked as not sent.
fn fitting(changes: &ChunkList, state: &mut State, max_bytes: usize) -> ChunkList {
    let mut kept = Vec::new();
    let mut bytes = 0_usize;
    for chunk in changes.iter() {
        bytes = bytes.saturating_add(chunk.len());
        if bytes <= max_bytes {
            kept.push(chunk.to_vec());
        } else if let Ok(change) = Change::try_from(chunk) {
            state.sent_hashes.remove(&change.hash());
        }
    }
    kept.into()
}
