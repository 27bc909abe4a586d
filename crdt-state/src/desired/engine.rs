//! Wraps automerge in the few operations that the document needs. No code outside this folder names an automerge type.
//!
//! Three rules make it safe to apply input from peers:
//! - Only changes of Dunlin's own shape are accepted: puts of bytes at keys of the root map ([`Incoming::inspect`])
//!   that continue their actor's sequence and the operation counter exactly. Lists, texts, marks and counters, which
//!   cause most of automerge's panics, are never applied. The decoding work is bounded before automerge decodes the
//!   bytes ([`chunk`]).
//! - Any remaining panic is caught. An interrupted apply may leave the document inconsistent, so it is then rebuilt
//!   from its last checkpoint and the changes applied since. That costs a load (0.1 s at 20,000 changes) in a case that
//!   only an attacker causes; cloning the document before every change would cost 8 ms each time.
//! - No change waits inside automerge for its dependencies; the caller holds it back.

mod chunk;
mod compose;
#[cfg(test)]
pub(super) mod craft;
mod incoming;
mod pieces;
mod sync;
mod whole;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use automerge::transaction::{CommitOptions, Transactable};
use automerge::{ActorId, Automerge, Change, ChangeHash, ROOT, ReadDoc, ScalarValue};
use bytes::Bytes;
use thiserror::Error;

pub(super) use chunk::{Limits, without_padding};
pub(super) use incoming::Incoming;
pub(super) use sync::{Step, SyncState};
pub(super) use whole::{Registers, Whole};

use super::document::DocumentId;
use super::keys::FORMAT_KEY;
use super::register::Actor;

pub(super) type Hash = [u8; 32];

/// Bytes of changes kept in memory before the next checkpoint, or the checkpoint's own size if that is greater. This
/// amortises the checkpoint, which costs a save and a load of the whole document.
const CHECKPOINT_AFTER_BYTES: usize = 2 * 1024 * 1024;

/// Applying more operations than this at once leaves the values in large allocations ([`pieces`]). About ten services
/// have this many.
const MANY_OPERATIONS: usize = 64;

/// First half of the actor that writes genesis and compactions; the second half is the epoch. No node has such an
/// actor, because a node's actor is a hash.
const EPOCH_ACTOR_PREFIX: [u8; 8] = *b"dunlin:\0";

const FORMAT: &[u8] = b"1";

/// The usual ratio of a document's uncompressed to its compressed bytes.
const INFLATION: usize = 8;

/// An operation failed; the document is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum EngineFault {
    #[error("{0}")]
    Refused(String),
    /// Automerge panicked; the document has been rebuilt.
    #[error("automerge panicked: {0}")]
    Panicked(String),
    #[error("{0}")]
    Foreign(&'static str),
}

/// An automerge document with a flat map of bytes as its root.
#[derive(Clone)]
pub(super) struct Engine {
    am: Automerge,
    id: DocumentId,
    /// The greatest operation counter of any change.
    max_op: u64,
    /// The greatest sequence number of each actor, and the change that has it.
    seqs: BTreeMap<Vec<u8>, (u64, Hash)>,
    /// The hashes of all changes, with the counter of the last operation of each.
    known: BTreeMap<Hash, u64>,
    /// The last saved form of the document, and the changes applied since.
    checkpoint: Bytes,
    since: Vec<Bytes>,
    since_bytes: usize,
    /// Uncompressed bytes of the document when it was made or loaded, and those of all changes since.
    first_bytes: usize,
    history_bytes: usize,
}

impl Engine {
    /// The document that holds exactly these registers, written as one change at time 0 by the
    /// actor of `epoch`. The same registers give the same document on every node.
    pub(super) fn rebase(
        epoch: u64,
        registers: &BTreeMap<String, Bytes>,
        actor: Actor,
    ) -> Result<Self, EngineFault> {
        let am = contained(|| {
            let mut am = Automerge::new().with_actor(epoch_actor(epoch));
            let mut tx = am.transaction();
            put(&mut tx, FORMAT_KEY, FORMAT)?;
            for (key, value) in registers {
                put(&mut tx, key, value)?;
            }
            tx.commit_with(CommitOptions::default().with_time(0));
            Ok(am)
        })?;
        let bytes = registers.iter().map(|(key, value)| key.len() + value.len());
        Self::adopt(am, None, bytes.sum(), actor)
    }

