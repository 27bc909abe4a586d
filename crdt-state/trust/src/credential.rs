//! A key with the certificates that prove its power.

use crate::chain::{Chain, ChainError, MAX_ADMINS, Verified};
use crate::keys::{PublicKey, SecretKey};
use crate::power::Role;

/// A key, its chain, and the result of verifying the chain. It can be built only from a valid chain.
#[derive(Debug, Clone)]
pub struct Credential {
    key: SecretKey,
    chain: Chain,
    verified: Verified,
}

impl Credential {
    /// Combines a key with its chain.
    ///
    /// # Errors
    /// When the chain is invalid or certifies another key.
    pub fn new(key: SecretKey, chain: Chain, root: &PublicKey) -> Result<Self, ChainError> {
        let verified = chain.verify(root)?;
        if verified.subject != key.public() {
            return Err(ChainError::Forged(verified.subject.short()));
        }
        Ok(Self {
            key,
            chain,
            verified,
        })
    }

    pub fn key(&self) -> &SecretKey {
        &self.key
    }

    pub fn chain(&self) -> &Chain {
        &self.chain
    }

    /// Whether a chain has room for one more admin after this one.
    pub fn may_make_admins(&self) -> bool {
        self.verified.role() == Some(&Role::Admin) && self.chain.length() < MAX_ADMINS
    }

    pub fn verified(&self) -> &Verified {
        &self.verified
    }
}
