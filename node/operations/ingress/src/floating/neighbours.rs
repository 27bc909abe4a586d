//! Probes for an address and announces it: by ARP (RFC 5227) or by neighbour discovery (RFC 4861). All calls block.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use dunlin_base::host::subnets::Subnet;
use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, socket_with};

const PROBE_GAP: Duration = Duration::from_millis(90);
/// The frame's type, and the header of ARP for IPv4 over Ethernet.
const ARP: [u8; 8] = [8, 6, 0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const OVERRIDE: u8 = 0x20;
const SOURCE_OPTION: u8 = 1;
const TARGET_OPTION: u8 = 2;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

/// The hardware address of another device that has `address`.
pub(super) fn probe(subnet: &Subnet, address: IpAddr, times: u32) -> io::Result<Option<[u8; 6]>> {
    let (socket, mut packet) = (open(subnet)?, [0; 128]);
    for _ in 0..times {
        match address {
            IpAddr::V4(target) => socket.send(&arp(subnet, Ipv4Addr::UNSPECIFIED, target)),
            IpAddr::V6(target) => {
                let group = SOLICITED_NODES | Ipv6Addr::from_bits(target.to_bits() & 0xff_ffff);
                let message = discovery(subnet, [SOLICITATION, 0, SOURCE_OPTION], target);
                socket.send_to(&message, SocketAddrV6::new(group, 0, 0, subnet.interface))
            }
        }?;
        let until = Instant::now() + PROBE_GAP;
        while let Some(left) = until
            .checked_duration_since(Instant::now())
            .filter(|left| !left.is_zero())
        {
            socket.set_read_timeout(Some(left))?;
            let length = match socket.recv(&mut packet) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                    ) =>
                {
                    continue;
                }
                received => received?,
            };
            if let Some(device) =
                owner(&packet[..length], address).filter(|device| *device != subnet.hardware)
            {
                return Ok(Some(device));
            }
        }
    }
    Ok(None)
}

pub(super) fn announce(subnet: &Subnet, address: IpAddr) -> io::Result<()> {
    let socket = open(subnet)?;
    match address {
        IpAddr::V4(own) => socket.send(&arp(subnet, own, own)),
        IpAddr::V6(own) => {
            let message = discovery(subnet, [ADVERTISEMENT, OVERRIDE, TARGET_OPTION], own);
            socket.send_to(
                &message,
                SocketAddrV6::new(ALL_NODES, 0, 0, subnet.interface),
            )
        }
    }?;
    Ok(())
}

fn arp(subnet: &Subnet, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let own = &subnet.hardware[..];
    [
        &[0xff; 6],
        own,
        &ARP,
        &ARP_REQUEST,
        own,
        &sender.octets(),
        &[0; 6],
        &target.octets(),
    ]
    .concat()
}

/// The kernel fills in the checksum.
fn discovery(subnet: &Subnet, [kind, flags, option]: [u8; 3], target: Ipv6Addr) -> Vec<u8> {
    [
        &[kind, 0, 0, 0, flags, 0, 0, 0][..],
        &target.octets(),
        &[option, 1],
        &subnet.hardware,
    ]
    .concat()
}

/// The device that claims `address` in this packet.
fn owner(packet: &[u8], address: IpAddr) -> Option<[u8; 6]> {
    let device = match address {
        IpAddr::V4(address)
            if packet.get(12..20)? == ARP && packet.get(28..32)? == address.octets() =>
        {
            22..28
        }
        IpAddr::V6(address)
            if *packet.first()? == ADVERTISEMENT && packet.get(8..24)? == address.octets() =>
        {
            26..32
        }
        _ => return None,
    };
    packet.get(device)?.try_into().ok()
}

/// A raw socket, in the type that has the calls for datagrams.
#[allow(unsafe_code)]
fn open(subnet: &Subnet) -> io::Result<UdpSocket> {
    let raw =
        |family, protocol| socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, protocol);
    let (socket, result);
    if subnet.own.is_ipv4() {
        socket = raw(AddressFamily::PACKET, None)?;
        let link = libc::sockaddr_ll {
            sll_family: AddressFamily::PACKET.as_raw(),
            sll_protocol: (libc::ETH_P_ARP as u16).to_be(),
            sll_ifindex: subnet.interface.cast_signed(),
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 0,
            sll_addr: [0; 8],
        };
        // SAFETY: the pointer and the length describe `link`, which outlives the call.
        result = unsafe {
            libc::bind(
                socket.as_raw_fd(),
                (&raw const link).cast(),
                size_of_val(&link) as _,
            )
        };
    } else {
        socket = raw(AddressFamily::INET6, Some(ipproto::ICMPV6))?;
        // Receivers discard neighbour discovery with any other hop limit.
        let hops: libc::c_int = 255;
        // SAFETY: the pointer and the length describe `hops`, which outlives the call.
        result = unsafe {
            libc::setsockopt(
                socket.as_raw_fd(),
                libc::IPPROTO_IPV6,
                libc::IPV6_MULTICAST_HOPS,
                (&raw const hops).cast(),
                size_of_val(&hops) as _,
            )
        };
    }
    match result {
        0 => Ok(socket.into()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_claim_of_the_address_names_an_owner() {
        let (v4, v6) = (Ipv4Addr::new(192, 0, 2, 50), Ipv6Addr::from_bits(50));
        let subnet = Subnet {
            own: v4.into(),
            network: "192.0.2.0/24".parse().unwrap(),
            interface: 2,
            hardware: [2, 0, 0, 0, 0, 7],
        };
        for (address, claim, probe) in [
            (
                IpAddr::from(v4),
                arp(&subnet, v4, v4),
                arp(&subnet, Ipv4Addr::UNSPECIFIED, v4),
            ),
            (
                v6.into(),
                discovery(&subnet, [ADVERTISEMENT, OVERRIDE, TARGET_OPTION], v6),
                discovery(&subnet, [SOLICITATION, 0, SOURCE_OPTION], v6),
            ),
        ] {
            assert_eq!(owner(&claim, address), Some(subnet.hardware));
            assert_eq!(owner(&probe, address), None);
            assert!((0..32).all(|length| owner(&claim[..length], address).is_none()));
        }
    }
}
