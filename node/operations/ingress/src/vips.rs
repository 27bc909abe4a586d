//! This node's virtual address ranges, and the routes that make them local.
//!
//! With `CAP_NET_ADMIN`, one route of type `local` on the loopback device makes a whole range local ("AnyIP"). The
//! daemon can then listen on any address in it, and containers reach it through their default route. No traffic leaves
//! the host. Without that capability, or if all peers are on one host, the range is a part of `127.0.0.0/8`, which is
//! always local. Containers cannot reach such a range, and IPv6 has no equivalent.
//!
//! A range belongs to one daemon per host at a time. Daemons that share a host each need their own range: two of the
//! same cluster would serve the same addresses, and two of different clusters would serve them with different services.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};
use std::{fmt, fs, io};

use dunlin_lb::publish::Sockets;
use dunlin_state::model::{Cidr, NodeId, VipRange};
use futures::FutureExt as _;
use rtnetlink::packet_route::route::{RouteMessage, RouteProtocol, RouteScope, RouteType};
use rtnetlink::{Handle, RouteMessageBuilder};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, socket_with};
use thiserror::Error;
use tokio::task::JoinHandle;

/// The default range of all nodes. Neither Docker (172.16 to 172.31, 192.168) nor Kubernetes (10.42, 10.43, 10.96,
/// 10.244) uses it by default.
const DEFAULT_V4: Ipv4Addr = Ipv4Addr::new(10, 93, 0, 0);

/// Fallback ranges for a host that already routes the default range elsewhere, as through a company VPN. They are
/// reserved for benchmarking and not used on real networks (RFC 2544). Nodes may have different ranges.
const OTHERS_V4: [Ipv4Addr; 2] = [Ipv4Addr::new(198, 18, 0, 0), Ipv4Addr::new(198, 19, 0, 0)];

/// Time to wait for a range that is still held for an earlier daemon with a deleted data directory.
const PREVIOUS: Duration = Duration::from_millis(1_500);
const LOOK: Duration = Duration::from_millis(100);

/// How soon a route returns that another program has removed.
const RESTORE: Duration = Duration::from_secs(2);
/// The second byte of the first loopback range, and the number of ranges. Lower addresses are left for users to assign
/// to daemons and demos.
const FIRST_LOOPBACK: u8 = 64;
const LOOPBACKS: u8 = 128;

/// The kernel's routing table for local addresses.
const LOCAL_TABLE: u32 = 255;

/// Marks Dunlin's routes, so that users can list them (`ip route show table local proto 93`).
const PROTOCOL: u8 = 93;

#[derive(Debug, Error)]
pub enum VipError {
    #[error(
        "--vip-cidr: {0} is not usable; give an IPv4 network of 65,536 addresses, as 10.93.0.0/16"
    )]
    Size(Cidr),
    #[error(
        "--vip-cidr: {range} collides with {other}, which this host reaches by {device}; give \
         another one, the same on all nodes"
    )]
    Taken {
        range: Cidr,
        other: Cidr,
        device: String,
    },
    #[error("--vip-cidr: another daemon on this host has {0}; give each its own")]
    InUse(Cidr),
    #[error(
        "--vip-cidr: {range} cannot be made this host's: {reason}; start the daemon with \
         CAP_NET_ADMIN, or give a range in 127.0.0.0/8"
    )]
    NotPermitted { range: Cidr, reason: String },
}

/// The ranges from which a node serves virtual addresses, until they are released.
pub struct Vips {
    pub range: VipRange,
    /// Warning to log, such as a fallback to loopback addresses.
    pub note: Option<String>,
    routes: Option<Routes>,
    guard: Option<OwnedFd>,
}

impl fmt::Debug for Vips {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Vips({:?})", self.range)
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Owner {
    pub node: NodeId,
    pub cluster: [u8; 16],
    /// Whether all peers run on this host.
    pub loopback: bool,
}

impl Vips {
    /// Takes the configured range, or the best available one. `inherited` may contain the previous daemon's
    /// reservation.
    pub async fn settle(
        asked: Option<Cidr>,
        owner: Owner,
        inherited: &mut Sockets,
    ) -> Result<Self, VipError> {
        match asked {
            Some(cidr) => {
                let base = network(cidr)?;
                if base.is_loopback() {
                    let guard = guard(cidr, inherited).ok_or(VipError::InUse(cidr))?;
                    return Ok(Self::loopback(base, Some(guard), None));
                }
                Self::own(base, owner, inherited).await
            }
            None if owner.loopback => Ok(Self::any_loopback(owner.node, None, inherited)),
            None => match Self::usual(owner, inherited).await {
                Ok(vips) => Ok(vips),
                Err(why) => {
                    let note = format!(
                        "virtual addresses are taken from 127.0.0.0/8, which containers and other \
                         hosts do not reach: {why}"
                    );
                    Ok(Self::any_loopback(owner.node, Some(note), inherited))
                }
            },
        }
    }

