//! Compaction, and merging two documents with different identities.
//!
//! Both build on one function that picks one register per key, by stamp alone. It ignores validity, because two
//! releases of Dunlin may judge validity differently and must still compact to the same document.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::access::Grants;
use super::budget::{BUDGET_BYTES, CROWDED_BYTES, MAX_HISTORY_BYTES, MAX_LOADED_BYTES};
use super::change::DesiredChange;
use super::concurrent;
use super::document::{Document, DocumentId, MAX_CHANGE_BYTES, MAX_REVISIONS};
use super::engine::{Engine, Limits, Registers, without_padding};
use super::keys::{Aspect, FORMAT_KEY, Key, TrustKey};
use super::pieces::{self, COMPACT_AT_PIECES};
use super::refused::Refused;
use super::register::{Register, Stamp, newest};
use super::remote::MAX_COUNTER_LEAP;
use super::rules::Voids;
use super::snapshot::Desired;
use super::table::Table;
use super::trust::{PERSON, void_records};
use super::undo::REMOVED_ITEM_AGE_MS;

/// Age in milliseconds at which the history of a removed object is purged: seven days.
pub const TOMBSTONE_AGE_MS: u64 = 7 * 24 * 3_600_000;

/// Removals of services, secrets, configs and settings that are remembered beyond that age, so that a node which was away
/// cannot bring the object back. Each is one small register. The oldest are forgotten first.
const MAX_OLD_REMOVALS: usize = 10_000;

/// How far a peer's epoch may be ahead of the local one. A cluster that compacts every minute for a year advances by
/// half a million; a greater jump would exhaust the counter.
const MAX_EPOCH_LEAP: u64 = 1 << 20;

/// Versions kept of each secret and config. Older content is of no use, and a replaced secret is better forgotten. One
/// version is enough to keep a replayed older register from winning.
const MAX_ITEM_REVISIONS: usize = 1;

/// Versions kept of a recently removed secret or config, which a user may want back.
const MAX_REMOVED_ITEM_REVISIONS: usize = 2;

/// Revisions kept of each aspect of a service while the state is full.
const FEW_REVISIONS: usize = 3;

/// The present is the median time of this many of the newest changes, so that a few with a wrong date do not decide it.
const WITNESSES: usize = 15;

/// Only the newest keyring is used. The others stay in case it becomes void.
const KEPT_KEYRINGS: usize = 3;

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

