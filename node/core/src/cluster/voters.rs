//! Chooses the voters of strict singletons that name none.

use dunlin_state::desired::{Command, Desired};
use dunlin_state::model::route::ZONE_LABEL;
use dunlin_state::model::{Availability, NodeId, Policy, ServiceKey, Standby};
use dunlin_trust::PublicKey;

use super::Cluster;
use super::liveness::NodeHealth;
use super::sites::is_metered;
use crate::hashing::{mix, node_hash, text_hash};

/// Stands for a removed voter. No node has this id, so its vote is always missing.
pub(crate) const VACANT: NodeId = NodeId::from_bytes([0xff; 32]);

/// Gives a deploy its voters. A running service keeps those that it has; with too few nodes they stay empty.
pub(crate) fn fill(command: &mut Command, cluster: &Cluster, desired: &Desired) {
    let Command::Deploy { service, spec, .. } = command else {
        return;
    };
    if !spec.policy.chooses_voters {
        return;
    }
    let known = desired
        .services
        .get(service)
        .filter(|known| known.spec.policy.is_strict());
    if let Some(known) = known {
        spec.policy.voters.clone_from(&known.spec.policy.voters);
        if known.running {
            return;
        }
    }
    let mut voters = spec.policy.voters.clone();
    voters.retain(|voter| !is_gone(*voter, cluster, desired));
    while voters.len() < spec.policy.voters.len().max(Standby::LEAST_VOTERS) {
        let Some(voter) = next(service, &voters, cluster, desired) else {
            return;
        };
        voters.push(voter);
    }
    spec.policy.voters = voters;
}

/// The best further voter. Voters in different zones outlast the loss of one.
pub(crate) fn next(
    service: &ServiceKey,
    voters: &[NodeId],
    cluster: &Cluster,
    desired: &Desired,
) -> Option<NodeId> {
    let zone = |node| {
        desired
            .labels_of(node, &cluster.register(node)?.report.labels)
            .remove(ZONE_LABEL)
    };
    let zones: Vec<_> = voters.iter().copied().map(zone).collect();
    let others = cluster.registers().filter(|register| {
        let node = register.node;
        !register.report.is_leaf() && !voters.contains(&node) && !is_gone(node, cluster, desired)
    });
    let hash = text_hash(&service.to_string());
    let best = others.min_by_key(|register| {
        let node = register.node;
        let is_drained = desired
            .nodes
            .get(&node)
            .is_some_and(|intent| intent.availability == Availability::Drained);
        (
            cluster.health(node) != NodeHealth::Alive,
            is_drained,
            is_metered(desired, register),
            zones.contains(&zone(node)),
            mix(hash, node_hash(node)),
        )
    });
    best.map(|register| register.node)
}

fn is_removed(node: NodeId, desired: &Desired) -> bool {
    desired
        .trust
        .revoked
        .contains_key(&PublicKey(*node.as_bytes()))
}

/// Whether a voter is no member any more. One that only does not answer may be voting beyond a partition.
pub(crate) fn is_gone(node: NodeId, cluster: &Cluster, desired: &Desired) -> bool {
    is_removed(node, desired) || cluster.health(node) == NodeHealth::Left
}

/// The voters whose votes count.
pub(crate) fn counted(policy: &Policy, desired: &Desired) -> Vec<NodeId> {
    let seat = |voter: &NodeId| {
        if is_removed(*voter, desired) {
            VACANT
        } else {
            *voter
        }
    };
    policy.voters.iter().map(seat).collect()
}

/// Lets a holder and a voter find out whether they count the same votes.
pub(crate) fn stamp(counted: &[NodeId]) -> u64 {
    counted.iter().copied().map(node_hash).fold(0, mix)
}
