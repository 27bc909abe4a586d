//! Allocates small subnets for bridges whose addresses are valid only on this host. The engine gives each of its bridges
//! about 65,000 addresses, and runs out after thirty.
//!
//! The subnets come from Docker's own default range, starting at the end, which Docker reaches last. An engine with
//! configured address pools chooses the subnets itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use bollard::query_parameters::ListNetworksOptions;
use dunlin_state::model::Cidr;
use futures::future::BoxFuture;

use super::Engine;

/// The second byte of the ranges: `172.18.0.0/16` to `172.30.0.0/16`. Docker's default bridge uses the preceding range,
/// and cloud hosts often use the following one.
const RANGES: std::ops::RangeInclusive<u8> = 18..=30;

/// Prefix length of a subnet. It allows 510 containers per network on one host, and 1,664 networks.
const BITS: u8 = 23;

/// Provides the addresses of the cluster's members.
pub trait MemberAddresses: fmt::Debug + Send + Sync {
    fn addresses(&self) -> BoxFuture<'_, Vec<IpAddr>>;
}

/// Addresses that a new bridge must not use, each with its holder.
#[derive(Debug, Default)]
pub(super) struct UsedSubnets {
    subnets: BTreeMap<Cidr, Holder>,
    /// Whether the engine chooses the subnets.
    left_to_engine: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Holder {
    Network(String),
    Device(String),
    DnsServer,
    Member,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Network(name) => write!(f, "the engine's network {name}"),
            Self::Device(name) => write!(f, "the host's device {name}"),
            Self::DnsServer => write!(f, "a DNS server that the host asks"),
            Self::Member => write!(f, "another host of the cluster"),
        }
    }
}

impl UsedSubnets {
    pub(super) async fn of(engine: &Engine, members: Option<&dyn MemberAddresses>) -> Self {
        let mut taken = Self {
            left_to_engine: engine.remote || !engine.pools.is_empty(),
            ..Self::default()
        };
        if !engine.remote {
            taken.subnets.extend(of_host());
        }
        if let Some(members) = members {
            // A bridge that overlaps the members' addresses would make them unreachable from this host.
            taken.leave(members.addresses().await);
        }
        let networks = engine.client.list_networks(None::<ListNetworksOptions>);
        for network in networks.await.unwrap_or_default() {
            let name = network.name.unwrap_or_default();
            let configs = network
                .ipam
                .and_then(|ipam| ipam.config)
                .unwrap_or_default();
            let subnets = configs.into_iter().filter_map(|c| c.subnet?.parse().ok());
            let subnets = subnets.map(|subnet| (subnet, Holder::Network(name.clone())));
            taken.subnets.extend(subnets);
        }
        taken
    }

    /// Reserves these addresses for cluster members.
    fn leave(&mut self, members: Vec<IpAddr>) {
        let hosts = members.into_iter().filter_map(host);
        let hosts = hosts.map(|host| (host, Holder::Member));
        self.subnets.extend(hosts);
    }

    /// The holder of any addresses that overlap this subnet.
    pub(super) fn by(&self, subnet: Cidr) -> Option<&Holder> {
        let mut taken = self.subnets.iter();
        taken.find_map(|(other, holder)| other.overlaps(&subnet).then_some(holder))
    }

    /// Notes a subnet that turned out to be taken.
    pub(super) fn add(&mut self, subnet: Cidr) {
        let other = Holder::Network("of others".to_owned());
        self.subnets.insert(subnet, other);
    }

    /// An unused subnet; `None` if the engine chooses.
    pub(super) fn free(&self) -> Option<Cidr> {
        if self.left_to_engine {
            return None;
        }
        let ranges = RANGES.rev().map(|second| Ipv4Addr::new(172, second, 0, 0));
        let step = 1u32 << (32 - BITS);
        let mut all = ranges.flat_map(|range| {
            let bases = (0..1u32 << (BITS - 16)).map(move |n| range.to_bits() + n * step);
            bases.filter_map(|base| Cidr::new(Ipv4Addr::from_bits(base).into(), BITS))
        });
        // Most used subnets have this size, and subnets of equal size overlap only if they are equal.
        let is_same = |subnet: &&Cidr| subnet.prefix() == BITS;
        let same: BTreeSet<&Cidr> = self.subnets.keys().filter(is_same).collect();
        let others: Vec<&Cidr> = self.subnets.keys().filter(|s| !is_same(s)).collect();
        all.find(|subnet| !same.contains(subnet) && !others.iter().any(|s| s.overlaps(subnet)))
    }
}

/// The subnets that this host routes, and its DNS servers.
pub(super) fn of_host() -> Vec<(Cidr, Holder)> {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let mut used = routes(&read("/proc/net/route"));
    used.extend(servers(&read("/etc/resolv.conf")));
    used
}

