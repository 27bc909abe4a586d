//! Indexes which node runs which replica, and which replicas may be moved.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{
    Claim, Mode, NodeId, Phase, ServiceKey, Slot, SlotId, Trial, VolumeId, VolumeMount,
};
use serde::{Deserialize, Serialize};

use crate::cluster::liveness::NodeHealth;
use crate::cluster::{Cluster, quorum};
use crate::schedulers::scheduler_of;

/// Why no replica of a service is moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stays {
    OptedOut,
    Scheduled,
    /// It has volumes that could start empty elsewhere, and does not allow leaving them behind.
    Volumes,
    /// It has volumes that pin it to the node with their data.
    Data,
    /// The service must never run twice at the same time.
    Strict,
    Quorum,
    /// A rollout of the service is under way or paused.
    Rollout,
    /// Not every replica is ready and proven.
    Unready,
}

impl fmt::Display for Stays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Scheduled => "a scheduler chooses its nodes",
Self::OptedOut => "it says 'rebalance: false'",
            Self::Volumes => {
                "it has volumes, which stay on their nodes; 'rebalance: true' moves it anyway"
            }
            Self::Data => {
                "it runs where the data of its volumes is: 'rebalance: true' moves both, with a pause of \
                 seconds, unless other replicas use that data too"
            }
            Self::Quorum => "it is a member of a quorum", Self::Strict => "it is a strict singleton",
            Self::Rollout => "its rollout is under way, or paused",
            Self::Unready => "not all of its replicas are ready and proven",
        })
    }
}

/// Whether a service's replicas could ever be moved. Jobs end by themselves, and global services already run on every
/// node.
pub(super) fn is_placed(service: &Service) -> bool {
    service.spec.mode == Mode::Replicated
        && service.jobs.run.is_none()
        && service.wanted_replicas() > 0
}

pub(super) struct Ledger<'a> {
    held: BTreeMap<&'a ServiceKey, Vec<(NodeId, &'a Claim)>>,
    /// Nodes that a replica is currently moving to or from.
    pub(super) busy: BTreeSet<NodeId>,
    pub(super) moving: usize,
    /// When a replica was last moved, by the wall clock of its node.
    pub(super) last: Option<u64>,
    /// Whether a preempted replica is waiting for a node.
    pub(super) preempted: bool,
}

impl<'a> Ledger<'a> {
    pub(super) fn read(cluster: &'a Cluster) -> Self {
        let mut ledger = Self {
            held: BTreeMap::new(),
            busy: BTreeSet::new(),
            moving: 0,
            last: None,
            preempted: false,
        };
        let nodes = cluster.peers().filter(|(_, n)| n.health.holds_claims());
        for (node, known) in nodes {
            let Some(register) = &known.register else {
                continue;
            };
            ledger.preempted |= !register.report.preempted.is_empty();
            for claim in &register.report.claims {
                let service = ledger.held.entry(&claim.slot.service).or_default();
                service.push((node, claim));
            }
        }
        let moved = ledger.held.values().flatten();
        let moved = moved.filter_map(|(node, claim)| Some((*node, *claim, claim.moved_from?)));
        let moved: Vec<(NodeId, &Claim, NodeId)> = moved.collect();
        for (node, claim, from) in moved {
            ledger.last = ledger.last.max(Some(claim.since));
            if !claim.leaving && ledger.holds(from, &claim.slot) {
                ledger.moving += 1;
                ledger.busy.extend([node, from]);
            }
        }
        ledger
    }

    fn holds(&self, node: NodeId, slot: &SlotId) -> bool {
        let claims = self.held.get(&slot.service).into_iter().flatten();
        let mut claims = claims.filter(|(holder, _)| *holder == node);
        claims.any(|(_, claim)| claim.slot == *slot)
    }

