//! The Ethernet and Wi-Fi networks of this host. Those of its containers and of VPNs are left out.

use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute};
use std::io;
use std::net::IpAddr;
use std::net::Ipv6Addr;

use dunlin_runtime::netlink::dump;
use dunlin_state::model::Cidr;
use futures::TryStreamExt;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags};

use super::addresses::{is_inner, lasting, link, outer_devices};

/// This host's attachment to a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subnet {
    /// This host's address in it.
    pub own: IpAddr,
    pub network: Cidr,
    pub interface: u32,
    pub hardware: [u8; 6],
}

impl Subnet {
    /// Whether a host of the subnet can have the address. The first and the last one are reserved.
    pub fn has_host(&self, address: IpAddr) -> bool {
        address.is_ipv4() == self.own.is_ipv4()
            && self.network.contains(address)
            && ![self.network.address(), self.network.last()].contains(&address)
    }
}

/// The subnets of the interfaces that have a carrier.
pub async fn list() -> io::Result<Vec<Subnet>> {
    with_netlink(async |handle| {
        let addresses = dump(|| handle.address().dump().execute()).await?;
        let (outer, mut subnets) = (outer_devices(), Vec::new());
        for message in &addresses {
            let Some(own) = lasting(message) else {
                continue;
            };
            let mut asked = handle
                .link()
                .dump()
                .match_ifindex(message.header.index)
                .execute();
            if let Ok(Some(device)) = asked.try_next().await
                && let Some((interface, (name, true))) = link(&device)
                && (outer.contains(&name) || !is_inner(&name))
                && !device.header.flags.contains(LinkFlags::NoArp)
            {
                let mut prefix = message.header.prefix_len;
                if let (IpAddr::V6(own), 128) = (own, prefix) {
                    prefix = on_link(&handle, interface, own).await.unwrap_or(prefix);
                }
                subnets.extend(
                    device
                        .attributes
                        .iter()
                        .find_map(|attribute| match attribute {
                            LinkAttribute::Address(bytes) => Some(Subnet {
                                own,
                                network: Cidr::new(own, prefix)?,
                                interface,
                                hardware: bytes[..].try_into().ok()?,
                            }),
                            _ => None,
                        }),
                );
            }
        }
        Ok(subnets)
    })
    .await
}

/// DHCPv6 gives single addresses, and a route without a gateway says which others are neighbours (RFC 5942).
async fn on_link(handle: &rtnetlink::Handle, interface: u32, own: Ipv6Addr) -> Option<u8> {
    let request = || handle.route().dump().match_family(AddressFamily::Inet6);
    let routes = dump(|| request().execute()).await.ok()?;
    let direct = routes.iter().filter(|route| {
        let (length, all) = (route.header.destination_prefix_length, &route.attributes);
        let destination = match Cidr::new(own.into(), length).map(|network| network.address()) {
            Some(IpAddr::V6(first)) => RouteAttribute::Destination(RouteAddress::Inet6(first)),
            _ => return false,
        };
        (1..128).contains(&length)
            && all.contains(&RouteAttribute::Oif(interface))
            && all.contains(&destination)
            && !all
                .iter()
                .any(|attribute| matches!(attribute, RouteAttribute::Gateway(_)))
    });
    direct
        .map(|route| route.header.destination_prefix_length)
        .max()
}

pub async fn with_netlink<T>(
    work: impl AsyncFnOnce(rtnetlink::Handle) -> Result<T, rtnetlink::Error>,
) -> io::Result<T> {
    let (connection, handle, _messages) = rtnetlink::new_connection()?;
    let _connection = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    work(handle).await.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_of_a_subnet() {
        for (own, prefix, other, expected) in [
            ("192.0.2.7", 24, "192.0.2.50", true),
            ("192.0.2.7", 24, "192.0.3.50", false),
            ("192.0.2.7", 24, "192.0.2.255", false),
            ("192.0.2.7", 24, "192.0.2.0", false),
            ("192.0.2.7", 23, "192.0.2.255", true),
            ("192.0.2.7", 32, "192.0.2.8", false),
            ("2001:db8::1", 64, "2001:db8::50", true),
            ("2001:db8::1", 64, "192.0.2.50", false),
        ] {
            let subnet = Subnet {
                own: own.parse().unwrap(),
                network: format!("{own}/{prefix}").parse().unwrap(),
                interface: 2,
                hardware: [0; 6],
            };
            assert_eq!(
                subnet.has_host(other.parse().unwrap()),
                expected,
                "{other} in {own}/{prefix}"
            );
        }
    }
}
