//! The QUIC datagrams that carry packets.
//!
//! | bits | meaning |
//! |---|---|
//! | 1 | set. A UDP session's datagram begins with the id of a stream, where it is clear |
//! | 1 | whether this is a piece of a packet |
//! | 62 | a hash of the segment |
//! | 16 + 16 | only in a piece: the number of its packet, and its offset |
//!
//! The IPv4 packet follows. TCP is cut into segments that fit, and any other large packet into pieces, so containers
//! keep their MTU on every path.

use bytes::{Buf, Bytes};
use dunlin_model::Segment;

use super::ip::{self, Tcp};

const PACKET: u64 = 1 << 63;
const PIECE: u64 = 1 << 62;
const HEAD: usize = 8;
const PIECE_HEAD: usize = HEAD + 4;
/// No path has less room, so a peer or container that asks for less only wants to cause work.
const MIN_PAYLOAD: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentId(u64);

impl SegmentId {
    pub(super) fn of(segment: &Segment) -> Self {
        let hash = blake3::hash(format!("{} {}", segment.name, segment.subnet).as_bytes());
        Self(hash.as_bytes().as_slice().get_u64() >> 2)
    }
}

pub(in super::super) fn is_packet(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|byte| byte & 0x80 != 0)
}

/// A packet on its way to another node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outgoing<B> {
    pub(super) segment: SegmentId,
    pub(super) packet: B,
    /// The most payload that the receiver takes in one TCP segment, if the packet has more.
    pub(super) segment_size: Option<usize>,
}

impl<B: AsRef<[u8]>> Outgoing<B> {
    /// Makes datagrams of at most `room` bytes. `number` differs from that of the packets before.
    pub(super) fn encode(&self, room: usize, number: u16, mut each: impl FnMut(Bytes)) {
        let (packet, head) = (self.packet.as_ref(), PACKET | self.segment.0);
        if let Some(tcp) = Tcp::of(packet) {
            let size = room
                .saturating_sub(HEAD + tcp.headers.len())
                .min(self.segment_size.unwrap_or(room));
            return tcp.cut(&head.to_be_bytes(), size.max(MIN_PAYLOAD), each);
        }
        if HEAD + packet.len() <= room {
            return each([&head.to_be_bytes(), packet].concat().into());
        }
        let size = room.saturating_sub(PIECE_HEAD).max(MIN_PAYLOAD);
        for (piece, offset) in packet.chunks(size).zip((0..=u16::MAX).step_by(size)) {
            each(
                [
                    &(head | PIECE).to_be_bytes()[..],
                    &number.to_be_bytes(),
                    &offset.to_be_bytes(),
                    piece,
                ]
                .concat()
                .into(),
            );
        }
    }
}

/// Reads the datagrams of one connection. It holds one unfinished packet: pieces out of order count as lost.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    of: (u64, u16),
    pieces: Vec<u8>,
}

impl Decoder {
    pub(super) fn decode(&mut self, mut datagram: Bytes) -> Option<(SegmentId, Bytes)> {
        let head = datagram.try_get_u64().ok()?;
        let segment = SegmentId(head & !(PACKET | PIECE));
        if head & PIECE == 0 {
            return Some((segment, datagram));
        }
        let (number, offset) = (datagram.try_get_u16().ok()?, datagram.try_get_u16().ok()?);
        if offset == 0 {
            self.of = (head, number);
            self.pieces.clear();
        } else if self.of != (head, number) || self.pieces.len() != usize::from(offset) {
            return None;
        }
        self.pieces.extend_from_slice(&datagram);
        (ip::length(&self.pieces)? <= self.pieces.len())
            .then(|| (segment, std::mem::take(&mut self.pieces).into()))
    }
}
