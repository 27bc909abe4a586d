//! Computes the listeners that a node should have. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use dunlin_model::route::{RouteTable, ServiceRoute};
use dunlin_model::{PortSpec, Protocol, Publication, PublishMode, ServiceKey, Slot};
use thiserror::Error;

use crate::proxy::PortKey;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub protocol: Protocol,
    pub address: SocketAddr,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.protocol {
            Protocol::Tcp => write!(f, "{}", self.address),
            Protocol::Udp => write!(f, "{}/udp", self.address),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WantedPort {
    pub port: PortKey,
    /// Whether an IPv6 listener must not accept IPv4. An explicit `::` means IPv6 only.
    pub only_v6: bool,
    /// Whether it is a virtual address. Those get no individual events.
    pub virtual_address: bool,
    /// Whether it is a floating address, which another node may hold now.
    pub floats: bool,
    /// Restricts connections to the replica in this slot. `None` allows any replica.
    pub only: Option<Slot>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Error)]
pub enum Unpublishable {
    #[error("'{0}' is not an IP address; write one, or leave it out to publish on all addresses")]
    BadAddress(String),
    /// Its host address is of the other family than the one this node publishes on.
    #[error(
        "{host_ip} is not among what this node publishes on ({bind_ip}); start it with another address"
    )]
    OtherFamily { host_ip: IpAddr, bind_ip: IpAddr },
    /// Another service publishes the port. A deployment with this conflict is refused, so it takes two concurrent
    /// deployments on two sides of a partition.
    #[error(
        "{holder} already publishes it, and comes first in the order of names; publish one of them on another port"
    )]
    Taken { holder: ServiceKey },
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Refusal {
    pub service: ServiceKey,
    pub published: u16,
    pub reason: Unpublishable,
}

/// The node's own settings that affect its listeners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Site {
    /// The addresses to publish on if a port names none. `0.0.0.0` and `::` each mean all addresses of their family,
    /// and `::` alone means all of both.
    pub publish_on: Vec<IpAddr>,
    /// Limit of listeners for ports that no specification names.
    pub max_learned: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    pub wanted_ports: BTreeMap<Place, WantedPort>,
    pub refusals: Vec<Refusal>,
    /// Number of listeners omitted because there are too many undeclared ports.
    pub left_out: usize,
}

/// The listeners that a table requires: every port on the virtual addresses of its service and its replicas, and
/// published ports. The plan also lists refused publications. Services without ready replicas get listeners for their
/// declared ports too, so that clients can wait there.
pub fn plan(table: &RouteTable, site: &Site) -> Plan {
    let mut plan = Plan::default();
    for (service, route) in &table.services {
        for port in route.declared() {
            let key = key(service, port);
            for (place, only) in virtual_places(route, port) {
                plan.wanted_ports.insert(place, at_virtual(&key, only));
            }
            for published in ingress(port) {
                if let Err(reason) = publish(&published, &key, table, site, &mut plan.wanted_ports)
                {
                    plan.refusals.push(Refusal {
                        service: service.clone(),
                        published: published.port,
                        reason,
                    });
                }
            }
        }
    }
    // Undeclared ports come last, so that no program can displace the other listeners.
    let mut left = site.max_learned;
    for (service, route) in &table.services {
        for port in route.learned() {
            let key = key(service, port);
            for (place, only) in virtual_places(route, port) {
                // A replica's own address gets a listener only if that replica listens on the port.
                if only.is_some_and(|slot| !listens(route, slot, port)) {
                    continue;
                }
                if left == 0 {
                    plan.left_out += 1;
                    continue;
                }
                left -= 1;
                plan.wanted_ports.insert(place, at_virtual(&key, only));
            }
        }
    }
    plan
}

fn key(service: &ServiceKey, port: &PortSpec) -> PortKey {
    PortKey {
        service: service.clone(),
        target: port.target,
        protocol: port.protocol,
    }
}

