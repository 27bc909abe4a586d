//! The header of packets in the tunnel.
//!
//! ```text
//! 4 (1) | step and lane (1) | sender of this step (8) | far end (8) | tag (8) | payload
//! ```
//!
//! The tag shows the next node that a member has sent the packet. It is a keyed hash of the header, the payload's
//! length and its last bytes, which are the payload's own authentication tag. So a relay hashes one block for each
//! packet, and the receiver detects all other changes.

use std::collections::BTreeMap;

use chacha20poly1305::aead::{Aead as _, KeyInit as _};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use dunlin_state::model::NodeId;
use dunlin_trust::{PublicKey, SecretKey, pair_key};

/// First bytes; sealed datagrams start with 2 or 3.
pub(in crate::net) const TAGGED: u8 = 4;
/// A QUIC packet for the control plane without a header, on a carrier of a node that may be no member.
pub(in crate::net) const KNOCK: u8 = 5;

/// The part of the header that the packets of one batch share.
pub(in crate::net) const SHARED: usize = 18;
pub(in crate::net) const HEADER: usize = SHARED + 8;

/// Bytes at the end of the payload that the tag covers.
const COVERED: usize = 16;

/// The start of a sealed datagram, up to the end of its nonce.
const SEAL_HEAD: usize = 29;

/// Most members with cached keys, equal to the member limit.
const MAX_KEYS: usize = 8_192;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::net) enum Lane {
    Control = 0,
    Services = 1,
    /// A sealed datagram through a relay; see [`Key::hide`].
    Datagram = 2,
    KeepAlive = 3,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::net) enum Step {
    /// The far end is the receiver.
    Direct = 0,
    /// The far end is the member that the packet is for.
    ToRelay = 1,
    /// The far end is the member that the packet is from.
    FromRelay = 2,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::net) struct Header {
    pub(in crate::net) step: Step,
    pub(in crate::net) lane: Lane,
    pub(in crate::net) sender: u64,
    pub(in crate::net) far: u64,
}

impl Header {
    pub(in crate::net) fn read(packet: &[u8]) -> Option<Self> {
        let ([TAGGED, kind], rest) = packet.get(..HEADER)?.split_first_chunk()? else {
            return None;
        };
        let (sender, rest) = rest.split_first_chunk()?;
        let lanes = [
            Lane::Control,
            Lane::Services,
            Lane::Datagram,
            Lane::KeepAlive,
        ];
        let steps = [Step::Direct, Step::ToRelay, Step::FromRelay];
        Some(Self {
            step: *steps.get(usize::from(kind >> 4))?,
            lane: *lanes.get(usize::from(kind & 0xf))?,
            sender: u64::from_be_bytes(*sender),
            far: u64::from_be_bytes(*rest.first_chunk()?),
        })
    }

    /// Appends a packet.
    pub(in crate::net) fn write(&self, key: &Key, payload: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[TAGGED, (self.step as u8) << 4 | self.lane as u8]);
        out.extend_from_slice(&self.sender.to_be_bytes());
        out.extend_from_slice(&self.far.to_be_bytes());
        let tag = key.tag(&out[start..], payload);
        out.extend_from_slice(&tag.to_be_bytes());
        out.extend_from_slice(payload);
    }
}

/// The keys that this node shares with one member.
#[derive(Clone, Copy)]
pub(in crate::net) struct Key {
    tags: [u8; 32],
    datagrams: [u8; 32],
}

