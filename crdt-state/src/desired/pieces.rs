//! Stores a large secret or config in several registers.
//!
//! The item's own register then names its content by a hash. Each piece is a register of the same kind and namespace, so
//! it needs the same rights. Its name follows from the item and that hash, so it never changes and has no versions. All
//! are written in one change.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use super::engine::Registers;
use super::items::Items;
use super::keys::Key;
use super::rebase::Chosen;
use super::register::{Register, newest};
use super::rules::Voids;
use crate::model::{ContentId, ItemKey, ItemKind, MAX_ITEM_BYTES, MAX_LARGE_ITEM_BYTES};

const PREFIX: &str = "dunlin.piece.";

/// Sealing adds a few bytes, which fit into the last piece.
pub(super) const MAX_PIECES: usize = MAX_LARGE_ITEM_BYTES.div_ceil(MAX_ITEM_BYTES);

/// Bytes of all large items of a cluster. With the limits below they take at most three quarters of the document that
/// a joining node can receive.
pub(super) const MAX_TOTAL_BYTES: usize = 3 << 20;

/// Pieces of removed items and of losing versions that a compaction keeps.
const MAX_SPARE_PIECES: usize = 3 * MAX_PIECES;

/// Written pieces at which a compaction is due, since the history has all replaced content.
pub(super) const COMPACT_AT_PIECES: usize = 2 * MAX_PIECES;

/// Stands for the content in the register of a large item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pieces {
    pub(super) content: ContentId,
    pub(super) count: usize,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Piece {
    /// The item's name.
    of: String,
    /// Base 64.
    bytes: String,
}

pub(super) fn is_piece(item: &ItemKey) -> bool {
    item.name().starts_with(PREFIX)
}

impl Pieces {
    pub(super) fn of(stored: &[u8]) -> Self {
        Self {
            content: ContentId::of(stored),
            count: stored.len().div_ceil(MAX_ITEM_BYTES),
        }
    }

    fn keys(self, kind: ItemKind, item: &ItemKey) -> impl Iterator<Item = Key> {
        let id = ContentId::of(format!("{item} {}", self.content).as_bytes());
        let names =
            (0..self.count.min(MAX_PIECES)).map(move |index| format!("{PREFIX}{id}.{index}"));
        names.filter_map(move |name| {
            Some(Key::Item(kind, ItemKey::new(item.namespace(), &name).ok()?))
        })
    }

    pub(super) fn cut(self, kind: ItemKind, item: &ItemKey, stored: &[u8]) -> Vec<(Key, Piece)> {
        let pieces = stored.chunks(MAX_ITEM_BYTES).map(|bytes| Piece {
            of: item.name().to_owned(),
            bytes: BASE64.encode(bytes),
        });
        self.keys(kind, item).zip(pieces).collect()
    }

    /// The content; `None` while a piece is missing, or has other bytes than its item names.
    pub(super) fn join(
        self,
        all: &impl Registers,
        voids: &Voids,
        (kind, item): (ItemKind, &ItemKey),
    ) -> Option<Bytes> {
        let mut stored = Vec::new();
        for key in self.keys(kind, item) {
            let (_, register) = newest(voids.sift(all.values(&key.to_string())))?;
            let piece: Piece = serde_json::from_value(register.ok()?.value).ok()?;
            stored.extend(BASE64.decode(piece.bytes.as_bytes()).ok()?);
        }
        (ContentId::of(&stored) == self.content).then(|| stored.into())
    }
}

/// The item whose present content has this piece.
pub(super) fn owner(
    items: &Items,
    (kind, piece): (ItemKind, &ItemKey),
    register: &Register,
) -> Option<ItemKey> {
    let owner = ItemKey::new(piece.namespace(), register.value["of"].as_str()?).ok()?;
    let pieces = Pieces {
        content: items.of(kind).get(&owner)?.content,
        count: MAX_PIECES,
    };
    let is_present = pieces
        .keys(kind, &owner)
        .any(|key| key == Key::Item(kind, piece.clone()));
    is_present.then_some(owner)
}

/// Drops the pieces that no register names, and all but the newest of those that only earlier versions name.
pub(super) fn drop_unused(registers: &mut BTreeMap<String, Chosen>) {
    let (mut kept, mut earlier) = (BTreeSet::new(), Vec::new());
    for (text, chosen) in registers.iter() {
        let named = chosen.register.as_ref().and_then(|register| {
            Some((
                register.stamp,
                Pieces::deserialize(register.value.get("pieces")?).ok()?,
            ))
        });
        match named.zip(named.and_then(|_| Key::parse(text))) {
            Some(((_, pieces), Key::Item(kind, item))) => kept.extend(pieces.keys(kind, &item)),
            Some(((stamp, pieces), Key::ItemRevision(kind, item, _))) => {
                earlier.push((stamp, Vec::from_iter(pieces.keys(kind, &item))));
            }
            _ => {}
        }
    }
    earlier.sort();
    let most = kept.len() + MAX_SPARE_PIECES;
    for (_, keys) in earlier.into_iter().rev() {
        if kept.len() + keys.len() <= most {
            kept.extend(keys);
        }
    }
    registers.retain(|text, _| {
        let key = text.contains(PREFIX).then(|| Key::parse(text)).flatten();
        !matches!(&key, Some(key @ Key::Item(_, item)) if is_piece(item) && !kept.contains(key))
    });
}
