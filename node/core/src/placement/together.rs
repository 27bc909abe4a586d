//! Places the stateful services of one project on one node.
//!
//! An application fails when any of its databases fails. With those on three nodes, the loss of any of the three stops
//! it; on one node, only the loss of that node does. So the auctioneer of such a service adds a bonus to the bids of
//! nodes that have the project's data or capacity for all of it. Bidders cannot judge that, because it depends on other
//! nodes' claims.
//!
//! Members of a quorum are there to survive the loss of a node. For them the bonus is negative.

use std::collections::BTreeSet;

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{
    Constraint, ConstraintOp, Mode, NodeId, ServiceKey, ServiceSpec, Slot, SlotId, Strategy,
    VolumeMount, VolumeScope,
};

use super::score::{PREFERENCE_WEIGHT, SAME_SERVICE_WEIGHT};
use super::{NodeView, Verdict, judge};
use crate::cluster::volumes::{self, files};
use crate::cluster::{Cluster, quorum};

/// Maximum number of other services considered: a larger project is really several applications.
const MAX_OTHERS: usize = 32;
/// Nodes without a member of its quorum that an auction waits for. In a larger cluster others answer anyway.
const AWAITED: usize = 7;

/// The bonus for one other service on the node: more than the difference between an empty node and a full one.
const SERVICE_WEIGHT: i64 = PREFERENCE_WEIGHT * 110;

/// A stateful service, and the other stateful services of its project.
pub(crate) struct ProjectData<'a> {
    key: &'a ServiceKey,
    spec: &'a ServiceSpec,
    others: Vec<Other<'a>>,
    /// The bonus for sharing a node with one service.
    weight: i64,
}

struct Other<'a> {
    key: &'a ServiceKey,
    spec: &'a ServiceSpec,
    /// The nodes where the service runs or has its data.
    nodes: BTreeSet<NodeId>,
}

impl<'a> ProjectData<'a> {
    /// Collects the project's other stateful services. `None` if there are none, or if the service does not seek
    /// co-location. `placed` returns the nodes of another service.
    pub(crate) fn of(
        desired: &'a Desired,
        key: &'a ServiceKey,
        placed: impl Fn(&ServiceKey, &ServiceSpec) -> BTreeSet<NodeId>,
    ) -> Option<Self> {
        let service = desired.services.get(key)?;
        let spec = &*service.spec;
        if !has_company(key, service) {
            return None;
        }
        let others = others(desired, key, service).map(|(key, other)| Other {
            key,
            spec: &other.spec,
            nodes: placed(key, &other.spec),
        });
        let others: Vec<Other<'_>> = others.collect();
        if quorum::is_member(service) {
            return Some(Self {
                key,
                spec,
                others,
                weight: -SAME_SERVICE_WEIGHT / 2,
            });
        }
        let count = i64::try_from(others.len())
            .ok()
            .filter(|count| *count > 0)?;
        let preferences = spec.placement.preferences.iter();
        let least = preferences.map(|p| i64::from(p.weight).abs()).min();
        // Any preference in the file outweighs the whole bonus.
        let weight = least.map_or(SERVICE_WEIGHT, |least| {
            PREFERENCE_WEIGHT * least / 10 * 9 / (2 * count)
        });

        Some(Self {
            key,
            spec,
            others,
            weight,
        })
    }

    /// Whether the others are members of its quorum, which it avoids.
    pub(crate) fn is_quorum(&self) -> bool {
        self.weight < 0
    }

    /// Whether any of the others has a node.
    pub(crate) fn is_begun(&self) -> bool {
        self.others.iter().any(|other| !other.nodes.is_empty())
    }

    pub(crate) fn is_placed(&self, key: &ServiceKey) -> bool {
        self.others
            .iter()
            .any(|other| other.key == key && !other.nodes.is_empty())
    }

    /// The nodes whose bids are worth waiting for.
    pub(crate) fn favoured(&self, cluster: &Cluster) -> BTreeSet<NodeId> {
        let mut nodes = self.nodes();
        if !self.is_quorum() {
            return nodes;
        }
        nodes.extend(
            cluster
                .all_claims(self.key)
                .into_iter()
                .map(|(node, _)| node),
        );
        cluster
            .alive()
            .filter(|node| !nodes.contains(node))
            .take(AWAITED)
            .collect()
    }

    /// Nodes that have data of the others.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        let nodes = self.others.iter().flat_map(|other| &other.nodes);
        nodes.copied().collect()
    }

    /// The bonus for a node's bid: twice the weight for each service on the node, and once for each unplaced service
    /// that would also fit there.
    pub(crate) fn bonus(&self, node: &NodeView) -> i64 {
        let mut filled = node.clone();
        filled.add_replica(self.key, self.spec);
        let mut worth = 0;
        for other in &self.others {
            if other.nodes.contains(&node.id) {
                worth += 2;
            } else if !self.is_quorum()
                && other.nodes.is_empty()
                && matches!(judge(other.spec, other.key, &filled), Verdict::Fit { .. })
            {
                filled.add_replica(other.key, other.spec);
                worth += 1;
            }
        }
        self.weight.saturating_mul(worth)
    }
}

