//! Replaces data on a lost node with this node's copies, using the votes of a strict singleton.
//!
//! The slot is claimed here first, and waits for its votes like every strict singleton, so the previous holder has
//! stopped by then. This node then announces the takeover and waits until a majority of the voters has it on disk. They
//! no longer vote for the old data, even if its node returns just when this one is cut off. Only then does the copy
//! replace the data, and it becomes authoritative only if the votes are still valid. The copies of all volumes of a
//! slot become authoritative together; otherwise a crash in between would leave the slot's data inconsistent.

use std::collections::BTreeMap;

use dunlin_state::Now;
use dunlin_state::model::{NodeId, ServiceKey, SlotId, VolumeId};

use crate::cluster::ClusterView;
use crate::cluster::volumes::{age, copies, setting};
use crate::handover::Task;
use crate::io::{Effect, Outbox};

/// Milliseconds until an unanswered request to the shell for a copy is repeated.
const AGAIN_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(crate) struct Takeovers {
    /// When the shell was asked to put a copy in place.
    asked: BTreeMap<VolumeId, u64>,
    /// Copies that are in place but not authoritative yet, with the generation of the lost data.
    placed: BTreeMap<VolumeId, u64>,
    /// The times of copies that are known to lack the last writes before a shutdown.
    incomplete: BTreeMap<VolumeId, u64>,
}

impl Takeovers {
    /// Asks the shell to put copies in place for these lost volumes and generations.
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

    /// A host that shuts down hands over what it can, and keeps the last writes of the rest. Only a refresh of the copy
    /// changes that; a short boot does not.
    fn lacks_last_writes(
        &mut self,
        (volume, from): (&VolumeId, NodeId),
        view: &ClusterView,
    ) -> bool {
        let time = |volume: &VolumeId| {
            copies::standby_on(&view.cluster, view.me(), volume).map(|copy| copy.at)
        };
        self.incomplete
            .retain(|volume, at| time(volume) == Some(*at));
        if view
            .cluster
            .register(from)
            .is_some_and(|of| of.report.stopping)
        {
            self.incomplete
                .extend(time(volume).map(|at| (volume.clone(), at)));
        }
        // This node may have restarted since the shutdown too.
        let resumed_at = view
            .roster
            .entries()
            .get(&from)
            .map(|entry| entry.resumed_at);
        self.incomplete.contains_key(volume) || time(volume).is_some_and(|at| Some(at) < resumed_at)
    }

    /// Records the shell's answer that the copy is in place.
    pub(super) fn answered(&mut self, volume: &VolumeId, generation: u64) {
        self.asked.remove(volume);
        self.placed.insert(volume.clone(), generation);
    }

    /// Whether the copies of all these volumes are in place.
    pub(super) fn has_all(&self, lost: &[(VolumeId, u64)]) -> bool {
        let mut lost = lost.iter();
        lost.all(|(volume, generation)| self.placed.get(volume) == Some(generation))
    }

    /// Forgets copies that have become authoritative or never will.
    pub(super) fn forget(&mut self, volumes: impl Iterator<Item = VolumeId>) {
        for volume in volumes {
            self.placed.remove(&volume);
        }
    }
}

/// Why a slot does not fail over automatically to the copy of a volume on the lost node `from`.
pub(super) fn obstacle(
    takeovers: &mut Takeovers,
    slot: &SlotId,
    (volume, from): (&VolumeId, NodeId),
    view: &ClusterView,
) -> Option<String> {
    let name = view.name(from);
    let by_hand = format!("`dunlin volume promote {volume}` switches to the copy here");
    // After a blackout, the other node may just be slower to start.
    if view.cluster.silent_since(from).is_none() {
        return Some(format!(
            "waits for {name}, which has the data of volume {volume} and has not answered since this node started; \
             {by_hand}"
        ));
    }
    if takeovers.lacks_last_writes((volume, from), view) {
        return Some(format!(
            "waits for {name}, which was shut down before it could hand over the last writes to volume {volume}; {by_hand}"
        ));
    }
    if let Some(age) = too_old(slot, (volume, from), view) {
        return Some(format!(
            "the copy of volume {volume} was {age} old when {name} stopped answering, more than its max_age; {by_hand}"
        ));
    }
    let other = other_user(view, (volume, from), &slot.service)?;
    Some(format!(
        "{other} uses volume {volume} too, and may still write to it on {name}; {by_hand}"
    ))
}

/// The service of another slot that may write to the volume. That slot has its own votes, which may be valid for
/// longer.
fn other_user<'a>(
    view: &'a ClusterView,
    (volume, from): (&VolumeId, NodeId),
    service: &ServiceKey,
) -> Option<&'a ServiceKey> {
    let claims = view
        .cluster
        .register(from)
        .map(|register| &register.report.claims);
    // A run that was cancelled has ended before its replica has.
    let may_run = |key: &ServiceKey| {
        claims.is_none_or(|claims| {
            claims
                .iter()
                .any(|claim| claim.slot.service == *key && !claim.phase.has_ended())
        })
    };
    let services = view.desired.services.iter();
    let mut users = services
        .filter(|(key, other)| !other.is_ended_run() || may_run(key))
        .filter(|(key, other)| {
            let is_shared = *key != service || other.replicas > 1 && volume.replica().is_none();
            is_shared && volume.is_used_by(key, &other.spec.volumes)
        });
    users.next().map(|(key, _)| key)
}

fn too_old(
    slot: &SlotId,
    (volume, from): (&VolumeId, NodeId),
    view: &ClusterView,
) -> Option<String> {
    let spec = &view.desired.services.get(&slot.service)?.spec;
    let copy = copies::standby_on(&view.cluster, view.me(), volume)?;
    let lost = view.cluster.silent_since(from)?.saturating_sub(copy.at);
    (lost > setting(volume, &slot.service, spec)?.max_age()).then(|| age(lost))
}
