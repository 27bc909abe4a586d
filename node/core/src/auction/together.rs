//! Groups the slots that one round can auction when volume data restricts their nodes.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{NodeId, ServiceKey, ServiceSpec, Slot};

use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes;

/// Slots to auction together, and the nodes that have their data (empty if there is no data yet).
pub(super) struct Group {
    pub(super) slots: Vec<u32>,
    pub(super) homes: BTreeSet<NodeId>,
}

/// If the slots have data on different nodes, picks one group: groups on live nodes first, in rotation. If the slots
/// will share a volume that does not exist yet, picks only the first slot.
pub(super) fn together(
    cluster: &Cluster,
    service: &ServiceKey,
    spec: &ServiceSpec,
    slots: Vec<u32>,
    turn: u64,
) -> Group {
    if !volumes::may_bind(cluster, service, spec) {
        let homes = BTreeSet::new();
        return Group { slots, homes };
    }
    let mut groups: BTreeMap<BTreeSet<NodeId>, Vec<u32>> = BTreeMap::new();
    for slot in slots {
        let homes = volumes::homes(cluster, service, spec, Slot::Replica(slot));
        groups.entry(homes).or_default().push(slot);
    }
    let answers = |homes: &BTreeSet<NodeId>| {
        let mut homes = homes.iter();
        homes.all(|home| cluster.health(*home) == NodeHealth::Alive)
    };
    let (near, far): (Vec<_>, Vec<_>) = groups.into_iter().partition(|(h, _)| answers(h));
    let mut groups = if near.is_empty() { far } else { near };
    let len = u64::try_from(groups.len()).unwrap_or(u64::MAX).max(1);
    let index = usize::try_from(turn % len).unwrap_or_default();
    if groups.is_empty() {
        let (slots, homes) = (Vec::new(), BTreeSet::new());
        return Group { slots, homes };
    }
    let (homes, mut slots) = groups.swap_remove(index);
    if volumes::begins_shared(cluster, service, spec) {
        slots.truncate(1);
    }
    Group { slots, homes }
}
