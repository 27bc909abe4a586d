//! The wire format of control-plane messages between nodes.
//!
//! A message is one version byte followed by CBOR (RFC 8949). Another version or malformed input produces an error and
//! has no other effect. Sizes are checked before decoding, and the decoder does not trust CBOR's length hints when it
//! allocates memory.

pub(crate) mod auction;
pub(crate) mod lease;
pub(crate) mod parts;
pub(crate) mod secrets;
pub mod uplink;

use std::io::Read;

use bytes::Bytes;
use dunlin_gossip::replication;
use flate2::Compression;
use flate2::bufread::{DeflateDecoder, DeflateEncoder};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::cluster::contact::Echo;
use crate::cluster::roster;

/// The version of this format. Fields can be added within a version; meanings cannot change.
pub const WIRE_VERSION: u8 = 1;

/// Stands before a deflated message. Only leaves and their uplinks send these, since they often pay for each byte.
const COMPRESSED: u8 = 0x81;
const COMPRESS_FROM: usize = 256;

/// Maximum message size in bytes: the saved document of a large cluster, plus a margin.
pub const MAX_MESSAGE_BYTES: usize = 9 * 1024 * 1024;

/// Maximum size of a membership message in bytes. Most fit in a datagram. A whole member list, which is sent when two
/// views differ for long, holds up to 256 members of less than 80 bytes each.
pub const MAX_SWIM_BYTES: usize = 24 * 1024;

/// Maximum nesting depth of a message; legitimate ones need less than half of it.
const MAX_DEPTH: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerMessage {
    /// A membership message, for when datagrams get lost.
    Swim(Bytes),
    Replication(replication::Message),
    Bidding(auction::Message),
    Secrets(secrets::Message),
    /// Votes on leases of replicas that must never run twice.
    Lease(lease::Message),
    /// The signed register of a node that has volumes and cannot report them itself.
    Holder(Bytes),
    Roster(roster::Message),
    Echo(Echo),
    /// A message of the session with this number.
    Uplink(u32, uplink::Message),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum WireError {
    #[error("the message is empty")]
    Empty,
    #[error("the message has {bytes} bytes, more than the {max} that are allowed")]
    TooLarge { bytes: usize, max: usize },
    #[error(
        "the message has format version {0}, and this node speaks {WIRE_VERSION}: update the older \
         daemon"
    )]
    Version(u8),
    #[error("the message cannot be read: {0}")]
    Malformed(String),
}

/// Encodes a message.
///
/// # Errors
/// When it is larger than any receiver would accept.
pub fn encode(message: &PeerMessage) -> Result<Bytes, WireError> {
    let mut bytes = vec![WIRE_VERSION];
    ciborium::into_writer(message, &mut bytes)
        .map_err(|error| WireError::Malformed(error.to_string()))?;
    check_size(bytes.len(), MAX_MESSAGE_BYTES)?;
    let is_worth_it = matches!(message, PeerMessage::Uplink(..)) && bytes.len() > COMPRESS_FROM;
    Ok(is_worth_it
        .then(|| compress(&bytes))
        .flatten()
        .unwrap_or(bytes)
        .into())
}

/// Decodes a message from a peer.
///
/// # Errors
/// When it is too large, of another version, or malformed.
pub fn decode(bytes: &[u8]) -> Result<PeerMessage, WireError> {
    check_size(bytes.len(), MAX_MESSAGE_BYTES)?;
    let inflated = bytes.strip_prefix(&[COMPRESSED]).map(inflate).transpose()?;
    let (version, body) = inflated
        .as_deref()
        .unwrap_or(bytes)
        .split_first()
        .ok_or(WireError::Empty)?;
    if *version != WIRE_VERSION {
        return Err(WireError::Version(*version));
    }
    let message = ciborium::de::from_reader_with_recursion_limit(body, MAX_DEPTH)
        .map_err(|error| WireError::Malformed(error.to_string()))?;
    if let PeerMessage::Swim(bytes) = &message {
        check_size(bytes.len(), MAX_SWIM_BYTES)?;
    }
    Ok(message)
}

fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = vec![COMPRESSED];
    DeflateEncoder::new(plain, Compression::default())
        .read_to_end(&mut bytes)
        .ok()?;
    Some(bytes)
}

fn inflate(compressed: &[u8]) -> Result<Vec<u8>, WireError> {
    let mut bytes = Vec::new();
    let read = DeflateDecoder::new(compressed)
        .take(MAX_MESSAGE_BYTES as u64 + 1)
        .read_to_end(&mut bytes);
    check_size(
        read.map_err(|error| WireError::Malformed(error.to_string()))?,
        MAX_MESSAGE_BYTES,
    )?;
    Ok(bytes)
}

fn check_size(bytes: usize, max: usize) -> Result<(), WireError> {
    if bytes > max {
        return Err(WireError::TooLarge { bytes, max });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{NodeId, Slot};
    use proptest::prelude::*;

    use super::*;
    use crate::auction::{Message, RoundId};
    use crate::placement::Reason;

    fn samples() -> Vec<PeerMessage> {
        let round = RoundId { boot: 3, seq: 9 };
        let node = NodeId::from_bytes([1; 32]);
        vec![
            PeerMessage::Swim(Bytes::from_static(b"ping")),
            PeerMessage::Bidding(Message::Call {
                round,
                service: "web".parse().unwrap(),
                revision: "abc".to_owned(),
                slots: 3,
                by_force: true,
                first: 7,
                moved_from: Some(node),
            }),
            PeerMessage::Bidding(Message::Bid {
                round,
                scores: vec![1, -2, i64::MIN],
            }),
            PeerMessage::Bidding(Message::Refusal {
                round,
                reasons: vec![Reason::Busy, Reason::MaxPerNode(2)],
            }),
            PeerMessage::Bidding(Message::Award {
                round,
                slots: vec![(Slot::Replica(1), 5), (Slot::Node(node), u64::MAX)],
            }),
            PeerMessage::Bidding(Message::AwardRefused {
                round,
                slots: vec![Slot::Replica(0)],
                reason: Reason::FailedHere {
                    reason: "no such image".to_owned(),
                    retry_s: 60,
                },
            }),
        ]
    }

    #[test]
    fn messages_survive_the_wire() {
        for message in samples() {
            let bytes = encode(&message).unwrap();
            assert_eq!(decode(&bytes).unwrap(), message);
        }
    }

    #[test]
    fn other_versions_and_sizes_are_refused() {
        let mut bytes = encode(&samples()[0]).unwrap().to_vec();
        bytes[0] = 9;
        assert_eq!(decode(&bytes), Err(WireError::Version(9)));
        assert_eq!(decode(&[]), Err(WireError::Empty));
        let long = PeerMessage::Swim(vec![0; MAX_SWIM_BYTES + 1].into());
        let refused = decode(&encode(&long).unwrap());
        assert!(matches!(refused, Err(WireError::TooLarge { .. })));
        let huge = PeerMessage::Swim(vec![0; MAX_MESSAGE_BYTES].into());
        assert!(matches!(encode(&huge), Err(WireError::TooLarge { .. })));
    }

    proptest! {
        #[test]
        fn rubbish_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = decode(&bytes);
        }

        #[test]
        fn damaged_messages_never_panic(
            which in 0..6usize,
            at in any::<proptest::sample::Index>(),
            bit in 0..8u8,
        ) {
            let mut bytes = encode(&samples()[which]).unwrap().to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            let _ = decode(&bytes);
        }
    }
}
