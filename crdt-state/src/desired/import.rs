//! Writes signed registers from another document into this one. The leaves of a site have a document of their own.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;

use super::engine::{Registers, Whole};
use super::keys::{Aspect, Key, TrustKey};
use super::register::{Register, newest};
use super::remote::MAX_COUNTER_LEAP;
use super::retention::owner;
use super::rules::Voids;
use super::{
    Desired, Document, MAX_CHANGE_BYTES, MAX_REGISTER_BYTES, Rejection, Setting, TOMBSTONE_AGE_MS,
};
use crate::model::{Delivery, INSTANCE_MARK};

/// Registers by their keys, as their authors signed them.
pub type Signed = BTreeMap<String, Bytes>;

/// Bytes of registers for one change. Most are written twice, and a part ends only between two services.
const PART_BYTES: usize = MAX_CHANGE_BYTES / 8;

/// Cuts registers into parts that each fit a change. Services come last, so that none starts before the records of its
/// site have arrived.
pub fn import_parts(registers: Signed) -> Vec<Signed> {
    let mut groups: BTreeMap<(u8, String), Signed> = BTreeMap::new();
    for (text, bytes) in registers {
        let group = match Key::parse(&text) {
            Some(Key::Trust(_)) => (0, text.clone()),
            Some(ref key @ (Key::Service(ref service, _) | Key::Vip(ref service)))
                if !service.is_instance() =>
            {
                (2, owner(key).to_string())
            }
            _ => (1, text.clone()),
        };
        groups.entry(group).or_default().insert(text, bytes);
    }
    let (mut parts, mut room) = (Vec::<Signed>::new(), 0);
    for mut group in groups.into_values() {
        let bytes: usize = group
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum();
        match parts.last_mut().filter(|_| room > 0) {
            Some(part) => part.append(&mut group),
            None => {
                parts.push(group);
                room = PART_BYTES;
            }
        }
        room = room.saturating_sub(bytes);
    }
    parts
}

/// The least counter for a change of these registers. An offline site and the hubs count apart for days, so their counters
/// say nothing about which command came later. A command that both may give therefore counts at least the seconds since
/// 2020. A wrong clock can only decide between concurrent writes, as the counters would.
pub(super) fn least_counter<'a>(
    mut keys: impl Iterator<Item = &'a Key>,
    desired: &Desired,
    wall: u64,
) -> u64 {
    const EPOCH_S: u64 = 1_577_836_800;
    let is_shared = |key: &Key| match key {
        Key::Item(_, item) => item.namespace().contains(INSTANCE_MARK),
        Key::Service(key, Aspect::Run | Aspect::Scale) | Key::Ask(key, _) => desired
            .services
            .get(&key.template())
            .is_some_and(|known| known.is_template()),
        _ => false,
    };
    let seconds = (wall / 1_000).saturating_sub(EPOCH_S);
    // Other nodes would refuse the stamp of a clock that is a century ahead.
    if seconds < MAX_COUNTER_LEAP / 2 && keys.any(is_shared) {
        seconds
    } else {
        0
    }
}

/// The records of trust, together with those that are about to be written.
struct Joined<'a>(Whole, &'a Signed);

impl Registers for Joined<'_> {
    fn keys(&self) -> Vec<String> {
        let all = self.0.keys().into_iter().chain(self.1.keys().cloned());
        Vec::from_iter(std::collections::BTreeSet::from_iter(all))
    }

    fn values(&self, key: &str) -> Vec<Bytes> {
        self.0
            .values(key)
            .into_iter()
            .chain(self.1.get(key).cloned())
            .collect()
    }
}

impl Document {
    /// Checks the signatures, rights and sizes of registers.
    pub fn verify(&self, registers: &Signed) -> Result<(), Rejection> {
        let mut rules = self.rules.clone();
        let limit = self.table.max_counter().saturating_add(MAX_COUNTER_LEAP);
        for (key, bytes) in registers {
            if bytes.len() > MAX_REGISTER_BYTES
                || !Register::decode(bytes).is_ok_and(|register| register.stamp.counter <= limit)
            {
                return Err(Rejection::BadShare(format!(
                    "'{key:.200}' is not a register"
                )));
            }
            rules
                .iter_mut()
                .try_for_each(|rules| rules.check_write(key, bytes))
                .map_err(Rejection::BadShare)?;
        }
        Ok(())
    }

    /// The change that writes those of the registers that are newer than this document's; `None` if there are none.
    pub fn prepare_import(
        &self,
        registers: &Signed,
        wall: u64,
    ) -> Result<Option<Bytes>, Rejection> {
        self.verify(registers)?;
        // An order among them may void a register that has a greater stamp than its replacement.
        let voids = match registers.keys().any(|key| key.starts_with("trust/")) {
            true => Voids::read(&Joined(self.engine.trust(), registers)),
            false => self.table.voids().clone(),
        };
        let mut writes = BTreeMap::new();
        for (text, bytes) in registers {
            let (Some(key), Ok(register)) = (Key::parse(text), Register::decode(bytes)) else {
                continue;
            };
            let held = self.engine.values(text);
            let stamp =
                newest(voids.sift(held.clone())).and_then(|(_, known)| Some(known.ok()?.stamp));
            // The result of such a request may be forgotten, and the job would run again.
            let is_stale = matches!(key, Key::Ask(..))
                && held.is_empty()
                && register.time.saturating_add(TOMBSTONE_AGE_MS) < wall;
            if Some(register.stamp) > stamp && !held.contains(bytes) && !is_stale {
                writes.extend(
                    key.revision(register.stamp)
                        .map(|key| (key.to_string(), bytes.clone())),
                );
                writes.insert(text.clone(), bytes.clone());
            }
        }
        let change = (!writes.is_empty()).then(|| self.engine.compose(&writes, wall));
        change
            .transpose()
            .map_err(|fault| Rejection::Internal(fault.to_string()))
    }

    /// Verifies the record of a bundle. Returns its site and content.
    pub fn open_delivery(&self, key: &str, bytes: &Bytes) -> Result<(String, Delivery), Rejection> {
        self.verify(&Signed::from([(key.to_owned(), bytes.clone())]))?;
        let setting = Register::decode(bytes)
            .ok()
            .filter(|_| !self.table.voids().touch(bytes))
            .and_then(|register| Setting::deserialize(register.value).ok());
        match (Key::parse(key), setting) {
            (Some(Key::Trust(TrustKey::Setting(..))), Some(Setting::Delivery(site, delivery))) => {
                Ok((site, *delivery))
            }
            _ => Err(Rejection::BadShare(
                "no admin of this cluster has signed it".to_owned(),
            )),
        }
    }
}
