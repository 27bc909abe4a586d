//! Answers that depend on the container that asks: own addresses, aliases with dots, names in external networks.
//!
//! A container gets an own address only in a segment that it is in itself. If a running replica has none there, the
//! virtual addresses apply, which always work.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use dunlin_model::route::{Presence, ReplicaRoute};
use dunlin_model::{EndpointMode, Networks, Segment, ServiceKey, ServiceSpec, networks_of};
use hickory_proto::rr::{Name, RecordType};

use super::further::Owner;
use super::records::{RecordSet, address_record};
use super::replicas::{Replica, path};
use super::service::pointer;
use super::{Found, TTL, Zone, reverse, wire};
use crate::wire::WireName;

const TASKS: &[u8] = b"\x05tasks";
/// Most own addresses for a service's name. They fit into a datagram of 512 bytes; `tasks.` gives all.
const MAX_ADDRESSES: usize = 24;

/// A container of this host.
pub(crate) struct Caller<'z> {
    zone: &'z Zone,
    /// Known only if it has an own address.
    replica: Option<Replica<'z>>,
    networks: Arc<Networks>,
    turn: usize,
}

/// What a name stands for.
enum Target<'a> {
    /// A service by its path, and the label before its name, if any.
    Service(&'a [u8], &'a [u8]),
    Host(Vec<Replica<'a>>),
}

impl<'z> Caller<'z> {
    /// `networks` finds a container whose address is valid only on this host.
    pub(crate) fn at(
        zone: &'z Zone,
        client: IpAddr,
        turn: u32,
        networks: impl FnOnce() -> Option<Arc<Networks>>,
    ) -> Option<Self> {
        let replica = match client.to_canonical() {
            client if client.is_loopback() => return None,
            IpAddr::V4(client) => zone
                .replicas
                .with(client)
                .find(|replica| replica.route.is_local),
            IpAddr::V6(_) => None,
        };
        let of_replica =
            || replica.map(|replica| Arc::new(networks_of(replica.key, &replica.spec.networks)));
        Some(Self {
            zone,
            replica,
            networks: networks().or_else(of_replica)?,
            turn: turn as usize,
        })
    }

