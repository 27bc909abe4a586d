//! Compaction, and merging two documents with different identities.
//!
//! Both build on one function that picks one register per key, by stamp alone. It ignores validity, because two
//! releases of Dunlin may judge validity differently and must still compact to the same document.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::budget::{BUDGET_BYTES, CROWDED_BYTES, MAX_HISTORY_BYTES, MAX_LOADED_BYTES};
use super::change::DesiredChange;
use super::document::{Document, DocumentId, MAX_CHANGE_BYTES};
use super::engine::{Engine, Limits, Registers, without_padding};
use super::keys::{FORMAT_KEY, Key, TrustKey};
use super::pieces::COMPACT_AT_PIECES;
use super::refused::Refused;
use super::register::{Register, Stamp, newest};
use super::remote::MAX_COUNTER_LEAP;
use super::retention::{KEPT_KEYRINGS, Retention, TOMBSTONE_AGE_MS, owner, present, without_old};
use super::rules::Voids;
use super::snapshot::Desired;
use super::table::Table;

/// How far a peer's epoch may be ahead of the local one. A cluster that compacts every minute for a year advances by
/// half a million; a greater jump would exhaust the counter.
const MAX_EPOCH_LEAP: u64 = 1 << 20;

/// A compaction is due only once there is one change in the history per this many registers. Every peer receives the
/// whole new document, which should cost no more than the changes that led to it.
const REGISTERS_A_CHANGE: usize = 16;

/// Number of void trust records at which a compaction is due, so that the cluster does not keep carrying a removed
/// member's records.
const MAX_VOID_RECORDS: usize = 256;

/// Bytes of registers in one carried-over change; the rest is left for keys and columns.
const CARRY_BYTES: usize = MAX_CHANGE_BYTES / 2;

/// The result of replacing this node's document with a peer's.
#[derive(Debug)]
#[must_use]
pub struct Adopted {
    pub changes: Vec<DesiredChange>,
    /// The whole new document, which replaces everything on disk.
    pub saved: Bytes,
    /// Local changes that carry over the registers that the peer lacked. Send them to peers once `saved` is on disk.
    pub carried: Vec<Bytes>,
}

impl Document {
    /// Whether [`Self::compact`] is due. It is due at `at` changes, or later if there are so many registers that the
    /// whole document is expensive to send. It is also due when there are many void records or pieces of large items,
    /// which only a compaction drops.
    pub fn should_compact(&self, at: usize) -> bool {
        let changes = self.change_count();
        let is_long = changes >= at && changes >= self.engine.len() / REGISTERS_A_CHANGE;
        // In a large cluster a few keyrings outweigh all other registers.
        let keyrings = self.table.desired().trust.keyrings.keys();
        let new_keyrings = keyrings
            .filter(|order| Some(**order) > self.compacted_keyring)
            .count();
        is_long
            || self.engine.history_bytes() > MAX_HISTORY_BYTES
            || self.table.written_pieces() > COMPACT_AT_PIECES
            || self.table.void_records() >= MAX_VOID_RECORDS
            || new_keyrings > 2 * KEPT_KEYRINGS
    }

    /// Replaces the document by one of the next epoch that holds only the newest registers.
    /// Readers see no change, except that long-expired tickets are gone. Returns the whole new document, which replaces
    /// everything on disk.
    ///
    /// # Errors
    /// When automerge fails; the document is then unchanged.
    pub fn compact(&mut self, wall: u64) -> Result<Bytes, Refused> {
        let epoch = self.id().epoch.saturating_add(1);
        let all = self.engine.whole();
        let voids = Voids::read(&all);
        let rebase = |is_full| {
            let kept = without_old(registers(&all, &voids), &voids, Retention { wall, is_full });
            let bytes = kept.into_iter().map(|(key, r)| (key, r.bytes)).collect();
            Engine::rebase(epoch, &bytes, self.actor)
                .map_err(|fault| Refused::Internal(fault.to_string()))
        };
        let mut engine = rebase(false)?;
        if engine.size() >= BUDGET_BYTES {
            engine = rebase(true)?;
        }
        let table = Table::read(&engine.whole(), &self.table.keys);
        self.replace(engine, table);
        Ok(self.save())
    }

