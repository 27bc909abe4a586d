//! Which node has which own address. Claims are the only source: nothing is learned from packets of peers.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::{Presence, RouteTable};
use crate::{NodeId, Segment};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Addresses {
    /// With the container that runs there, if any.
    pub local: BTreeMap<Ipv4Addr, Option<String>>,
    pub remote: BTreeMap<Ipv4Addr, NodeId>,
}

impl Addresses {
    /// The node to which a packet of this host goes.
    pub fn route(&self, source: Ipv4Addr, destination: Ipv4Addr) -> Option<NodeId> {
        self.remote
            .get(&destination)
            .copied()
            .filter(|_| self.local.contains_key(&source))
    }

    pub fn admits(&self, from: NodeId, source: Ipv4Addr, destination: Ipv4Addr) -> bool {
        self.route(destination, source) == Some(from)
    }
}

/// The segments that have replicas both here and elsewhere.
pub fn segments(table: &RouteTable) -> BTreeMap<&Segment, Addresses> {
    let replicas = table.replicas.values().flat_map(|service| &service.all);
    let all = replicas.flat_map(|replica| {
        replica
            .addresses
            .iter()
            .map(move |address| (replica, address))
    });
    let mut segments: BTreeMap<&Segment, Addresses> = BTreeMap::new();
    for (replica, address) in all.clone().filter(|(replica, _)| replica.is_local) {
        segments
            .entry(&address.segment)
            .or_default()
            .local
            .insert(address.ip, replica.container.clone());
    }
    let mut remote: Vec<_> = all
        .filter(|(replica, address)| !replica.is_local && segments.contains_key(&address.segment))
        .collect();
    // During a conflict, packets go to the replica that will keep the address.
    remote.sort_by_key(|(replica, address)| {
        (
            replica.presence.max(Presence::Stopping),
            address.since,
            replica.node,
        )
    });
    for (replica, address) in remote {
        if let Some(known) = segments.get_mut(&address.segment)
            && !known.local.contains_key(&address.ip)
        {
            known.remote.entry(address.ip).or_insert(replica.node);
        }
    }
    segments.retain(|_, known| !known.remote.is_empty());
    segments
}
