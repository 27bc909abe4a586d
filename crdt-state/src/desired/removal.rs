//! Records the writes that a key made before it was removed or lost its role.
//!
//! An order gives the counter up to which a key's writes stay valid. But the key can still sign with a lower counter,
//! and a malicious member can relay such a write. So the order comes with lists of everything its author had seen:
//! short hashes of the key's statements, and of the role certificates that the key had granted. Anything not on the
//! lists is void, regardless of its counter.

use std::collections::BTreeSet;

use dunlin_trust::{Chain, Credential, Digest, Ends, Order, PublicKey, digest};

use super::engine::Registers;
use super::keys::{Key, TrustKey};
use super::register::{Register, newest};
use super::roles;
use super::rules::chain_of;

/// Hashes in one part of a list: as text they take 61 KB of a register's 64.
const PART: usize = 3_800;

/// Maximum number of parts in a list. An operator of a thousand services has about 8,000 live registers. If a key has
/// written more than fits, only the counter is checked.
const MAX_PARTS: u16 = 4;

/// Maximum number of parts in the list of certificates, which follow the other parts.
const MAX_GRANTED_PARTS: u16 = 2;

/// Reads an order and the lists that were written with it.
pub(super) fn read(all: &impl Registers, key: PublicKey, order: &Register) -> Order {
    let number = |name: &str| order.value.get(name).and_then(|v| v.as_u64());
    let parts = |name: &str| number(name).and_then(|parts| u16::try_from(parts).ok());
    let part = |part| {
        let key = Key::Trust(TrustKey::Kept(key, order.stamp, part));
        let (_, register) = newest(all.values(&key.to_string()))?;
        let register = register.ok().filter(|r| r.stamp == order.stamp)?;
        let text = register.value.as_str()?.as_bytes().to_vec();
        data_encoding::BASE64.decode(&text).ok()
    };
    let list = |parts: std::ops::Range<u16>| {
        let parts = parts.map(part).collect::<Option<Vec<_>>>()?;
        let digests = parts.iter().flat_map(|part| part.as_chunks().0);
        Some(digests.copied().collect::<BTreeSet<Digest>>())
    };
    let granted = parts("granted").unwrap_or(0).min(MAX_GRANTED_PARTS);
    Order {
        ends: number("until").map_or(Ends::Key, Ends::Role),
        counter: number("counter").unwrap_or(0),
        kept: parts("parts").and_then(|parts| list(0..parts)),
        granted: list(MAX_PARTS..MAX_PARTS + granted).unwrap_or_default(),
        root: number("root"),
    }
}

/// Completes an order about `key` with the writes and grants that the key has made so far, which stay valid. Returns
/// their lists in numbered parts. The order's author may have written nothing yet, so its own certificates come from
/// `author`.
pub(super) fn complete(
    order: &mut serde_json::Value,
    all: &impl Registers,
    key: &PublicKey,
    author: &[Credential],
) -> Vec<(u16, serde_json::Value)> {
    let has_root = order["root"].is_u64();
    let mut counter = 0;
    let mut written = BTreeSet::new();
    let mut granted = BTreeSet::new();
    let mut note = |chain: &Chain| {
        granted.extend(chain.granted_by(Some(key)));
        if has_root {
            granted.extend(chain.granted_by(None));
        }
    };
    author.iter().for_each(|own| note(own.chain()));
    for text in all.keys() {
        let parsed = Key::parse(&text);
        // Orders stay valid even if their author is removed later, and tickets of removed members are always void.
        let is_apart = matches!(
            parsed,
            Some(Key::Trust(
                TrustKey::Revoked(_)
                    | TrustKey::Lowered(..)
                    | TrustKey::Kept(..)
                    | TrustKey::Invite(..)
            ))
        );
        let is_role = matches!(parsed, Some(Key::Trust(TrustKey::Role(_))));
        for value in all.values(&text) {
            let Some(chain) = chain_of(&value) else {
                continue;
            };
            note(&chain);
            if is_role && let Some(chain) = roles::recorded(&value) {
                note(&chain);
            }
            let is_theirs = !is_apart && chain.subjects().any(|subject| subject == *key);
            if let Some(register) = is_theirs.then(|| Register::decode(&value).ok()).flatten() {
                counter = register.stamp.counter.max(counter);
                written.insert(digest(&value));
            }
        }
    }
    order["counter"] = counter.into();
    let mut lists = Vec::new();
    if written.len() <= PART * usize::from(MAX_PARTS) {
        lists.extend((0..).zip(parts(written)));
        order["parts"] = lists.len().into();
    }
    let granted = parts(granted);
    let granted: Vec<_> = granted.take(usize::from(MAX_GRANTED_PARTS)).collect();
    if !granted.is_empty() {
        order["granted"] = granted.len().into();
        lists.extend((MAX_PARTS..).zip(granted));
    }
    lists
}

fn parts(digests: BTreeSet<Digest>) -> impl Iterator<Item = serde_json::Value> {
    let digests: Vec<Digest> = digests.into_iter().collect();
    let parts = digests.chunks(PART).map(|part| {
        let text = data_encoding::BASE64.encode(part.as_flattened());
        serde_json::Value::String(text)
    });
    parts.collect::<Vec<_>>().into_iter()
}