/// What decides which registers a node lets go.
#[derive(Debug, Clone, Copy)]
struct Retention {
    /// This node's clock. A peer carries over what is not old by its own clock, so one wrong clock deletes nothing.
    wall: u64,
    /// Whether removed objects and early revisions give way at once.
    is_full: bool,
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
    fn stamp(&self) -> Option<Stamp> {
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

/// The time of the document by its own registers.
fn present<'a>(registers: impl Iterator<Item = (&'a String, &'a Chosen)>) -> u64 {
    // Every node may write the records of tickets, also with a false time.
    let by_people = registers.filter(|(text, _)| !is_of_tickets(text));
    let changes = by_people.filter_map(|(_, chosen)| chosen.register.as_ref());
    let changes = BTreeMap::from_iter(changes.map(|register| (register.stamp, register.time)));
    let mut times = Vec::from_iter(changes.into_values().rev().take(WITNESSES));
    times.sort_unstable();
    times
        .get(times.len().saturating_sub(1) / 2)
        .copied()
        .unwrap_or(0)
}

/// Drops all but one tombstone of each object that was removed long ago, surplus revisions, and obsolete tickets.
fn without_old(
    mut registers: BTreeMap<String, Chosen>,
    voids: &Voids,
    retention: Retention,
) -> BTreeMap<String, Chosen> {
    let now = present(registers.iter()).min(retention.wall);
    let horizon = now.saturating_sub(TOMBSTONE_AGE_MS);
    drop_tickets(&mut registers, voids, horizon);
    drop_grants(&mut registers, horizon);
    drop_settings(&mut registers);
    drop_keyrings(&mut registers);
    // Only keys that this version understands are judged.
    let old = registers.extract_if(.., |text, chosen| {
        let tombstone = chosen.register.as_ref().filter(|r| r.is_tombstone());
        tombstone.is_some_and(|tombstone| match Key::parse(text) {
            Some(Key::Service(_, Aspect::Spec) | Key::Item(..)) if retention.is_full => true,
            key => tombstone.time < horizon && key.is_some_and(|key| may_vanish(&key)),
        })
    });
    let mut removals = Vec::from_iter(
        old.filter(|(text, _)| Key::parse(text).is_some_and(|key| owner(&key) == key)),
    );
    removals.sort_by_key(|(_, chosen)| chosen.stamp());
    let revisions = if retention.is_full {
        FEW_REVISIONS
    } else {
        MAX_REVISIONS
    };
    let mut registers = without_surplus(registers, now, revisions);
    pieces::drop_unused(&mut registers);
    registers.extend(removals.into_iter().rev().take(MAX_OLD_REMOVALS));
    registers
}

/// The key whose tombstone ends this one too.
pub(super) fn owner(key: &Key) -> Key {
    match key.current() {
        Key::Service(service, _) | Key::Ask(service, _) | Key::Vip(service) => {
            Key::Service(service.template(), Aspect::Spec)
        }
        other => other,
    }
}

/// Drops the registers of objects that have no current one, and old revisions.
fn without_surplus(
    mut registers: BTreeMap<String, Chosen>,
    now: u64,
    revisions: usize,
) -> BTreeMap<String, Chosen> {
    let removed_since = now.saturating_sub(REMOVED_ITEM_AGE_MS);
    let just_removed = registers.iter().filter(|(_, chosen)| {
        let register = chosen.register.as_ref();
        register.is_some_and(|r| r.is_tombstone() && r.time >= removed_since)
    });
    let just_removed: BTreeSet<Key> = just_removed.filter_map(|(k, _)| Key::parse(k)).collect();
    let parsed: Vec<Key> = registers.keys().filter_map(|k| Key::parse(k)).collect();
    let mut existing = BTreeSet::new();
    let mut visible = BTreeSet::new();
    let mut versions: BTreeMap<Key, Vec<Stamp>> = BTreeMap::new();
    for key in &parsed {
        if let Key::Service(service, Aspect::Spec) = key {
            existing.insert(service);
        }
        match key.stamp() {
            Some(stamp) => versions.entry(key.current()).or_default().push(stamp),
            None => drop(visible.insert(key)),
        }
    }
    let concurrent = concurrent_revisions(&registers, &versions);
    for key in parsed.iter().filter(|key| !concurrent.contains(key)) {
        let is_among = |newest: usize| {
            let versions = versions.get(&key.current()).into_iter().flatten();
            versions.filter(|other| Some(**other) > key.stamp()).count() < newest
        };
        let keep = match key {
            Key::Service(service, _) | Key::Ask(service, _) | Key::Vip(service) => {
                existing.contains(&service.template())
            }
            Key::Revision(service, ..) => {
                existing.contains(&service.template()) && is_among(revisions)
            }
            Key::NodeRevision(..) | Key::QuotaRevision(..) | Key::RebalancingRevision(_) => {
                visible.contains(&key.current()) && is_among(MAX_REVISIONS)
            }
            Key::ItemRevision(..) => {
                let kept = match just_removed.contains(&key.current()) {
                    true => MAX_REMOVED_ITEM_REVISIONS,
                    false => MAX_ITEM_REVISIONS,
                };
                visible.contains(&key.current()) && is_among(kept)
            }
            Key::Node(..) | Key::Item(..) | Key::Quota(_) | Key::Rebalancing | Key::Trust(_) => {
                true
            }
        };
        if !keep {
            registers.remove(&key.to_string());
        }
    }
    registers
}

/// The revisions that their keys' current registers have not seen.
fn concurrent_revisions(
    registers: &BTreeMap<String, Chosen>,
    versions: &BTreeMap<Key, Vec<Stamp>>,
) -> BTreeSet<Key> {
    let register = |key: &Key| registers.get(&key.to_string())?.register.as_ref();
    let mut found = BTreeSet::new();
    for (key, stamps) in versions
        .iter()
        .filter(|(key, _)| concurrent::is_tracked(key))
    {
        let read = |stamp| {
            let revision = key.revision(stamp)?;
            register(&revision).cloned().map(|other| (revision, other))
        };
        let stamps = BTreeSet::from_iter(stamps.iter().copied());
        let others = register(key).map(|current| concurrent::versions(key, current, &stamps, read));
        found.extend(others.into_iter().flatten().map(|(revision, _)| revision));
    }
    found
}

/// Whether it is the key of a ticket, or of the record of its use.
fn is_of_tickets(text: &str) -> bool {
    text.starts_with("trust/invite/") || text.starts_with("trust/use/")
}

/// Drops tickets that expired before the horizon or are void, and the records of their use that no longer matter: those
/// of users, who are not members, and those of removed members.
fn drop_tickets(registers: &mut BTreeMap<String, Chosen>, voids: &Voids, horizon: u64) {
    let parsed = registers.iter().filter_map(|(text, chosen)| {
        let Some(Key::Trust(key)) = Key::parse(text) else {
            return None;
        };
        Some((key, chosen))
    });
    let parsed: Vec<(TrustKey, &Chosen)> = parsed.collect();
    let signed = parsed.iter().filter_map(|(key, chosen)| {
        let stamp = chosen.stamp()?;
        Some((key, &chosen.bytes, stamp))
    });
    let mut gone = void_records(signed, voids);
    let value = |chosen: &Chosen, name: &str| chosen.register.as_ref()?.value.get(name).cloned();
    let mut tickets = BTreeSet::new();
    for (key, chosen) in &parsed {
        let TrustKey::Invite(_, invite) = key else {
            continue;
        };
        let end = value(chosen, "not_after").and_then(|end| end.as_u64());
        let ended = end.is_some_and(|end| end.saturating_mul(1_000) < horizon);
        match ended || gone.contains(key) {
            true => drop(gone.insert(key.clone())),
            false => drop(tickets.insert(*invite)),
        }
    }
    for (key, chosen) in &parsed {
        let TrustKey::Use(invite, who) = key else {
            continue;
        };
        let role = value(chosen, "role");
        let is_person = role.is_some_and(|r| r.as_str().is_some_and(|r| r.starts_with(PERSON)));
        if !tickets.contains(invite) && (is_person || voids.has(who)) {
            gone.insert(key.clone());
        }
    }
    for key in gone {
        registers.remove(&Key::Trust(key).to_string());
    }
}

/// Whether a tombstone under this key can be purged once all nodes have seen it.
fn may_vanish(key: &Key) -> bool {
    match key {
        Key::Service(..)
        | Key::Ask(..)
        | Key::Node(..)
        | Key::Vip(..)
        | Key::Item(..)
        | Key::Quota(_)
        | Key::Rebalancing => true,
        Key::Revision(..)
        | Key::NodeRevision(..)
        | Key::ItemRevision(..)
        | Key::QuotaRevision(..)
        | Key::RebalancingRevision(_)
        | Key::Trust(_) => false,
    }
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

/// Drops the grants that were over before `horizon`, and the ends of those that had expired by then.
fn drop_grants(registers: &mut BTreeMap<String, Chosen>, horizon: u64) {
    let mut grants = Grants::default();
    registers.retain(|text, chosen| match (Key::parse(text), &chosen.register) {
        (Some(Key::Trust(TrustKey::Grant(id))), Some(register)) => {
            grants.add(id, register, None);
            true
        }
        (Some(Key::Trust(TrustKey::Ended(id))), Some(register)) => {
            grants.end(id, register);
            register.value["until"]
                .as_u64()
                .is_none_or(|until| until >= horizon)
        }
        _ => true,
    });
    for id in grants.obsolete(horizon) {
        registers.remove(&TrustKey::Grant(id).to_string());
    }
}

/// Drops all but the newest versions of each setting. Some stay, in case the newest ones become void. The pool of a
/// removed node stays too: it limits the volumes that the node has claimed.
fn drop_settings(registers: &mut BTreeMap<String, Chosen>) {
    let mut versions: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
    for text in registers
        .keys()
        .filter(|text| text.starts_with("trust/setting/"))
    {
        if let Some(Key::Trust(TrustKey::Setting(name, version))) = Key::parse(text) {
            versions.entry(name).or_default().insert(version);
        }
    }
    for (name, versions) in versions {
        for version in versions.into_iter().rev().skip(MAX_REVISIONS) {
            registers.remove(&TrustKey::Setting(name.clone(), version).to_string());
        }
    }
}

fn drop_keyrings(registers: &mut BTreeMap<String, Chosen>) {
    let order = |text: &String| match Key::parse(text)? {
        Key::Trust(TrustKey::Keyring(order, _)) => Some(order),
        _ => None,
    };
    let all = BTreeSet::from_iter(registers.keys().filter_map(order));
    if let Some(dropped) = all.into_iter().nth_back(KEPT_KEYRINGS) {
        registers.retain(|text, _| order(text).is_none_or(|order| order > dropped));
    }
}
