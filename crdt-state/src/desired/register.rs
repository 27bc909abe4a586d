//! The register: one value with the stamp that orders it among all others.
//!
//! Automerge keeps every concurrent value of a key, but picks its own winner by an internal counter that restarts in
//! every document. Dunlin replaces the document when it compacts, so it stores its own Lamport stamp inside the value.
//! [`newest`] alone picks the winner, both among concurrent writes in one document and among the registers of two
//! diverged documents.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::NodeId;

/// The writer of changes: one boot epoch of one node. Two boot epochs never share an actor, because a reused (actor,
/// sequence number) splits a document permanently.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Actor(pub [u8; 16]);

impl Actor {
    pub fn new(node: NodeId, boot: u64) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("dunlin 2025 desired-state actor");
        hasher.update(node.as_bytes());
        hasher.update(&boot.to_be_bytes());
        let mut id = [0; 16];
        hasher.finalize_xof().fill(&mut id);
        Self(id)
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Actor({self})")
    }
}

impl Actor {
    /// Reads 32 lower-case hexadecimal digits.
    pub(super) fn from_hex(text: &str) -> Option<Self> {
        let bytes = data_encoding::HEXLOWER.decode(text.as_bytes()).ok()?;
        Some(Self(bytes.try_into().ok()?))
    }
}

impl Serialize for Actor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Actor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::from_hex(&text).ok_or_else(|| {
            serde::de::Error::custom("an actor is written as 32 lower-case hexadecimal digits")
        })
    }
}

/// A register's Lamport timestamp: greater than every stamp that its writer had seen.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Stamp {
    /// One more than the greatest counter that its writer had seen anywhere in the document.
    pub counter: u64,
    /// The writer; breaks ties between equal counters, that is, between concurrent writes.
    pub actor: Actor,
}

/// A register as it is stored, in JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Register {
    pub(super) stamp: Stamp,
    /// The user or program that requested the write.
    #[serde(default)]
    pub(super) author: String,
    /// Milliseconds since the Unix epoch by the writer's clock. Used for display and for the age of tombstones, never
    /// for ordering.
    #[serde(default)]
    pub(super) time: u64,
    /// The stamp of the value that the writer saw and replaced. It distinguishes a value that was
    /// replaced knowingly from one that lost against a concurrent write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) base: Option<Stamp>,
    /// The newest version of each writer that this one knew, for [some keys](super::concurrent).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) seen: Option<Vec<Stamp>>,
    /// The value; absent in a tombstone.
    #[serde(default, skip_serializing_if = "serde_json::Value::is_null")]
    pub(super) value: serde_json::Value,
    /// What the tombstone of a request keeps of its run, or that of another object of its [removal](super::Removal).
    #[serde(default, skip_serializing_if = "serde_json::Value::is_null")]
    pub(super) past: serde_json::Value,
}

impl Register {
    /// Decodes a stored register without validating its value. A signature is skipped, because it was checked on
    /// receipt.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        let signed = dunlin_trust::Signed::decode(bytes);
        serde_json::from_slice(signed.map_or(bytes, |signed| signed.text))
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.value.is_null()
    }

    pub(super) fn encode(&self) -> Bytes {
        // A struct of strings, numbers and JSON values always serializes.
        Bytes::from(serde_json::to_vec(self).unwrap_or_default())
    }
}

/// The only place that orders registers: the greater stamp wins. Equal stamps mean the same write, carried over by
/// several nodes. Only an attacker can make such values differ, and then their bytes break the tie. A value that is not
/// a register loses against every register.
pub(super) fn newest(values: Vec<Bytes>) -> Option<(Bytes, Result<Register, serde_json::Error>)> {
    values
        .into_iter()
        .map(|bytes| {
            let register = Register::decode(&bytes);
            (bytes, register)
        })
        .max_by(|(a_bytes, a), (b_bytes, b)| {
            let stamp = |r: &Result<Register, _>| r.as_ref().ok().map(|r| r.stamp);
            (stamp(a), a_bytes).cmp(&(stamp(b), b_bytes))
        })
}
