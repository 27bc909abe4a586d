//! Gives containers addresses that are unique in the cluster, without a master.
//!
//! Claims are the only record. A node computes the address of every slot that lacks one, in a fixed order and from a
//! hash of its name, and takes that of its own slot. The result does not depend on which of those claims it has seen
//! already, so nodes that start replicas at the same time agree. Networks get their subnets in the same way.
//!
//! Nodes with different desired states, as in a partition, may disagree. Then the older address or subnet stays.

mod choice;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Cidr, Claim, NodeId, NodeReport, OwnAddress, SlotId};
use dunlin_state::route::valid_addresses;

use super::ClusterView;
use super::liveness::NodeHealth;

pub(crate) use choice::choose;

/// An address that a node claims.
struct Lease<'a> {
    node: NodeId,
    claim: &'a Claim,
    address: &'a OwnAddress,
    /// Whether the node answers, and its report is up to date.
    is_current: bool,
}

impl Lease<'_> {
    /// The lowest wins a conflict.
    fn rank(&self) -> (bool, u64, NodeId, &SlotId) {
        (
            !self.is_current,
            self.address.since,
            self.node,
            &self.claim.slot,
        )
    }
}

/// All addresses, the winners of conflicts first. Those of lost nodes are included, since they may still be in use.
fn leases(view: &ClusterView) -> Vec<Lease<'_>> {
    let mut leases = Vec::new();
    for (node, known) in view
        .cluster
        .peers()
        .filter(|(_, known)| known.health != NodeHealth::Left)
    {
        let answers = node == view.me() || (known.health == NodeHealth::Alive && known.trusted);
        let claims = known
            .register
            .iter()
            .flat_map(|register| &register.report.claims);
        for claim in claims.filter(|claim| !claim.addresses.is_empty()) {
            let service = view.desired.services.get(&claim.slot.service);
            let lease = |is_current| {
                move |address| Lease {
                    node,
                    claim,
                    address,
                    is_current,
                }
            };
            match service {
                Some(service) => {
                    leases.extend(valid_addresses(node, claim, service).map(lease(answers)))
                }
                // It is being stopped, or its service has not arrived here.
                None => leases.extend(claim.addresses.iter().map(lease(false))),
            }
        }
    }
    leases.sort_by(|a, b| a.rank().cmp(&b.rank()));
    leases
}

/// The size of the subnets in a range.
fn prefix_in(range: Cidr) -> u8 {
    match range.prefix() {
        ..=16 => 22,
        small => small.max(24),
    }
}

/// Whether this node could have chosen the subnet. It adopts no other from a peer, since that becomes a route here.
fn is_in(ranges: &[Cidr], subnet: Cidr) -> bool {
    ranges
        .iter()
        .any(|range| subnet.prefix() == prefix_in(*range) && range.contains(subnet.address()))
}

/// The subnet of each network that has one of these ranges. No two have the same.
fn subnets<'a>(leases: &[Lease<'a>], ranges: &[Cidr]) -> BTreeMap<&'a str, Cidr> {
    let (mut subnets, mut used) = (BTreeMap::new(), BTreeSet::new());
    for segment in leases.iter().map(|lease| &lease.address.segment) {
        if !subnets.contains_key(&*segment.name)
            && is_in(ranges, segment.subnet)
            && used.insert(segment.subnet)
        {
            subnets.insert(&*segment.name, segment.subnet);
        }
    }
    subnets
}

/// The addresses of this node's replicas that have lost a conflict, with the reason.
pub(crate) type Conflicts = BTreeMap<SlotId, Vec<(OwnAddress, String)>>;

pub(crate) fn conflicts(view: &ClusterView) -> Conflicts {
    let mut lost = Conflicts::new();
    let mut own = view
        .cluster
        .register(view.me())
        .into_iter()
        .flat_map(|own| &own.report.claims);
    let has_any = own.any(|claim| !claim.addresses.is_empty());
    let Some(facts) = view.host.facts.packets.as_ref().filter(|_| has_any) else {
        return lost;
    };
    let (ranges, leases) = (facts.ranges(), leases(view));
    let subnets = subnets(&leases, &ranges);
    let mut holders = BTreeMap::new();
    for lease in leases.iter().filter(|lease| lease.is_current) {
        let OwnAddress { segment, ip, .. } = lease.address;
        let holder = *holders.entry((ip, segment)).or_insert(lease);
        let slot = &lease.claim.slot;
        let Some(service) = view
            .desired
            .services
            .get(&slot.service)
            .filter(|_| lease.node == view.me())
        else {
            continue;
        };
        let spec = service
            .spec_of(&lease.claim.revision)
            .unwrap_or(&service.spec);
        let options = spec
            .attachments(&slot.service)
            .remove(segment.network())
            .unwrap_or_default();
        let is_chosen = options.subnet.is_none() && is_in(&ranges, segment.subnet);
        let why = if is_chosen && subnets.get(&*segment.name) != Some(&segment.subnet) {
            format!(
                "the network {} moves from {} to another subnet",
                segment.network(),
                segment.subnet
            )
        } else if holder.rank() != lease.rank() && options.ipv4_address.is_none() {
            format!(
                "{} on {} had the address {ip} first",
                holder.claim.slot,
                view.name(holder.node)
            )
        } else {
            continue;
        };
        lost.entry(slot.clone())
            .or_default()
            .push((lease.address.clone(), why));
    }
    lost
}

/// Whether any address of `new` conflicts with another one of `own`, which may be the same report. It spares a look at
/// the whole cluster for each register.
pub(crate) fn may_conflict(own: &NodeReport, new: &NodeReport) -> bool {
    fn all(report: &NodeReport) -> impl Iterator<Item = &OwnAddress> {
        report.claims.iter().flat_map(|claim| &claim.addresses)
    }
    if all(new).next().is_none() {
        return false;
    }
    let by_ip: BTreeMap<_, _> = all(own).map(|a| (a.ip, a)).collect();
    let by_name: BTreeMap<_, _> = all(own).map(|a| (&a.segment.name, &a.segment)).collect();
    let by_subnet: BTreeMap<_, _> = all(own).map(|a| (a.segment.subnet, &a.segment)).collect();
    all(new).any(|address| {
        let segment = &address.segment;
        let mut similar = by_name
            .get(&segment.name)
            .into_iter()
            .chain(by_subnet.get(&segment.subnet));
        similar.any(|other| *other != segment)
            || by_ip
                .get(&address.ip)
                .is_some_and(|other| !std::ptr::eq(*other, address))
    })
}
