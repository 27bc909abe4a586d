//! Chooses free host ports for a workload.
//!
//! A port that is free now could be taken before the workload binds it. Two measures prevent that. Ports come from
//! below the kernel's ephemeral range, so no outgoing connection takes one. And each port is reserved among all
//! supervisors in this network namespace by a name in the abstract Unix socket namespace, which the kernel releases
//! when its holder dies.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket};
use std::ops::RangeInclusive;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use dunlin_state::model::Protocol;

use super::Refusal;
use super::record::{GivenPort, WantedPort};

/// The range that ports are chosen from, unless the kernel's ephemeral range covers it.
const PREFERRED: RangeInclusive<u16> = 20_000..=32_767;
/// With fewer candidates than this outside the ephemeral range, that range is ignored.
const ENOUGH: usize = 512;
/// Ports tried before giving up: a node with that many taken in a row has other troubles.
const TRIES: usize = 2_000;

/// Ports of a workload, reserved while this value lives.
#[derive(Debug)]
pub(super) struct Ports {
    pub(super) given: Vec<GivenPort>,
    _reservations: Vec<UnixDatagram>,
}

/// Finds a host port for each wanted port. Entries with the same target get the same port, because they share a
/// variable in the workload's environment.
pub(super) fn choose(wanted_ports: &[WantedPort], address: IpAddr) -> Result<Ports, Refusal> {
    let mut by_target: BTreeMap<u16, Vec<WantedPort>> = BTreeMap::new();
    for wanted_port in wanted_ports {
        by_target
            .entry(wanted_port.target)
            .or_default()
            .push(*wanted_port);
    }
    let candidates = candidates(ephemeral_range());
    let start = usize::try_from(RandomState::new().hash_one(0) % 65_536).unwrap_or(0);
    let mut next = start;
    let mut chosen = BTreeMap::new();
    let mut reservations = Vec::new();
    for (target, wanted_ports) in by_target {
        if let Some(port) = wanted_ports
            .iter()
            .find_map(|wanted_port| wanted_port.fixed)
        {
            check_fixed(&wanted_ports, port, address)?;
            chosen.insert(target, port);
            continue;
        }
        let (port, reservation) = free_port(&candidates, &mut next, &wanted_ports, address)?;
        chosen.insert(target, port);
        reservations.push(reservation);
    }
    let given = wanted_ports
        .iter()
        .filter_map(|wanted_port| {
            Some(GivenPort {
                target: wanted_port.target,
                protocol: wanted_port.protocol,
                port: wanted_port
                    .fixed
                    .or_else(|| chosen.get(&wanted_port.target).copied())?,
            })
        })
        .collect();
    Ok(Ports {
        given,
        _reservations: reservations,
    })
}

fn check_fixed(wanted_ports: &[WantedPort], port: u16, address: IpAddr) -> Result<(), Refusal> {
    for wanted_port in wanted_ports {
        let port = wanted_port.fixed.unwrap_or(port);
        let name = match wanted_port.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        };
        match probe(wanted_port.protocol, address, port) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(Refusal::permanent(format!(
                    "port {port}/{name} of this node needs a daemon with root"
                )));
            }
            Err(error) => {
                return Err(Refusal::permanent(format!(
                    "port {port}/{name} of this node is taken by another program ({error})"
                )));
            }
        }
    }
    Ok(())
}

fn free_port(
    candidates: &[u16],
    next: &mut usize,
    wanted_ports: &[WantedPort],
    address: IpAddr,
) -> Result<(u16, UnixDatagram), Refusal> {
    for _ in 0..TRIES.min(candidates.len()) {
        let port = candidates[*next % candidates.len()];
        *next += 1;
        let Ok(reservation) = reserve(port) else {
            continue;
        };
        if wanted_ports
            .iter()
            .all(|wanted_port| probe(wanted_port.protocol, address, port).is_ok())
        {
            return Ok((port, reservation));
        }
    }
    Err(Refusal::transient(
        "this node has no free port to give: all that were tried are taken",
    ))
}

/// Reserves a port against the other supervisors in this network namespace.
fn reserve(port: u16) -> io::Result<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(format!("dunlin/port/{port}"))?;
    UnixDatagram::bind_addr(&name)
}

/// Whether a workload could bind the port, on the node's address and on all.
fn probe(protocol: Protocol, address: IpAddr, port: u16) -> io::Result<()> {
    let any = match address {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    // Binding all addresses fails when any single one is taken, so this covers `address` too.
    match protocol {
        Protocol::Tcp => TcpListener::bind((any, port)).map(drop),
        Protocol::Udp => UdpSocket::bind((any, port)).map(drop),
    }
}

fn candidates(ephemeral: RangeInclusive<u16>) -> Vec<u16> {
    let outside: Vec<u16> = PREFERRED.filter(|port| !ephemeral.contains(port)).collect();
    if outside.len() >= ENOUGH {
        outside
    } else {
        PREFERRED.collect()
    }
}

/// The kernel's port range for outgoing connections, or the Linux default if it cannot be read.
fn ephemeral_range() -> RangeInclusive<u16> {
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range");
    let range = text.ok().and_then(|text| {
        let mut numbers = text.split_ascii_whitespace().map(str::parse::<u16>);
        Some(numbers.next()?.ok()?..=numbers.next()?.ok()?)
    });
    range.unwrap_or(32_768..=60_999)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn wanted_port(target: u16, protocol: Protocol) -> WantedPort {
        WantedPort {
            target,
            protocol,
            fixed: None,
        }
    }

    #[test]
    fn every_request_gets_a_port_and_both_protocols_of_a_target_share_it() {
        let wanted_ports = [
            wanted_port(80, Protocol::Tcp),
            wanted_port(53, Protocol::Udp),
            wanted_port(53, Protocol::Tcp),
        ];
        let ports = choose(&wanted_ports, HERE).unwrap().given;
        assert_eq!(ports.len(), 3);
        assert_eq!(ports[1].port, ports[2].port);
        assert_ne!(ports[0].port, ports[1].port);
    }

    #[test]
    fn a_reserved_port_is_not_given_out_until_it_is_released() {
        let candidates = [28_123, 28_124];
        let wanted_ports = [wanted_port(1, Protocol::Tcp)];
        let (mut a, mut b) = (0, 0);
        let first = free_port(&candidates, &mut a, &wanted_ports, HERE).unwrap();
        let second = free_port(&candidates, &mut b, &wanted_ports, HERE).unwrap();
        assert_ne!(first.0, second.0);
        assert!(free_port(&candidates, &mut 0, &wanted_ports, HERE).is_err());
        drop(first);
        assert!(free_port(&candidates, &mut 0, &wanted_ports, HERE).is_ok());
    }

    #[test]
    fn a_taken_fixed_port_is_refused_with_its_number() {
        let holder = TcpListener::bind((HERE, 0)).unwrap();
        let port = holder.local_addr().unwrap().port();
        let fixed = WantedPort {
            target: 80,
            protocol: Protocol::Tcp,
            fixed: Some(port),
        };
        let refusal = choose(&[fixed], HERE).unwrap_err();
        assert!(refusal.permanent);
        assert!(refusal.reason.contains(&format!("port {port}/tcp")));
        drop(holder);
        assert_eq!(choose(&[fixed], HERE).unwrap().given[0].port, port);
    }

    #[test]
    fn candidates_avoid_the_ephemeral_range_unless_that_leaves_too_few() {
        assert!(candidates(30_000..=60_999).iter().all(|p| *p < 30_000));
        assert_eq!(candidates(1_024..=65_535).len(), PREFERRED.len());
    }
}
