//! restic's encryption of files and blobs. The library keeps its own private, and locks and repairs need it.

use std::io::Read as _;

use aes256ctr_poly1305aes::aead::Aead as _;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key};
use bytes::Bytes;
use rustic_core::repofile::{IndexBlob, MasterKey};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::fault::{Fault, failed};
use crate::store::id_of;

const NONCE: usize = 16;
/// The first byte of a compressed file.
const COMPRESSED: u8 = 2;
/// Maximum size in bytes of a file or blob after decompression.
const MAX_PLAIN: u64 = 1 << 30;

#[derive(Clone)]
pub(crate) struct Cipher(Key);

impl Cipher {
    pub(crate) fn new(key: &MasterKey) -> Self {
        let bytes = [&key.encrypt[..], &key.mac.k, &key.mac.r].concat();
        Self(bytes.into_iter().collect())
    }

    pub(crate) fn encrypt(&self, plain: &[u8]) -> Result<Bytes, Fault> {
        let mut nonce = [0; NONCE];
        getrandom::fill(&mut nonce).map_err(failed)?;
        let sealed = Aes256CtrPoly1305Aes::new(&self.0).encrypt(&nonce.into(), plain);
        Ok([&nonce[..], &sealed.map_err(failed)?].concat().into())
    }

    pub(crate) fn decrypt(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE>()?;
        Aes256CtrPoly1305Aes::new(&self.0)
            .decrypt(nonce.into(), rest)
            .ok()
    }

    /// Makes a file without compression, which all versions of the format allow.
    pub(crate) fn seal(&self, value: &impl Serialize) -> Result<Bytes, Fault> {
        self.encrypt(&serde_json::to_vec(value).map_err(failed)?)
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, file: &[u8]) -> Option<T> {
        let mut plain = self.decrypt(file)?;
        if let [COMPRESSED, rest @ ..] = &plain[..] {
            plain = decompress(rest)?;
        }
        serde_json::from_slice(&plain).ok()
    }

    pub(crate) fn is_sound(&self, blob: &IndexBlob, sealed: &[u8]) -> bool {
        let mut plain = self.decrypt(sealed);
        if blob.location.uncompressed_length.is_some() {
            plain = plain.and_then(|plain| decompress(&plain));
        }
        plain.is_some_and(|plain| id_of(&plain) == *blob.id)
    }
}

fn decompress(bytes: &[u8]) -> Option<Vec<u8>> {
    let (decoder, mut plain) = (zstd::Decoder::with_buffer(bytes).ok()?, Vec::new());
    decoder.take(MAX_PLAIN).read_to_end(&mut plain).ok()?;
    Some(plain)
}
