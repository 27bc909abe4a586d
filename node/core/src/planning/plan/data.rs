//! Tracks where the volumes that slots need are, and where a plan would create new ones.
//!
//! A new volume is created by the first replica that needs it, and all others follow that replica. So a plan remembers
//! the volumes that it has assigned.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Desired;
use dunlin_state::model::{NodeId, ServiceKey, ServiceSpec, SlotId, VolumeId};

use crate::cluster::Cluster;
use crate::cluster::volumes::stacks::Stacks;
use crate::cluster::volumes::{self, DataNode, Elsewhere};
use crate::placement::Reason;
use crate::placement::together::nodes_of;

/// A volume that decides where a slot runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumePlan {
    pub volume: VolumeId,
    /// The node with the authoritative copy, or the node that would create the volume.
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// Whether no node has the volume yet.
    pub begins: bool,
    /// Names of nodes that have a copy that is not authoritative.
    pub unused: Vec<String>,
}

/// The volumes of the cluster, and those that the plan would create.
pub(super) struct Data<'d> {
    cluster: &'d Cluster,
    /// Of the planned state.
    stacks: Stacks,
    begun: BTreeMap<VolumeId, NodeId>,
}

impl<'d> Data<'d> {
    pub(super) fn new(cluster: &'d Cluster, planned: &Desired) -> Self {
        Self {
            cluster,
            stacks: Stacks::of(planned),
            begun: BTreeMap::new(),
        }
    }

    /// Data that a slot needs and this node does not have.
    pub(super) fn lacks(&self, slot: &SlotId, spec: &ServiceSpec, node: NodeId) -> Vec<Reason> {
        let mut lacks = volumes::lacks_itself(self.cluster, &slot.service, spec, slot.slot, node);
        lacks.extend(self.stacks.lacks(self.cluster, &slot.service, spec, node));
        let mut lacks: Vec<Reason> = lacks.into_iter().map(Reason::from).collect();
        for volume in pinning(spec, slot) {
            let Some(begun) = self.begun.get(&volume).filter(|begun| **begun != node) else {
                continue;
            };
            lacks.push(Reason::from(Elsewhere {
                volume,
                node: *begun,
                name: self.name(*begun),
                data_node: DataNode::Begins,
                path: None,
                backup: None,
                spare: None,
                left: None,
                host_answers: false,
                has_project: false,
            }));
        }
        lacks
    }

    /// The nodes where a service runs or has its data now.
    pub(super) fn nodes(&self, service: &ServiceKey, spec: &ServiceSpec) -> BTreeSet<NodeId> {
        nodes_of(self.cluster, service, spec)
    }

    /// Records that the node creates those of the slot's volumes that do not exist yet.
    pub(super) fn begin(&mut self, slot: &SlotId, spec: &ServiceSpec, node: NodeId) {
        for volume in pinning(spec, slot) {
            if self.cluster.atlas().home(&volume).is_none() {
                self.begun.entry(volume).or_insert(node);
            }
        }
    }

    pub(super) fn of(&self, slot: &SlotId, spec: &ServiceSpec) -> Vec<VolumePlan> {
        let atlas = self.cluster.atlas();
        let decided = pinning(spec, slot).filter_map(|volume| {
            let home = atlas.home(&volume).map(|(node, _)| node);
            let node = home.or_else(|| self.begun.get(&volume).copied())?;
            let copies = atlas.copies_of(&volume).filter(|copy| *copy != node);
            Some(VolumePlan {
                node,
                name: self.name(node),
                begins: home.is_none(),
                unused: copies.map(|copy| self.name(copy)).collect(),
                volume,
            })
        });
        decided.collect()
    }

    fn name(&self, node: NodeId) -> String {
        let register = self.cluster.register(node);
        let name = register.map(|register| register.report.name.as_str());
        let name = name.or_else(|| self.cluster.atlas().name(node));
        name.map_or_else(|| node.short(), str::to_owned)
    }
}

fn pinning(spec: &ServiceSpec, slot: &SlotId) -> impl Iterator<Item = VolumeId> {
    spec.volumes.iter().filter_map(|mount| mount.pinning(slot))
}