    /// Switches to a peer's document that supersedes the local one ([`DocumentId`]), and writes into it the local
    /// registers that have a greater stamp or that it lacks. Their stamps and authors are preserved.
    ///
    /// # Errors
    /// When the peer's document does not supersede the local one or does not match its claimed identity; nothing has
    /// changed then.
    pub fn adopt(
        &mut self,
        other_saved: &[u8],
        other_id: DocumentId,
        wall: u64,
    ) -> Result<Adopted, Refused> {
        self.check_adoption(other_saved, other_id)?;
        let malformed = |reason| Refused::Malformed {
            what: "a document",
            reason,
        };
        // Without signatures, as in the simulator, all peers are trusted, and documents compress well.
        let limits = match &self.rules {
            Some(_) => Limits::of_peer(other_saved.len()),
            None => Limits::OWN,
        };
        let mut engine = Engine::load(without_padding(other_saved), limits, self.actor)
            .map_err(|fault| malformed(fault.to_string()))?;
        let (ours, theirs) = (self.engine.whole(), engine.whole());
        if let Some(rules) = &mut self.rules {
            if !rules.is_ready() {
                return Err(Refused::NotJoined);
            }
            rules.check_all(&theirs, Some(&ours)).map_err(malformed)?;
        }
        if engine.id() != other_id {
            return Err(Refused::WrongDocument {
                claimed: other_id,
                found: engine.id(),
            });
        }
        let limit = self.table.max_counter().saturating_add(MAX_COUNTER_LEAP);
        let mut table = Table::read(&theirs, &self.table.keys);
        if table.max_counter() > limit {
            return Err(Refused::CounterLeap);
        }
        let mut carried = Vec::new();
        // Sizes differ a little between nodes, and this one must not bring back what a full peer has dropped.
        let is_full = self.size() >= CROWDED_BYTES;
        for writes in carry_over(&ours, &theirs, Retention { wall, is_full }) {
            let change = engine.write(&writes, 0);
            carried.push(change.map_err(|fault| malformed(fault.to_string()))?);
            let _differences_follow = table.refresh(&engine, writes.into_keys());
        }
        let changes = self.replace(engine, table);
        let saved = self.save();
        Ok(Adopted {
            changes,
            saved,
            carried,
        })
    }

    fn check_adoption(&self, saved: &[u8], theirs: DocumentId) -> Result<(), Refused> {
        let ours = self.id();
        if theirs <= ours {
            return Err(Refused::NotGreater { ours, theirs });
        }
        if theirs.epoch > ours.epoch.saturating_add(MAX_EPOCH_LEAP) {
            return Err(Refused::CounterLeap);
        }
        if saved.len() > MAX_LOADED_BYTES {
            return Err(Refused::TooLarge {
                what: "a document",
                bytes: saved.len(),
                max: MAX_LOADED_BYTES,
            });
        }
        Ok(())
    }

    fn replace(&mut self, engine: Engine, table: Table) -> Vec<DesiredChange> {
        let before = self.snapshot();
        self.compacted_keyring = table
            .desired()
            .trust
            .newest_keyring()
            .map(|(order, _)| *order);
        self.table = table;
        self.engine = engine;
        self.pending.clear();
        differences(&before, self.table.desired())
    }
}

/// The winning value among a register's concurrent values.
pub(super) struct Chosen {
    pub(super) bytes: Bytes,
    /// `None` when the value is not a register; it is preserved anyway.
    pub(super) register: Option<Register>,
}

impl Chosen {
    pub(super) fn stamp(&self) -> Option<Stamp> {
        self.register.as_ref().map(|r| r.stamp)
    }
}

