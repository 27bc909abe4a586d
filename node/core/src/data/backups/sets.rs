//! Decides which volumes are saved together, and when their backups are verified.

use std::collections::BTreeSet;

use dunlin_state::model::{BackupPolicy, HeldVolume, NodeId, VolumeId};
use dunlin_state::timetable::Timetable;

use crate::data::sets;
use crate::engine::Engine;

/// The volumes on a node that are saved in one pause with this one, and the volume itself.
///
/// Volumes that may begin empty join only if they have a schedule. A set stays within one namespace, because rights do.
pub fn saved_with(engine: &Engine, node: NodeId, volume: &VolumeId) -> BTreeSet<VolumeId> {
    let is_needed = |other: &VolumeId| {
        engine.desired().services.iter().any(|(key, service)| {
            let mut mounts = service.spec.volumes.chunks(1);
            mounts.any(|mount| !mount[0].allow_empty && other.is_used_by(key, mount))
        })
    };
    let joins = |other: &VolumeId| {
        other.namespace() == volume.namespace()
            && !other.is_anonymous()
            && engine
                .backup_policy(other)
                .map_or_else(|| is_needed(other), |policy| !policy.alone)
    };
    let copies = engine.volumes().into_iter();
    let active = copies.filter(|copy| copy.node == node && copy.counts && copy.held.used);
    let joining = active.map(|copy| copy.held.volume).filter(joins).collect();
    let set = sets(engine.desired(), &joining)
        .into_iter()
        .find(|set| set.contains(volume));
    set.unwrap_or_else(|| BTreeSet::from([volume.clone()]))
}

/// The volumes of this node whose newest backup has to be verified now.
pub fn due_verifications(engine: &Engine, wall: u64) -> Vec<VolumeId> {
    let copies = engine.volumes().into_iter();
    let own = copies
        .filter(|copy| copy.node == engine.me().node && copy.counts && copy.held.backup.is_some());
    let due = own.filter(|copy| {
        engine
            .backup_policy(&copy.held.volume)
            .is_some_and(|policy| is_due(&copy.held, policy, wall))
    });
    due.map(|copy| copy.held.volume).collect()
}

fn is_due(held: &HeldVolume, policy: &BackupPolicy, wall: u64) -> bool {
    let done = held.backup.as_ref().and_then(|mark| mark.verified.as_ref());
    let times = policy
        .verify
        .schedule
        .as_ref()
        .and_then(|schedule| Timetable::of(schedule).ok());
    let last = times.and_then(|times| times.last_until(wall));
    last > Some(done.map_or(held.since, |done| done.at))
}
