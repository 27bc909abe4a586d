//! Indexes the volumes that nodes report.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{
    BackupMark, DataOperation, ForgottenBackup, HeldVolume, KeptData, Lineage, NodeId,
    NodeRegister, ServiceKey, Slot, SlotId, Version, VolumeId,
};

use super::reminders::Reminders;
use super::{Hosts, owner, slot_id};

/// Tracks which node holds a copy of which volume.
#[derive(Debug, Default)]
pub(crate) struct Atlas {
    pub(super) nodes: BTreeMap<NodeId, Entry>,
    pub(super) copies: BTreeMap<VolumeId, BTreeMap<NodeId, HeldVolume>>,
    /// Anonymous volumes, by the slot that uses them.
    pub(super) unnamed: BTreeMap<SlotId, BTreeSet<VolumeId>>,
    /// Removed and replaced data, of the nodes that have any.
    removed: BTreeMap<NodeId, Vec<KeptData>>,
    reminders: Reminders,
}

#[derive(Debug)]
pub(super) struct Entry {
    name: String,
    version: Version,
    pub(super) volumes: BTreeSet<VolumeId>,
    /// Whether the whole entry is saved on the local disk.
    pub(super) is_saved: bool,
}

impl Atlas {
    /// Stores all that a register says about data, unless a newer one is known. Returns whether anything has changed.
    pub(crate) fn learn(&mut self, register: &NodeRegister) -> bool {
        let NodeRegister {
            node,
            version,
            report,
        } = register;
        if self
            .nodes
            .get(node)
            .is_some_and(|known| known.version > *version)
        {
            return false;
        }
        let differs = self.removed.get(node).map_or(&[][..], Vec::as_slice) != report.kept;
        if report.kept.is_empty() {
            self.removed.remove(node);
        } else if differs {
            self.removed.insert(*node, report.kept.clone());
        }
        self.set(*node, *version, &report.name, &report.volumes) || differs
    }

    pub(crate) fn removed(&self) -> impl Iterator<Item = (NodeId, &KeptData)> {
        self.removed
            .iter()
            .flat_map(|(node, all)| all.iter().map(|kept| (*node, kept)))
    }

    /// Whether a user has removed the volume since this line, so that its copies are leftovers.
    pub(crate) fn has_ended(&self, volume: &VolumeId, line: &Lineage) -> bool {
        self.removed()
            .any(|(_, kept)| kept.volume == *volume && kept.ends(line))
    }

    pub(crate) fn held_by(&self, volume: &VolumeId, node: NodeId) -> Option<&HeldVolume> {
        self.copies.get(volume)?.get(&node)
    }

    /// Stores a node's report, unless a newer one is known. Returns whether anything has changed.
    pub(crate) fn set(
        &mut self,
        node: NodeId,
        version: Version,
        name: &str,
        volumes: &[HeldVolume],
    ) -> bool {
        let known = self.nodes.get(&node);
        if known.is_some_and(|known| known.version > version) {
            return false;
        }
        if known.is_none() && volumes.is_empty() && !self.removed.contains_key(&node) {
            return false;
        }
        let new: BTreeSet<VolumeId> = volumes.iter().map(|held| held.volume.clone()).collect();
        let mut changed = false;
        let was_saved = known.is_some_and(|known| known.is_saved);
        let old = known.map(|known| known.volumes.clone()).unwrap_or_default();
        for gone in old.difference(&new) {
            changed = true;
            self.note_absence(gone, node);
            self.remove(gone, node);
        }
        for held in volumes {
            if let Some(slot) = owner(&held.volume) {
                let own = self.unnamed.entry(slot).or_default();
                own.insert(held.volume.clone());
            }
            let copies = self.copies.entry(held.volume.clone()).or_default();
            let earlier = copies.insert(node, held.clone());
            if earlier.as_ref() != Some(held) {
                changed = true;
                self.reminders.compare(node, earlier, held);
            }
        }
        // Keep the entry even without volumes, so that an older report cannot bring them back.
        let entry = Entry {
            name: name.to_owned(),
            version,
            volumes: new,
            is_saved: was_saved && !changed,
        };
        self.nodes.insert(node, entry);
        changed
    }

