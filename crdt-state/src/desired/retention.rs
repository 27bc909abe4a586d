//! Decides which registers a compaction drops: old removals, surplus revisions, and obsolete records of trust.

use std::collections::{BTreeMap, BTreeSet};

use super::access::Grants;
use super::document::MAX_REVISIONS;
use super::keys::{Aspect, Key, TrustKey};
use super::rebase::Chosen;
use super::register::Stamp;
use super::rules::Voids;
use super::trust::{PERSON, void_records};
use super::undo::REMOVED_ITEM_AGE_MS;
use super::{concurrent, pieces};

/// Age in milliseconds at which the history of a removed object is purged: seven days.
pub const TOMBSTONE_AGE_MS: u64 = 7 * 24 * 3_600_000;

/// Removals of services, secrets, configs and settings that are remembered beyond that age, so that a node which was away
/// cannot bring the object back. Each is one small register. The oldest are forgotten first.
const MAX_OLD_REMOVALS: usize = 10_000;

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
pub(super) const KEPT_KEYRINGS: usize = 3;

/// What decides which registers a node lets go.
#[derive(Debug, Clone, Copy)]
pub(super) struct Retention {
    /// This node's wall time, by which it judges the age of registers. If its clock is wrong and it drops a register too
    /// early, a peer with a correct clock writes that register back.
    pub(super) wall: u64,
    /// Whether removed objects and early revisions give way at once.
    pub(super) is_full: bool,
}

/// The time of the document by its own registers.
pub(super) fn present<'a>(registers: impl Iterator<Item = (&'a String, &'a Chosen)>) -> u64 {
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
pub(super) fn without_old(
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
