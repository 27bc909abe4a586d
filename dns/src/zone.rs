//! The name index built from one snapshot of the route table, and lookups in it.
//!
//! Records are encoded when a snapshot is taken, and only for services that changed since the last one. A query
//! therefore costs two searches and no allocation, and an update costs in proportion to the change. This module uses no
//! sockets or clocks.

mod callers;
mod endpoints;
mod further;
mod nodes;
mod records;
mod replicas;
pub(crate) mod reverse;
mod service;
mod shards;
mod soa;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use dunlin_model::route::{RouteTable, ServiceRoute};
use dunlin_model::{ServiceKey, VipRange};
use hickory_proto::rr::{Name, RecordType};

use self::replicas::ReplicaNames;
use crate::suffix::Suffix;
use crate::wire::WireName;

pub(crate) use callers::Caller;
use further::{FurtherNames, Owner};
use nodes::NodeNames;
pub use records::RecordSet;
use records::octets;
use service::{ServiceNames, pointer};
use shards::Shards;
pub(crate) use soa::Soa;

/// TTL of answers about replicas and of negative answers, in seconds.
///
/// It is short because a cached answer keeps sending traffic to a replica that is gone, and a cached negative answer
/// hides a new service. One second still shields the server from a program that resolves the name for each request.
pub const TTL: u32 = 1;

/// TTL of a service's virtual address, in seconds. The address is stable while the service exists, and clients need not
/// know when its backends change.
pub const VIP_TTL: u32 = 5;

/// TTL of a node's address, in seconds. The address changes when a host moves.
pub const NODE_TTL: u32 = 30;

/// Most addresses in one answer for a service's own name. A client needs one to connect to and a few fallbacks. Eight
/// fit into a 512-byte datagram with a name of 85 characters, so hardly any client must retry over TCP. `tasks.`
/// returns all.
pub const MAX_SERVICE_ADDRESSES: u16 = 8;

/// The parent label of node names. In a namespace of this name, a node shadows a service with the same name.
pub(crate) const NODE: &str = "node";