    /// The holders of a service's slots, or why the service may not be moved.
    pub(super) fn holders(
        &self,
        key: &ServiceKey,
        service: &Service,
        desired: &Desired,
        cluster: &Cluster,
    ) -> Result<BTreeMap<u32, (NodeId, &'a Claim)>, Stays> {
        may_move(key, service, desired)?;
        let mut holders = BTreeMap::new();
        for (node, claim) in self.held.get(key).into_iter().flatten() {
            let Slot::Replica(index) = claim.slot.slot else {
                return Err(Stays::Unready);
            };
            if claim.revision != service.revision {
                return Err(Stays::Rollout);
            }
            let well = claim.phase == Phase::Running
                && claim.ready
                && !claim.leaving
                && claim.trial == Trial::Proven
                && cluster.health(*node) == NodeHealth::Alive
                && cluster.is_trusted(*node);
            if !well || holders.insert(index, (*node, *claim)).is_some() {
                return Err(Stays::Unready);
            }
        }
        match holders.keys().copied().eq(0..service.wanted_replicas()) {
            true => Ok(holders),
            false => Err(Stays::Unready),
        }
    }
}

fn may_move(key: &ServiceKey, service: &Service, desired: &Desired) -> Result<(), Stays> {
    let spec = &service.spec;
    if scheduler_of(spec, desired).is_some() {
        return Err(Stays::Scheduled);
    }
    let with_data = takes_data(key, service, desired);
    match spec.policy.rebalance {
        Some(false) => return Err(Stays::OptedOut),
        Some(true) | None if !with_data && spec.volumes.iter().any(is_bound) => {
            return Err(Stays::Data);
        }
        None if !spec.volumes.is_empty() => return Err(Stays::Volumes),
        Some(true) | None => {}
    }
    if quorum::is_member(service) && spec.policy.rebalance.is_none() {
        return Err(Stays::Quorum);
    }
    // In a move with data, the old replica stops before the new one starts.
    if service.is_exclusive() && !with_data {
        return Err(Stays::Strict);
    }
    match service.rollout.paused || service.rollout.canary.is_some() {
        true => Err(Stays::Rollout),
        false => Ok(()),
    }
}

fn is_bound(mount: &VolumeMount) -> bool {
    mount.kind().has_volume() && !mount.allow_empty
}

/// Whether a replica's data moves with it: the service opts in, and no other replica needs that data on its current
/// node.
pub(super) fn takes_data(key: &ServiceKey, service: &Service, desired: &Desired) -> bool {
    let slot = SlotId {
        service: key.clone(),
        slot: Slot::Replica(0),
    };
    let is_shared = |volume: VolumeId| {
        let mut users = desired.services.iter().filter(|(other, _)| *other != key);
        (volume.replica().is_none() && service.replicas > 1)
            || users.any(|(other, known)| volume.is_used_by(other, &known.spec.volumes))
    };
    let mut bound = service
        .spec
        .volumes
        .iter()
        .filter(|m| is_bound(m))
        .peekable();
    service.spec.policy.rebalance == Some(true)
        && (bound.peek().is_some() || has_own_files(key, service, desired))
        && !bound.any(|mount| mount.pinning(&slot).is_some_and(is_shared))
}

/// Whether a deploy has pinned the service to files that it writes to, and that no other replica uses.
pub(super) fn has_own_files(key: &ServiceKey, service: &Service, desired: &Desired) -> bool {
    let Some(node) = service.spec.files_node().filter(|_| service.replicas == 1) else {
        return false;
    };
    let is_shared = |mount: &VolumeMount| {
        let mut others = desired.services.iter().filter(|(other, _)| *other != key);
        others.any(|(_, other)| {
            other.spec.files_node() == Some(node) && other.spec.mounts_part_of(&mount.source)
        })
    };
    let mut written = service
        .spec
        .host_files()
        .filter(|m| !m.read_only)
        .peekable();
    written.peek().is_some() && !written.any(is_shared)
}

/// Services with movable replicas, including those that opt out; ordered.
pub(super) fn placed(desired: &Desired) -> impl Iterator<Item = (&ServiceKey, &Service)> {
    desired.services.iter().filter(|(_, s)| is_placed(s))
}
