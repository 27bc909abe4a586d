//! Pairwise keys that this node shares with individual members, and the member at each address.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use dunlin_trust::{PublicKey, SecretKey, pair_key};
use tokio::time::Instant;

/// Most members and addresses to remember, equal to the member limit. Each key takes 80 bytes.
const MAX_PAIRS: usize = 8_192;

/// How long an address stays associated with a member after its last datagram. Afterwards datagrams to the address are
/// signed again, since a daemon without pairwise keys may have replaced the member.
const REMEMBERED: Duration = Duration::from_secs(60);

/// A key known to exactly two members, with which they authenticate to each other.
#[derive(Clone, Copy)]
pub(in crate::net) struct PairKey([u8; 32]);

impl PairKey {
    /// The key is the same in both directions, so the proof names the sender.
    pub(super) fn prove(&self, sender: &PublicKey, said: &[u8]) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        hasher.update(&sender.0).update(said);
        hasher.finalize()
    }
}

/// The keys that this node shares with others, each derived when it is first needed.
pub struct Pairs {
    me: SecretKey,
    keys: BTreeMap<PublicKey, PairKey>,
    at: BTreeMap<SocketAddr, (PublicKey, Instant)>,
}

impl fmt::Debug for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pairs").finish_non_exhaustive()
    }
}

impl Pairs {
    pub fn new(me: SecretKey) -> Self {
        Self {
            me,
            keys: BTreeMap::new(),
            at: BTreeMap::new(),
        }
    }

    /// Records the source of a verified datagram, if its sender understands pairwise keys.
    pub(in crate::net) fn heard(
        &mut self,
        from: SocketAddr,
        sender: PublicKey,
        knows_pairs: bool,
        now: Instant,
    ) {
        if !knows_pairs {
            self.at.remove(&from);
            return;
        }
        make_room(&mut self.at, &from);
        self.at.insert(from, (sender, now));
    }

    /// The key for the member at an address. `None` if that member is not known for sure.
    pub(in crate::net) fn at(&mut self, address: SocketAddr, now: Instant) -> Option<PairKey> {
        let (node, heard) = *self.at.get(&address)?;
        if now.saturating_duration_since(heard) > REMEMBERED {
            self.at.remove(&address);
            return None;
        }
        let key = self.with(&node)?;
        self.keep(node, key);
        Some(key)
    }

    /// Whether the proof is from `sender`. The key is cached only then, since senders can be fabricated.
    pub(super) fn verifies(
        &mut self,
        sender: &PublicKey,
        said: &[u8],
        proof: &blake3::Hash,
    ) -> bool {
        let Some(key) = self.with(sender) else {
            return false;
        };
        // Compared in constant time.
        let genuine = key.prove(sender, said) == *proof;
        if genuine {
            self.keep(*sender, key);
        }
        genuine
    }

    fn with(&self, node: &PublicKey) -> Option<PairKey> {
        let known = self.keys.get(node).copied();
        known.or_else(|| pair_key(&self.me, node).map(PairKey))
    }

    fn keep(&mut self, node: PublicKey, key: PairKey) {
        make_room(&mut self.keys, &node);
        self.keys.insert(node, key);
    }
}

fn make_room<K: Ord, V>(map: &mut BTreeMap<K, V>, key: &K) {
    if map.len() >= MAX_PAIRS && !map.contains_key(key) {
        map.pop_first();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(n: u8) -> SecretKey {
        SecretKey::from_seed([n; 32])
    }

    #[test]
    fn an_address_is_remembered_for_a_while_after_each_word() {
        let (mut pairs, now) = (Pairs::new(secret(1)), Instant::now());
        let address = SocketAddr::from(([10, 0, 0, 2], 7400));
        assert!(pairs.at(address, now).is_none());
        pairs.heard(address, secret(2).public(), true, now);
        assert!(pairs.at(address, now + REMEMBERED).is_some());
        pairs.heard(address, secret(2).public(), true, now + REMEMBERED);
        assert!(pairs.at(address, now + 2 * REMEMBERED).is_some());
        let late = now + 2 * REMEMBERED + Duration::from_secs(1);
        assert!(pairs.at(address, late).is_none());
    }

    #[test]
    fn an_older_daemon_that_takes_over_an_address_is_written_to_as_it_understands() {
        let (mut pairs, now) = (Pairs::new(secret(1)), Instant::now());
        let address = SocketAddr::from(([10, 0, 0, 2], 7400));
        pairs.heard(address, secret(2).public(), true, now);
        pairs.heard(address, secret(2).public(), false, now);
        assert!(pairs.at(address, now).is_none());
    }

    #[test]
    fn invented_members_take_no_memory() {
        let mut pairs = Pairs::new(secret(1));
        for n in 2..100 {
            let proof = blake3::hash(&[n]);
            assert!(!pairs.verifies(&secret(n).public(), b"x", &proof));
        }
        assert!(pairs.keys.is_empty());
    }
}
