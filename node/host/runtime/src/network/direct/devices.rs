//! The VXLAN devices, and the entries that steer frames into them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_clients::mac_of;
use dunlin_state::model::{DIRECT_PORT, PrivateRoutes, Segment};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{RouteScope, RouteType};
use rtnetlink::{Handle, LinkBridgePort, LinkUnspec, LinkVxlan, RouteMessageBuilder};
use tokio_util::task::AbortOnDropHandle;

use super::super::interlock::Interlock;
use super::super::rules::to_io;
use super::super::tap;
use super::plan::{Plan, proxy_address};
use crate::netlink::dump;
use crate::network::tools;

pub(super) const PREFIX: &str = "vx-";
/// Only privileged programs can send from these ports.
pub(super) const SOURCE_PORTS: (u16, u16) = (512, 1023);
const LOCAL_TABLE: u32 = 255;

type Mac = [u8; 6];

fn hash(segment: &Segment) -> blake3::Hash {
    blake3::hash(format!("{} {}", segment.name, segment.subnet).as_bytes())
}

fn name(segment: &Segment) -> String {
    format!("{PREFIX}{}", &hash(segment).to_hex()[..11])
}

/// If two segments of a host have the same number, the kernel refuses the second device, and that segment uses QUIC.
pub(super) fn vni(segment: &Segment) -> u32 {
    let [a, b, c, ..] = *hash(segment).as_bytes();
    u32::from_be_bytes([0, a, b, c])
}

/// The hardware address of all VXLAN devices of a host. It is high, because a bridge takes the lowest of its ports.
pub(super) fn mac_of_host(host: Ipv4Addr) -> Mac {
    let [a, b, c, d] = host.octets();
    [0xfe, 0xff, a, b, c, d]
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Device {
    pub(super) index: u32,
    pub(super) mtu: u32,
}

/// In the order in which they are added: a frame enters the device only when the device knows where to send it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Entry {
    /// The device sends frames for this hardware address to that host.
    Tunnel(Mac, Ipv4Addr),
    /// The device answers ARP for this container.
    Arp(Ipv4Addr),
    /// The bridge sends frames for this hardware address to the device.
    Port(Mac),
}

impl Device {
    pub(super) fn to_host(self, host: Ipv4Addr) -> [(u32, Entry); 2] {
        let mac = mac_of_host(host);
        [Entry::Tunnel(mac, host), Entry::Port(mac)].map(|entry| (self.index, entry))
    }

    pub(super) fn to_container(self, ip: Ipv4Addr, host: Ipv4Addr) -> [(u32, Entry); 3] {
        let mac = mac_of(ip);
        let entries = [Entry::Tunnel(mac, host), Entry::Arp(ip), Entry::Port(mac)];
        entries.map(|entry| (self.index, entry))
    }
}

impl Entry {
    fn read(message: &NeighbourMessage) -> Option<Self> {
        let (mut mac, mut ip) = (None, None);
        for attribute in &message.attributes {
            match attribute {
                NeighbourAttribute::LinkLayerAddress(bytes) => mac = Mac::try_from(&bytes[..]).ok(),
                NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => {
                    ip = Some(*address);
                }
                NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
                    ip = <[u8; 4]>::try_from(&bytes[..]).ok().map(Ipv4Addr::from);
                }
                _ => {}
            }
        }
        let is_sticky = message.header.flags.contains(NeighbourFlags::Sticky);
        match (message.header.family, ip) {
            (AddressFamily::Inet, ip) => ip.map(Self::Arp),
            (_, Some(host)) => Some(Self::Tunnel(mac?, host)),
            (_, None) => mac.filter(|_| is_sticky).map(Self::Port),
        }
    }

    fn message(self, index: u32) -> NeighbourMessage {
        let (mac, ip, family, flags) = match self {
            Self::Tunnel(mac, host) => {
                (mac, Some(host), AddressFamily::Bridge, NeighbourFlags::Own)
            }
            Self::Arp(ip) => (
                mac_of(ip),
                Some(ip),
                AddressFamily::Inet,
                NeighbourFlags::empty(),
            ),
            // Sticky, or a frame that arrives by QUIC would move the entry to the TAP device.
            Self::Port(mac) => {
                let flags = NeighbourFlags::Controller | NeighbourFlags::Sticky;
                (mac, None, AddressFamily::Bridge, flags)
            }
        };
        let mut message = NeighbourMessage::default();
        (message.header.family, message.header.flags) = (family, flags);
        message.header.ifindex = index;
        // For a bridge, a permanent entry is an address of the host itself.
        message.header.state = ip.map_or(NeighbourState::NoArp, |_| NeighbourState::Permanent);
        let to = ip.map(|ip| NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)));
        message.attributes = vec![NeighbourAttribute::LinkLayerAddress(mac.to_vec())];
        message.attributes.extend(to);
        message
    }
}

