//! Size limits of replicated data.

use bytes::Bytes;

/// Bytes of one pushed message, roughly. Larger pushes are split, so that no peer's stream is
/// blocked for long: 256 KiB take 20 ms at 100 Mbit/s.
pub const MAX_PUSH_BYTES: usize = 256 * 1024;

/// Most bytes of changes that are forwarded together. A large cluster gathers less than this in one batch.
pub(super) const MAX_BUNDLE_BYTES: usize = 4 * MAX_PUSH_BYTES;

/// Bytes of a document in one message; what the control connection carries at most.
pub const MAX_DOCUMENT_BYTES: usize = 8 * 1024 * 1024;

/// Most changes accepted in one message. An honest sender splits larger pushes by size.
pub(super) const MAX_CHANGES: usize = 4_096;

/// Most nodes with a stored register: ten times the design size. Without a limit, a peer that fabricates nodes could
/// fill the memory.
pub const MAX_NODES: usize = 10_000;

/// Bytes of all registers together. The design size, 1,000 nodes with ten replicas each, takes five
/// million. In memory a register is two to three times as large.
pub(super) const MAX_TABLE_BYTES: usize = 12 * 1024 * 1024;

/// Table size in bytes up to which registers are accepted for nodes not heard first-hand, plus [`BYTES_FOR_EACH_HEARD`]
/// for every node that was. A peer that fabricates nodes in a small cluster fills only a small table, while a new node
/// in a cluster of a thousand hears enough members within seconds.
const BYTES_OF_UNHEARD: usize = 1024 * 1024;

/// Enough for a node with a few hundred replicas; see [`BYTES_OF_UNHEARD`].
const BYTES_FOR_EACH_HEARD: usize = 64 * 1024;

/// Table size in bytes beyond which nodes not heard first-hand are refused, given that `heard` nodes were. Known nodes
/// keep room to grow even if a peer fabricates others.
pub(super) fn max_table_bytes_new(heard: usize) -> usize {
    let earned = BYTES_FOR_EACH_HEARD.saturating_mul(heard);
    (BYTES_OF_UNHEARD + earned).min(MAX_TABLE_BYTES / 3 * 2)
}

/// Splits a push into messages of at most [`MAX_PUSH_BYTES`], keeping the order. A larger item gets a message of its
/// own.
pub(super) fn split<T>(items: Vec<T>, weight: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut bytes = 0;
    for item in items {
        let more = weight(&item);
        if !part.is_empty() && bytes + more > MAX_PUSH_BYTES {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
        bytes += more;
        part.push(item);
    }
    if !part.is_empty() {
        parts.push(part);
    }
    parts
}

pub(super) fn change_weight(change: &Bytes) -> usize {
    change.len() + 16
}
