//! Detects the address at which other nodes reach this host, and tracks its changes.
//!
//! A host may have no address when the daemon starts, get a new one by DHCP, or lose an interface. The kernel reports
//! each change over netlink. This module ignores the content of those messages and queries the whole list again after
//! any change, so a lost message does no harm.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use std::{fs, io};

use dunlin_runtime::netlink::{dump, own_address};
use futures::TryStreamExt as _;
use rtnetlink::packet_route::address::{
    AddressAttribute, AddressFlags, AddressMessage, AddressScope,
};
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, TokioSocket};

/// Debounce time. An interface that comes up causes about ten messages within this time, and its first address may not
/// be its final one.
const CALM: Duration = Duration::from_millis(200);

/// Poll interval if netlink notifications are unavailable.
const LOOK: Duration = Duration::from_secs(5);

/// Name prefixes of the interfaces between this host and its own containers and virtual machines.
const INNER: [&str; 15] = [
    "docker", "dunlin", "br-", "veth", "virbr", "cni", "podman", "lxcbr", "lxdbr", "incusbr",
    "flannel", "cali", "kube", "vnet", "tap",
];

/// A host address that other nodes might reach.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Candidate {
    ip: IpAddr,
    device: String,
    linked: bool,
    /// The number of members for which the kernel picks it as the source address.
    to_members: usize,
    /// Whether its interface has a default route.
    leads_out: bool,
    /// Whether the kernel picks it as source address for outside traffic.
    usual: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Found {
    pub ip: IpAddr,
    pub linked: bool,
}

/// Maximum members for which the source address is looked up. Each lookup briefly needs a socket, and the results
/// mostly agree.
const ASKED: usize = 16;

/// The best address of this host for reaching `members`; `None` while it has none. The current address is kept as long
/// as no other is better. A VPN that comes up changes nothing, even if it takes the default route, unless members are
/// behind it.
pub async fn find(now: Option<IpAddr>, members: &[IpAddr]) -> Option<Found> {
    match candidates(members).await {
        Ok(all) => choose(&all, now),
        Err(error) => {
            tracing::debug!(%error, "the kernel does not list this host's addresses");
            let v4 = usual(Ipv4Addr::UNSPECIFIED.into());
            let ip = v4.or_else(|| usual(Ipv6Addr::UNSPECIFIED.into()))?;
            Some(Found { ip, linked: true })
        }
    }
}

pub(super) fn is_inner(device: &str) -> bool {
    INNER.iter().any(|name| device.starts_with(name))
}

pub(super) fn outer_devices() -> BTreeSet<String> {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    ways_out(&read("/proc/net/route"), &read("/proc/net/ipv6_route"))
}

fn choose(all: &[Candidate], now: Option<IpAddr>) -> Option<Found> {
    let rank = |c: &Candidate| {
        let stays = Some(c.ip) == now;
        let family = c.ip.is_ipv4();
        (c.linked, c.to_members, c.leads_out, stays, c.usual, family)
    };

    let all = all.iter().filter(|c| c.leads_out || !is_inner(&c.device));
    let best = all.min_by_key(|c| Reverse(rank(c)))?;
    let (ip, linked) = (best.ip, best.linked);
    Some(Found { ip, linked })
}

/// Reports when addresses, interfaces or routes of this host have changed.
pub struct Changes(Option<TokioSocket>);

impl Changes {
    /// Subscribes to link, address and route changes.
    pub fn watch() -> Self {
        let groups = libc::RTMGRP_LINK
            | libc::RTMGRP_IPV4_IFADDR
            | libc::RTMGRP_IPV6_IFADDR
            | libc::RTMGRP_IPV4_ROUTE
            | libc::RTMGRP_IPV6_ROUTE;
        let open = || -> io::Result<TokioSocket> {
            let socket = TokioSocket::new(libc::NETLINK_ROUTE)?;
            let all = rtnetlink::sys::SocketAddr::new(0, groups.cast_unsigned());
            socket.socket_ref().bind(&all)?;
            Ok(socket)
        };
        let socket = open().inspect_err(|error| {
            tracing::warn!(%error, "the kernel does not report new addresses; looking every {LOOK:?}");
        });
        Self(socket.ok())
    }

    /// Waits for a change, then until no more changes follow.
    pub async fn next(&mut self) {
        let Some(socket) = &self.0 else {
            tokio::time::sleep(LOOK).await;
            return;
        };
        // An error means that messages were lost, so something has changed.
        let _anything = socket.recv_from_full().await;
        let calm = tokio::time::sleep(CALM);
        tokio::pin!(calm);
        loop {
            tokio::select! {
                () = &mut calm => return,
                _more = socket.recv_from_full() => {}
            }
        }
    }
}