pub(super) struct Kernel {
    handle: Handle,
    _connection: AbortOnDropHandle<()>,
}

impl Kernel {
    pub(super) fn open() -> io::Result<Self> {
        let (handle, _connection) = tap::connect()?;
        Ok(Self {
            handle,
            _connection,
        })
    }

    /// This host's address in a private network: the one that it has in the cluster, if possible.
    pub(super) async fn own_address(
        &self,
        private: &PrivateRoutes,
        usual: Option<SocketAddr>,
    ) -> io::Result<Option<Ipv4Addr>> {
        let all = dump(|| self.handle.address().dump().execute());
        let all = all.await.map_err(to_io)?;
        let found = all.iter().filter_map(|message| {
            let mut attributes = message.attributes.iter();
            let is_of_containers = attributes.clone().any(|attribute| {
                matches!(attribute, AddressAttribute::Label(device) if holds_containers(device))
            });
            attributes.find_map(|attribute| match attribute {
                AddressAttribute::Local(IpAddr::V4(ip)) if !is_of_containers => Some(*ip),
                _ => None,
            })
        });
        let private = found.filter(|ip| private.network_of(*ip).is_some());
        Ok(private.min_by_key(|ip| usual.is_none_or(|usual| usual.ip() != *ip)))
    }

    /// Dunlin's VXLAN devices by their names.
    async fn devices(&self) -> io::Result<BTreeMap<String, u32>> {
        let links = dump(|| self.handle.link().dump().execute());
        let links = links.await.map_err(to_io)?;
        let named = links.into_iter().filter_map(|link| {
            let mut attributes = link.attributes.into_iter();
            attributes.find_map(|attribute| match attribute {
                LinkAttribute::IfName(name) if is_hashed(&name, PREFIX, 11) => {
                    Some((name, link.header.index))
                }
                _ => None,
            })
        });
        Ok(named.collect())
    }

    async fn entries(&self, devices: &BTreeSet<u32>) -> io::Result<BTreeSet<(u32, Entry)>> {
        let mut entries = BTreeSet::new();
        for family in [AddressFamily::Bridge, AddressFamily::Inet] {
            let neighbours = self.handle.neighbour();
            let all = dump(|| neighbours.dump().match_family(family).execute());
            let all = all.await.map_err(to_io)?;
            let ours = all
                .iter()
                .filter(|one| devices.contains(&one.header.ifindex));
            entries.extend(ours.filter_map(|one| Some((one.header.ifindex, Entry::read(one)?))));
        }
        Ok(entries)
    }

    /// The containers whose packets take the direct path now, or `None` if the host has no device.
    pub(super) async fn steered(&self) -> io::Result<Option<BTreeSet<Ipv4Addr>>> {
        let devices: BTreeSet<u32> = self.devices().await?.into_values().collect();
        if devices.is_empty() {
            return Ok(None);
        }
        let entries = self.entries(&devices).await?.into_iter();
        let containers = entries.filter_map(|(_, entry)| match entry {
            Entry::Arp(ip) => Some(ip),
            Entry::Tunnel(..) | Entry::Port(_) => None,
        });
        Ok(Some(containers.collect()))
    }

    pub(super) async fn keep_only(&self, plan: &Plan) -> io::Result<()> {
        let wanted: BTreeSet<String> = plan.keys().map(name).collect();
        for (name, index) in self.devices().await? {
            if !wanted.contains(&name) {
                let deletion = self.handle.link().del_ifindex(index);
                deletion.execute().await.map_err(to_io)?;
            }
        }
        Ok(())
    }