/// A port's virtual addresses, each with its slot if it belongs to a single replica.
fn virtual_places<'a>(
    route: &'a ServiceRoute,
    port: &'a PortSpec,
) -> impl Iterator<Item = (Place, Option<Slot>)> + 'a {
    let service = route.vip.addresses().map(|ip| (ip, None));
    let replicas = route.replicas.iter();
    let replicas = replicas.flat_map(|(slot, vip)| vip.addresses().map(|ip| (ip, Some(*slot))));
    service
        .chain(replicas)
        .map(|(ip, only)| (place(port, ip, port.target), only))
}

/// Whether a replica of this slot reports that it listens there.
fn listens(route: &ServiceRoute, slot: Slot, port: &PortSpec) -> bool {
    let mut backends = route.backends.iter().filter(|b| b.slot == slot);
    backends.any(|backend| {
        let mut ends = backend.endpoints.iter();
        ends.any(|end| end.at(port.protocol, port.target).is_some())
    })
}

fn at_virtual(key: &PortKey, only: Option<Slot>) -> WantedPort {
    WantedPort {
        port: key.clone(),
        only_v6: true,
        virtual_address: true,
        floats: false,
        only,
    }
}

fn publish(
    published: &Publication,
    key: &PortKey,
    table: &RouteTable,
    site: &Site,
    wanted_ports: &mut BTreeMap<Place, WantedPort>,
) -> Result<(), Unpublishable> {
    let both = site.publish_on.iter().any(IpAddr::is_ipv4);
    for ip in addresses(published, &site.publish_on)? {
        let place = Place {
            protocol: key.protocol,
            address: SocketAddr::new(ip, published.port),
        };
        if let Some(other) = wanted_ports.get(&place) {
            let holder = other.port.service.clone();
            return Err(Unpublishable::Taken { holder });
        }
        let wanted_port = WantedPort {
            port: key.clone(),
            only_v6: ip.is_ipv6() && (both || published.host_ip.is_some()),
            virtual_address: false,
            floats: table.floating.contains(&ip),
            only: None,
        };
        wanted_ports.insert(place, wanted_port);
    }
    Ok(())
}

fn place(port: &PortSpec, ip: IpAddr, number: u16) -> Place {
    Place {
        protocol: port.protocol,
        address: SocketAddr::new(ip, number),
    }
}

/// Returns the publications that this node opens itself: those in ingress mode.
fn ingress(port: &PortSpec) -> impl Iterator<Item = Publication> + '_ {
    let here = port.publish_mode == PublishMode::Ingress;
    port.publications().filter(move |_| here)
}

/// The addresses to listen on, never wider than specified. A specific address is used as it is, and a wildcard means
/// the addresses of that family that this node publishes on.
fn addresses(published: &Publication, publish_on: &[IpAddr]) -> Result<Vec<IpAddr>, Unpublishable> {
    let Some(text) = &published.host_ip else {
        return Ok(publish_on.to_vec());
    };
    let Ok(host_ip) = text.parse::<IpAddr>() else {
        return Err(Unpublishable::BadAddress(text.chars().take(80).collect()));
    };
    if !host_ip.is_unspecified() {
        return Ok(vec![host_ip]);
    }
    let mut same = publish_on.iter();
    if let Some(ip) = same.find(|ip| ip.is_ipv4() == host_ip.is_ipv4()) {
        return Ok(vec![*ip]);
    }
    // A node that publishes on `::` publishes on all of IPv4 too, but not the other way round.
    let bind_ip = publish_on.first().copied().unwrap_or(host_ip);
    if host_ip.is_ipv4() && bind_ip.is_unspecified() {
        return Ok(vec![host_ip]);
    }
    Err(Unpublishable::OtherFamily { host_ip, bind_ip })
}

#[cfg(test)]
mod tests {
    use dunlin_model::route::Backend;
    use dunlin_model::{Endpoint, NodeId, Vip};

    use super::*;

    fn port(published: u16, host_ip: Option<&str>) -> PortSpec {
        PortSpec {
            target: 80,
            published: Some(published),
            host_ip: host_ip.map(str::to_owned),
            ..PortSpec::default()
        }
    }