#[derive(Debug, Clone)]
pub struct Zone {
    suffix: Suffix,
    /// The suffix in wire form, without the root label.
    suffix_wire: Arc<[u8]>,
    soa: Soa,
    apex: Arc<RecordSet>,
    range: VipRange,
    /// By service and namespace, in wire form.
    services: Shards<Arc<ServiceNames>>,
    further: FurtherNames,
    /// The names of services in external networks, with the network in place of the namespace.
    shared: FurtherNames,
    /// How many services each namespace has, by its label in wire form.
    namespaces: Arc<BTreeMap<Box<[u8]>, usize>>,
    nodes: Arc<NodeNames>,
    /// Names that a reverse lookup returns, by replica address.
    holders: Shards<Vec<Name>>,
    pointers: Shards<Arc<RecordSet>>,
    replicas: Arc<ReplicaNames>,
    /// By the name of the endpoint and its namespace, in wire form.
    endpoints: Arc<BTreeMap<Vec<u8>, endpoints::Named>>,
    /// The host names that external names stand for, keyed like `endpoints`.
    aliases: Arc<BTreeMap<Vec<u8>, Vec<u8>>>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Found<'z> {
    /// The name is outside this zone.
    NotOurs,
    /// There is no such name, nor any below it (NXDOMAIN).
    NoSuchName,
    /// NXDOMAIN for the reverse name of an unassigned virtual address.
    NoSuchAddress,
    /// The name exists and has no record of this type now (NODATA).
    Empty,
    Records(&'z RecordSet),
    /// The requested records of a reverse name, which is outside the suffix.
    Reverse(&'z RecordSet),
}

impl Zone {
    pub fn empty(suffix: &Suffix) -> Self {
        let wire = suffix.wire();
        let soa = Soa::new(0);
        Self {
            suffix: suffix.clone(),
            apex: Arc::new(soa.apex(suffix.name())),
            soa,
            suffix_wire: wire.into(),
            range: VipRange::default(),
            services: Shards::new(),
            further: FurtherNames::new(),
            shared: FurtherNames::new(),
            namespaces: Arc::default(),
            nodes: Arc::default(),
            holders: Shards::new(),
            pointers: Shards::new(),
            replicas: Arc::default(),
            endpoints: Arc::default(),
            aliases: Arc::default(),
        }
    }

    pub fn new(suffix: &Suffix, routes: &RouteTable) -> Self {
        Self::empty(suffix).updated(&RouteTable::default(), routes)
    }

    /// Returns the index for `new`, given that `self` is the index for `old`. Increments the zone's serial number.
    #[must_use]
    pub fn updated(&self, old: &RouteTable, new: &RouteTable) -> Self {
        let mut zone = self.clone();
        zone.soa = Soa::new(self.soa.serial().wrapping_add(1));
        zone.apex = Arc::new(zone.soa.apex(zone.suffix.name()));
        for key in old.services.keys() {
            if !new.services.contains_key(key) {
                zone.change(key, None);
            }
        }
        for (key, route) in &new.services {
            if old.services.get(key) != Some(route) {
                zone.change(key, Some(route));
            }
        }
        zone.range = new.range;
        zone.aliases = Arc::new(endpoints::aliases(new));
        if old.replicas != new.replicas {
            zone.replicas = Arc::new(ReplicaNames::new(&new.replicas));
        }
        if old.endpoints != new.endpoints {
            zone.endpoints = Arc::new(endpoints::index(new));
        }
        if old.nodes != new.nodes {
            zone.nodes = Arc::new(NodeNames::new(zone.suffix.name(), &new.nodes));
        }
        zone
    }

    pub fn suffix(&self) -> &Suffix {
        &self.suffix
    }

    /// Sent with negative answers (RFC 2308).
    pub(crate) fn soa(&self) -> &Soa {
        &self.soa
    }

    /// The suffix in wire form, without the root label.
    pub(crate) fn suffix_wire(&self) -> &[u8] {
        &self.suffix_wire
    }

    pub fn find(&self, name: &WireName, kind: RecordType) -> Found<'_> {
        let own_labels = self.suffix.labels();
        let Some(before) = name.labels().checked_sub(own_labels) else {
            return self.find_reverse(name, kind);
        };
        if name.from_label(before) != &*self.suffix_wire {
            return self.find_reverse(name, kind);
        }
        match before {
            0 => match kind {
                RecordType::SOA | RecordType::ANY => Found::Records(&self.apex),
                _other => Found::Empty,
            },
            1 => {
                let namespace = self.strip(name.as_bytes());
                let there = namespace == b"\x04node" || self.namespaces.contains_key(namespace);
                if there {
                    Found::Empty
                } else {
                    Found::NoSuchName
                }
            }
            labels => self.find_below(name, labels, kind),
        }
    }

    /// Finds a name with at least two labels before the suffix.
    fn find_below(&self, name: &WireName, labels: usize, kind: RecordType) -> Found<'_> {
        let key = self.strip(name.from_label(labels - 2));
        if labels == 2
            && let Some(label) = key.strip_suffix(b"\x04node")
            && let Some(addresses) = self.nodes.get(label)
        {
            return addresses.get(kind).map_or(Found::Empty, Found::Records);
        }
        let relative = self.strip(name.as_bytes());
        let before = relative.strip_suffix(key).unwrap_or_default();
        let service = self.services.get(key);
        match service.and_then(|service| service.get(before)) {
            None => self.find_further(relative, kind),
            Some(entry) => entry.get(kind).map_or(Found::Empty, Found::Records),
        }
    }

