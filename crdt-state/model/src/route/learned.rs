//! Learned ports: ports that are not in the specification, but that a node reports a replica to listen on.

use super::ServiceRoute;
use crate::{Endpoint, PortSpec, Protocol};

/// Maximum number of learned ports per service. The smallest port numbers are kept, so that all nodes choose the same.
pub const MAX_LEARNED_PORTS: usize = 128;

impl ServiceRoute {
    /// The ports of the specification.
    pub fn declared(&self) -> &[PortSpec] {
        self.split().0
    }

    /// The learned ports, ordered by protocol and number.
    pub fn learned(&self) -> &[PortSpec] {
        self.split().1
    }

    fn split(&self) -> (&[PortSpec], &[PortSpec]) {
        let declared = self.ports.len().saturating_sub(self.learned);
        self.ports.split_at(declared)
    }

    /// Adds ports that a ready replica reports and the specification does not name.
    pub fn learn(&mut self, endpoints: &[Endpoint]) {
        for end in endpoints {
            let is_it = |port: &PortSpec| key(port) == (end.protocol, end.target);
            // Port 0 is never a listening port: it asks the system to pick one.
            if end.target == 0 || self.declared().iter().any(is_it) {
                continue;
            }
            let wanted = (end.protocol, end.target);
            let Err(place) = self.learned().binary_search_by_key(&wanted, key) else {
                continue;
            };
            let port = PortSpec {
                target: end.target,
                protocol: end.protocol,
                ..PortSpec::default()
            };
            self.ports.insert(self.declared().len() + place, port);
            self.learned += 1;
            if self.learned > MAX_LEARNED_PORTS {
                self.ports.pop();
                self.learned = MAX_LEARNED_PORTS;
            }
        }
    }
}

fn key(port: &PortSpec) -> (Protocol, u16) {
    (port.protocol, port.target)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(protocol: Protocol, target: u16) -> Endpoint {
        Endpoint {
            target,
            protocol,
            address: ([172, 17, 0, 2], target).into(),
            more: 0,
        }
    }

    fn numbers(ports: &[PortSpec]) -> Vec<u16> {
        ports.iter().map(|port| port.target).collect()
    }

    #[test]
    fn what_replicas_listen_on_besides_comes_after_what_is_declared() {
        let declared = |target| PortSpec {
            target,
            published: Some(80),
            ..PortSpec::default()
        };
        let mut route = ServiceRoute {
            ports: vec![declared(9000), declared(8000)],
            ..ServiceRoute::default()
        };
        let tcp = |target| end(Protocol::Tcp, target);
        route.learn(&[tcp(9000), tcp(5432), end(Protocol::Udp, 8000)]);
        route.learn(&[tcp(22), tcp(0), tcp(5432), tcp(8000)]);
        assert_eq!(numbers(route.declared()), [9000, 8000]);
        assert_eq!(numbers(route.learned()), [22, 5432, 8000]);
        assert_eq!(route.learned()[2].protocol, Protocol::Udp);
        assert!(route.learned().iter().all(|port| port.published.is_none()));
    }

    #[test]
    fn no_peer_makes_the_list_long_and_all_nodes_cut_it_alike() {
        let all: Vec<Endpoint> = (1..=300).map(|n| end(Protocol::Tcp, n)).collect();
        let mut orders = [all.clone(), all];
        orders[1].reverse();
        let cut = orders.map(|ends| {
            let mut route = ServiceRoute::default();
            ends.chunks(40).for_each(|chunk| route.learn(chunk));
            route
        });
        assert_eq!(cut[0], cut[1]);
        assert_eq!(cut[0].learned().len(), MAX_LEARNED_PORTS);
        assert_eq!(cut[0].learned().last().map(|port| port.target), Some(128));
    }
}
