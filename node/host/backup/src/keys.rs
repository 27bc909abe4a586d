//! Remembers the master keys of repositories, because deriving one from its passphrase takes half a second.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustic_core::repofile::{KeyId, MasterKey};

/// Maximum number of remembered keys.
const MOST: usize = 16;

/// The master keys that passphrases have opened. They are kept in memory only, like the passphrases.
#[derive(Clone, Default)]
pub struct Keys(Arc<Mutex<Vec<Opened>>>);

struct Opened {
    /// The key file. Its id is the hash of its content, so the same passphrase always gives the same master key.
    file: KeyId,
    passphrase: String,
    key: MasterKey,
}

impl Keys {
    fn lock(&self) -> MutexGuard<'_, Vec<Opened>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The master key, if the passphrase has opened a key file that the repository still `has`.
    pub(crate) fn find(&self, passphrase: &str, has: impl Fn(&KeyId) -> bool) -> Option<MasterKey> {
        let known = self.lock();
        let mut known = known.iter();
        let found = known.find(|known| known.passphrase == passphrase && has(&known.file));
        found.map(|found| found.key.clone())
    }

    pub(crate) fn remember(&self, passphrase: &str, file: KeyId, key: MasterKey) {
        let mut known = self.lock();
        known.truncate(MOST - 1);
        let passphrase = passphrase.to_owned();
        let opened = Opened {
            file,
            passphrase,
            key,
        };
        known.insert(0, opened);
    }
}