/// The other members of its quorum, or else the other services of its project that keep data.
fn others<'a>(
    desired: &'a Desired,
    key: &'a ServiceKey,
    service: &'a Service,
) -> impl Iterator<Item = (&'a ServiceKey, &'a Service)> {
    let project = project_of(service);
    // `0` sorts before every other service name.
    let first = ServiceKey::new(key.namespace(), "0").ok();
    let services = first
        .filter(|_| !quorum::is_member(service))
        .map(|first| desired.services.range(first..));
    let services = services.into_iter().flatten();
    services
        .take_while(|(other, _)| other.namespace() == key.namespace())
        .filter(move |(other, known)| {
            *other != key && project_of(known) == project && keeps_data(other, known)
        })
        .chain(quorum::members(desired, key).filter(move |(other, _)| *other != key))
        .take(MAX_OTHERS)
}

/// The unplaced services that rank before this one. The first of them is placed first, and the others follow it.
/// Services that are tied to nodes rank first.
pub(crate) fn leaders<'a>(
    desired: &'a Desired,
    key: &'a ServiceKey,
) -> Vec<(&'a ServiceKey, &'a Service)> {
    let Some(service) = desired.services.get(key).filter(|s| has_company(key, s)) else {
        return Vec::new();
    };
    let rank = |service: &Service| {
        let placement = &service.spec.placement;
        let mut constraints = placement.constraints.iter();
        // Constraints on release features hold on nearly every node.
        let is_tied = constraints.any(|c| !c.key().starts_with(Constraint::DEVICE_PREFIX))
            || service.spec.host_volumes().next().is_some();
        (!is_tied, placement.preferences.is_empty())
    };
    let own = (rank(service), key);
    let others = others(desired, key, service);
    others
        .filter(|(other, known)| known.wanted_replicas() > 0 && (rank(known), *other) < own)
        .collect()
}

/// The name of the service's project, if it was deployed from a file.
pub(crate) fn project_of(service: &Service) -> Option<&str> {
    let project = service.spec.policy.project.as_deref();
    project.filter(|name| !name.is_empty())
}

/// The node that the specification names by its id, as it does for files of a host.
pub(crate) fn named_node(spec: &ServiceSpec) -> Option<NodeId> {
    let mut constraints = spec.placement.constraints.iter();
    constraints.find_map(|constraint| {
        let is_named = constraint.key().eq_ignore_ascii_case("node.id")
            && constraint.op() == ConstraintOp::Equal;
        is_named.then(|| constraint.value().parse().ok()).flatten()
    })
}

/// The nodes where a service runs, has its data or is pinned by its file, as far as this node knows.
pub(crate) fn nodes_of(
    cluster: &Cluster,
    key: &ServiceKey,
    spec: &ServiceSpec,
) -> BTreeSet<NodeId> {
    let slot = first_slot(key);
    let mut nodes = volumes::homes(cluster, key, spec, slot.slot);
    let files = files::of_slot(spec, &slot);
    nodes.extend(files.filter_map(|(files, _)| Some(cluster.atlas().home(&files)?.0)));
    nodes.extend(cluster.claimants(&slot));
    nodes.extend(named_node(spec));
    nodes
}

fn has_company(key: &ServiceKey, service: &Service) -> bool {
    quorum::is_member(service) || seeks_company(key, service)
}

fn seeks_company(key: &ServiceKey, service: &Service) -> bool {
    let spec = &service.spec;
    !spec.policy.apart
        && spec.placement.strategy != Strategy::Random
        && project_of(service).is_some()
        && keeps_data(key, service)
}

fn keeps_data(key: &ServiceKey, service: &Service) -> bool {
    !quorum::is_member(service) && is_on_one_node(key, service) && has_data(key, &service.spec)
}

/// Excludes jobs, which end, and replicas with data of their own, which are meant to survive the loss of a node.
fn is_on_one_node(key: &ServiceKey, service: &Service) -> bool {
    let is_run = service.jobs.run.is_some();
    let most = service.most_replicas().max(service.replicas);
    let slot = first_slot(key);
    let is_shared =
        |mount: &VolumeMount| mount.scope == VolumeScope::Node && mount.pinning(&slot).is_some();
    service.spec.mode == Mode::Replicated
        && !is_run
        && !service.is_job()
        && (most == 1 || service.spec.volumes.iter().any(is_shared))
}

fn has_data(key: &ServiceKey, spec: &ServiceSpec) -> bool {
    let slot = first_slot(key);
    let mut volumes = spec.volumes.iter();
    // A folder that is only read is copied with the rest of its project too.
    let named = volumes.any(|mount| {
        (!mount.read_only || mount.part_of.is_some()) && mount.pinning(&slot).is_some()
    });
    named || spec.expects_anonymous_data() || files::of_slot(spec, &slot).next().is_some()
}

fn first_slot(service: &ServiceKey) -> SlotId {
    SlotId {
        service: service.clone(),
        slot: Slot::Replica(0),
    }
}
