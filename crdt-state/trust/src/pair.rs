//! A key that two nodes share: each derives it from its own secret key and the other's public key.
//!
//! A message authenticated with this key can come only from one of the two, and costs a hash instead of a signature.

use crate::keys::{PublicKey, SecretKey};

const CONTEXT: &str = "dunlin 2026 key of a pair of nodes";

/// Derives the shared key by X25519 (RFC 7748); `None` when `theirs` is not a valid key.
pub fn pair_key(mine: &SecretKey, theirs: &PublicKey) -> Option<[u8; 32]> {
    let ours = mine.public();
    let shared = x25519_dalek::x25519(mine.agreement(), theirs.agreement()?);
    let mut hasher = blake3::Hasher::new_derive_key(CONTEXT);
    hasher.update(&shared);
    hasher.update(&ours.min(*theirs).0);
    hasher.update(&ours.max(*theirs).0);
    Some(*hasher.finalize().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_two_nodes_derive_the_same_key() {
        let [a, b, c] = [1, 2, 3].map(|n| SecretKey::from_seed([n; 32]));
        let shared = pair_key(&a, &b.public());
        assert!(shared.is_some());
        assert_eq!(shared, pair_key(&b, &a.public()));
        assert_ne!(shared, pair_key(&a, &c.public()));
        assert_ne!(shared, pair_key(&c, &a.public()));
    }

    #[test]
    fn there_is_none_with_a_key_of_small_order() {
        let mut identity = [0; 32];
        identity[0] = 1;
        for weak in [PublicKey(identity), PublicKey([0; 32])] {
            assert_eq!(pair_key(&SecretKey::from_seed([1; 32]), &weak), None);
        }
    }
}
