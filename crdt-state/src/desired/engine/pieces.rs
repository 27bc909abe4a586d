//! Works around automerge's memory layout.
//!
//! Automerge puts all values of a loaded document, or of a large change, into one allocation. Each insertion splits a
//! piece in two, and the first part keeps the capacity of the whole (`split_off` in its crate hexane): 600 changes
//! among 3,000 services took 3 GB. So such a document is split in advance, from the end backwards, so that the
//! oversized first part is always the one that is split next. A clone then takes no more memory than its content needs.

use automerge::{Automerge, ROOT, ReadDoc, ScalarValueRef, ValueRef};

use super::{EngineFault, contained, put, refused};

/// Bytes of values between two cuts. Later insertions split a piece into automerge's own 4 kB pieces, which together
/// take at most twice the size of their content. Each cut costs about 30 µs.
const PIECE: usize = 16 * 1024;

/// Loads a document and splits its values, so that later insertions waste little memory.
pub(super) fn load(saved: &[u8]) -> Result<Automerge, EngineFault> {
    contained(|| {
        let mut am = Automerge::load(saved).map_err(refused)?;
        cut(&mut am)?;
        Ok(am)
    })
}

/// Cuts the values into pieces. The document stays the same.
pub(super) fn cut(am: &mut Automerge) -> Result<(), EngineFault> {
    let mut places = Vec::new();
    let mut bytes = 0;
    for entry in am.map_range(ROOT, ..) {
        if let ValueRef::Scalar(ScalarValueRef::Bytes(value)) = entry.value {
            bytes += value.len();
        }
        if bytes >= PIECE {
            bytes = 0;
            places.push(entry.key.into_owned());
        }
    }
    if places.is_empty() {
        return Ok(());
    }
    let mut tx = am.transaction();
    for mut key in places.into_iter().rev() {
        // This key sorts right after the original, before any other key.
        key.push('\0');
        put(&mut tx, &key, &[0])?;
    }
    tx.rollback();
    *am = am.clone();
    Ok(())
}
