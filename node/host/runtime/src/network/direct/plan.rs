//! Decides which packets take the direct path: VXLAN in the kernel, between hosts of one private network.

mod probing;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use dunlin_state::model::route::{RouteTable, segments::segments};
use dunlin_state::model::{NodeId, Segment};

pub(crate) use self::probing::Probing;

/// A restarted daemon reports its address a moment after its claims, and its packets must flow meanwhile.
const REMEMBERED_MS: u64 = 10_000;

/// The segments that this host shares with others of its private network.
pub(crate) type Plan = BTreeMap<Segment, SharedSegment>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SharedSegment {
    /// With the container that runs there, if any.
    pub(crate) local: BTreeMap<Ipv4Addr, Option<String>>,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    /// Its address in the private network.
    pub(crate) host: Ipv4Addr,
    pub(crate) containers: BTreeMap<Ipv4Addr, Reach>,
}

/// What may go directly to a container of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// It has a hardware address that this node does not know.
    Nothing,
    /// It has several networks, and may answer a proxy through another one.
    Packets,
    PacketsAndProxy,
}

/// The address from which a host's proxy connects to containers of other hosts. The range 240.0.0.0/8 is reserved, so
/// no container has it. A private network is at most a /8, so no other host of it does.
pub(crate) fn proxy_address(host: Ipv4Addr) -> Ipv4Addr {
    let [_, b, c, d] = host.octets();
    Ipv4Addr::new(240, b, c, d)
}

#[derive(Debug, Default)]
pub(crate) struct Planner {
    /// The private address of each node, and since when its report has lacked it.
    hosts: BTreeMap<NodeId, (Ipv4Addr, Option<u64>)>,
}

impl Planner {
    /// `own` is the address of the node `me` in a private network, and `now` is in milliseconds.
    pub(crate) fn plan(
        &mut self,
        table: &RouteTable,
        (me, own): (NodeId, Ipv4Addr),
        now: u64,
    ) -> Plan {
        let private = &table.private;
        self.hosts
            .retain(|_, (_, missing)| now < *missing.get_or_insert(now) + REMEMBERED_MS);
        let reported = private.addresses.iter();
        self.hosts
            .extend(reported.map(|(node, host)| (*node, (*host, None))));
        let Some(network) = private.network_of(own) else {
            return Plan::new();
        };
        // Two sites may use one subnet. An address that two nodes report does not tell who has sent a packet.
        let mut owners = BTreeMap::from([(own, 1)]);
        for (_, (host, _)) in self.hosts.iter().filter(|(node, _)| **node != me) {
            *owners.entry(*host).or_default() += 1;
        }
        let host_of = |node: NodeId| {
            let (host, _) = self.hosts.get(&node)?;
            (private.network_of(*host) == Some(network) && owners.get(host) == Some(&1))
                .then_some(*host)
        };
        let in_one_network: BTreeSet<(NodeId, Ipv4Addr)> = (table.replicas.iter())
            .filter(|(key, service)| service.spec.attachments(key).len() <= 1)
            .flat_map(|(_, service)| &service.all)
            .filter_map(|replica| match &replica.addresses[..] {
                [only] => Some((replica.node, only.ip)),
                _ => None,
            })
            .collect();
        let mut plan = Plan::new();
        for (segment, addresses) in segments(table) {
            let mut peers = BTreeMap::<NodeId, Peer>::new();
            for (ip, node) in addresses.remote {
                let Some(host) = host_of(node) else { continue };
                let reach = if private.other_macs.contains(&(node, ip)) {
                    Reach::Nothing
                } else if in_one_network.contains(&(node, ip)) {
                    Reach::PacketsAndProxy
                } else {
                    Reach::Packets
                };
                let containers = BTreeMap::new();
                let peer = peers.entry(node).or_insert(Peer { host, containers });
                peer.containers.insert(ip, reach);
            }
            if !peers.is_empty() {
                let local = addresses.local;
                plan.insert(segment.clone(), SharedSegment { local, peers });
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests;
