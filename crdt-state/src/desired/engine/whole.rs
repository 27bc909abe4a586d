//! Reads all registers in one pass.
//!
//! An automerge lookup takes about 10 µs per key. For a document with thousands of services, iterating in order is much
//! faster.

use std::collections::BTreeMap;

use automerge::{ROOT, ReadDoc, ScalarValueRef, ValueRef};
use bytes::Bytes;

use super::Engine;

/// A source of registers.
pub(in super::super) trait Registers {
    /// All keys, in order.
    fn keys(&self) -> Vec<String>;

    /// All concurrent values of a key.
    fn values(&self, key: &str) -> Vec<Bytes>;
}

impl Registers for Engine {
    fn keys(&self) -> Vec<String> {
        Self::keys(self)
    }

    fn values(&self, key: &str) -> Vec<Bytes> {
        Self::values(self, key)
    }
}

/// A copy of all registers of a document.
pub(in super::super) struct Whole(BTreeMap<String, Vec<Bytes>>);

impl Registers for Whole {
    fn keys(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    fn values(&self, key: &str) -> Vec<Bytes> {
        self.0.get(key).cloned().unwrap_or_default()
    }
}

impl Engine {
    pub(in super::super) fn whole(&self) -> Whole {
        self.part(..)
    }

    pub(in super::super) fn trust(&self) -> Whole {
        self.part("trust/".to_owned().."trust0".to_owned())
    }

    /// All keys, each with the bytes of its value.
    pub(in super::super) fn lengths(&self) -> impl Iterator<Item = (String, usize)> {
        self.am
            .map_range(ROOT, ..)
            .filter_map(|entry| match entry.value {
                ValueRef::Scalar(ScalarValueRef::Bytes(bytes)) => {
                    Some((entry.key.into_owned(), bytes.len()))
                }
                ValueRef::Scalar(_) | ValueRef::Object(_) => None,
            })
    }

    fn part(&self, keys: impl std::ops::RangeBounds<String> + 'static) -> Whole {
        let entries = self.am.map_range(ROOT, keys).map(|entry| {
            let key = entry.key.into_owned();
            let values = match entry.value {
                _ if entry.conflict => self.values(&key),
                ValueRef::Scalar(ScalarValueRef::Bytes(bytes)) => vec![bytes.into_owned().into()],
                ValueRef::Scalar(_) | ValueRef::Object(_) => Vec::new(),
            };
            (key, values)
        });
        Whole(entries.collect())
    }
}