    /// Takes the default range, or else a fallback that this host does not use.
    async fn usual(owner: Owner, inherited: &mut Sockets) -> Result<Self, VipError> {
        let mut first = None;
        for base in [DEFAULT_V4].into_iter().chain(OTHERS_V4) {
            match Self::own(base, owner, inherited).await {
                Err(error @ VipError::Taken { .. }) => first = first.or(Some(error)),
                other => return other,
            }
        }
        Err(first.unwrap_or(VipError::InUse(v4_cidr(DEFAULT_V4))))
    }

    /// Reserves the range and routes it to this host.
    async fn own(base: Ipv4Addr, owner: Owner, inherited: &mut Sockets) -> Result<Self, VipError> {
        let range = v4_cidr(base);
        let taken = fs::read_to_string("/proc/net/route").unwrap_or_default();
        if let Some((other, device)) = collision(range, &taken) {
            return Err(VipError::Taken {
                range,
                other,
                device,
            });
        }
        let mut holder = guard(range, inherited);
        let begun = Instant::now();
        while holder.is_none() && begun.elapsed() < PREVIOUS {
            tokio::time::sleep(LOOK).await;
            holder = guard(range, inherited);
        }
        let guard = holder.ok_or(VipError::InUse(range))?;
        let not_permitted = |error: io::Error| VipError::NotPermitted {
            range,
            reason: error.to_string(),
        };
        let mut routes = Routes::open().map_err(not_permitted)?;
        routes.add_v4(base).await.map_err(not_permitted)?;
        let v6 = ula(&owner.cluster);
        // IPv6 is optional.
        let v6 = routes.add_v6(v6).await.is_ok().then_some(v6);
        Ok(Self {
            range: VipRange::new(Some(base), v6),
            note: None,
            routes: Some(routes),
            guard: Some(guard),
        })
    }

    /// Takes the previous daemon's loopback range, or the first free one. The search starts at a range derived from the
    /// node's id, so a node usually gets the same one again.
    fn any_loopback(node: NodeId, note: Option<String>, inherited: &mut Sockets) -> Self {
        let first = node.as_bytes()[0] % LOOPBACKS;
        let all = (0..LOOPBACKS).map(|step| {
            let second = FIRST_LOOPBACK + (first + step) % LOOPBACKS;
            Ipv4Addr::new(127, second, 0, 0)
        });
        let had = |base: &Ipv4Addr| inherited.contains_key(&handed_name(v4_cidr(*base)));
        let before: Vec<Ipv4Addr> = all.clone().filter(had).collect();
        for base in before.into_iter().chain(all) {
            if let Some(guard) = guard(v4_cidr(base), inherited) {
                return Self::loopback(base, Some(guard), note);
            }
        }
        let note = "all ranges of virtual addresses in 127.0.0.0/8 are taken by other daemons";
        Self {
            range: VipRange::default(),
            note: Some(note.to_owned()),
            routes: None,
            guard: None,
        }
    }

    fn loopback(base: Ipv4Addr, guard: Option<OwnedFd>, note: Option<String>) -> Self {
        Self {
            range: VipRange::new(Some(base), None),
            note,
            routes: None,
            guard,
        }
    }

    pub fn has_routes(&self) -> bool {
        self.routes.is_some()
    }

    /// Restores the routes for as long as it is polled. systemd-networkd removes them whenever it sets up the loopback
    /// device.
    pub fn keep(&self) -> impl Future<Output = Infallible> + use<> {
        let routes = self
            .routes
            .as_ref()
            .map(|routes| (routes.handle.clone(), routes.added.clone()));
        async move {
            let Some((handle, wanted)) = routes else {
                return std::future::pending().await;
            };
            loop {
                tokio::time::sleep(RESTORE).await;
                for route in &wanted {
                    // The kernel refuses a route that it has.
                    if handle.route().add(route.clone()).execute().await.is_ok() {
                        tracing::warn!(
                            "another program has removed a route of virtual addresses; it is back"
                        );
                    }
                }
            }
        }
    }