/// The newest non-void register of every key, chosen among its current values and its stored versions.
pub(super) fn registers(all: &impl Registers, voids: &Voids) -> BTreeMap<String, Chosen> {
    let keys = all.keys();
    let mut versions: BTreeMap<String, Vec<Bytes>> = BTreeMap::new();
    for text in keys.iter().filter(|text| *text != FORMAT_KEY) {
        let values = match Key::parse(text) {
            Some(Key::Trust(
                TrustKey::Revoked(_)
                | TrustKey::Lowered(..)
                | TrustKey::Kept(..)
                | TrustKey::Ended(_),
            )) => all.values(text),
            Some(key) if key.stamp().is_some() => {
                let values = voids.sift(all.values(text));
                let current = key.current().to_string();
                versions.entry(current).or_default().extend(values.clone());
                values
            }
            Some(_) | None => voids.sift(all.values(text)),
        };
        versions.entry(text.clone()).or_default().extend(values);
    }
    // An absent key must not be resurrected from its versions.
    versions.retain(|text, _| keys.binary_search(text).is_ok());
    let chosen = versions.into_iter().filter_map(|(key, values)| {
        let (bytes, register) = newest(values)?;
        let register = register.ok();
        Some((key, Chosen { bytes, register }))
    });
    chosen.collect()
}

/// Registers that are newer in `ours`, one batch per change.
fn carry_over(
    ours: &impl Registers,
    theirs: &impl Registers,
    retention: Retention,
) -> Vec<BTreeMap<String, Bytes>> {
    // Registers that the orders in `ours` make void are not carried over.
    let voids = Voids::read(ours);
    let their_time = LazyCell::new(|| present(registers(theirs, &voids).iter()));
    let mut batches = Vec::new();
    let mut batch = BTreeMap::new();
    let mut bytes = 0;
    for (key, chosen) in without_old(registers(ours, &voids), &voids, retention) {
        let known = newest(theirs.values(&key));
        let beyond =
            known.is_none_or(|(_, register)| chosen.stamp() > register.ok().map(|r| r.stamp));
        if !beyond || is_purged(&key, &chosen, theirs, &their_time, retention.wall) {
            continue;
        }
        bytes += key.len() + chosen.bytes.len();
        batch.insert(key, chosen.bytes);
        if bytes > CARRY_BYTES {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
    }
    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}

/// Whether `theirs` lacks a register because a compaction has dropped it: it belongs to an object that was removed long
/// ago, or asks for a run whose result is forgotten.
fn is_purged(
    text: &str,
    ours: &Chosen,
    theirs: &impl Registers,
    their_time: &LazyCell<u64, impl FnOnce() -> u64>,
    wall: u64,
) -> bool {
    let (Some(key), Some(ours)) = (Key::parse(text), &ours.register) else {
        return false;
    };
    let is_old = |register: &Register, now| register.time.saturating_add(TOMBSTONE_AGE_MS) < now;
    let removal =
        newest(theirs.values(&owner(&key).to_string())).and_then(|(_, register)| register.ok());
    // A host that returns without a clock battery must not make a job run again, so its clock has no say in that.
    theirs.values(text).is_empty()
        && (matches!(key, Key::Ask(..)) && is_old(ours, **their_time)
            || removal.is_some_and(|removal| {
                removal.is_tombstone()
                    && removal.stamp > ours.stamp
                    && is_old(&removal, wall.min(**their_time))
            }))
}

pub(super) fn differences(old: &Desired, new: &Desired) -> Vec<DesiredChange> {
    let mut changes = Vec::new();
    let services: BTreeSet<_> = old.services.keys().chain(new.services.keys()).collect();
    for key in services {
        let (old, new) = (old.services.get(key), new.services.get(key));
        DesiredChange::of_service(key, old, new, &mut changes);
    }
    let nodes: BTreeSet<_> = old.nodes.keys().chain(new.nodes.keys()).collect();
    for node in nodes {
        let (old, new) = (old.nodes.get(node), new.nodes.get(node));
        DesiredChange::of_node(*node, old, new, &mut changes);
    }
    DesiredChange::of_vips(&old.vips, &new.vips, &mut changes);
    DesiredChange::of_items(&old.items, &new.items, &mut changes);
    DesiredChange::of_quotas(&old.quotas, &new.quotas, &mut changes);
    if old.rebalancing != new.rebalancing {
        changes.push(DesiredChange::RebalancingChanged);
    }
    if old.instances != new.instances {
        changes.push(DesiredChange::InstancesChanged);
    }
    if old.trust != new.trust {
        changes.push(DesiredChange::TrustChanged);
    }
    changes
}
