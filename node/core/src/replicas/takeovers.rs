//! Replaces data on a lost node with this node's copies, using the votes of a strict singleton.
//!
//! A slot is claimed here first. This node then wins the votes of all slots that use the data ([`Group`]), so their
//! previous holder has stopped by then. It announces the takeover and waits until a majority of each slot's voters has it
//! on disk. They no longer vote for the old data, even if its node returns just when this one is cut off. Only then do the
//! copies replace the data, and they become authoritative only if the votes are still valid. All copies of a group
//! become authoritative together; otherwise a crash in between would leave its data inconsistent.

mod group;

use std::collections::BTreeMap;

use dunlin_state::Now;
use dunlin_state::model::{NodeId, SlotId, VolumeId};

use crate::cluster::ClusterView;
use crate::cluster::volumes::{age, copies, lost_since, setting};
use crate::handover::Task;
use crate::io::{Effect, Outbox};
pub(super) use group::Group;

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
    /// The takeovers under way, by the claimed slots that wait for them.
    groups: BTreeMap<SlotId, Group>,
}

impl Takeovers {
    pub(super) fn groups(&self) -> &BTreeMap<SlotId, Group> {
        &self.groups
    }

    /// Sets the takeover that a slot waits for. Returns the volumes that no takeover has any more.
    pub(super) fn follow(&mut self, slot: &SlotId, group: Option<Group>) -> Vec<VolumeId> {
        let before = match group {
            Some(group) => self.groups.insert(slot.clone(), group),
            None => self.groups.remove(slot),
        };
        let mut dropped = Vec::from_iter(before.into_iter().flat_map(|old| old.lost.into_keys()));
        dropped.retain(|volume| {
            self.groups
                .values()
                .all(|one| !one.lost.contains_key(volume))
        });
        for volume in &dropped {
            self.placed.remove(volume);
        }
        dropped
    }

    /// Ends all takeovers that have one of these volumes.
    pub(super) fn finish(&mut self, done: &Group) {
        let is_open = |volume: &VolumeId| !done.lost.contains_key(volume);
        self.placed.retain(|volume, _| is_open(volume));
        for group in self.groups.values_mut() {
            group.lost.retain(|volume, _| is_open(volume));
        }
        self.groups.retain(|_, group| !group.lost.is_empty());
    }

    /// Asks the shell to put the group's copies in place.
    pub(super) fn ask(&mut self, group: &Group, now: Now, out: &mut Outbox) {
        self.asked
            .retain(|_, at| now.mono.saturating_sub(*at) < AGAIN_MS);
        for (volume, generation) in group.generations() {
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

    pub(super) fn has_all(&self, group: &Group) -> bool {
        let mut lost = group.generations();
        lost.all(|(volume, generation)| self.placed.get(&volume) == Some(&generation))
    }

    /// Forgets a copy that will not become authoritative.
    pub(super) fn forget(&mut self, volume: &VolumeId) {
        self.placed.remove(volume);
    }
}

fn by_hand(volume: &VolumeId) -> String {
    format!("`dunlin volume promote {volume}` switches to the copy here")
}

/// Why a slot does not fail over automatically to the copy of a volume on the lost node `from`.
fn obstacle(
    takeovers: &mut Takeovers,
    slot: &SlotId,
    (volume, from): (&VolumeId, NodeId),
    view: &ClusterView,
) -> Option<String> {
    let (name, by_hand) = (view.name(from), by_hand(volume));
    // After a blackout, the other node may just be slower to start.
    let (Some(since), _) = lost_since(&view.cluster, volume, &name) else {
        return Some(format!(
            "waits for {name}, which has the data of volume {volume} and has not answered since this node started; \
             {by_hand}"
        ));
    };
    if takeovers.lacks_last_writes((volume, from), view) {
        return Some(format!(
            "waits for {name}, which was shut down before it could hand over the last writes to volume {volume}; {by_hand}"
        ));
    }
    let age = too_old(slot, (volume, since), view)?;
    Some(format!(
        "the copy of volume {volume} was {age} old when {name} stopped answering, more than its max_age; {by_hand}"
    ))
}

fn too_old(slot: &SlotId, (volume, since): (&VolumeId, u64), view: &ClusterView) -> Option<String> {
    let spec = &view.desired.services.get(&slot.service)?.spec;
    let copy = copies::standby_on(&view.cluster, view.me(), volume)?;
    let lost = since.saturating_sub(copy.at);
    (lost > setting(volume, &slot.service, spec)?.max_age()).then(|| age(lost))
}
