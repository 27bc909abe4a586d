//! Copies on this node that take the place of data on a lost one, with the votes of a strict singleton.
//!
//! The slot is claimed here first, and waits for its votes like every strict singleton: whoever ran it before has ended
//! it by then. Then this node announces what it is about to do, and waits until a majority of the voters has that on disk:
//! they do not vote for the old data any more, should its node return just when this one is cut off. Only then the copy is
//! put in the place of the data, and it counts only if the votes still hold. The copies of all volumes of a slot count at
//! once: its data would be torn apart if this node died between two of them.

use std::collections::BTreeMap;

use dunlin_state::Now;
use dunlin_state::desired::Desired;
use dunlin_state::model::{NodeId, ServiceKey, SlotId, VolumeId};

use crate::cluster::ClusterView;
use crate::handover::Task;
use crate::io::{Effect, Outbox};

/// Milliseconds until the shell is asked again for a copy of which nothing was heard.
const AGAIN_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(crate) struct Takeovers {
    /// When the shell was asked to put a copy in place.
    asked: BTreeMap<VolumeId, u64>,
    /// Copies that are in place, with the generation of the lost data, and do not count yet.
    placed: BTreeMap<VolumeId, u64>,
}

impl Takeovers {
    /// Asks for the copies of volumes whose data, of these generations, is lost.
    pub(super) fn ask(&mut self, lost: Vec<(VolumeId, u64)>, now: Now, out: &mut Outbox) {
        self.asked
            .retain(|_, at| now.mono.saturating_sub(*at) < AGAIN_MS);
        for (volume, generation) in lost {
            let is_placed = self.placed.get(&volume) == Some(&generation);
            if is_placed || self.asked.contains_key(&volume) {
                continue;
            }
            self.asked.insert(volume.clone(), now.mono);
            out.effect(Effect::Handover(Task::TakeOver { volume, generation }));
        }
    }

    /// The copy is in its place, or cannot be.
    pub(super) fn answered(&mut self, volume: &VolumeId, generation: u64) {
        self.asked.remove(volume);
        self.placed.insert(volume.clone(), generation);
    }

    /// Whether the copies of all of these are in place.
    pub(super) fn has_all(&self, lost: &[(VolumeId, u64)]) -> bool {
        let mut lost = lost.iter();
        lost.all(|(volume, generation)| self.placed.get(volume) == Some(generation))
    }

    /// They count now, or never will.
    pub(super) fn forget(&mut self, volumes: impl Iterator<Item = VolumeId>) {
        for volume in volumes {
            self.placed.remove(&volume);
        }
    }
}

/// Why a slot does not go on by itself with the copy of a volume whose node, `from`, is lost.
pub(super) fn obstacle(
    slot: &SlotId,
    (volume, from): (&VolumeId, NodeId),
    view: &ClusterView,
) -> Option<String> {
    let name = view.name(from);
    let by_hand = format!("`dunlin volume promote {volume}` switches to the copy here");
    // After a blackout, the other one may only take longer to start.
    if view.cluster.silent_since(from).is_none() {
        return Some(format!(
            "waits for {name}, which has the data of volume {volume} and has not answered since this node started; \
             {by_hand}"
        ));
    }
    let other = other_user(&view.desired, volume, &slot.service)?;
    Some(format!(
        "{other} uses volume {volume} too, and may still write to it on {name}; {by_hand}"
    ))
}

/// The service of another slot that may write to a volume: that has votes of its own, which may last longer.
fn other_user<'a>(
    desired: &'a Desired,
    volume: &VolumeId,
    service: &ServiceKey,
) -> Option<&'a ServiceKey> {
    let mut users = desired.services.iter().filter(|(key, other)| {
        let is_shared = *key != service || other.replicas > 1 && volume.replica().is_none();
        is_shared && volume.is_used_by(key, &other.spec.volumes)
    });
    users.next().map(|(key, _)| key)
}