impl Key {
    fn tag(&self, header: &[u8], payload: &[u8]) -> u64 {
        let end = &payload[payload.len().saturating_sub(COVERED)..];
        let mut block = [0; SHARED + 8 + COVERED];
        block[..SHARED].copy_from_slice(header);
        block[SHARED..SHARED + 8].copy_from_slice(&(payload.len() as u64).to_be_bytes());
        block[SHARED + 8..][..end.len()].copy_from_slice(end);
        let hash = blake3::keyed_hash(&self.tags, &block);
        u64::from_be_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default())
    }

    /// The payload of a packet, if its tag is right.
    pub(in crate::net) fn check<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        let (header, rest) = packet.split_at_checked(SHARED)?;
        let (tag, payload) = rest.split_first_chunk()?;
        (self.tag(header, payload) == u64::from_be_bytes(*tag)).then_some(payload)
    }

    /// Encrypts a sealed datagram once more, since a relay has the cluster's key too. The result starts with the
    /// sender's key, which the receiver may not know yet. The seal's nonce never repeats, and so serves again.
    pub(in crate::net) fn hide(&self, sender: NodeId, sealed: &[u8]) -> Option<Vec<u8>> {
        let (head, body) = sealed.split_at_checked(SEAL_HEAD)?;
        let nonce = XNonce::from(*head.last_chunk::<24>()?);
        let body = self.cipher().encrypt(&nonce, body).ok()?;
        Some([sender.as_bytes(), head, &body].concat())
    }

    /// Undoes [`Self::hide`] for what follows the sender's key.
    pub(in crate::net) fn reveal(&self, hidden: &[u8]) -> Option<Vec<u8>> {
        let (head, body) = hidden.split_at_checked(SEAL_HEAD)?;
        let nonce = XNonce::from(*head.last_chunk::<24>()?);
        let body = self.cipher().decrypt(&nonce, body).ok()?;
        Some([head, &body].concat())
    }

    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new(&self.datagrams.into())
    }
}

/// Derives each member's key when it is first needed.
pub(in crate::net) struct Keys {
    me: SecretKey,
    known: BTreeMap<NodeId, Key>,
}

impl Keys {
    pub(in crate::net) fn new(me: SecretKey) -> Self {
        let known = BTreeMap::new();
        Self { me, known }
    }

    pub(in crate::net) fn of(&mut self, node: NodeId) -> Option<Key> {
        if let Some(key) = self.known.get(&node) {
            return Some(*key);
        }
        let pair = pair_key(&self.me, &PublicKey(*node.as_bytes()))?;
        let key = Key {
            tags: blake3::derive_key("dunlin 2026 tunnel packet tags", &pair),
            datagrams: blake3::derive_key("dunlin 2026 relayed datagrams", &pair),
        };
        if self.known.len() >= MAX_KEYS {
            self.known.pop_first();
        }
        self.known.insert(node, key);
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(mine: u8, theirs: u8) -> Key {
        let other = NodeId::from_bytes(SecretKey::from_seed([theirs; 32]).public().0);
        Keys::new(SecretKey::from_seed([mine; 32]))
            .of(other)
            .unwrap()
    }

    // docs/operate/security.md: relays that read or serve strangers
    #[test]
    fn only_the_next_node_accepts_a_packet_and_only_with_its_header_and_length() {
        let header = Header {
            step: Step::ToRelay,
            lane: Lane::Services,
            sender: 1,
            far: 3,
        };
        let mut packet = Vec::new();
        header.write(&key(1, 2), &[7; 100], &mut packet);
        assert_eq!(Header::read(&packet), Some(header));
        assert_eq!(key(2, 1).check(&packet), Some(&[7; 100][..]));
        assert_eq!(key(3, 1).check(&packet), None);
        for at in (0..HEADER).chain([packet.len() - 1]) {
            let mut changed = packet.clone();
            changed[at] ^= 1;
            assert_eq!(key(2, 1).check(&changed), None, "byte {at}");
        }
        for length in 0..packet.len() {
            assert_eq!(key(2, 1).check(&packet[..length]), None);
        }
    }

    // docs/operate/security.md: relays that read or serve strangers
    #[test]
    fn a_relay_cannot_reveal_a_datagram() {
        let sealed: Vec<u8> = (0..200).collect();
        let hidden = key(1, 3)
            .hide(NodeId::from_bytes([1; 32]), &sealed)
            .unwrap();
        assert_eq!(key(3, 1).reveal(&hidden[32..]), Some(sealed));
        assert_eq!(key(2, 1).reveal(&hidden[32..]), None);
        assert_eq!(key(2, 3).reveal(&hidden[32..]), None);
    }
}