    /// Loads a saved document if decoding it stays within `limits`.
    pub(super) fn load(saved: &[u8], limits: Limits, actor: Actor) -> Result<Self, EngineFault> {
        if saved.is_empty() {
            return Err(EngineFault::Foreign("it is empty"));
        }
        let inflated = chunk::check_document(saved, limits)?;
        let am = pieces::load(saved)?;
        Self::adopt(am, Some(Bytes::copy_from_slice(saved)), inflated, actor)
    }

    /// Builds the engine's indexes from a newly loaded document.
    fn adopt(
        am: Automerge,
        saved: Option<Bytes>,
        first_bytes: usize,
        actor: Actor,
    ) -> Result<Self, EngineFault> {
        contained(move || {
            let mut id = None;
            let mut max_op = 0;
            let mut seqs = BTreeMap::new();
            let mut known = BTreeMap::new();
            for meta in am.get_changes_meta(&[]) {
                known.insert(meta.hash.0, meta.max_op);
                max_op = max_op.max(meta.max_op);
                let last = seqs
                    .entry(meta.actor.as_ref().as_ref().to_vec())
                    .or_insert((0, meta.hash.0));
                *last = (*last).max((meta.seq, meta.hash.0));
                if meta.deps.is_empty() {
                    let epoch = epoch_of(meta.actor.as_ref());
                    let first = epoch.map(|epoch| DocumentId {
                        epoch,
                        root: meta.hash.0,
                    });
                    if first.is_none() || id.is_some() {
                        return Err(EngineFault::Foreign("it does not start as Dunlin's do"));
                    }
                    id = first;
                }
            }
            let id = id.ok_or(EngineFault::Foreign("it has no first change"))?;
            let checkpoint = saved.unwrap_or_else(|| Bytes::from(am.save()));
            Ok(Self {
                am: am.with_actor(ActorId::from(actor.0)),
                id,
                max_op,
                seqs,
                known,
                checkpoint,
                since: Vec::new(),
                since_bytes: 0,
                first_bytes,
                history_bytes: 0,
            })
        })
    }

    pub(super) fn id(&self) -> DocumentId {
        self.id
    }

    pub(super) fn changes(&self) -> usize {
        self.known.len()
    }

    /// Hashes of the changes that no other change follows; equal heads mean equal documents.
    pub(super) fn heads(&self) -> Vec<Hash> {
        self.am.get_heads().into_iter().map(|h| h.0).collect()
    }

    /// The whole document, compressed.
    pub(super) fn save(&self) -> Bytes {
        if self.since.is_empty() {
            return self.checkpoint.clone();
        }
        contained(|| Ok(Bytes::from(self.am.save()))).unwrap_or_else(|fault| {
            // The checkpoint followed by the later changes loads just as well as a compact document.
            tracing::error!(%fault, "the state document cannot be saved compactly");
            let parts = std::iter::once(&self.checkpoint).chain(&self.since);
            parts.flat_map(|part| part.iter().copied()).collect()
        })
    }

    /// A peer refuses a document that compresses suspiciously well, so such a one is filled up with zeros.
    pub(super) fn save_padded(&self) -> Bytes {
        let saved = self.save();
        let least = (self.first_bytes + self.history_bytes) / (2 * INFLATION);
        if saved.len() >= least
            || chunk::check_document(&saved, Limits::of_peer(saved.len())).is_ok()
        {
            return saved;
        }
        let mut padded = Vec::from(saved);
        padded.resize(least, 0);
        padded.into()
    }

    pub(super) fn size(&self) -> usize {
        let uncompressed = self.first_bytes + self.history_bytes;
        (self.checkpoint.len() + self.since_bytes).max(uncompressed / INFLATION)
    }

    pub(super) fn history_bytes(&self) -> usize {
        self.history_bytes
    }

    pub(super) fn has(&self, hash: &Hash) -> bool {
        self.known.contains_key(hash)
    }

    pub(super) fn len(&self) -> usize {
        self.am.length(ROOT)
    }

