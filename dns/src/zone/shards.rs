//! An ordered map with copy-on-write shards.
//!
//! Each change of the route table creates a new index while readers still hold the old one. Copying a thousand services
//! when one changes would cost as much as a full build, so the map is split and only changed shards are copied.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of shards, a power of two. With thousands of keys each shard holds a few dozen, and copying all the pointers
/// takes about a microsecond.
const SHARDS: usize = 256;

/// A map with byte keys that is cheap to clone and to modify afterwards.
#[derive(Debug, Clone)]
pub(super) struct Shards<V> {
    shards: Vec<Arc<BTreeMap<Box<[u8]>, V>>>,
}

impl<V: Clone> Shards<V> {
    pub(super) fn new() -> Self {
        Self {
            shards: vec![Arc::default(); SHARDS],
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        self.shards.get(shard(key))?.get(key)
    }

    /// Modifies the entry of a key. Copies its shard first if the shard is shared.
    pub(super) fn change(&mut self, key: &[u8], change: impl FnOnce(&mut Option<V>)) {
        let Some(shard) = self.shards.get_mut(shard(key)) else {
            return;
        };
        let map = Arc::make_mut(shard);
        let mut value = map.remove(key);
        change(&mut value);
        if let Some(value) = value {
            map.insert(key.into(), value);
        }
    }
}

/// FNV-1a is enough: the keys are short and chosen by users who may deploy services, not by DNS clients.
fn shard<K: Borrow<[u8]> + ?Sized>(key: &K) -> usize {
    let hash = key
        .borrow()
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
    // The low bits of FNV are the weaker ones.
    usize::try_from(hash >> 32).unwrap_or_default() % SHARDS
}
