//! Chooses the subnets and addresses of a replica that is about to start.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;

use dunlin_state::desired::Service;
use dunlin_state::model::{
    Cidr, Mode, NetworkOptions, OwnAddress, Segment, ServiceKey, ServiceSpec, Slot, SlotId,
};

use super::{Lease, leases, prefix_in, subnets};
use crate::cluster::ClusterView;
use crate::hashing::text_hash;

/// The addresses for a slot on this node. It keeps those of `known` that still suit it. A network is left out if this
/// node carries no packets, or no subnet or address is free.
pub(crate) fn choose(
    slot: &SlotId,
    spec: &ServiceSpec,
    known: &[OwnAddress],
    view: &ClusterView,
    wall: u64,
) -> Vec<OwnAddress> {
    let facts = view.host.facts.packets.as_ref();
    let Some(facts) = facts.filter(|facts| facts.obstacle.is_none()) else {
        return Vec::new();
    };
    let lost = view
        .address_conflicts
        .get(slot)
        .map_or(&[][..], Vec::as_slice);
    let mut all = None;
    let networks = spec.attachments(&slot.service).into_iter();
    networks
        .filter_map(|(network, options)| {
            let name = Segment::name_of(&network, &options);
            let suits = |address: &&OwnAddress| {
                address.segment.name == name
                    && options.ipv4_address.is_none_or(|ip| ip == address.ip)
                    && lost.iter().all(|(other, _)| other != *address)
            };
            if let Some(address) = known.iter().find(suits) {
                return Some(address.clone());
            }
            let leases = all.get_or_insert_with(|| leases(view));
            let subnet = options
                .subnet
                .or_else(|| subnet_for(&name, &facts.ranges(), leases, view))?;
            let segment = Segment { name, subnet };
            let ip = options
                .ipv4_address
                .or_else(|| address_for(slot, &segment, &options, leases, view))?;
            Some(OwnAddress {
                segment,
                ip,
                since: wall,
            })
        })
        .collect()
}