    fn note_absence(&mut self, volume: &VolumeId, node: NodeId) {
        self.reminders.end(node, volume);
        let mut removed = self.removed.get(&node).into_iter().flatten();
        let is_removed = removed.any(|kept| kept.volume == *volume);
        let active = self.home(volume).filter(|(home, _)| *home == node);
        if let Some((_, held)) = active.filter(|_| !is_removed) {
            let held = held.clone();
            self.reminders.miss(node, held);
        }
    }

    /// The backups of which this node reminds other nodes.
    pub(crate) fn forgotten_backups(&self, me: NodeId) -> Vec<ForgottenBackup> {
        let of_others = self.reminders.due().filter(|one| one.node != me);
        of_others.take(ForgottenBackup::MAX).collect()
    }

    /// Forgets a node. Returns whether it had volumes.
    pub(crate) fn forget(&mut self, node: NodeId) -> bool {
        self.reminders.forget(node);
        let volumes = self.nodes.remove(&node).map(|known| known.volumes);
        let volumes = volumes.unwrap_or_default();
        for volume in &volumes {
            self.remove(volume, node);
        }
        self.removed.remove(&node).is_some() || !volumes.is_empty()
    }

    fn remove(&mut self, volume: &VolumeId, node: NodeId) {
        if let Some(copies) = self.copies.get_mut(volume) {
            copies.remove(&node);
            if copies.is_empty() {
                self.copies.remove(volume);
                self.disown(volume);
            }
        }
    }

    fn disown(&mut self, volume: &VolumeId) {
        if let Some(slot) = owner(volume)
            && let Some(own) = self.unnamed.get_mut(&slot)
        {
            own.remove(volume);
            if own.is_empty() {
                self.unnamed.remove(&slot);
            }
        }
    }

    /// The anonymous volumes of a slot, on any node.
    pub(super) fn unnamed_of(&self, slot: &SlotId) -> impl Iterator<Item = &VolumeId> {
        self.unnamed.get(slot).into_iter().flatten()
    }