    /// Finds an additional name of a service.
    fn find_further(&self, relative: &[u8], kind: RecordType) -> Found<'_> {
        let service = match self.further.find(relative) {
            Owner::Absent => return self.find_replica(relative, kind),
            Owner::Between => return Found::Empty,
            Owner::Of(service) => self.services.get(service),
        };
        let addresses = service.and_then(|service| service.own_addresses(kind));
        addresses.map_or(Found::Empty, Found::Records)
    }

    /// Finds the host name of a replica, for a client that cannot reach its own addresses.
    fn find_replica(&self, relative: &[u8], kind: RecordType) -> Found<'_> {
        let Some(replica) = self.replicas.named(relative).next() else {
            return Found::NoSuchName;
        };
        let service = self.services.get(replica.path);
        let found = service.and_then(|service| service.of_slot(replica.route.slot, kind));
        found.map_or(Found::Empty, Found::Records)
    }

    /// Reverse zones belong to the authority that assigned the addresses, so this answers only for known addresses and
    /// returns NXDOMAIN only in the virtual range.
    fn find_reverse(&self, name: &WireName, kind: RecordType) -> Found<'_> {
        if !matches!(kind, RecordType::PTR | RecordType::ANY) {
            return Found::NotOurs;
        }
        let Some(address) = reverse::address(name) else {
            return Found::NotOurs;
        };
        let key = octets(address);
        let of_service = || self.pointers.get(&key).map(Arc::as_ref);
        match self.nodes.name_of(&key).or_else(of_service) {
            Some(pointer) => Found::Reverse(pointer),
            None if self.range.contains(address) => Found::NoSuchAddress,
            None => Found::NotOurs,
        }
    }

    fn strip<'n>(&self, name: &'n [u8]) -> &'n [u8] {
        name.strip_suffix(&*self.suffix_wire).unwrap_or_default()
    }

    /// Replaces or removes the names of one service.
    fn change(&mut self, key: &ServiceKey, route: Option<&ServiceRoute>) {
        let (service, namespace) = (wire(key.name()), wire(key.namespace()));
        let names = route.and_then(|route| ServiceNames::new(self.suffix.name(), key, route));
        let names = names.map(Arc::new);
        let is_new = names.is_some();
        let new_held = names.clone();
        let mut was = None;
        let path = [&service[..], &namespace[..]].concat();
        self.services
            .change(&path, |slot| was = std::mem::replace(slot, names));
        match (was.is_some(), is_new) {
            (false, true) => {
                let namespaces = Arc::make_mut(&mut self.namespaces);
                *namespaces.entry(namespace).or_default() += 1;
            }
            (true, false) => {
                let namespaces = Arc::make_mut(&mut self.namespaces);
                if let Some(count) = namespaces.get_mut(&namespace) {
                    *count -= 1;
                    if *count == 0 {
                        namespaces.remove(&namespace);
                    }
                }
            }
            (true, true) | (false, false) => {}
        }
        let further = |names: Option<&Arc<ServiceNames>>| {
            names.map_or(&[][..], |names| &names.further).to_vec()
        };
        let (gone, come) = (further(was.as_ref()), further(new_held.as_ref()));
        self.further.change(&path, &path, &gone, &come);
        let shared = |names: Option<&Arc<ServiceNames>>| {
            names.map_or(&[][..], |names| &names.shared).to_vec()
        };
        self.shared.change(
            &path,
            &path,
            &shared(was.as_ref()),
            &shared(new_held.as_ref()),
        );
        let links = |names: Option<&Arc<ServiceNames>>| {
            names.map_or(&[][..], |names| &names.links).to_vec()
        };
        for (target, names) in links(was.as_ref()) {
            self.further.change(&path, &target, &names, &[]);
        }
        for (target, names) in links(new_held.as_ref()) {
            self.further.change(&path, &target, &[], &names);
        }
        let held = |names: Option<&Arc<ServiceNames>>| names.map_or(&[][..], |n| &n.held).to_vec();
        let (gone, come) = (held(was.as_ref()), held(new_held.as_ref()));
        self.move_holders(&gone, &come);
    }

    /// Maintains the PTR records of addresses that belong to exactly one replica.
    fn move_holders(&mut self, gone: &[(IpAddr, Name)], come: &[(IpAddr, Name)]) {
        if gone == come {
            return;
        }
        for (address, name) in gone {
            self.holders.change(&octets(*address), |holders| {
                let list = holders.take().map(|mut list: Vec<Name>| {
                    if let Some(at) = list.iter().position(|n| n == name) {
                        list.swap_remove(at);
                    }
                    list
                });
                *holders = list.filter(|list| !list.is_empty());
            });
        }
        for (address, name) in come {
            self.holders.change(&octets(*address), |holders| {
                holders.get_or_insert_default().push(name.clone());
            });
        }
        for (address, _) in gone.iter().chain(come) {
            let key = octets(*address);
            let pointer = match self.holders.get(&key).map(Vec::as_slice) {
                Some([only]) => pointer(&Name::from(*address), only).map(Arc::new),
                _none_or_many => None,
            };
            self.pointers.change(&key, |slot| *slot = pointer);
        }
    }
}

/// A label in wire form. Labels of the model are lower case and at most 63 octets long.
fn wire(label: &str) -> Box<[u8]> {
    let length = u8::try_from(label.len()).unwrap_or_default();
    [&[length], label.as_bytes()].concat().into()
}

#[cfg(test)]
mod tests;