    /// All keys, in order.
    pub(super) fn keys(&self) -> Vec<String> {
        self.am.keys(ROOT).collect()
    }

    /// All concurrent values of a key. Values that are not bytes are not Dunlin's and are skipped.
    pub(super) fn values(&self, key: &str) -> Vec<Bytes> {
        let Ok(values) = self.am.get_all(ROOT, key) else {
            return Vec::new();
        };
        values
            .into_iter()
            .filter_map(|(value, _)| value.as_bytes().map(Bytes::copy_from_slice))
            .collect()
    }

    /// Writes keys as one change, and returns it encoded.
    pub(super) fn write(
        &mut self,
        writes: &BTreeMap<String, Bytes>,
        wall_ms: u64,
    ) -> Result<Bytes, EngineFault> {
        let seconds = i64::try_from(wall_ms / 1000).unwrap_or(i64::MAX);
        let am = &mut self.am;
        // A transaction's cost is independent of the document's size, whereas applying a change scans the whole
        // document.
        let written = contained(|| {
            let mut tx = am.transaction();
            for (key, value) in writes {
                put(&mut tx, key, value)?;
            }
            tx.commit_with(CommitOptions::default().with_time(seconds));
            let change = am
                .get_last_local_change()
                .ok_or(EngineFault::Foreign("the change is not there"))?;
            Incoming::of_change(change).map_err(|e| EngineFault::Refused(e.to_string()))
        });
        match written {
            Ok(change) => {
                self.note(&change);
                self.shorten_log();
                Ok(change.bytes)
            }
            Err(fault) => {
                self.restore();
                Err(fault)
            }
        }
    }

    /// Whether all dependencies of a change have been applied.
    pub(super) fn is_ready(&self, change: &Incoming) -> bool {
        change.deps.iter().all(|dep| self.has(dep))
    }

    /// Applies changes that are ready in this order and that [`Self::check_position`] allows.
    pub(super) fn apply(&mut self, changes: &[&Incoming]) -> Result<(), EngineFault> {
        let applied = match changes {
            [change] if self.is_next(change) => self.write_next(change).or_else(|fault| {
                tracing::warn!(%fault, "a change could not be written as its author did");
                self.restore();
                self.apply_all(changes)
            }),
            _ => self.apply_all(changes),
        };
        match applied {
            Ok(()) => {
                for change in changes {
                    self.note(change);
                }
                // Only once per batch: a restart applies thousands of changes together.
                self.shorten_log();
                Ok(())
            }
            Err(fault) => {
                self.restore();
                Err(fault)
            }
        }
    }

    fn apply_all(&mut self, changes: &[&Incoming]) -> Result<(), EngineFault> {
        let am = &mut self.am;
        contained(|| {
            let before = am.get_heads();
            let inner: Vec<_> = changes.iter().map(|c| c.change.clone()).collect();
            let operations: usize = inner.iter().map(Change::len).sum();
            am.apply_changes(inner).map_err(refused)?;
            check_reproduced(am, &before, changes)?;
            match operations > MANY_OPERATIONS {
                true => pieces::cut(am),
                false => Ok(()),
            }
        })
    }

    /// The sequence number that the next change of this actor must have.
    pub(super) fn next_seq(&self, actor: &[u8]) -> u64 {
        let last = self.seqs.get(actor).map_or(0, |(seq, _)| *seq);
        last.saturating_add(1)
    }

    /// The last change of this actor.
    fn last_of(&self, actor: &[u8]) -> Option<Hash> {
        self.seqs.get(actor).map(|(_, hash)| *hash)
    }

    /// The counter of the last operation of a change.
    pub(super) fn last_op(&self, hash: &Hash) -> Option<u64> {
        self.known.get(hash).copied()
    }

    /// The greatest operation counter in the document. An honest change starts at most one above it; a large jump would
    /// exhaust the counter for all nodes.
    pub(super) fn max_op(&self) -> u64 {
        self.max_op
    }

    fn note(&mut self, change: &Incoming) {
        self.max_op = self.max_op.max(change.max_op);
        let last = (change.seq, change.hash);
        self.seqs.insert(change.actor.clone(), last);
        self.known.insert(change.hash, change.max_op);
        self.since_bytes += change.bytes.len();
        self.history_bytes += change.bytes.len();
        self.since.push(change.bytes.clone());
    }

