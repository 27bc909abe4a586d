//! Pack files: encrypted blobs, then an encrypted header that lists them, then the header's length.

use bytes::{Buf as _, Bytes};
use data_encoding::HEXLOWER;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, IndexBlob, IndexPack};
use serde_json::json;

use crate::cipher::Cipher;
use crate::fault::{Fault, failed};
use crate::store::{Backend, Kind, id_of};

/// Bits of the first byte of a header's entry.
const TREE: u8 = 1;
const COMPRESSED: u8 = 2;
/// Maximum size of a header in bytes, as in restic.
const MAX_HEADER: u32 = 16 << 20;

/// Reads the header of a pack that no index lists. `None` if it is damaged.
pub(crate) fn describe(
    place: &Backend,
    cipher: &Cipher,
    id: Id,
    size: u32,
) -> Result<Option<IndexPack>, Fault> {
    let before = |end: u32, length: u32| {
        let Some(offset) = end
            .checked_sub(length)
            .filter(|_| (1..=MAX_HEADER).contains(&length))
        else {
            return Ok(Bytes::new());
        };
        let read = place.retried(|store| store.read(Kind::Pack, &id, Some((offset, length))));
        match read.map_err(|error| place.fault("read", &error)) {
            Err(Fault::Damaged(_)) => Ok(Bytes::new()),
            read => read,
        }
    };
    let Ok(length) = before(size, 4)?.try_get_u32_le() else {
        return Ok(None);
    };
    let blobs = cipher
        .decrypt(&before(size - 4, length)?)
        .and_then(|header| entries(&header));
    let pack = blobs.map(|blobs| listing(id, blobs));
    Ok(pack.filter(|pack| pack.pack_size() == size))
}

fn listing(id: Id, blobs: Vec<IndexBlob>) -> IndexPack {
    let mut pack = IndexPack::default();
    pack.id = id.into();
    pack.blobs = blobs;
    pack
}

fn entries(mut header: &[u8]) -> Option<Vec<IndexBlob>> {
    let (mut blobs, mut offset) = (Vec::new(), 0_u32);
    while let Ok(kind) = header.try_get_u8() {
        let length = header.try_get_u32_le().ok()?;
        let plain = (kind & COMPRESSED != 0).then(|| header.try_get_u32_le());
        // The library does not export the type of a blob's location.
        let blob = json!({
            "id": HEXLOWER.encode(header.split_off(..32)?),
            "type": if kind & TREE == 0 { BlobType::Data } else { BlobType::Tree },
            "offset": offset,
            "length": length,
            "uncompressed_length": plain.transpose().ok()?,
        });
        blobs.push(serde_json::from_value(blob).ok()?);
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}

/// The blobs of a pack that are intact, with their encrypted bytes.
pub(crate) fn sound<'a>(
    cipher: &Cipher,
    pack: &IndexPack,
    file: &'a [u8],
) -> Vec<(IndexBlob, &'a [u8])> {
    let found = pack.blobs.iter().filter_map(|blob| {
        let sealed = file
            .get(blob.location.offset as usize..)?
            .get(..blob.location.length as usize)?;
        cipher.is_sound(blob, sealed).then_some((*blob, sealed))
    });
    found.collect()
}

/// Makes a pack of encrypted blobs.
pub(crate) fn assemble(
    cipher: &Cipher,
    parts: Vec<(IndexBlob, &[u8])>,
) -> Result<(IndexPack, Bytes), Fault> {
    let (mut file, mut header, mut blobs) = (Vec::new(), Vec::new(), Vec::new());
    for (mut blob, sealed) in parts {
        blob.location.offset = u32::try_from(file.len()).map_err(failed)?;
        file.extend_from_slice(sealed);
        let plain = blob.location.uncompressed_length;
        let kind = if blob.tpe == BlobType::Tree { TREE } else { 0 };
        header.push(kind | plain.map_or(0, |_| COMPRESSED));
        header.extend(blob.location.length.to_le_bytes());
        header.extend(plain.iter().flat_map(|plain| plain.get().to_le_bytes()));
        header.extend(
            HEXLOWER
                .decode(blob.id.to_hex().as_bytes())
                .map_err(failed)?,
        );
        blobs.push(blob);
    }
    let header = cipher.encrypt(&header)?;
    file.extend_from_slice(&header);
    file.extend(u32::try_from(header.len()).map_err(failed)?.to_le_bytes());
    Ok((listing(id_of(&file), blobs), file.into()))
}