async fn candidates(members: &[IpAddr]) -> io::Result<Vec<Candidate>> {
    let (connection, handle, _messages) = rtnetlink::new_connection()?;
    let connection = tokio::spawn(connection);
    let addresses = dump(|| handle.address().dump().execute()).await;
    // Each container has an interface without such an address, and each start of one is a change. Listing them all
    // would take time in the square of their number.
    let used = addresses.iter().flatten().filter(|m| lasting(m).is_some());
    let used: BTreeSet<u32> = used.map(|message| message.header.index).collect();
    let mut links = BTreeMap::new();
    for index in used {
        // An interface that has just been removed is left out.
        let mut asked = handle.link().dump().match_ifindex(index).execute();
        let found = asked.try_next().await.ok().flatten();
        links.extend(found.as_ref().and_then(link));
    }
    connection.abort();
    let out = outer_devices();
    let usual = [
        usual(Ipv4Addr::UNSPECIFIED.into()),
        usual(Ipv6Addr::UNSPECIFIED.into()),
    ];
    let members = members.iter().take(ASKED);
    let sources: Vec<IpAddr> = members.filter_map(|member| source(*member)).collect();
    let addresses = addresses.map_err(io::Error::other)?;
    let all = addresses.iter().filter_map(|message| {
        let (device, linked) = links.get(&message.header.index)?;
        let ip = lasting(message)?;
        Some(Candidate {
            ip,
            device: device.clone(),
            linked: *linked,
            to_members: sources.iter().filter(|source| **source == ip).count(),
            leads_out: out.contains(device),
            usual: usual.contains(&Some(ip)),
        })
    });
    Ok(all.collect())
}

/// The name of an interface that is up, and whether it has a carrier. Loopback is skipped, because peers cannot use it.
pub(super) fn link(message: &LinkMessage) -> Option<(u32, (String, bool))> {
    let flags = message.header.flags;
    if flags.contains(LinkFlags::Loopback) || !flags.contains(LinkFlags::Up) {
        return None;
    }
    let name = message.attributes.iter().find_map(|a| match a {
        LinkAttribute::IfName(name) => Some(name.clone()),
        _ => None,
    })?;
    Some((
        message.header.index,
        (name, flags.contains(LinkFlags::LowerUp)),
    ))
}

/// The address in a netlink message, if it is global and not temporary.
pub(super) fn lasting(message: &AddressMessage) -> Option<IpAddr> {
    let flags = message
        .attributes
        .iter()
        .find_map(|attribute| match attribute {
            AddressAttribute::Flags(all) => Some(*all),
            _ => None,
        });
    let ip = own_address(message)?;
    let mut temporary =
        AddressFlags::Tentative | AddressFlags::DadFailed | AddressFlags::Deprecated;
    if ip.is_ipv6() {
        // For IPv6 this flag marks privacy addresses, which change daily.
        temporary |= AddressFlags::Secondary;
    }
    let is_global = message.header.scope == AddressScope::Universe;
    (is_global && flags.is_none_or(|flags| !flags.intersects(temporary))).then_some(ip)
}

/// The interfaces with a default route, according to the tables in `/proc/net`.
fn ways_out(v4: &str, v6: &str) -> BTreeSet<String> {
    let v4 = v4.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_default = fields.get(1) == Some(&"00000000") && fields.get(7) == Some(&"00000000");
        is_default.then(|| fields[0].to_owned())
    });
    let v6 = v6.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_default = fields.first()?.bytes().all(|b| b == b'0') && fields.get(1) == Some(&"00");
        // Without a default route, the table has an unreachable route on the loopback device.
        let device = fields.last().filter(|device| **device != "lo")?;
        is_default.then(|| (*device).to_owned())
    });
    v4.chain(v6).collect()
}

/// The router of this host's private IPv4 network, and this host's address there.
pub fn gateway() -> Option<(Ipv4Addr, IpAddr)> {
    let routes = fs::read_to_string("/proc/net/route").ok()?;
    let router = routes.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_default = fields.get(1) == Some(&"00000000") && fields.get(7) == Some(&"00000000");
        let router = u32::from_str_radix(fields.get(2).filter(|_| is_default)?, 16).ok()?;
        Some(Ipv4Addr::from(router.to_ne_bytes())).filter(Ipv4Addr::is_private)
    })?;
    Some((router, source(router.into())?))
}

/// The source address for outside traffic in the family of `any`. The documentation addresses of RFC 5737 and RFC 3849
/// stand in for an outside host.
fn usual(any: IpAddr) -> Option<IpAddr> {
    let anywhere: IpAddr = match any {
        IpAddr::V4(_) => Ipv4Addr::new(192, 0, 2, 1).into(),
        IpAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
    };
    source(anywhere)
}