    /// Takes a checkpoint when the log used for rebuilding after a panic has grown long.
    fn shorten_log(&mut self) {
        if self.since_bytes <= CHECKPOINT_AFTER_BYTES.max(self.checkpoint.len()) {
            return;
        }
        let am = &self.am;
        let saved = contained(|| {
            let saved = am.save();
            // A checkpoint that cannot be loaded is worse than a long log.
            Automerge::load(&saved).map_err(refused)?;
            Ok(saved)
        });
        match saved {
            Ok(saved) => {
                self.checkpoint = Bytes::from(saved);
                self.since.clear();
            }
            Err(fault) => {
                tracing::error!(%fault, "the state document cannot be saved; keeping its changes");
            }
        }
        self.since_bytes = 0;
    }

    /// Restores the state from before a failed operation.
    ///
    /// # Panics
    /// When previously accepted bytes are now refused. Nothing in memory can be trusted then, and the node must restart
    /// from its disk.
    fn restore(&mut self) {
        let actor = self.am.get_actor().clone();
        let (checkpoint, since) = (&self.checkpoint, &self.since);
        let rebuilt = contained(|| {
            let mut am = pieces::load(checkpoint)?;
            let mut changes = Vec::with_capacity(since.len());
            for bytes in since {
                let incoming = Incoming::inspect(bytes.clone());
                changes.push(
                    incoming
                        .map_err(|e| EngineFault::Refused(e.to_string()))?
                        .change,
                );
            }
            am.apply_changes(changes).map_err(refused)?;
            Ok(am)
        });
        match rebuilt {
            Ok(am) => self.am = am.with_actor(actor),
            Err(fault) => panic!("the state document cannot be rebuilt in memory: {fault}"),
        }
    }
}

/// Checks that the document reproduces the changes exactly as they were received.
///
/// A saved document holds operations, not changes; loading rebuilds the changes and their hashes from them. Automerge
/// silently applies a change that is encoded unusually or that replaces nonexistent operations, but rebuilds it as a
/// different change. Such a document could be saved but never loaded again.
fn check_reproduced(
    am: &Automerge,
    before: &[ChangeHash],
    changes: &[&Incoming],
) -> Result<(), EngineFault> {
    let reproduced: BTreeMap<Hash, Change> = am
        .get_changes(before)
        .into_iter()
        .map(|change| (change.hash().0, change))
        .collect();
    let same = changes.iter().all(|change| {
        let found = reproduced.get(&change.hash);
        found.is_some_and(|found| found.raw_bytes() == change.change.raw_bytes())
    });
    if !same || reproduced.len() != changes.len() {
        return Err(EngineFault::Foreign("it does not survive being saved"));
    }
    Ok(())
}

fn put(tx: &mut impl Transactable, key: &str, value: &[u8]) -> Result<(), EngineFault> {
    let value = ScalarValue::Bytes(value.to_vec());
    tx.put(ROOT, key, value).map_err(refused)
}

fn epoch_actor(epoch: u64) -> ActorId {
    let mut actor = [0; 16];
    actor[..8].copy_from_slice(&EPOCH_ACTOR_PREFIX);
    actor[8..].copy_from_slice(&epoch.to_be_bytes());
    ActorId::from(actor)
}

fn epoch_of(actor: &ActorId) -> Option<u64> {
    let epoch = AsRef::<[u8]>::as_ref(actor).strip_prefix(&EPOCH_ACTOR_PREFIX)?;
    Some(u64::from_be_bytes(epoch.try_into().ok()?))
}

fn refused(error: impl std::fmt::Display) -> EngineFault {
    EngineFault::Refused(error.to_string())
}

/// Runs code that may panic on crafted input. The caller discards or rebuilds any state that the code mutated.
fn contained<T>(run: impl FnOnce() -> Result<T, EngineFault>) -> Result<T, EngineFault> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<&str>()
            .map(|s| (*s).to_owned())
            .or_else(|| panic.downcast_ref::<String>().cloned())
            .unwrap_or_default();
        Err(EngineFault::Panicked(text.chars().take(200).collect()))
    })
}
