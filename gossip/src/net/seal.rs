//! Sealing of membership datagrams: only members can read and write them, and each is bound to the member that wrote
//! it.
//!
//! ```text
//! version (1) | key id (4) | nonce (24) | ciphertext of: sender (32), proof (64 or 32), text | tag (16)
//! ```
//!
//! The cipher is XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha-03) with a key derived from the cluster's keyring, so an
//! unknown peer costs one failed tag check and learns nothing, not even which node is there. The ciphertext holds the
//! sender's public key and a proof over everything, so a member can lie only in its own name. The nonce is
//!
//! ```text
//! start of the sender's key (8) | its boot count (8) | number of the datagram in that boot epoch (8)
//! ```
//!
//! It never repeats, because boot counts do not, and it reveals replays: each number of a sender is accepted once,
//! within a window of [`WINDOW`]. The key id distinguishes the current from the previous key during a key rotation.
//!
//! The proof depends on the version:
//! - 2: an ed25519 signature, which any member can verify. It costs 25 µs to make and 50 µs to verify on one old core.
//!   A sender uses it while it does not know which node is at an address.
//! - 3: a hash under the key that only sender and receiver share ([`Pairs`]), which costs 1 µs. This keeps a node fast
//!   when it sends a lot, as when many nodes fail together.
//!
//! Daemons that know only version 2 still interoperate: a sender that knows both sets [`KNOWS_PAIRS`] in its numbers,
//! and only such a sender gets version 3.

mod pairs;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use dunlin_trust::{PublicKey, SecretKey, Signature};
use thiserror::Error;

use pairs::PairKey;
pub use pairs::Pairs;

/// Bytes of the largest sealed datagram: fits the smallest IPv6 MTU (1,280, RFC 8200) with the IP
/// and UDP headers and a tunnel's overhead, so that no path fragments it.
pub const MAX_SEALED: usize = 1_178;

const SIGNED: u8 = 2;
const PAIRED: u8 = 3;
const KEY_ID: usize = 4;
const HEADER: usize = 1 + KEY_ID;
const NONCE: usize = 24;
const SENDER: usize = 32;
const SIGNATURE: usize = 64;
const HASH: usize = 32;
const TAG: usize = 16;

/// Bytes that sealing adds at most.
pub const OVERHEAD: usize = HEADER + NONCE + SENDER + SIGNATURE + TAG;

/// Flag set in every datagram number of a sender that understands version 3.
const KNOWS_PAIRS: u64 = 1 << 63;

/// Largest payload of a datagram, in bytes.
pub const MAX_PLAIN: usize = MAX_SEALED - OVERHEAD;

/// How far behind a sender's newest datagram an older one may arrive: seconds of its traffic.
pub const WINDOW: u64 = 128;

/// Most senders with a replay window: several times the design size. Beyond this one is forgotten, and its last
/// datagrams could be replayed once.
const MAX_SENDERS: usize = 8_192;

const KEY_ID_CONTEXT: &str = "dunlin 2026 membership datagram key id v2";
const DOMAIN: &[u8] = b"dunlin datagram 2\0";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SealError {
    #[error("a membership datagram of {0} bytes is over the limit of {MAX_PLAIN}")]
    TooLong(usize),
}

/// Why a datagram was not opened. It is dropped silently, since an answer would show unknown peers that a node listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum OpenError {
    #[error("{0} bytes cannot be a sealed membership datagram")]
    Length(usize),
    #[error("unknown format version {0}")]
    Version(u8),
    /// Sealed with a key that is neither current nor previous.
    #[error("sealed with a key that this cluster does not use")]
    UnknownKey,
    /// The key id matches, but the datagram does not decrypt.
    #[error("it has been tampered with")]
    Forged,
    /// A member sealed it in another member's name.
    #[error("it was not sealed by its claimed sender {0:?}")]
    Impersonated(PublicKey),
    #[error("it has been seen before, or is too old to check")]
    Replayed,
}

#[derive(Clone)]
pub struct SealKey {
    id: [u8; KEY_ID],
    cipher: XChaCha20Poly1305,
}

