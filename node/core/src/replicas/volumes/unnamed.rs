//! Anonymous volumes of a slot that returns to this node without their newest data, as in a failover after a move.
//!
//! Scratch space has no standby copies. So the replica starts with this node's older copy, not an empty volume.

use dunlin_state::Now;
use dunlin_state::model::{Cause, HeldVolume, Lineage, ServiceSpec, SlotId, VolumeKind};

use super::Volumes;
use crate::cluster::{ClusterView, volumes};
use crate::replicas::replica::LocalReplica;

/// Whether the slot may start with what a move has left here. It waits if the move is unfinished, or if this node is cut
/// off, since the other node may then still serve.
pub(super) fn may_resume(
    held: &HeldVolume,
    slot: &SlotId,
    spec: &ServiceSpec,
    view: &ClusterView,
) -> bool {
    is_superseded(held, view) && (!view.isolation.is_cut_off() || has_named_data(slot, spec, view))
}

fn is_superseded(held: &HeldVolume, view: &ClusterView) -> bool {
    let home = view.cluster.atlas().home(&held.volume);
    held.volume.kind() == VolumeKind::Anonymous
        && home.is_some_and(|(_, active)| active.used && active.generation > held.generation)
}

fn has_named_data(slot: &SlotId, spec: &ServiceSpec, view: &ClusterView) -> bool {
    let mut named = spec.volumes.iter().filter_map(|mount| mount.pinning(slot));
    named.any(|volume| {
        view.cluster
            .atlas()
            .home(&volume)
            .is_some_and(|(home, _)| home == view.me())
    })
}

impl Volumes {
    /// Makes the copies that a replica runs with the active ones. What a move has left would be deleted after a day, and
    /// the other node's copy would keep the slot away from its named volumes. Otherwise the newer copy stays the
    /// active one, since this node may only be cut off from it.
    pub(super) fn resume_unnamed(&mut self, replica: &LocalReplica, view: &ClusterView, now: Now) {
        let (slot, cluster, me) = (&replica.claim.slot, &view.cluster, view.me());
        let is_bound = || {
            replica
                .spec
                .iter()
                .any(|spec| has_named_data(slot, spec, view))
        };
        let older = replica.volumes().filter(|volume| {
            self.own.get(volume).is_some_and(|own| {
                is_superseded(&own.held, view) && (own.held.given.is_some() || is_bound())
            })
        });
        for volume in Vec::from_iter(older) {
            let left = volumes::left_by(cluster, &volume, me);
            let text = left.map(|left| format!("goes on with older data: {left}"));
            self.left_behind
                .entry(slot.clone())
                .or_default()
                .extend(text);
            let generation = cluster.atlas().generation(&volume).saturating_add(1);
            let line = Lineage::begin(&volume, me, generation, now.wall, Cause::Unknown);
            self.insert(volume, (line, true), 0, view);
        }
    }
}