    fn table(services: &[(&str, Vec<PortSpec>)]) -> RouteTable {
        let services = services.iter().map(|(name, ports)| {
            let route = ServiceRoute {
                ports: ports.clone(),
                ..ServiceRoute::default()
            };
            (name.parse().unwrap(), route)
        });
        RouteTable {
            services: services.collect(),
            ..RouteTable::default()
        }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn on(addresses: &[&str]) -> Site {
        Site {
            publish_on: addresses.iter().map(|text| ip(text)).collect(),
            max_learned: 100,
        }
    }

    fn served(plan: &Plan) -> Vec<String> {
        let wanted_ports = plan.wanted_ports.iter();
        wanted_ports
            .map(|(place, wanted_port)| format!("{place} {}", wanted_port.port))
            .collect()
    }

    #[test]
    fn never_listens_wider_than_written() {
        let cases = [
            ("0.0.0.0", None, Some("0.0.0.0")),
            ("127.0.0.2", None, Some("127.0.0.2")),
            ("0.0.0.0", Some("127.0.0.1"), Some("127.0.0.1")),
            ("10.0.0.1", Some("127.0.0.1"), Some("127.0.0.1")),
            ("10.0.0.1", Some("0.0.0.0"), Some("10.0.0.1")),
            ("0.0.0.0", Some("::"), None),
            ("10.0.0.1", Some("::"), None),
            ("::1", Some("0.0.0.0"), None),
            ("::", Some("0.0.0.0"), Some("0.0.0.0")),
            ("::", Some("::1"), Some("::1")),
            ("0.0.0.0", Some("everywhere"), None),
        ];
        for (bind, host, expected) in cases {
            let published = port(80, host).publications().next().unwrap();
            let found = addresses(&published, &[ip(bind)]);
            let expected = expected.map(|text| vec![ip(text)]);
            assert_eq!(found.ok(), expected, "{bind} {host:?}");
        }
    }

    #[test]
    fn a_node_with_both_families_publishes_on_both_unless_one_is_written() {
        let cases = [
            (None, vec!["0.0.0.0:80", "[::]:80"]),
            (Some("0.0.0.0"), vec!["0.0.0.0:80"]),
            (Some("::"), vec!["[::]:80"]),
            (Some("127.0.0.1"), vec!["127.0.0.1:80"]),
        ];
        for (host, expected) in cases {
            let table = table(&[("web", vec![port(80, host)])]);
            let plan = plan(&table, &on(&["0.0.0.0", "::"]));
            let places: Vec<String> = plan.wanted_ports.keys().map(Place::to_string).collect();
            assert_eq!(places, expected, "{host:?}");
            let apart = |(place, wanted_port): (&Place, &WantedPort)| {
                place.address.is_ipv6() == wanted_port.only_v6
            };
            assert!(plan.wanted_ports.iter().all(apart));
        }
    }

    #[test]
    fn one_port_may_be_published_on_several_addresses() {
        let mut twice = port(8090, Some("127.0.0.1"));
        twice.also.push(Publication {
            port: 8090,
            host_ip: Some("127.0.0.2".to_owned()),
        });
        let plan = plan(&table(&[("web", vec![twice])]), &on(&["0.0.0.0"]));
        let expected = [
            "127.0.0.1:8090 default/web:80/tcp",
            "127.0.0.2:8090 default/web:80/tcp",
        ];
        assert_eq!(served(&plan), expected);
        assert_eq!(plan.refusals, []);
    }

    #[test]
    fn only_a_written_address_shuts_ipv4_out() {
        for (host, only_v6) in [(None, false), (Some("::"), true), (Some("::1"), true)] {
            let table = table(&[("web", vec![port(80, host)])]);
            let plan = plan(&table, &on(&["::"]));
            let wanted_port = plan.wanted_ports.values().next().unwrap();
            assert_eq!(wanted_port.only_v6, only_v6, "{host:?}");
        }
    }

    #[test]
    fn takes_ingress_ports_and_says_why_not_others() {
        let mut udp = port(80, None);
        udp.protocol = Protocol::Udp;
        let mut host = port(81, None);
        host.publish_mode = PublishMode::Host;
        let mut inner = port(82, None);
        inner.published = None;
        let table = table(&[
            ("a", vec![port(80, None), udp, host, inner]),
            ("b", vec![port(80, None), port(80, Some("127.0.0.1"))]),
        ]);
        let plan = plan(&table, &on(&["0.0.0.0"]));
        assert_eq!(
            served(&plan),
            [
                "0.0.0.0:80 default/a:80/tcp",
                "127.0.0.1:80 default/b:80/tcp",
                "0.0.0.0:80/udp default/a:80/udp"
            ]
        );
        let reasons: Vec<_> = plan.refusals.into_iter().map(|r| r.reason).collect();
        let holder = "a".parse().unwrap();
        assert_eq!(reasons, [Unpublishable::Taken { holder }]);
    }

    #[test]
    fn every_port_answers_on_the_virtual_addresses_also_unpublished_ones() {
        let mut inner = port(0, None);
        (inner.target, inner.published) = (5432, None);
        let mut table = table(&[("db", vec![inner, port(8080, None)])]);
        let route = table.services.values_mut().next().unwrap();
        route.vip.v4 = Some([10, 93, 0, 20].into());
        route.vip.v6 = Some("fd00::14".parse().unwrap());
        let plan = plan(&table, &on(&["0.0.0.0"]));
        let served: Vec<_> = plan
            .wanted_ports
            .iter()
            .map(|(place, wanted_port)| {
                format!("{} {}", place.address, wanted_port.virtual_address)
            })
            .collect();
        let expected = [
            "0.0.0.0:8080 false",
            "10.93.0.20:80 true",
            "10.93.0.20:5432 true",
            "[fd00::14]:80 true",
            "[fd00::14]:5432 true",
        ];
        assert_eq!(served, expected);
        assert_eq!(plan.refusals, []);
    }

    /// `db` with two replicas at their own addresses. Only the second listens on 5432.
    fn with_learned() -> RouteTable {
        let mut table = table(&[("db", vec![port(8080, None)])]);
        let route = table.services.values_mut().next().unwrap();
        route.vip.v4 = Some([10, 93, 0, 20].into());
        route.ports.push(PortSpec {
            target: 5432,
            ..PortSpec::default()
        });
        route.learned = 1;
        for slot in 0..2_u8 {
            let listens = |target| Endpoint {
                target,
                protocol: Protocol::Tcp,
                address: ([172, 17, 0, 2 + slot], target).into(),
                more: 0,
            };
            route.backends.push(Backend {
                slot: Slot::Replica(slot.into()),
                node: NodeId::from_bytes([1; 32]),
                epoch: 1,
                endpoints: if slot == 1 {
                    vec![listens(5432)]
                } else {
                    vec![]
                },
            });
            let v4 = Some([10, 93, 128, slot].into());
            let slot = Slot::Replica(slot.into());
            route.replicas.insert(slot, Vip { v4, v6: None });
        }
        table
    }

    #[test]
    fn a_learned_port_answers_for_the_service_and_for_those_that_listen() {
        let plan = plan(&with_learned(), &on(&["0.0.0.0"]));
        let learned = |wanted_port: &&WantedPort| wanted_port.port.target == 5432;
        assert_eq!(plan.wanted_ports.values().filter(learned).count(), 2);
        let expected = "10.93.128.1:5432 default/db:5432/tcp";
        assert!(served(&plan).iter().any(|place| place == expected));
        assert!(
            !served(&plan)
                .iter()
                .any(|p| p.starts_with("10.93.128.0:5432"))
        );
        assert_eq!(plan.left_out, 0);
    }

    #[test]
    fn learned_ports_take_no_place_of_declared_ones() {
        let mut site = on(&["0.0.0.0"]);
        let all = plan(&with_learned(), &site).wanted_ports.len();
        site.max_learned = 1;
        let fewer = plan(&with_learned(), &site);
        assert_eq!((fewer.wanted_ports.len(), fewer.left_out), (all - 1, 1));
        assert!(
            served(&fewer)
                .iter()
                .any(|p| p.starts_with("10.93.0.20:5432"))
        );
    }
}