impl PartialEq for SealKey {
    /// Compares only ids: two different keys with one id would be a hash collision.
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl SealKey {
    pub fn new(key: &[u8; 32]) -> Self {
        let hash = blake3::derive_key(KEY_ID_CONTEXT, key);
        let mut id = [0; KEY_ID];
        id.copy_from_slice(&hash[..KEY_ID]);
        Self {
            id,
            cipher: XChaCha20Poly1305::new(&(*key).into()),
        }
    }

    /// Compares only the key id, which an attacker can copy.
    pub fn is_of(&self, sealed: &[u8]) -> bool {
        sealed.get(1..HEADER) == Some(self.id.as_slice())
    }
}

/// Seals datagrams for one boot epoch of one node.
pub struct Sealer {
    me: SecretKey,
    sender: PublicKey,
    boot: u64,
    number: u64,
}

impl Sealer {
    /// A sealer for boot epoch `boot` of the node with this key. A boot count must never be reused.
    pub fn new(me: SecretKey, boot: u64) -> Self {
        Self {
            sender: me.public(),
            me,
            boot,
            number: KNOWS_PAIRS,
        }
    }

    /// Seals with a signature, which any member can verify.
    pub fn seal(&mut self, key: &SealKey, plain: &[u8]) -> Result<Vec<u8>, SealError> {
        self.close(SIGNED, key, plain, |me, header, nonce| {
            me.me.sign(&signed(header, nonce, plain)).0.to_vec()
        })
    }

    /// Seals for the one member that shares `pair` with this node.
    pub(super) fn seal_to(
        &mut self,
        key: &SealKey,
        pair: &PairKey,
        plain: &[u8],
    ) -> Result<Vec<u8>, SealError> {
        self.close(PAIRED, key, plain, |me, header, nonce| {
            let hash = pair.prove(&me.sender, &signed(header, nonce, plain));
            hash.as_bytes().to_vec()
        })
    }

    fn close(
        &mut self,
        version: u8,
        key: &SealKey,
        plain: &[u8],
        prove: impl FnOnce(&Self, &[u8], &[u8; NONCE]) -> Vec<u8>,
    ) -> Result<Vec<u8>, SealError> {
        let too_long = SealError::TooLong(plain.len());
        if plain.len() > MAX_PLAIN {
            return Err(too_long);
        }
        self.number = self.number.saturating_add(1);
        let mut sealed = Vec::with_capacity(plain.len() + OVERHEAD);
        sealed.push(version);
        sealed.extend_from_slice(&key.id);
        let mut nonce = [0; NONCE];
        nonce[..8].copy_from_slice(&self.sender.0[..8]);
        nonce[8..16].copy_from_slice(&self.boot.to_be_bytes());
        nonce[16..].copy_from_slice(&self.number.to_be_bytes());
        let proof = prove(self, &sealed, &nonce);
        let text = [&self.sender.0[..], &proof, plain].concat();
        let payload = Payload {
            msg: &text,
            aad: &sealed,
        };
        let text = key
            .cipher
            .encrypt(&XNonce::from(nonce), payload)
            // The cipher fails only for lengths near 2^38 bytes.
            .map_err(|_opaque| too_long)?;
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(&text);
        Ok(sealed)
    }
}

fn signed(header: &[u8], nonce: &[u8; NONCE], plain: &[u8]) -> Vec<u8> {
    [DOMAIN, header, nonce, plain].concat()
}

/// Opens datagrams and rejects replays.
#[derive(Debug, Default)]
pub struct Opener {
    senders: BTreeMap<PublicKey, Window>,
}

/// Sequence numbers that have arrived from one sender.
#[derive(Debug, Clone, Copy)]
struct Window {
    boot: u64,
    newest: u64,
    /// Bit n is set when number `newest - n` has arrived.
    seen: u128,
}

/// A datagram that was sealed with the cluster's key, and so by some member. Its sender is not verified yet.
pub(super) struct Unsealed<'a> {
    header: &'a [u8],
    nonce: &'a [u8; NONCE],
    proof: Proof,
    text: Bytes,
    window: Window,
    knows_pairs: bool,
    /// The claimed sender; the proof is not verified yet.
    pub(super) sender: PublicKey,
}

enum Proof {
    Signature(Signature),
    Hash(blake3::Hash),
}

/// A datagram with a verified sender.
#[derive(Debug, PartialEq, Eq)]
pub struct Opened {
    pub sender: PublicKey,
    pub text: Bytes,
    /// Whether the sender understands datagrams sealed with a pairwise key.
    pub(super) knows_pairs: bool,
}

impl Opener {
    /// Opens a datagram that any member's [`Sealer`] made with this key, and identifies the sender. Rejects replays.
    pub fn open(
        &mut self,
        key: &SealKey,
        pairs: &mut Pairs,
        sealed: &[u8],
    ) -> Result<Opened, OpenError> {
        let unsealed = self.unseal(key, sealed)?;
        self.verify(unsealed, pairs)
    }

