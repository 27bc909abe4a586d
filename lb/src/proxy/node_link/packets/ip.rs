//! IPv4 packets, and the TCP segments in them that can be cut and joined.

use std::net::Ipv4Addr;

use bytes::{BufMut, Bytes, BytesMut};

/// Bytes of a header without options, of IPv4 and of TCP alike.
pub(super) const HEADER: usize = 20;
pub(super) const MAX_PACKET: usize = u16::MAX as usize;
const TCP: u8 = 6;
// Offsets in a packet.
const LENGTH: usize = 2;
const CHECKSUM: usize = 10;
const SEQUENCE: usize = HEADER + 4;
const FLAGS: usize = HEADER + 13;
pub(super) const TCP_CHECKSUM: usize = HEADER + 16;
/// FIN and PSH, which only the last part of a segment keeps.
const LAST: u8 = 0x09;
/// SYN, RST and URG: such a segment stays as it is.
const SPECIAL: u8 = 0x26;
/// Smaller segments are not worth joining, and a peer could make the kernel cut the result into thousands.
const MIN_JOINED: usize = 256;

/// The source and destination of a well-formed packet.
pub(super) fn ends(packet: &[u8]) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let header = packet.first_chunk::<HEADER>()?;
    let address =
        |at: usize| Ipv4Addr::new(header[at], header[at + 1], header[at + 2], header[at + 3]);
    (header[0] >> 4 == 4 && length(packet)? == packet.len()).then(|| (address(12), address(16)))
}

/// The length that a packet's header states.
pub(super) fn length(packet: &[u8]) -> Option<usize> {
    Some(u16::from_be_bytes(*packet.get(LENGTH..)?.first_chunk()?).into())
}

/// The sum of RFC 1071, not yet inverted.
pub(super) fn sum(bytes: &[u8], start: u64) -> u16 {
    let (words, rest) = bytes.as_chunks::<2>();
    let words = words
        .iter()
        .map(|word| u64::from(u16::from_be_bytes(*word)));
    let mut sum = start + words.sum::<u64>() + rest.first().map_or(0, |byte| u64::from(*byte) << 8);
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    sum as u16
}

fn set(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
}

/// An ordinary TCP segment. It travels without valid checksums, since QUIC protects it better.
#[derive(Clone, Copy)]
pub(super) struct Tcp<'a> {
    /// Those of IP and TCP: at least twice [`HEADER`].
    pub(super) headers: &'a [u8],
    payload: &'a [u8],
}

impl<'a> Tcp<'a> {
    pub(super) fn of(packet: &'a [u8]) -> Option<Self> {
        let fixed = packet.first_chunk::<{ 2 * HEADER }>()?;
        let is_fragment = fixed[6] & 0x3f != 0 || fixed[7] != 0;
        let length = usize::from(fixed[HEADER + 12] >> 4) * 4;
        let is_ordinary = fixed[0] == 0x45
            && fixed[9] == TCP
            && !is_fragment
            && fixed[FLAGS] & SPECIAL == 0
            && length >= HEADER;
        let (headers, payload) = packet.split_at_checked(HEADER + length)?;
        is_ordinary.then_some(Self { headers, payload })
    }

    fn sequence(&self) -> u32 {
        u32::from_be_bytes(std::array::from_fn(|at| self.headers[SEQUENCE + at]))
    }

    /// Cuts it into segments of at most `size` bytes of payload, each after `prefix`. Each stands alone, so a lost
    /// datagram costs no other.
    pub(super) fn cut(self, prefix: &[u8], size: usize, mut each: impl FnMut(Bytes)) {
        let count = self.payload.len().div_ceil(size).max(1);
        let mut all = BytesMut::with_capacity(
            self.payload.len() + count * (prefix.len() + self.headers.len()),
        );
        for offset in (0..count).map(|index| index * size) {
            let end = self.payload.len().min(offset + size);
            all.put_slice(prefix);
            all.put_slice(self.headers);
            let headers = &mut all[prefix.len()..];
            set(headers, LENGTH, (self.headers.len() + end - offset) as u16);
            headers[SEQUENCE..SEQUENCE + 4]
                .copy_from_slice(&self.sequence().wrapping_add(offset as u32).to_be_bytes());
            if end < self.payload.len() {
                headers[FLAGS] &= !LAST;
            }
            all.put_slice(&self.payload[offset..end]);
            each(all.split().freeze());
        }
    }
}

/// Consecutive segments of one connection, which the kernel takes at the cost of one.
#[derive(Debug, Default)]
pub(super) struct Joined {
    headers: Vec<u8>,
    pub(super) payloads: Vec<Bytes>,
    bytes: usize,
}

impl Joined {
    pub(super) const MAX_PARTS: usize = 64;

    /// Returns false if the packet does not continue the others, or is no ordinary segment.
    pub(super) fn push(&mut self, packet: &Bytes) -> bool {
        let Some(next) = Tcp::of(packet) else {
            return false;
        };
        if self.payloads.is_empty() {
            next.headers.clone_into(&mut self.headers);
            self.bytes = 0;
        } else if !self.is_continued_by(next) {
            return false;
        }
        self.headers[FLAGS] = next.headers[FLAGS];
        self.bytes += next.payload.len();
        self.payloads.push(packet.slice(next.headers.len()..));
        true
    }

    fn is_continued_by(&self, next: Tcp<'_>) -> bool {
        let first = Tcp {
            headers: &self.headers,
            payload: &[],
        };
        let size = self.payloads.first().map_or(0, Bytes::len);
        // All but the length, id, sequence number, flags and checksums.
        let same = [
            0..LENGTH,
            6..CHECKSUM,
            12..SEQUENCE,
            SEQUENCE + 4..FLAGS,
            FLAGS + 1..TCP_CHECKSUM,
            2 * HEADER..first.headers.len(),
        ];
        size >= MIN_JOINED
            && (1..=size).contains(&next.payload.len())
            && self.payloads.len() < Self::MAX_PARTS
            && first.headers.len() + self.bytes + next.payload.len() <= MAX_PACKET
            && first.headers[FLAGS] == next.headers[FLAGS] & !LAST
            && first.sequence().wrapping_add(self.bytes as u32) == next.sequence()
            && same
                .into_iter()
                .all(|range| first.headers.get(range.clone()) == next.headers.get(range))
    }

    /// The headers for all payloads together. The checksum of TCP covers only the pseudo-header, as for a device that
    /// completes it.
    pub(super) fn finish(&mut self) -> (&[u8], &[Bytes]) {
        let headers = &mut self.headers;
        let length = headers.len() + self.bytes;
        set(headers, LENGTH, length as u16);
        set(headers, CHECKSUM, 0);
        let of_ip = !sum(&headers[..HEADER], 0);
        set(headers, CHECKSUM, of_ip);
        let pseudo = sum(
            &headers[12..HEADER],
            u64::from(TCP) + (length - HEADER) as u64,
        );
        set(headers, TCP_CHECKSUM, pseudo);
        (&self.headers, &self.payloads)
    }
}
