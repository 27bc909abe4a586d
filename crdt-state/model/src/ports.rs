//! Services with many ports, such as TURN and FTP servers: consecutive ports are stored and reported as one entry.
//!
//! A list has at most 128 entries. Ports are folded into ranges only when there are more, since the stored form is part
//! of a revision's hash.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{Endpoint, PortSpec, Protocol, Publication, RuntimeKind, ServiceSpec};

/// Maximum number of ports of one service: each takes about 30 KB and three sockets on every node.
pub const MAX_PORTS: usize = 1_000;

/// Maximum number of port entries of one service or replica.
pub const MAX_PORT_ENTRIES: usize = 128;

/// A range of ports that is consecutive both in the replica and on the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRange {
    #[serde(flatten)]
    pub first: PortSpec,
    /// Number of ports after the first.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub more: u16,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes a reference.
pub(super) fn is_zero(number: &u16) -> bool {
    *number == 0
}

impl PortRange {
    pub fn fold(ports: &[PortSpec]) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for port in ports {
            match ranges.last_mut() {
                Some(range) if range.port(range.more.saturating_add(1)).as_ref() == Some(port) => {
                    range.more += 1;
                }
                Some(_) | None => ranges.push(Self {
                    first: port.clone(),
                    more: 0,
                }),
            }
        }
        ranges
    }

    /// Expands ranges into single ports; `None` if there are more than a service may have.
    pub fn unfold(ranges: &[Self]) -> Option<Vec<PortSpec>> {
        let number: usize = ranges.iter().map(|range| usize::from(range.more) + 1).sum();
        if number > MAX_PORTS {
            return None;
        }
        let each = |range: &'_ Self| (0..=range.more).map(|n| range.port(n)).collect::<Vec<_>>();
        ranges.iter().flat_map(each).collect()
    }

    fn port(&self, number: u16) -> Option<PortSpec> {
        let PortSpec {
            target,
            published,
            host_ip,
            protocol,
            publish_mode,
            also,
        } = &self.first;
        let also = also.iter().map(|place| {
            Some(Publication {
                port: place.port.checked_add(number)?,
                host_ip: place.host_ip.clone(),
            })
        });
        Some(PortSpec {
            target: target.checked_add(number)?,
            published: match published {
                Some(port) => Some(port.checked_add(number)?),
                None => None,
            },
            host_ip: host_ip.clone(),
            protocol: *protocol,
            publish_mode: *publish_mode,
            also: also.collect::<Option<_>>()?,
        })
    }
}

impl Endpoint {
    /// The address of port `target`, if this endpoint covers it.
    pub fn at(&self, protocol: Protocol, target: u16) -> Option<SocketAddr> {
        let number = target.checked_sub(self.target)?;
        if protocol != self.protocol || number > self.more {
            return None;
        }
        let mut address = self.address;
        address.set_port(address.port().checked_add(number)?);
        Some(address)
    }

    /// Expands the range into one endpoint per port.
    pub fn each(&self) -> impl Iterator<Item = Self> + use<> {
        let range = *self;
        (0..=range.more).filter_map(move |number| {
            let target = range.target.checked_add(number)?;
            Some(Self {
                target,
                address: range.at(range.protocol, target)?,
                more: 0,
                ..range
            })
        })
    }

    /// Folds endpoints into ranges if there are too many for a node's report. Entries that still do not fit are
    /// dropped.
    pub fn folded(all: Vec<Self>) -> Vec<Self> {
        if all.len() <= MAX_PORT_ENTRIES {
            return all;
        }
        let mut joined = Self::joined(&all);
        joined.truncate(MAX_PORT_ENTRIES);
        joined
    }

    /// Merges consecutive endpoints into ranges.
    pub fn joined(all: &[Self]) -> Vec<Self> {
        let mut joined: Vec<Self> = Vec::new();
        for end in all {
            match joined.last_mut() {
                Some(last) if last.is_followed_by(end) => last.more += 1,
                Some(_) | None => joined.push(*end),
            }
        }
        joined
    }

    fn is_followed_by(&self, next: &Self) -> bool {
        let longer = self.more.checked_add(1).map(|more| Self { more, ..*self });
        longer.is_some_and(|longer| {
            let last = longer.target.checked_add(longer.more);
            last == Some(next.target) && longer.at(next.protocol, next.target) == Some(next.address)
        })
    }
}

impl ServiceSpec {
    /// Whether the ports must be folded into ranges, which only containers support.
    pub fn has_many_ports(&self) -> bool {
        self.ports.len() > MAX_PORT_ENTRIES
    }

    /// Restricts a service with many ports to nodes and runtimes that support all of them.
    pub fn place_many_ports(&mut self) {
        self.placement.constraints.extend(self.lacks_for_ports());
        if self.has_many_ports() && self.runtime == RuntimeKind::Auto {
            self.runtime = RuntimeKind::Docker;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(target: u16, published: u16) -> PortSpec {
        PortSpec {
            target,
            published: Some(published),
            protocol: Protocol::Udp,
            also: vec![Publication {
                port: published + 100,
                host_ip: Some("127.0.0.1".to_owned()),
            }],
            ..PortSpec::default()
        }
    }

    #[test]
    fn ports_that_follow_each_other_are_one_entry() {
        let mut ports: Vec<PortSpec> = (0..200).map(|n| port(10_000 + n, 20_000 + n)).collect();
        ports.push(port(10_200, 20_201));
        ports.push(port(80, 80));
        let folded = PortRange::fold(&ports);
        let more: Vec<u16> = folded.iter().map(|range| range.more).collect();
        assert_eq!(more, [199, 0, 0]);
        let text = serde_json::to_value(&folded).unwrap();
        assert_eq!(text[0]["target"], 10_000);
        assert_eq!(text[2].get("more"), None);
        let read: Vec<PortRange> = serde_json::from_value(text).unwrap();
        assert_eq!(PortRange::unfold(&read), Some(ports));
        // A member could write these ranges into the document. They must neither exhaust memory nor go past port
        // 65,535.
        for (target, more) in [(1, 65_535), (65_500, 100)] {
            let first = port(target, 1);
            assert_eq!(PortRange::unfold(&[PortRange { first, more }]), None);
        }
    }

    #[test]
    fn one_entry_says_where_many_ports_answer() {
        let end = |target: u16, port: u16| Endpoint {
            target,
            protocol: Protocol::Udp,
            address: ([172, 18, 0, 2], port).into(),
            more: 0,
        };
        let few: Vec<Endpoint> = (1..=128).map(|n| end(n, n)).collect();
        assert_eq!(Endpoint::folded(few.clone()), few);
        let mut many: Vec<Endpoint> = (1..=200).map(|n| end(n, 1_000 + n)).collect();
        many.push(end(201, 7));
        let folded = Endpoint::folded(many.clone());
        assert_eq!(folded.len(), 2);
        assert_eq!(folded[0].at(Protocol::Udp, 200), Some(many[199].address));
        for (protocol, target) in [(Protocol::Udp, 201), (Protocol::Tcp, 5), (Protocol::Udp, 0)] {
            assert_eq!(folded[0].at(protocol, target), None);
        }
        let each: Vec<Endpoint> = folded.iter().flat_map(Endpoint::each).collect();
        assert_eq!(each, many);
        let scattered = (1..=300).map(|n| end(n, 2 * n)).collect();
        assert_eq!(Endpoint::folded(scattered).len(), MAX_PORT_ENTRIES);
    }
}