    /// Ensures that a segment's device is a port of its bridge. Returns `None` while there is no bridge. `before`
    /// is the device that this daemon has last returned.
    pub(super) async fn attach(
        &self,
        segment: &Segment,
        host: Ipv4Addr,
        bridge: Option<&str>,
        before: Option<&Device>,
    ) -> io::Result<Option<Device>> {
        let (links, name) = (self.handle.link(), name(segment));
        let address = LinkAttribute::Address(mac_of_host(host).to_vec());
        let bridge = match bridge {
            Some(bridge) => tap::find(&self.handle, bridge).await.ok(),
            None => None,
        };
        if let Ok(known) = tap::find(&self.handle, &name).await {
            let is_port = known.attributes.iter().any(|attribute| {
                matches!(attribute, LinkAttribute::Controller(index)
                    if bridge.as_ref().is_none_or(|bridge| bridge.header.index == *index))
            });
            // A device is up only when it is complete.
            let is_up = known.header.flags.contains(LinkFlags::Up);
            if is_port && is_up && known.attributes.contains(&address) {
                if before.is_none_or(|before| before.index != known.header.index) {
                    interlock(&name).await?;
                }
                return self.receive_answers(&known, host).await.map(Some);
            }
            let deletion = links.del_ifindex(known.header.index);
            deletion.execute().await.map_err(to_io)?;
        }
        let Some(bridge) = bridge else {
            return Ok(None);
        };
        // With the bridge's MTU, containers keep theirs. The kernel tells a sender when a packet does not fit the tunnel.
        let new = LinkVxlan::new(&name, vni(segment))
            .local(host)
            .port(DIRECT_PORT)
            .port_range(SOURCE_PORTS.0, SOURCE_PORTS.1)
            .learning(false)
            .proxy(true)
            .mtu(mtu(&bridge))
            .append_attribute(address)
            .controller(bridge.header.index)
            .down();
        links.add(new.build()).execute().await.map_err(to_io)?;
        // With an address of IPv6 the device would solicit routers for ever.
        let _no_ipv6 = std::fs::write(format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), "1");
        let link = tap::find(&self.handle, &name).await?;
        // Probes leave by the port on which they have arrived.
        let port = LinkBridgePort::new(link.header.index);
        let port = links.set_port(port.learning(false).hairpin(true).build());
        port.execute().await.map_err(to_io)?;
        interlock(&name).await?;
        let up = links.set(LinkUnspec::new_with_ifindex(link.header.index).up().build());
        up.execute().await.map_err(to_io)?;
        self.receive_answers(&link, host).await.map(Some)
    }

    /// Makes the proxy's address local. A route, unlike an address, is never chosen as a source or advertised.
    async fn receive_answers(&self, link: &LinkMessage, host: Ipv4Addr) -> io::Result<Device> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new_static()
            .destination_prefix(proxy_address(host), 32)
            .output_interface(link.header.index)
            .priority(link.header.index)
            .table_id(LOCAL_TABLE)
            .scope(RouteScope::Host)
            .kind(RouteType::Local);
        match self
            .handle
            .route()
            .add(route.build())
            .execute()
            .await
            .map_err(to_io)
        {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(Device {
                index: link.header.index,
                mtu: mtu(link),
            }),
        }
    }

    /// Gives the devices exactly these entries.
    pub(super) async fn steer(
        &self,
        devices: impl Iterator<Item = &Device>,
        wanted: Vec<(u32, Entry)>,
    ) -> io::Result<()> {
        let devices: BTreeSet<u32> = devices.map(|device| device.index).collect();
        if devices.is_empty() {
            return Ok(());
        }
        let (present, wanted) = (self.entries(&devices).await?, BTreeSet::from_iter(wanted));
        let (neighbours, mut outcome) = (self.handle.neighbour(), Ok(()));
        for (index, entry) in present.iter().rev().filter(|one| !wanted.contains(one)) {
            outcome = outcome.and(neighbours.del(entry.message(*index)).execute().await);
        }
        for (index, entry) in wanted.difference(&present) {
            let request = neighbours.replace(entry.message(*index));
            outcome = outcome.and(request.execute().await);
        }
        outcome.map_err(to_io)
    }
}

/// Lets the device take only packets that the filter has passed.
async fn interlock(device: &str) -> io::Result<()> {
    let lines = Interlock::OF_TUNNEL.add(device, "ingress");
    tools::batch("tc", &lines).await.map_err(io::Error::other)
}

fn mtu(link: &LinkMessage) -> u32 {
    let found = link
        .attributes
        .iter()
        .find_map(|attribute| match attribute {
            LinkAttribute::Mtu(mtu) => Some(*mtu),
            _ => None,
        });
    found.unwrap_or(1_500)
}

fn is_hashed(device: &str, prefix: &str, digits: usize) -> bool {
    let hash = device.strip_prefix(prefix);
    hash.is_some_and(|hash| hash.len() == digits && hash.bytes().all(|b| b.is_ascii_hexdigit()))
}

/// A private network such as 172.16.0.0/12 contains the gateways of containers too.
fn holds_containers(device: &str) -> bool {
    device.starts_with("docker")
        || device.contains("podman")
        || is_hashed(device, "br-", 12)
        || is_hashed(device, "dl", 12)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_read_as_they_are_written() {
        let (index, mtu) = (7, 1_500);
        let entries =
            Device { index, mtu }.to_container([172, 26, 0, 20].into(), [10, 0, 0, 2].into());
        for (index, entry) in entries {
            assert_eq!(Entry::read(&entry.message(index)), Some(entry));
        }
    }

    #[test]
    fn a_bridge_of_the_host_may_lead_to_a_private_network() {
        for device in ["eth0", "wg0", "br-lan", "br0", "bond0.40"] {
            assert!(!holds_containers(device), "{device}");
        }
        for device in ["docker0", "podman1", "br-0123456789ab", "dl0123456789ab"] {
            assert!(holds_containers(device), "{device}");
        }
    }
}