/// The source address for traffic to `to`. Connecting a UDP socket sends nothing; it only queries the kernel.
fn source(to: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match to {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).ok()?;
    socket.connect(SocketAddr::new(to, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(
        ip: &str,
        device: &str,
        (linked, leads_out, usual): (bool, bool, bool),
    ) -> Candidate {
        Candidate {
            ip: ip.parse().unwrap(),
            device: device.to_owned(),
            linked,
            to_members: 0,
            leads_out,
            usual,
        }
    }

    fn chosen(all: &[Candidate], now: Option<&str>) -> Option<String> {
        let now = now.map(|ip| ip.parse().unwrap());
        choose(all, now).map(|found| found.ip.to_string())
    }

    #[test]
    fn the_address_stays_while_it_is_as_good_as_others_and_follows_the_link() {
        let cable = candidate("192.168.1.5", "eth0", (true, true, true));
        let radio = candidate("192.168.1.9", "wlan0", (true, true, false));
        let tunnel = candidate("10.8.0.2", "wg0", (true, true, true));
        let bridge = candidate("172.17.0.1", "docker0", (true, false, false));
        let all = [bridge.clone(), radio.clone(), cable.clone()];
        assert_eq!(chosen(&all, None).as_deref(), Some("192.168.1.5"));
        assert_eq!(
            chosen(&all, Some("192.168.1.9")).as_deref(),
            Some("192.168.1.9")
        );
        let with_tunnel = [tunnel, cable.clone()];
        assert_eq!(
            chosen(&with_tunnel, Some("192.168.1.5")).as_deref(),
            Some("192.168.1.5")
        );
        let pulled = Candidate {
            linked: false,
            ..cable
        };
        assert_eq!(
            chosen(&[pulled.clone(), radio], Some("192.168.1.5")).as_deref(),
            Some("192.168.1.9")
        );
        assert_eq!(
            chosen(&[pulled, bridge.clone()], None).as_deref(),
            Some("192.168.1.5")
        );
        assert_eq!(chosen(&[bridge], None), None, "only containers are there");
    }

    #[test]
    fn a_host_with_one_family_is_known_by_it_and_one_with_both_by_ipv4() {
        let v6 = candidate("fd00::5", "eth0", (true, true, true));
        let v4 = candidate("192.168.1.5", "eth0", (true, true, true));
        assert_eq!(
            chosen(std::slice::from_ref(&v6), None).as_deref(),
            Some("fd00::5")
        );
        assert_eq!(chosen(&[v6, v4], None).as_deref(), Some("192.168.1.5"));
    }

    #[test]
    fn the_way_to_the_members_counts_more_than_the_way_out() {
        let cable = candidate("192.168.1.5", "eth0", (true, false, false));
        let tunnel = candidate("10.8.0.2", "wg0", (true, true, true));
        let to_members = |mut one: Candidate| {
            one.to_members = 2;
            one
        };
        let behind_cable = [to_members(cable.clone()), tunnel.clone()];
        assert_eq!(
            chosen(&behind_cable, Some("10.8.0.2")).as_deref(),
            Some("192.168.1.5"),
            "the tunnel has taken the default route"
        );
        let behind_tunnel = [cable, to_members(tunnel)];
        assert_eq!(
            chosen(&behind_tunnel, Some("192.168.1.5")).as_deref(),
            Some("10.8.0.2")
        );
    }

    #[test]
    fn default_routes_are_found_in_the_kernels_tables() {
        let v4 = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
            eth0\t00000000\t0101A8C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
            vpn0\t0001A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n";
        let zeros = "0".repeat(32);
        let v6 = format!(
            "{zeros} 00 {zeros} 00 fe80 00000400 00000001 00000000 00450003 eth1\n\
             {zeros} 00 {zeros} 00 {zeros} ffffffff 00000001 00000000 00200200 lo\n\
             fe80{} 40 {zeros} 00 {zeros} 00000100 00000001 00000000 00000001 eth2\n",
            "0".repeat(28)
        );
        let expected = ["eth0", "eth1"].map(str::to_owned);
        assert_eq!(ways_out(v4, &v6), BTreeSet::from(expected));
        assert!(ways_out("garbage\nx y z", "a b c").is_empty());
    }

    #[tokio::test]
    async fn what_is_found_is_an_address_of_this_host() {
        if let Some(Found { ip, .. }) = find(None, &[]).await {
            assert!(!ip.is_loopback() && !ip.is_unspecified(), "{ip}");
            UdpSocket::bind((ip, 0)).unwrap();
        } else {
            eprintln!("skipped: this host has no address but loopback");
        }
    }
}