    /// The anonymous volumes of all slots of a service, on any node.
    pub(crate) fn unnamed_of_service<'a>(
        &'a self,
        service: &'a ServiceKey,
    ) -> impl Iterator<Item = &'a VolumeId> {
        let later = self.unnamed.range(slot_id(service, Slot::Replica(0))..);
        let own = later.take_while(move |(slot, _)| slot.service == *service);
        own.flat_map(|(_, volumes)| volumes)
    }

    pub(crate) fn has_unnamed(&self, service: &ServiceKey) -> bool {
        self.unnamed_of_service(service).next().is_some()
    }

    /// The authoritative copy of a volume, and the node that holds it.
    pub(crate) fn home(&self, volume: &VolumeId) -> Option<(NodeId, &HeldVolume)> {
        let copies = self.copies.get(volume)?.iter();
        let copies = copies.map(|(node, held)| (*node, held));
        let best = copies.max_by(|a, b| HeldVolume::compare(*a, *b));
        // What a move has left goes with its volume, so a new volume need not wait for that node.
        best.filter(|(node, held)| {
            held.given.is_none() || !self.has_ended(volume, &held.lineage_on(*node))
        })
    }

    /// Whether a namespace has several volumes that a restore covers, and all are active on this node.
    pub(super) fn has_all_of(&self, namespace: &str, node: NodeId) -> bool {
        // `0` sorts before every other name.
        let Ok(first) = VolumeId::new(namespace, "0", None) else {
            return false;
        };
        let later = self.copies.range(first..).map(|(volume, _)| volume);
        let homes: Vec<NodeId> = later
            .take_while(|volume| volume.namespace() == namespace)
            .filter(|volume| volume.kind().is_covered_by(DataOperation::Restore))
            .filter_map(|volume| Some(self.home(volume)?.0))
            .collect();
        homes.len() > 1 && homes.iter().all(|home| *home == node)
    }

    /// Whether a node has the active copy of any data.
    pub(crate) fn has_active(&self, node: NodeId) -> bool {
        let mut volumes = self
            .nodes
            .get(&node)
            .into_iter()
            .flat_map(|own| &own.volumes);
        volumes.any(|volume| {
            let home = self.home(volume);
            home.is_some_and(|(home, held)| home == node && held.used && !held.is_scratch())
        })
    }

    /// Groups volumes by the nodes that have their active copies.
    pub(crate) fn hosts(&self, volumes: &BTreeSet<VolumeId>) -> Hosts {
        let mut hosts = Hosts::new();
        for volume in volumes {
            if let Some((node, _)) = self.home(volume) {
                hosts.entry(node).or_default().insert(volume.clone());
            }
        }
        hosts
    }

    /// Records that this list of a node's volumes is saved on the local disk.
    pub(crate) fn note_saved(&mut self, node: NodeId, volumes: &[HeldVolume]) {
        let is_known = |held: &HeldVolume| {
            let copies = self.copies.get(&held.volume);
            copies.and_then(|copies| copies.get(&node)) == Some(held)
        };
        let all = volumes.iter().all(is_known);
        if let Some(entry) = self.nodes.get_mut(&node) {
            entry.is_saved = all && entry.volumes.len() == volumes.len();
        }
    }

    /// The highest generation that any copy has, had, or is about to have; zero when there is none.
    pub(crate) fn generation(&self, volume: &VolumeId) -> u64 {
        let copies = self.copies.get(volume).into_iter().flatten();
        let known = copies.map(|(_, held)| held.generation.max(standby_rank(held)));
        let removed = self.removed().filter(|(_, kept)| kept.volume == *volume);
        known
            .chain(removed.map(|(_, kept)| kept.generation))
            .max()
            .unwrap_or(0)
    }

    /// Like [`Self::generation`], but ignores the copy on `node` and copies that were handed over.
    pub(crate) fn generation_beside(&self, volume: &VolumeId, node: NodeId) -> u64 {
        let copies = self.copies.get(volume).into_iter().flatten();
        let others = copies.filter(|(other, _)| **other != node);
        others
            .map(|(_, held)| standby_rank(held))
            .max()
            .unwrap_or(0)
    }

    /// Nodes that have a copy of the volume, ordered by id.
    pub(crate) fn copies_of(&self, volume: &VolumeId) -> impl Iterator<Item = NodeId> {
        let copies = self.copies.get(volume).into_iter().flatten();
        copies.map(|(node, _)| *node)
    }

    /// Nodes that have data of the volume and have not handed it over, ordered.
    pub(crate) fn kept_on(&self, volume: &VolumeId) -> impl Iterator<Item = NodeId> {
        let copies = self.copies.get(volume).into_iter().flatten();
        let kept = copies.filter(|(_, held)| held.used && held.given.is_none());
        kept.map(|(node, _)| *node)
    }

    /// Another node that has written to its own copy of the same generation, as on the other side of a partition.
    pub(crate) fn rival(&self, volume: &VolumeId, node: NodeId) -> Option<NodeId> {
        let copies = self.copies.get(volume)?;
        let generation = |node| copies.get(&node).map(|held| held.generation);
        let mut others = self.kept_on(volume).filter(|other| *other != node);
        others.find(|other| generation(*other) == generation(node))
    }

    /// Each node's report of its copy of the volume.
    pub(crate) fn said_of(&self, volume: &VolumeId) -> impl Iterator<Item = &HeldVolume> {
        let copies = self.copies.get(volume).into_iter().flatten();
        copies.map(|(_, held)| held)
    }

    /// All copies, ordered by volume, then by node.
    pub(crate) fn copies(&self) -> impl Iterator<Item = (NodeId, &HeldVolume)> {
        let copies = self.copies.values().flatten();
        copies.map(|(node, held)| (*node, held))
    }

    /// The newest backup of a volume that any node reports, with the latest scheduled time that any backup covers.
    pub(crate) fn newest_backup(&self, volume: &VolumeId) -> Option<BackupMark> {
        let backups = || self.said_of(volume).filter_map(|held| held.backup.as_ref());
        let newest = backups().max_by_key(|backup| backup.at)?;
        Some(BackupMark {
            due: backups().filter_map(|backup| backup.due).max(),
            checkpoint: None,
            ..newest.clone()
        })
    }

    /// The name of a node that has or had volumes, as it was reported last.
    pub(crate) fn name(&self, node: NodeId) -> Option<&str> {
        self.nodes.get(&node).map(|known| known.name.as_str())
    }
}

/// The generation that a copy has or is about to have; zero if it was handed over.
pub(super) fn standby_rank(held: &HeldVolume) -> u64 {
    held.standby_rank().map_or(0, |(generation, _)| generation)
}