fn subnet_for(
    name: &str,
    ranges: &[Cidr],
    leases: &[Lease<'_>],
    view: &ClusterView,
) -> Option<Cidr> {
    let settled = subnets(leases, ranges);
    if let Some(subnet) = settled.get(name) {
        return Some(*subnet);
    }
    let mut taken: BTreeSet<Cidr> = leases
        .iter()
        .map(|lease| lease.address.segment.subnet)
        .collect();
    for report in view
        .cluster
        .peers()
        .filter_map(|(_, node)| Some(&node.register.as_ref()?.report))
    {
        taken.extend(report.facts.packets.iter().flat_map(|facts| &facts.taken));
        taken.extend(
            report
                .address
                .and_then(|address| Cidr::new(address.ip(), 32)),
        );
    }
    let mut earlier = BTreeSet::new();
    for (key, service) in &view.desired.services {
        for (network, options) in service.spec.attachments(key) {
            let other = Segment::name_of(&network, &options);
            taken.extend(options.subnet);
            if options.subnet.is_none() && *other < *name && !settled.contains_key(&*other) {
                earlier.insert(other);
            }
        }
    }
    let mut blocks: Vec<(u8, Free)> = ranges
        .iter()
        .map(|range| {
            let prefix = prefix_in(*range);
            let within = taken.iter().filter(|subnet| subnet.overlaps(range));
            let narrowed = within.map(|subnet| {
                if subnet.prefix() < range.prefix() {
                    range
                } else {
                    subnet
                }
            });
            let used = narrowed
                .flat_map(|subnet| numbers(*subnet, prefix))
                .collect();
            (
                prefix,
                Free {
                    all: numbers(*range, prefix),
                    used,
                },
            )
        })
        .collect();
    let mut take = |name: &str| {
        blocks.iter_mut().find_map(|(prefix, free)| {
            let first = free.take(name)? << (32 - *prefix);
            Cidr::new(Ipv4Addr::from_bits(first).into(), *prefix)
        })
    };
    for other in &earlier {
        take(other);
    }
    take(name)
}

fn address_for(
    slot: &SlotId,
    segment: &Segment,
    options: &NetworkOptions,
    leases: &[Lease<'_>],
    view: &ClusterView,
) -> Option<Ipv4Addr> {
    let leases = || {
        leases
            .iter()
            .filter(|lease| lease.address.segment == *segment)
    };
    let mut free = usable(segment.subnet, options);
    free.used
        .extend(leases().map(|lease| lease.address.ip.to_bits()));
    // Of two claims to one address, the first keeps it.
    let staying = leases()
        .rev()
        .filter(|lease| lease.is_current && !lease.claim.leaving);
    let holders: BTreeMap<_, _> = staying
        .map(|lease| (lease.address.ip, &lease.claim.slot))
        .collect();
    let settled: BTreeSet<&SlotId> = holders.into_values().collect();

    let network = segment.network();
    let is_external = network.starts_with('*');
    let mut members = Vec::new();
    for (key, service) in &view.desired.services {
        if (is_external || key.namespace() == slot.service.namespace())
            && let Some(theirs) = service.spec.attachments(key).get(network)
        {
            match theirs.ipv4_address {
                Some(fixed) => drop(free.used.insert(fixed.to_bits())),
                None => members.push((key, service)),
            }
        }
    }
    let wanted = members
        .into_iter()
        .flat_map(|(key, service)| slots(key, service, view));
    // A slot that only this node knows of comes after all others.
    for other in wanted
        .take_while(|other| other != slot)
        .filter(|other| !settled.contains(other))
    {
        free.take(&other.to_string())?;
    }
    free.take(&slot.to_string()).map(Ipv4Addr::from_bits)
}

/// The slots of a service that are to run now.
fn slots<'a>(
    key: &'a ServiceKey,
    service: &Service,
    view: &ClusterView,
) -> impl Iterator<Item = SlotId> + use<'a> {
    let slots: Vec<Slot> = match service.spec.mode {
        Mode::Replicated => {
            let closed = service.closed_slots();
            (0..service.wanted_replicas())
                .filter(|index| !closed.contains(index))
                .map(Slot::Replica)
                .collect()
        }
        Mode::Global if service.running => view.cluster.alive().map(Slot::Node).collect(),
        Mode::Global => Vec::new(),
    };
    slots.into_iter().map(|slot| SlotId {
        service: key.clone(),
        slot,
    })
}

/// The addresses of a subnet that replicas may have.
fn usable(subnet: Cidr, options: &NetworkOptions) -> Free {
    let whole = numbers(subnet, 32);
    let range = options
        .ip_range
        .map_or(whole.clone(), |range| numbers(range, 32));
    let reserved = 1 << (32 - Segment::RESERVED_PREFIX);
    // The engine gives the first address of the range to the gateway.
    let skipped = if range.len() >= 8 * reserved as usize {
        reserved
    } else {
        2
    };
    Free {
        all: range.start.saturating_add(skipped)..range.end.min(whole.end.saturating_sub(1)),
        used: options.gateway.map(Ipv4Addr::to_bits).into_iter().collect(),
    }
}

/// The numbers of the blocks with this prefix that a subnet touches.
fn numbers(subnet: Cidr, prefix: u8) -> Range<u32> {
    let IpAddr::V4(first) = subnet.address() else {
        return 0..0;
    };
    let IpAddr::V4(last) = subnet.last() else {
        return 0..0;
    };
    let number = |address: u32| address >> (32 - prefix);
    number(first.to_bits())..number(last.to_bits()).saturating_add(1)
}

struct Free {
    all: Range<u32>,
    used: BTreeSet<u32>,
}

impl Free {
    /// Takes the first free number from the hash of a name on.
    fn take(&mut self, name: &str) -> Option<u32> {
        let offset = text_hash(name).checked_rem(self.all.len() as u64)?;
        let first = self.all.start + u32::try_from(offset).ok()?;
        (first..self.all.end)
            .chain(self.all.start..first)
            .find(|number| self.used.insert(*number))
    }
}
