//! Pings and their answers. They travel as sealed datagrams: a marker byte, then CBOR with short keys.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The first byte. Membership's messages start with their version, which is far below.
const MARKER: u8 = 0x80;

/// Most addresses of each kind on a card.
pub(super) const MAX_ADDRESSES: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Message {
    /// The [`super::short`] id of the receiver: hosts of different sites may have the same address.
    #[serde(rename = "t")]
    pub(super) to: Option<u64>,
    /// Pairs an answer with its ping.
    #[serde(rename = "n")]
    pub(super) nonce: u64,
    #[serde(rename = "k")]
    pub(super) kind: Kind,
    #[serde(rename = "c")]
    pub(super) card: Card,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    /// Opens a carrier to an unknown member, which answers with a probe.
    Hello,
    /// A probe that, if it was relayed, also makes the receiver ping the sender's addresses at once.
    Search,
    /// A ping. The receiver pings back unless it uses this path already.
    Probe,
    /// A ping to an unexpected source. The receiver pings back to learn its new address.
    Moved,
    /// A ping that causes no other ping.
    Back,
    /// An answer, with the address at which the responder sees the node that pinged.
    Pong(Option<SocketAddr>),
}

/// What a node says about its network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Card {
    /// Addresses of its own interfaces, starting with the one that it announces.
    #[serde(rename = "l")]
    pub(super) local: Vec<SocketAddr>,
    /// Addresses at which others have seen it, or that its router has mapped.
    #[serde(rename = "p")]
    pub(super) public: Vec<SocketAddr>,
    #[serde(rename = "v")]
    pub(super) ports_change: bool,
    #[serde(rename = "u")]
    pub(super) no_udp: bool,
    #[serde(rename = "r")]
    pub(super) no_relay: bool,
    #[serde(rename = "f", skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_leaf: bool,
}

/// Whether an opened datagram belongs to this protocol rather than to membership.
pub fn is_message(bytes: &[u8]) -> bool {
    bytes.first() == Some(&MARKER)
}

/// Decodes a message and encodes it again; `None` if it is refused. For tests with hostile input.
pub fn reread(bytes: &[u8]) -> Option<Bytes> {
    Message::decode(bytes)?.encode()
}

impl Message {
    pub(super) fn encode(&self) -> Option<Bytes> {
        let mut bytes = vec![MARKER];
        ciborium::into_writer(self, &mut bytes).ok()?;
        Some(bytes.into())
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let body = bytes.strip_prefix(&[MARKER])?;
        let mut message: Self = ciborium::de::from_reader_with_recursion_limit(body, 16).ok()?;
        for list in [&mut message.card.local, &mut message.card.public] {
            list.truncate(MAX_ADDRESSES);
        }
        Some(message)
    }
}