    /// The range's reservation socket, to be passed to the next daemon.
    pub(crate) fn claim(&self) -> Sockets {
        let claim = self.guard.as_ref().zip(self.range.v4());
        let claim = claim
            .and_then(|(guard, base)| Some((handed_name(v4_cidr(base)), guard.try_clone().ok()?)));
        claim.into_iter().collect()
    }

    /// Removes the range's routes.
    pub async fn release(self) {
        if let Some(routes) = self.routes {
            routes.remove().await;
        }
    }
}

fn network(cidr: Cidr) -> Result<Ipv4Addr, VipError> {
    match cidr.address() {
        IpAddr::V4(base) if cidr.prefix() == VipRange::V4_PREFIX => Ok(base),
        IpAddr::V4(_) | IpAddr::V6(_) => Err(VipError::Size(cidr)),
    }
}

fn v4_cidr(base: Ipv4Addr) -> Cidr {
    cidr(base.into(), VipRange::V4_PREFIX)
}

/// Panics when the prefix is too long for the address.
fn cidr(address: IpAddr, prefix: u8) -> Cidr {
    Cidr::new(address, prefix).unwrap_or_else(|| unreachable!("{prefix} bits fit"))
}

/// The cluster's network of unique local addresses (RFC 4193). It is the same on all nodes, and collides with another
/// network with a probability of one in 2^40.
fn ula(cluster: &[u8]) -> Ipv6Addr {
    let hash = blake3::derive_key("dunlin 2026 virtual addresses IPv6", cluster);
    let mut octets = [0; 16];
    octets[0] = 0xfd;
    octets[1..6].copy_from_slice(&hash[..5]);
    octets.into()
}

/// Reserves a range among this host's daemons until the result is dropped. The reservation is an abstract Unix socket,
/// which disappears with the process and, like the range, belongs to the network namespace.
fn guard(range: Cidr, inherited: &mut Sockets) -> Option<OwnedFd> {
    if let Some(claim) = inherited.remove(&handed_name(range)) {
        return Some(claim);
    }
    let name = format!("dunlin/vips/{range}");
    let address = SocketAddrUnix::new_abstract_name(name.as_bytes()).ok()?;
    let holder = socket_with(
        AddressFamily::UNIX,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        None,
    )
    .ok()?;
    bind(&holder, &address).ok()?;
    Some(holder)
}

/// The name under which a range's reservation is handed over.
fn handed_name(range: Cidr) -> String {
    format!("range {range}")
}

/// Removes the routes of a range after its daemon has exited.
pub(crate) async fn forget_routes(range: VipRange) {
    let Ok(mut routes) = Routes::open() else {
        return;
    };
    // Adding an existing route changes nothing, but records it for removal.
    if let Some(base) = range.v4() {
        let _added = routes.add_v4(base).await;
    }
    if let Some(base) = range.v6() {
        let _added = routes.add_v6(base).await;
    }
    routes.remove().await;
}

/// Finds a network in `/proc/net/route` that overlaps the range. The default route does not count.
fn collision(range: Cidr, table: &str) -> Option<(Cidr, String)> {
    table.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace();
        let device = fields.next()?;
        let address = u32::from_str_radix(fields.next()?, 16).ok()?;
        let mask = u32::from_str_radix(fields.nth(5)?, 16).ok()?;
        // Both values are in network byte order, printed as host-order integers.
        let address = Ipv4Addr::from(address.to_ne_bytes());
        let prefix = u32::from_be_bytes(mask.to_ne_bytes()).leading_ones();
        let other = Cidr::new(address.into(), u8::try_from(prefix).ok()?)?;
        (prefix > 0 && other.overlaps(&range)).then(|| (other, device.to_owned()))
    })
}

struct Routes {
    handle: Handle,
    connection: JoinHandle<()>,
    loopback: u32,
    added: Vec<RouteMessage>,
}

impl Routes {
    fn open() -> io::Result<Self> {
        let index = fs::read_to_string("/sys/class/net/lo/ifindex").unwrap_or_default();
        let (connection, handle, _messages) = rtnetlink::new_connection()?;
        Ok(Self {
            handle,
            // Ends when the handle is dropped, or with `remove`.
            connection: tokio::spawn(connection.map(drop)),
            // The loopback device is the first of every network namespace.
            loopback: index.trim().parse().unwrap_or(1),
            added: Vec::new(),
        })
    }

    async fn add_v4(&mut self, base: Ipv4Addr) -> io::Result<()> {
        let builder = RouteMessageBuilder::<Ipv4Addr>::new_static();
        let route = builder
            .destination_prefix(base, VipRange::V4_PREFIX)
            .output_interface(self.loopback)
            .table_id(LOCAL_TABLE)
            .protocol(RouteProtocol::Other(PROTOCOL))
            .scope(RouteScope::Host)
            .kind(RouteType::Local);
        self.add(route.build()).await
    }

