//! The secret that all members share. It is replaced when a member is removed.
//!
//! Two keys are derived from it: the key that seals membership datagrams, and the *admission key*, which signs only
//! node certificates. An admission certificate, signed by the root key or an admin's key, certifies the admission key.

use std::fmt;

use crate::Seconds;
use crate::chain::{Chain, ChainError, Verified};
use crate::encode::{Malformed, Reader};
use crate::keys::{PublicKey, SecretKey};
use crate::power::Power;

const DATAGRAM_CONTEXT: &str = "dunlin 2026 keyring: membership datagrams";
const ADMISSION_CONTEXT: &str = "dunlin 2026 keyring: admission of nodes";

/// A keyring's secret, from which its keys are derived.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyringSecret(pub [u8; 32]);

impl KeyringSecret {
    pub fn datagram_key(&self) -> [u8; 32] {
        blake3::derive_key(DATAGRAM_CONTEXT, &self.0)
    }

    /// The key that signs new nodes' certificates.
    pub fn admission_key(&self) -> SecretKey {
        SecretKey::from_seed(blake3::derive_key(ADMISSION_CONTEXT, &self.0))
    }
}

/// Orders keyrings: the higher epoch is newer, and the greater key breaks a tie between concurrent keyrings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyringOrder {
    /// Increases each time the keyring is replaced.
    pub epoch: u64,
    pub admission: PublicKey,
}

/// The secret that all members share, with its certificates.
#[derive(Clone, PartialEq, Eq)]
pub struct Keyring {
    /// Increases each time the keyring is replaced.
    pub epoch: u64,
    pub secret: KeyringSecret,
    /// Certificates for the admission key.
    pub admission: Chain,
}

impl Keyring {
    /// The keyring's position in the order of keyrings.
    pub fn order(&self) -> KeyringOrder {
        KeyringOrder {
            epoch: self.epoch,
            admission: self.secret.admission_key().public(),
        }
    }

    /// Checks that the root key, or an admin, vouches for its admission key.
    pub fn verify_at(&self, root: &PublicKey, at: Seconds) -> Result<Verified, ChainError> {
        let verified = self.admission.verify_at(root, at)?;
        let ours = self.secret.admission_key().public();
        if verified.power != Power::Admission(self.epoch) || verified.subject != ours {
            return Err(ChainError::Forged(ours.short()));
        }
        Ok(verified)
    }

    /// The encoding for storage, and for sending inside an encrypted connection or a sealed box.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.epoch.to_be_bytes().to_vec();
        bytes.extend_from_slice(&self.secret.0);
        bytes.extend_from_slice(&self.admission.encode());
        bytes
    }

    /// Decodes a keyring; rejects trailing bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let keyring = Self {
            epoch: reader.u64()?,
            secret: KeyringSecret(reader.array()?),
            admission: Chain::read(&mut reader)?,
        };
        reader.end()?;
        Ok(keyring)
    }
}

impl fmt::Debug for KeyringSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyringSecret(..)")
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({})", self.epoch)
    }
}