    /// The records for this caller, which may be none. `None` if it gets the same answer as any client.
    pub(crate) fn find(&self, name: &WireName, kind: RecordType) -> Option<Cow<'z, RecordSet>> {
        if let Some(IpAddr::V4(address)) =
            reverse::address(name).filter(|_| kind == RecordType::PTR)
        {
            return self.name_of(address).map(Cow::Owned);
        }
        let (zone, whole) = (self.zone, name.as_bytes());
        let suffix = name.from_label(name.labels().saturating_sub(zone.suffix.labels()));
        let relative = (suffix == zone.suffix_wire()).then(|| zone.strip(whole));
        if let Some(target) = relative.and_then(|relative| self.in_zone(relative)) {
            if let Some(other) = relative.and_then(|relative| self.instead_of(&target, relative)) {
                return Some(self.records(&other, kind));
            }
            let is_address = matches!(kind, RecordType::A | RecordType::AAAA | RecordType::ANY);
            return is_address
                .then(|| self.own_records(&target, kind))
                .flatten();
        }
        // Some resolvers apply no search domain to an alias such as `db.example.com`. The suffix alone is the last
        // search domain, so the caller's own project has come first.
        let aliases: Vec<_> = self
            .namespaces()
            .into_iter()
            .filter(|_| relative.is_none())
            .map(|namespace| [whole, &wire(namespace)].concat())
            .collect();
        let target = aliases.iter().find_map(|path| self.by_alias(path));
        let target = target.or_else(|| self.in_external_networks(relative.unwrap_or(whole)))?;
        if matches!(zone.find(name, RecordType::A), Found::Records(_)) {
            return None;
        }
        Some(self.records(&target, kind))
    }

    fn records(&self, target: &Target<'_>, kind: RecordType) -> Cow<'z, RecordSet> {
        self.own_records(target, kind)
            .or_else(|| self.virtual_records(target, kind).map(Cow::Borrowed))
            .unwrap_or_else(no_records)
    }

    /// A service of the caller's project that shares no network with it does not hide one in an external network.
    fn instead_of(&self, target: &Target<'_>, relative: &[u8]) -> Option<Target<'z>> {
        let Target::Service(path, _) = target else {
            return None;
        };
        let name = relative.strip_suffix(&*wire(self.replica?.key.namespace()))?;
        let other = self.in_external_networks(name)?;
        let (key, replicas) = self.zone.replicas.service(path)?;
        networks_of(key, &replicas.spec.networks)
            .is_disjoint(&self.networks)
            .then_some(other)
    }

    fn namespaces(&self) -> BTreeSet<&str> {
        let of_networks = self
            .networks
            .iter()
            .filter_map(|name| Some(name.split_once('/')?.0));
        of_networks
            .chain(self.replica.map(|replica| replica.key.namespace()))
            .collect()
    }

    fn in_zone<'a>(&self, relative: &'a [u8]) -> Option<Target<'a>>
    where
        'z: 'a,
    {
        let is_service = |path| self.zone.services.get(path).is_some();
        if is_service(relative) {
            return Some(Target::Service(relative, &[]));
        }
        let (label, rest) = relative.split_at_checked(1 + usize::from(*relative.first()?))?;
        let is_slot = || {
            self.zone
                .replicas
                .service(rest)
                .is_some_and(|(_, replicas)| {
                    replicas.all.iter().any(|replica| is_called(replica, label))
                })
        };
        if is_service(rest) && (label == TASKS || is_slot()) {
            return Some(Target::Service(rest, label));
        }
        self.by_alias(relative)
    }

    fn by_alias(&self, path: &[u8]) -> Option<Target<'z>> {
        if let Owner::Of(service) = self.zone.further.find(path) {
            return Some(Target::Service(service, &[]));
        }
        let replicas: Vec<_> = self.zone.replicas.named(path).collect();
        (!replicas.is_empty()).then_some(Target::Host(replicas))
    }

    fn in_external_networks(&self, name: &[u8]) -> Option<Target<'z>> {
        let (label, name) = name
            .strip_prefix(TASKS)
            .filter(|rest| !rest.is_empty())
            .map_or((&[][..], name), |rest| (TASKS, rest));
        let mut external = self
            .networks
            .iter()
            .filter_map(|network| network.strip_prefix("*/"));
        external.find_map(|network| {
            let path = [name, &wire(network)].concat();
            if let Owner::Of(service) = self.zone.shared.find(&path) {
                return Some(Target::Service(service, label));
            }
            let replicas: Vec<_> = self.zone.replicas.shared(&path).collect();
            (label.is_empty() && !replicas.is_empty()).then_some(Target::Host(replicas))
        })
    }

    fn virtual_records(&self, target: &Target<'_>, kind: RecordType) -> Option<&'z RecordSet> {
        if !matches!(kind, RecordType::A | RecordType::ANY) {
            return None;
        }
        match target {
            Target::Service(path, label) => {
                self.zone.services.get(path)?.get(label)?.get(RecordType::A)
            }
            Target::Host(replicas) => {
                let first = replicas.first()?;
                self.zone
                    .services
                    .get(first.path)?
                    .of_slot(first.route.slot, kind)
            }
        }
    }

    fn own_records(&self, target: &Target<'_>, kind: RecordType) -> Option<Cow<'z, RecordSet>> {
        let addresses = self.own_addresses(target)?.into_iter();
        // The owner of a record is encoded as a pointer to the question, so any name will do.
        let owner = self.zone.suffix.name();
        let addresses = addresses.filter(|_| matches!(kind, RecordType::A | RecordType::ANY));
        let records: Vec<_> = addresses
            .map(|address| address_record(owner, TTL, address.into()))
            .collect();
        Some(RecordSet::new(owner, &records).map_or_else(no_records, Cow::Owned))
    }

    /// `None` if the caller gets virtual addresses.
    fn own_addresses(&self, target: &Target<'_>) -> Option<Vec<Ipv4Addr>> {
        let me = self.replica?;
        let (path, label) = match target {
            Target::Host(replicas) => {
                return self.choose(
                    replicas.iter().map(|replica| replica.route),
                    Presence::Coming,
                );
            }
            Target::Service(path, label) => (path, *label),
        };
        let (key, replicas) = self.zone.replicas.service(path)?;
        if !gets_own_addresses(&me, key, &replicas.spec) {
            return None;
        }
        let named = replicas
            .all
            .iter()
            .filter(|replica| label.is_empty() || label == TASKS || is_called(replica, label));
        // A member that looks for the others needs all of them, and a client needs one that answers.
        let worst = if label.is_empty() && me.key != key {
            Presence::Ready
        } else {
            Presence::Coming
        };
        let mut addresses = self.choose(named, worst)?;
        if label.is_empty() {
            addresses.truncate(MAX_ADDRESSES);
        }
        Some(addresses)
    }

    /// One address for each slot whose replica is no worse than `worst`, or else as good as any.
    pub(super) fn choose<'a>(
        &self,
        replicas: impl Iterator<Item = &'a ReplicaRoute>,
        worst: Presence,
    ) -> Option<Vec<Ipv4Addr>> {
        let me = self.replica?.route;
        let mut slots = BTreeMap::new();
        for replica in replicas {
            let is_shared =
                |segment: &Segment| me.addresses.iter().any(|own| own.segment == *segment);
            let address = replica
                .addresses
                .iter()
                .find(|address| is_shared(&address.segment));
            let Some(address) = address else {
                if replica.presence <= Presence::Coming {
                    return None;
                }
                continue;
            };
            // A successor may need its peers in order to become ready.
            let rank = (
                !std::ptr::eq(replica, me),
                replica.presence > Presence::Running,
                replica.leaving,
                replica.presence,
                address.ip,
            );
            slots
                .entry(replica.slot)
                .and_modify(|best| *best = rank.min(*best))
                .or_insert(rank);
        }
        let best = slots.values().map(|(.., presence, _)| *presence).min();
        let worst = best.map_or(worst, |best| best.max(worst));
        let mut chosen: Vec<_> = slots
            .into_values()
            .filter(|(is_other, .., presence, _)| !is_other || *presence <= worst)
            .collect();
        let turn = self.turn % chosen.len().max(1);
        chosen.rotate_left(turn);
        // Programs bind to the first address of their own name.
        chosen.sort_by_key(|(is_other, ..)| *is_other);
        Some(chosen.into_iter().map(|(.., address)| address).collect())
    }

    /// The first name of an address that leads this caller back to it alone.
    fn name_of(&self, address: Ipv4Addr) -> Option<RecordSet> {
        let holders = self.zone.replicas.with(address);
        let mut names = holders.flat_map(|replica| {
            replica
                .names()
                .map(move |name| (name, replica.key.namespace()))
        });
        let (name, namespace) = names.find(|(name, namespace)| {
            let path = path(name, namespace);
            self.in_zone(&path)
                .and_then(|target| self.own_addresses(&target))
                .is_some_and(|found| found == [address])
        })?;
        let name = match name.contains('.') && self.namespaces().contains(namespace) {
            true => format!("{name}."),
            false => format!("{name}.{namespace}.{}", self.zone.suffix.name()),
        };
        pointer(&Name::from(address), &Name::from_ascii(name).ok()?)
    }
}

fn no_records<'z>() -> Cow<'z, RecordSet> {
    Cow::Owned(RecordSet::none())
}

fn is_called(replica: &ReplicaRoute, label: &[u8]) -> bool {
    *wire(&replica.slot.to_string()) == *label
}

fn gets_own_addresses(caller: &Replica<'_>, key: &ServiceKey, spec: &ServiceSpec) -> bool {
    // Only a connection to the proxy starts a service that is scaled to zero.
    let wakes = spec
        .autoscale
        .as_ref()
        .is_some_and(|autoscale| autoscale.min == 0);
    let is_peer = caller.key == key
        || (caller.key.namespace() == key.namespace()
            && !caller.spec.policy.peers.is_disjoint(&spec.policy.peers));
    // Virtual addresses lie outside of its subnets.
    let is_vpn = caller
        .spec
        .container
        .as_ref()
        .is_some_and(|options| options.manages_its_network());
    !wakes
        && !spec.traffic.needs_proxy()
        && spec
            .traffic
            .endpoint_mode
            .map_or(is_peer || is_vpn, |mode| mode == EndpointMode::Dnsrr)
}
