//! Observed state: one register per node, newest wins.
//!
//! Each node writes only its own register, so two registers of one node are never concurrent: the greater [`Version`]
//! supersedes the smaller. That makes merging trivial, needs no history, and lets anti-entropy compare versions alone.
//! A [`Register`] is signed by its node and sent as an [`Envelope`], either whole or as a delta from a version that the
//! receiver knows.

mod check;
mod envelope;
mod register;
mod scaling;
mod seal;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use check::{BadRegister, MAX_CLAIMS, MAX_ENDPOINTS, MAX_REGISTER_BYTES, check, size};
pub use envelope::{BadEnvelope, ENVELOPE_VERSION, Envelope, Header, MAX_KEY_BYTES, Parcel};
pub use register::{Refused, Register};
pub use seal::{PROOF_BYTES, Proof, Seal, SharedSecret};

use crate::model::{NodeId, NodeRegister, Version};

/// The newest register known of each node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedTable {
    registers: BTreeMap<NodeId, Arc<Register>>,
    bytes: usize,
}

impl ObservedTable {
    /// Stores a register if it is newer than the known one, and returns whether it was. The caller must have verified
    /// its signature.
    pub fn merge(&mut self, register: Arc<Register>) -> bool {
        let newer = self
            .version(register.node())
            .is_none_or(|known| register.version() > known);
        if newer {
            self.bytes += register.size(None);
            let old = self.registers.insert(register.node(), register);
            self.bytes -= old.map_or(0, |old| old.size(None));
        }
        newer
    }

    pub fn get(&self, node: NodeId) -> Option<&Arc<NodeRegister>> {
        self.registers.get(&node).map(|r| r.view())
    }

    /// Like [`Self::get`], with parts and signature.
    pub fn sealed(&self, node: NodeId) -> Option<&Arc<Register>> {
        self.registers.get(&node)
    }

    pub fn version(&self, node: NodeId) -> Option<Version> {
        self.registers.get(&node).map(|r| r.version())
    }

    /// Ordered by node.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<NodeRegister>> {
        self.registers.values().map(|r| r.view())
    }

    /// Ordered by node.
    pub fn all_sealed(&self) -> impl Iterator<Item = &Arc<Register>> {
        self.registers.values()
    }

    pub fn len(&self) -> usize {
        self.registers.len()
    }

    /// Size of all registers in their wire format, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.registers.is_empty()
    }

    /// Forgets a node, when it has left or been gone for long.
    pub fn forget(&mut self, node: NodeId) {
        let old = self.registers.remove(&node);
        self.bytes -= old.map_or(0, |old| old.size(None));
    }
}

#[cfg(test)]
mod tests;