/// A private IPv6 subnet for a bridge (RFC 4193), derived from the hash of its name, so that bridges have
/// different ones.
pub(super) fn unique_local(bridge: &str) -> Option<Cidr> {
    let mut octets = [0; 16];
    octets[..8].copy_from_slice(&blake3::hash(bridge.as_bytes()).as_bytes()[..8]);
    octets[0] = 0xfd;
    Cidr::new(octets.into(), 64)
}

/// Whether the engine refuses a subnet because another network has it.
pub(super) fn is_taken(message: &str) -> bool {
    // The error texts of Docker and Podman.
    ["Pool overlaps", "is already used", "already being used"]
        .iter()
        .any(|words| message.contains(words))
}

/// The subnets that this host routes through one of its devices, from `/proc/net/route`. The default route is skipped,
/// and so is a route that covers a whole private range, because it leaves room for narrower ones.
fn routes(table: &str) -> Vec<(Cidr, Holder)> {
    let route = |line: &str| {
        let mut fields = line.split_whitespace();
        let device = fields.next()?.to_owned();
        let address = u32::from_str_radix(fields.next()?, 16).ok()?;
        let mask = u32::from_str_radix(fields.nth(5)?, 16).ok()?;
        // Both are in network byte order, but printed as host-order numbers.
        let address = Ipv4Addr::from(address.to_ne_bytes());
        let prefix = u32::from_be_bytes(mask.to_ne_bytes()).leading_ones();
        let subnet = Cidr::new(address.into(), u8::try_from(prefix).ok()?)?;
        (prefix > 12).then_some((subnet, Holder::Device(device)))
    };
    table.lines().skip(1).filter_map(route).collect()
}

fn host(address: IpAddr) -> Option<Cidr> {
    Cidr::new(address, if address.is_ipv4() { 32 } else { 128 })
}

/// The servers of a `resolv.conf`.
fn servers(text: &str) -> Vec<(Cidr, Holder)> {
    let server = |line: &str| {
        let address = line.strip_prefix("nameserver")?.trim().parse().ok()?;
        Some((host(address)?, Holder::DnsServer))
    };
    text.lines().filter_map(server).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(subnets: &[&str]) -> UsedSubnets {
        let holder = Holder::Device("eth0".to_owned());
        let subnets = subnets.iter().map(|s| (s.parse().unwrap(), holder.clone()));
        UsedSubnets {
            subnets: subnets.collect(),
            left_to_engine: false,
        }
    }

    #[test]
    fn hundreds_of_networks_get_subnets_of_their_own() {
        let mut all = taken(&["172.17.0.0/16", "172.30.0.0/20", "172.29.0.0/16"]);
        let mut seen = BTreeSet::new();
        while let Some(subnet) = all.free() {
            assert!(seen.insert(subnet));
            all.add(subnet);
        }
        assert_eq!(seen.len(), 11 * 128 + 120);
        assert!(seen.contains(&"172.30.16.0/23".parse().unwrap()));
    }

    #[test]
    fn what_the_host_reaches_is_not_taken_away() {
        let table = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\n\
            eth0\t00000000\t0101A8C0\t0003\t0\t0\t0\t00000000\n\
            vpn0\t0000000A\t00000000\t0001\t0\t0\t0\t000000FF\n\
            eth0\t0001A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\n";
        if cfg!(target_endian = "little") {
            let found = routes(table);
            let eth0 = Holder::Device("eth0".to_owned());
            assert_eq!(found, [("192.168.1.0/24".parse().unwrap(), eth0)]);
        }
        let found = servers("# a\nsearch x\nnameserver 10.0.0.2\nnameserver fe80::1%eth0\n");
        assert_eq!(found, [("10.0.0.2".parse().unwrap(), Holder::DnsServer)]);
        let holder = taken(&["10.0.0.0/24"]);
        assert!(holder.by("10.0.0.0/16".parse().unwrap()).is_some());
        assert!(holder.by("10.1.0.0/16".parse().unwrap()).is_none());
    }

    #[test]
    fn no_network_has_the_addresses_of_other_hosts() {
        let mut all = UsedSubnets::default();
        all.leave(vec![[172, 30, 255, 7].into(), [10, 0, 9, 1].into()]);
        let holder = all.by("10.0.0.0/16".parse().unwrap());
        assert_eq!(holder, Some(&Holder::Member));
        assert_eq!(all.free(), Some("172.30.0.0/23".parse().unwrap()));
        all.leave(vec![[172, 30, 0, 1].into()]);
        assert_eq!(all.free(), Some("172.30.2.0/23".parse().unwrap()));
    }

    #[test]
    fn an_engine_with_configured_subnets_chooses() {
        let configured = UsedSubnets {
            left_to_engine: true,
            ..UsedSubnets::default()
        };
        assert_eq!(configured.free(), None);
    }
}