    /// Decrypts and rejects replays, but skips verifying the proof, which may be costly.
    pub(super) fn unseal<'a>(
        &self,
        key: &SealKey,
        sealed: &'a [u8],
    ) -> Result<Unsealed<'a>, OpenError> {
        let proof = match sealed.first() {
            Some(&PAIRED) => HASH,
            Some(_) | None => SIGNATURE,
        };
        let least = HEADER + NONCE + SENDER + proof + TAG;
        if !(least..=MAX_SEALED).contains(&sealed.len()) {
            return Err(OpenError::Length(sealed.len()));
        }
        let (header, rest) = sealed.split_at(HEADER);
        let Some((nonce, text)) = rest.split_first_chunk::<NONCE>() else {
            return Err(OpenError::Length(sealed.len()));
        };
        if !matches!(header[0], SIGNED | PAIRED) {
            return Err(OpenError::Version(header[0]));
        }
        if !key.is_of(sealed) {
            return Err(OpenError::UnknownKey);
        }
        let payload = Payload {
            msg: text,
            aad: header,
        };
        let opened = key.cipher.decrypt(&XNonce::from(*nonce), payload);
        let opened = Bytes::from(opened.map_err(|_opaque| OpenError::Forged)?);
        let Some((sender, rest)) = opened.split_first_chunk::<SENDER>() else {
            return Err(OpenError::Forged);
        };
        let sender = PublicKey(*sender);
        let (skipped, proof) = match (header[0], rest.first_chunk(), rest.first_chunk()) {
            (PAIRED, Some(hash), _) => (HASH, Proof::Hash(blake3::Hash::from_bytes(*hash))),
            (_, _, Some(signature)) => (SIGNATURE, Proof::Signature(Signature(*signature))),
            (_, _, None) => return Err(OpenError::Forged),
        };
        let (boot, number) = (at(nonce, 8), at(nonce, 16));
        let window = self.senders.get(&sender).copied();
        let window = advance(window, boot, number).ok_or(OpenError::Replayed)?;
        Ok(Unsealed {
            header,
            nonce,
            proof,
            text: opened.slice(SENDER + skipped..),
            window,
            knows_pairs: number & KNOWS_PAIRS != 0,
            sender,
        })
    }

    /// The second step: verifies that the claimed sender sealed the datagram.
    pub(super) fn verify(
        &mut self,
        unsealed: Unsealed<'_>,
        pairs: &mut Pairs,
    ) -> Result<Opened, OpenError> {
        let Unsealed {
            header,
            nonce,
            proof,
            text,
            window,
            knows_pairs,
            sender,
        } = unsealed;
        let said = signed(header, nonce, &text);
        let genuine = nonce[..8] == sender.0[..8]
            && match proof {
                Proof::Signature(signature) => sender.verifies(&said, &signature),
                Proof::Hash(hash) => pairs.verifies(&sender, &said, &hash),
            };
        if !genuine {
            return Err(OpenError::Impersonated(sender));
        }
        self.remember(sender, window);
        Ok(Opened {
            sender,
            text,
            knows_pairs,
        })
    }

    fn remember(&mut self, sender: PublicKey, window: Window) {
        if self.senders.len() >= MAX_SENDERS && !self.senders.contains_key(&sender) {
            self.senders.pop_first();
        }
        self.senders.insert(sender, window);
    }
}

fn at(nonce: &[u8; NONCE], start: usize) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&nonce[start..start + 8]);
    u64::from_be_bytes(bytes)
}

/// The window after accepting this number, or `None` if the number was seen before or is too old to check.
fn advance(window: Option<Window>, boot: u64, number: u64) -> Option<Window> {
    let first = Window {
        boot,
        newest: number,
        seen: 1,
    };
    let Some(window) = window.filter(|window| window.boot >= boot) else {
        return Some(first);
    };
    if window.boot > boot {
        return None;
    }
    if number > window.newest {
        let shift = u32::try_from(number - window.newest).unwrap_or(u32::MAX);
        let seen = window.seen.checked_shl(shift).unwrap_or(0) | 1;
        return Some(Window { seen, ..first });
    }
    let age = window.newest - number;
    let bit = (age < WINDOW).then(|| 1_u128 << age)?;
    (window.seen & bit == 0).then_some(Window {
        seen: window.seen | bit,
        ..window
    })
}
