//! Gives the members of a cluster a repository's key without its passphrase, which also seals the saved state.

use aws_lc_rs::hmac;
use data_encoding::BASE64URL_NOPAD;
use rustic_core::KeyOptions;
use rustic_core::repofile::MasterKey;

use crate::fault::{Fault, failed};
use crate::{Access, Repository};

const MEMBER_KEY: &str = "dunlin-member-key:";

impl Access {
    /// The master key, if [`Repository::member_key`] stands in the place of the passphrase.
    pub(crate) fn master_key(&self) -> Option<MasterKey> {
        let text = self.passphrase.strip_prefix(MEMBER_KEY)?;
        let key: MasterKey =
            serde_json::from_slice(&BASE64URL_NOPAD.decode(text.as_bytes()).ok()?).ok()?;
        ([key.encrypt.len(), key.mac.k.len(), key.mac.r.len()] == [32, 16, 16]).then_some(key)
    }

    pub fn is_member_key(&self) -> bool {
        self.passphrase.starts_with(MEMBER_KEY)
    }
}

/// The key of a new repository. Its mark lies under the passphrase, where no member can remove it.
pub(crate) fn marked_key() -> MasterKey {
    let mut key = MasterKey::new();
    key.mac.k = mark(&key);
    key
}

fn mark(key: &MasterKey) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &key.encrypt);
    hmac::sign(&key, b"dunlin 2026 sealed states").as_ref()[..16].to_vec()
}

impl Repository {
    /// A text that opens the repository like the passphrase, and reveals nothing about it.
    ///
    /// # Errors
    /// When the key cannot be encoded.
    pub fn member_key(&self) -> Result<String, Fault> {
        let key = serde_json::to_vec(&self.open.key()).map_err(failed)?;
        Ok(format!("{MEMBER_KEY}{}", BASE64URL_NOPAD.encode(&key)))
    }

    /// Whether members never got the passphrase: the repository was created with a marked key.
    pub fn is_marked(&self) -> bool {
        let key = self.open.key();
        key.mac.k == mark(&key)
    }

    /// Lets a further passphrase open the repository.
    ///
    /// # Errors
    /// When the repository cannot be written.
    pub fn add_passphrase(&self, passphrase: &str) -> Result<(), Fault> {
        self.faults
            .run(|| self.open.add_key(passphrase, &KeyOptions::default()))
            .map(drop)
    }
}
