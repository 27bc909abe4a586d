//! Works out which slots an update may reach, where that depends on their nodes.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Desired, Previous, Rollout, Service};
use dunlin_state::model::{Constraint, Mode, NodeId, NodeReport, ServiceKey, Slot};

use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;
use crate::placement::{NodeView, meets};

/// The slots that this node has taken back, each with what it ran before if that is known.
pub(crate) type Reverted = BTreeMap<Slot, Option<Previous>>;

/// The service's rollout with its derived fields, if these have changed.
pub(crate) fn derive(
    key: &ServiceKey,
    service: &Service,
    cluster: &Cluster,
    desired: &Desired,
    reverted: &Reverted,
) -> Option<Rollout> {
    let (rollout, reached) = (&service.rollout, reached(key, service, cluster, desired));
    (rollout.reached != reached || !rollout.reverted.iter().eq(reverted.keys())).then(|| Rollout {
        reached,
        reverted: reverted.keys().copied().collect(),
        // A node that has missed an update lacks the image of the previous revision, and cannot fetch it now.
        previous: reverted
            .values()
            .flatten()
            .filter(|_| rollout.fallback.is_none())
            .chain(&rollout.previous)
            .next()
            .cloned(),
        ..Rollout::clone(rollout)
    })
}

pub(crate) fn is_in(
    groups: &[Constraint],
    node: NodeId,
    report: &NodeReport,
    desired: &Desired,
) -> bool {
    let node = NodeView::conditions(node, report, NodeHealth::Alive, desired);
    groups.iter().any(|group| meets(group, &node))
}

pub(crate) fn reached(
    key: &ServiceKey,
    service: &Service,
    cluster: &Cluster,
    desired: &Desired,
) -> BTreeSet<Slot> {
    let groups = &service.rollout.groups;
    let is_member = |node| {
        cluster
            .register(node)
            .is_some_and(|of| is_in(groups, node, &of.report, desired))
    };
    match service.spec.mode {
        _ if groups.is_empty() => super::restarts::updated_slots(key, service, cluster, desired),
        Mode::Global => cluster
            .nodes()
            .map(|(node, _)| node)
            .filter(|node| is_member(*node))
            .map(Slot::Node)
            .collect(),
        Mode::Replicated => {
            // A slot that moves may land on any node, so it starts there with the previous specification.
            let claims = cluster
                .all_claims(key)
                .into_iter()
                .filter(|(node, _)| cluster.health(*node).holds_claims());
            let mut slots = BTreeMap::new();
            for (node, claim) in claims {
                *slots.entry(claim.slot.slot).or_insert(true) &=
                    is_member(node) && (!claim.leaving || claim.revision != service.revision);
            }
            slots
                .into_iter()
                .filter_map(|(slot, is_reached)| is_reached.then_some(slot))
                .collect()
        }
    }
}