    async fn add_v6(&mut self, base: Ipv6Addr) -> io::Result<()> {
        let builder = RouteMessageBuilder::<Ipv6Addr>::new_static();
        let route = builder
            .destination_prefix(base, VipRange::V6_PREFIX)
            .output_interface(self.loopback)
            .table_id(LOCAL_TABLE)
            .protocol(RouteProtocol::Other(PROTOCOL))
            .kind(RouteType::Local);
        self.add(route.build()).await
    }

    /// Adds a route, or takes over one that a killed daemon left behind.
    async fn add(&mut self, route: RouteMessage) -> io::Result<()> {
        let adding = self.handle.route().replace(route.clone()).execute();
        adding.await.map_err(|error| match error {
            rtnetlink::Error::NetlinkError(message) => message.to_io(),
            other => io::Error::other(other.to_string()),
        })?;
        self.added.push(route);
        Ok(())
    }

    async fn remove(self) {
        for route in self.added {
            if let Err(error) = self.handle.route().del(route).execute().await {
                tracing::warn!(%error, "a route of virtual addresses is left behind");
            }
        }
        self.connection.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
        eth0\t00000000\t0101A8C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
        eth0\t0001A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n\
        vpn0\t00005D0A\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n";

    #[test]
    fn a_range_in_use_is_found() {
        // The file uses the host's byte order, and this sample is from a little-endian host.
        if cfg!(target_endian = "little") {
            let (other, device) = collision("10.93.0.0/16".parse().unwrap(), TABLE).unwrap();
            assert_eq!(
                (other.to_string().as_str(), device.as_str()),
                ("10.93.0.0/16", "vpn0")
            );
            assert!(collision("192.168.0.0/16".parse().unwrap(), TABLE).is_some());
            assert!(collision("10.94.0.0/16".parse().unwrap(), TABLE).is_none());
            assert!(collision("10.93.0.0/16".parse().unwrap(), "garbage\nx y z").is_none());
        }
    }

    fn owner(first: u8) -> Owner {
        Owner {
            node: NodeId::from_bytes([first; 32]),
            cluster: [7; 16],
            loopback: true,
        }
    }

    fn none() -> Sockets {
        Sockets::new()
    }

    #[tokio::test]
    async fn a_daemon_has_the_range_of_the_one_before_it() {
        let one = Vips::settle(None, owner(77), &mut none()).await.unwrap();
        let (range, mut claim) = (one.range, one.claim());
        one.release().await;
        // The range stays reserved between the two daemons.
        let other = Vips::settle(None, owner(77), &mut none()).await.unwrap();
        assert_ne!(other.range, range);
        let next = Vips::settle(None, owner(77), &mut claim).await.unwrap();
        assert_eq!(next.range, range);
        assert!(claim.is_empty());
    }

    #[tokio::test]
    async fn daemons_of_one_host_get_ranges_of_their_own() {
        let one = Vips::settle(None, owner(9), &mut none()).await.unwrap();
        let two = Vips::settle(None, owner(9), &mut none()).await.unwrap();
        assert!(one.range.v4().is_some() && two.range.v4().is_some());
        assert_ne!(one.range, two.range);
        let asked = v4_cidr(one.range.v4().unwrap());
        let refused = Vips::settle(Some(asked), owner(1), &mut none()).await;
        assert!(matches!(refused, Err(VipError::InUse(_))), "{refused:?}");
        one.release().await;
        assert!(
            Vips::settle(Some(asked), owner(1), &mut none())
                .await
                .is_ok()
        );
    }

    #[tokio::test]
    async fn a_range_of_another_size_is_refused() {
        for text in ["10.0.0.0/8", "10.0.0.0/24", "fd00::/64", "10.0.0.1"] {
            let refused = Vips::settle(Some(text.parse().unwrap()), owner(1), &mut none()).await;
            assert!(
                matches!(refused, Err(VipError::Size(_))),
                "{text}: {refused:?}"
            );
        }
    }

    #[test]
    fn clusters_have_networks_of_their_own() {
        assert_eq!(ula(&[1; 32]).octets()[0], 0xfd);
        assert_ne!(ula(&[1; 32]), ula(&[2; 32]));
        assert!(VipRange::new(None, Some(ula(&[1; 32]))).contains(ula(&[1; 32]).into()));
    }
}
