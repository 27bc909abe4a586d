//! The frames of a TAP device: a `virtio_net_hdr` in the host's byte order, an Ethernet header, and IPv4 or ARP.

use std::net::Ipv4Addr;

use dunlin_clients::mac_of;

use super::ip::{self, Tcp};

pub(super) type Mac = [u8; 6];

const VIRTIO: usize = 10;
/// Bytes before the packet.
pub(super) const HEAD: usize = VIRTIO + 14;
const NEEDS_CHECKSUM: u8 = 1;
const GSO_TCP: u8 = 1;
const IPV4: [u8; 2] = [0x08, 0x00];
const ARP: [u8; 2] = [0x08, 0x06];
/// Ethernet, IPv4, the lengths of their addresses, and the first byte of the operation.
const ARP_START: [u8; 7] = [0, 1, 0x08, 0x00, 6, 4, 0];
const REQUEST: u8 = 1;
const REPLY: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame<'a> {
    /// `asks` is the address that a request is about.
    Arp {
        sender: (Mac, Ipv4Addr),
        asks: Option<Ipv4Addr>,
    },
    /// `segment_size` is set if TCP has left it to the device to cut the packet.
    Ip {
        packet: &'a [u8],
        segment_size: Option<usize>,
    },
}

impl<'a> Frame<'a> {
    /// Completes a checksum that the kernel has left to the device, except for [`Tcp`].
    pub(super) fn read(frame: &'a mut [u8]) -> Option<Self> {
        let (head, body) = frame.split_first_chunk_mut::<HEAD>()?;
        let number = |at: usize| usize::from(u16::from_ne_bytes([head[at], head[at + 1]]));
        if head.ends_with(&ARP) {
            let (operation, rest) = body.strip_prefix(&ARP_START)?.split_first()?;
            let address = |at: usize| Some(Ipv4Addr::from(*rest.get(at..)?.first_chunk::<4>()?));
            return Some(Self::Arp {
                sender: (*rest.first_chunk()?, address(6)?),
                asks: address(16).filter(|_| *operation == REQUEST),
            });
        }
        // Short frames may be padded.
        let length = ip::length(body).filter(|_| head.ends_with(&IPV4))?;
        let packet = body.get_mut(..length)?;
        if head[0] & NEEDS_CHECKSUM != 0 && Tcp::of(packet).is_none() {
            let covered = packet.get_mut(number(6).checked_sub(HEAD - VIRTIO)?..)?;
            // For UDP, zero would mean that there is no checksum.
            let checksum = Some(!ip::sum(covered, 0))
                .filter(|sum| *sum != 0)
                .unwrap_or(u16::MAX);
            *covered.get_mut(number(8)..)?.first_chunk_mut()? = checksum.to_be_bytes();
        }
        Some(Self::Ip {
            packet,
            segment_size: Some(number(4)).filter(|size| head[1] == GSO_TCP && *size > 0),
        })
    }
}

/// The head for a complete packet. No byte of it comes from a peer, since the kernel trusts it.
pub(super) fn head(to: Mac, from: Ipv4Addr) -> [u8; HEAD] {
    let mut head = [0; HEAD];
    head[VIRTIO..VIRTIO + 6].copy_from_slice(&to);
    head[VIRTIO + 6..HEAD - 2].copy_from_slice(&mac_of(from));
    head[HEAD - 2..].copy_from_slice(&IPV4);
    head
}

/// Marks a head as that of [`ip::Joined`] segments with so many bytes of headers.
pub(super) fn offload(head: &mut [u8; HEAD], headers: usize, segment_size: Option<usize>) {
    const ETHERNET: usize = HEAD - VIRTIO;
    head[0] = NEEDS_CHECKSUM;
    head[1] = if segment_size.is_some() { GSO_TCP } else { 0 };
    let numbers = [
        ETHERNET + headers,
        segment_size.unwrap_or(0),
        ETHERNET + ip::HEADER,
        ip::TCP_CHECKSUM - ip::HEADER,
    ];
    for (place, number) in head[2..].as_chunks_mut().0.iter_mut().zip(numbers) {
        *place = (number as u16).to_ne_bytes();
    }
}

/// Answers for an address on another host.
pub(super) fn arp_reply(address: Ipv4Addr, to: (Mac, Ipv4Addr)) -> Vec<u8> {
    arp(REPLY, address, to)
}

/// Asks a container for its hardware address, without a sender that it would remember (RFC 5227).
pub(super) fn arp_probe(address: Ipv4Addr) -> Vec<u8> {
    arp(REQUEST, Ipv4Addr::UNSPECIFIED, ([0xff; 6], address))
}

fn arp(operation: u8, from: Ipv4Addr, (mac, to): (Mac, Ipv4Addr)) -> Vec<u8> {
    [
        &head(mac, from)[..HEAD - 2],
        &ARP,
        &ARP_START,
        &[operation],
        &mac_of(from),
        &from.octets(),
        &mac,
        &to.octets(),
    ]
    .concat()
}
