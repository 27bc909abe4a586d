//! Signatures of registers.

use std::fmt;

use crate::model::NodeId;

/// Bytes of a [`Proof`]: an ed25519 signature.
pub const PROOF_BYTES: usize = 64;

/// Shows that a register was written by the node that it names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Proof(pub [u8; PROOF_BYTES]);

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = data_encoding::HEXLOWER.encode(&self.0[..4]);
        write!(f, "Proof({start})")
    }
}

/// Signs this node's registers and verifies those of others. It is injected into the state machine because keys, like
/// clocks and sockets, belong to the I/O shell. The daemon uses ed25519, and the simulator a checksum that costs a
/// hundredth as much.
pub trait Seal: fmt::Debug + Send + Sync {
    fn sign(&self, digest: &[u8; 32]) -> Proof;

    /// Whether `node` signed this digest. The input comes from unknown peers, so an implementation must not panic or do
    /// more work than one signature check.
    fn verify(&self, node: NodeId, digest: &[u8; 32], proof: &Proof) -> bool;
}

/// A checksum under a secret that all nodes share: **for simulations and tests**. Each node signs only for itself, so
/// state machines cannot forge anything by accident and a simulated attacker has to guess. But any holder of the secret
/// could sign for any node.
#[derive(Clone)]
pub struct SharedSecret {
    me: NodeId,
    secret: [u8; 32],
}

impl fmt::Debug for SharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SharedSecret({})", self.me.short())
    }
}

impl SharedSecret {
    pub const fn new(me: NodeId, secret: [u8; 32]) -> Self {
        Self { me, secret }
    }

    fn checksum(&self, node: NodeId, digest: &[u8; 32]) -> Proof {
        let mut input = [0; 64];
        input[..32].copy_from_slice(node.as_bytes());
        input[32..].copy_from_slice(digest);
        let hash = blake3::keyed_hash(&self.secret, &input);
        let mut proof = [0; PROOF_BYTES];
        proof[..32].copy_from_slice(hash.as_bytes());
        Proof(proof)
    }
}

impl Seal for SharedSecret {
    fn sign(&self, digest: &[u8; 32]) -> Proof {
        self.checksum(self.me, digest)
    }

    fn verify(&self, node: NodeId, digest: &[u8; 32], proof: &Proof) -> bool {
        self.checksum(node, digest) == *proof
    }
}
