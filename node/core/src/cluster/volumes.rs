//! Which nodes have the data of which volumes, and what follows from that for placement.
//!
//! Nodes report in their registers what they have; the [`Atlas`] is the index of that, and keeps what
//! was said by nodes that are gone until it has to forget it. Of several copies one counts, the same
//! everywhere ([`HeldVolume::precedence`]); the others are shown, never used by placement and never
//! deleted. A slot runs where that copy is: other nodes do not bid for it, do not take it and do
//! not start it.
//!
//! Volumes without a name belong to their slot whatever its specification says: often only the image
//! asks for them. They hold the slot for as long as the node lives that has them. Then it begins anew
//! elsewhere, which is reported.

pub(crate) mod files;
mod known;
mod standby;
#[cfg(test)]
mod tests;
mod together;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dunlin_state::model::{
    BackupMark, HeldVolume, NodeId, ServiceKey, ServiceSpec, Slot, SlotId, Version, VolumeId,
    VolumeScope,
};
use dunlin_state::windows::in_words;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;
pub(crate) use known::{KnownData, known_data, needs_confirmation, stamp, successor};
pub use standby::Spare;
pub(crate) use standby::age;
pub use together::Together;

/// Tracks which node holds a copy of which volume.
#[derive(Debug, Default)]
pub(crate) struct Atlas {
    nodes: BTreeMap<NodeId, Entry>,
    copies: BTreeMap<VolumeId, BTreeMap<NodeId, HeldVolume>>,
    /// Anonymous volumes, by the slot that uses them.
    unnamed: BTreeMap<SlotId, BTreeSet<VolumeId>>,
}

#[derive(Debug)]
struct Entry {
    name: String,
    version: Version,
    volumes: BTreeSet<VolumeId>,
    /// Whether the disk of this node knows all of it.
    is_saved: bool,
}

impl Atlas {
    /// Takes a node's word, unless a later one is known. Returns whether anything has changed.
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
        if known.is_none() && volumes.is_empty() {
            return false;
        }
        let new: BTreeSet<VolumeId> = volumes.iter().map(|held| held.volume.clone()).collect();
        let mut changed = false;
        let was_saved = known.is_some_and(|known| known.is_saved);
        let old = known.map(|known| known.volumes.clone()).unwrap_or_default();
        for gone in old.difference(&new) {
            changed = true;
            self.remove(gone, node);
        }
        for held in volumes {
            if let Some(slot) = owner(&held.volume) {
                let own = self.unnamed.entry(slot).or_default();
                own.insert(held.volume.clone());
            }
            let copies = self.copies.entry(held.volume.clone()).or_default();
            changed |= copies.insert(node, held.clone()).as_ref() != Some(held);
        }
        // Kept without volumes as well, so that an older word does not bring them back.
        let entry = Entry {
            name: name.to_owned(),
            version,
            volumes: new,
            is_saved: was_saved && !changed,
        };
        self.nodes.insert(node, entry);
        changed
    }

    /// Forgets a node. Returns whether it had volumes.
    pub(crate) fn forget(&mut self, node: NodeId) -> bool {
        let volumes = self.nodes.remove(&node).map(|known| known.volumes);
        let volumes = volumes.unwrap_or_default();
        for volume in &volumes {
            self.remove(volume, node);
        }
        !volumes.is_empty()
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

    /// The volumes without a name that a slot has data in, wherever that is.
    fn unnamed_of(&self, slot: &SlotId) -> impl Iterator<Item = &VolumeId> {
        self.unnamed.get(slot).into_iter().flatten()
    }

    fn has_unnamed(&self, service: &ServiceKey) -> bool {
        let first = slot_id(service, Slot::Replica(0));
        let next = self.unnamed.range(first..).next();
        next.is_some_and(|(slot, _)| slot.service == *service)
    }

    /// The authoritative copy of a volume, and the node that holds it.
    pub(crate) fn home(&self, volume: &VolumeId) -> Option<(NodeId, &HeldVolume)> {
        let copies = self.copies.get(volume)?.iter();
        let copies = copies.map(|(node, held)| (*node, held));
        copies.max_by(|a, b| HeldVolume::compare(*a, *b))
    }

    /// These volumes of a node are on the disk of this one.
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

    /// The highest generation that any copy has, or is about to have; zero when there is none.
    pub(crate) fn generation(&self, volume: &VolumeId) -> u64 {
        let copies = self.copies.get(volume).into_iter().flatten();
        let known = copies.map(|(_, held)| held.generation.max(standby_rank(held)));
        known.max().unwrap_or(0)
    }

    /// The same without the copy of one node, and without those that were given away.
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

    /// Nodes with data of the volume that they have not given away, ordered.
    pub(crate) fn kept_on(&self, volume: &VolumeId) -> impl Iterator<Item = NodeId> {
        let copies = self.copies.get(volume).into_iter().flatten();
        let kept = copies.filter(|(_, held)| held.used && held.given.is_none());
        kept.map(|(node, _)| *node)
    }

    /// What each node with a copy says of it.
    pub(crate) fn said_of(&self, volume: &VolumeId) -> impl Iterator<Item = &HeldVolume> {
        let copies = self.copies.get(volume).into_iter().flatten();
        copies.map(|(_, held)| held)
    }

    /// All copies, ordered by volume, then by node.
    pub(crate) fn copies(&self) -> impl Iterator<Item = (NodeId, &HeldVolume)> {
        let copies = self.copies.values().flatten();
        copies.map(|(node, held)| (*node, held))
    }

    /// The newest backup of a volume that any node knows of, with the latest time for which a schedule has got one.
    pub(crate) fn newest_backup(&self, volume: &VolumeId) -> Option<BackupMark> {
        let backups = || self.said_of(volume).filter_map(|held| held.backup.as_ref());
        let newest = backups().max_by_key(|backup| backup.at)?;
        Some(BackupMark {
            due: backups().filter_map(|backup| backup.due).max(),
            ..newest.clone()
        })
    }

    /// The name of a node that has or had volumes, as it was reported last.
    pub(crate) fn name(&self, node: NodeId) -> Option<&str> {
        self.nodes.get(&node).map(|known| known.name.as_str())
    }
}

/// Where the data of a volume is that a slot needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elsewhere {
    pub volume: VolumeId,
    pub node: NodeId,
    pub name: String,
    #[serde(rename = "keeper")]
    pub data_node: DataNode,
    /// The path of these files on that host, if they are there by a bind mount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The newest backup of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupMark>,
    /// A copy that may take its place, when the node does not answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spare: Option<Spare>,
}

/// What is known of the node that has the data of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataNode {
    Answers,
    /// It has none yet: in a plan, an earlier replica would begin the volume there.
    Begins,
    Silent {
        /// Since when, in milliseconds since the Unix epoch; `None` when it has not answered since
        /// this node started.
        since: Option<u64>,
    },
    Left,
}

impl DataNode {
    pub(crate) fn of(cluster: &Cluster, node: NodeId) -> Self {
        match cluster.health(node) {
            NodeHealth::Alive => Self::Answers,
            NodeHealth::Left => Self::Left,
            NodeHealth::Suspect | NodeHealth::Gone => Self::Silent {
                since: cluster.silent_since(node),
            },
        }
    }
}

impl Elsewhere {
    fn of(cluster: &Cluster, volume: VolumeId, node: NodeId) -> Self {
        Self {
            backup: cluster.atlas().newest_backup(&volume),
            name: cluster.atlas().name(node).unwrap_or_default().to_owned(),
            data_node: DataNode::of(cluster, node),
            node,
            volume,
            path: None,
            spare: None,
        }
    }

    /// The same with a copy that may take the place of the data, if there is one.
    fn with_spare(mut self, cluster: &Cluster, service: &ServiceKey, spec: &ServiceSpec) -> Self {
        if matches!(self.data_node, DataNode::Silent { .. } | DataNode::Left) {
            self.spare = standby::spare(cluster, &self.volume, (service, spec));
        }
        self
    }

    /// What the user can do about the problem.
    pub(crate) fn fix(&self) -> String {
        let Self { volume, name, .. } = self;
        if self.path.is_some() {
            return files::fix(self);
        }
        if let Some(spare) = &self.spare {
            let since = match self.data_node {
                DataNode::Silent { since } => since,
                DataNode::Answers | DataNode::Begins | DataNode::Left => None,
            };
            return spare.fix(volume, since);
        }
        if let Some(backup) = &self.backup
            && matches!(self.data_node, DataNode::Silent { .. } | DataNode::Left)
        {
            return format!(
                "wait for {name}, or restore the backup of {} from {}: `dunlin backup restore {volume}`",
                in_words(backup.at),
                backup.target
            );
        }
        match self.data_node {
            DataNode::Answers => format!(
                "make room on {name}, or move the data with `dunlin volume move {volume} --node`"
            ),
            DataNode::Begins => format!("make room on {name} for all that share the volume"),
            DataNode::Silent { .. } => format!(
                "wait for {name}, restore a backup with `dunlin backup restore {volume}`, bring the data \
                 with `dunlin volume import --node`, or begin with an empty one: \
                 `dunlin volume create --force {volume}`"
            ),
            DataNode::Left => format!(
                "let {name} join again, restore a backup with `dunlin backup restore {volume}`, bring the \
                 data with `dunlin volume import --node`, or begin with an empty one: \
                 `dunlin volume create {volume}`"
            ),
        }
    }
}

impl fmt::Display for Elsewhere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { volume, name, .. } = self;
        match &self.path {
            _ if self.data_node == DataNode::Begins => {
                return write!(f, "volume {volume} would be created on {name}");
            }
            Some(path) => write!(f, "its files are on {name} ({path})")?,
            None => write!(f, "the data of volume {volume} is on {name}")?,
        }
        match self.data_node {
            DataNode::Answers | DataNode::Begins => Ok(()),
            DataNode::Silent { since: None } => f.write_str(", which does not answer"),
            DataNode::Silent { since: Some(since) } => {
                write!(f, ", which does not answer since {}", in_words(since))
            }
            DataNode::Left => f.write_str(", which has left the cluster"),
        }
    }
}

/// The generation that a copy has or is about to have; zero if it was given away.
fn standby_rank(held: &HeldVolume) -> u64 {
    held.standby_rank().map_or(0, |(generation, _)| generation)
}

/// The slot whose volume this is, if people gave it no name. On each node, that of a daemon service counts
/// as the first.
fn owner(volume: &VolumeId) -> Option<SlotId> {
    let (service, slot) = volume.replica().filter(|_| volume.is_anonymous())?;
    let service = ServiceKey::new(volume.namespace(), service).ok()?;
    Some(slot_id(&service, Slot::Replica(slot)))
}

/// Whether this is an anonymous volume of the slot.
pub(crate) fn is_unnamed_of(volume: &VolumeId, slot: &SlotId) -> bool {
    let index = match slot.slot {
        Slot::Replica(index) => index,
        Slot::Node(_) => 0,
    };
    volume.is_anonymous()
        && volume.namespace() == slot.service.namespace()
        && volume.replica() == Some((slot.service.name(), index))
}

/// The volumes that bind a slot to the node with their data, where there is some, or to the one that takes its place.
fn binding<'a>(
    cluster: &'a Cluster,
    spec: &'a ServiceSpec,
    slot: &'a SlotId,
) -> impl Iterator<Item = (VolumeId, NodeId)> + 'a {
    let atlas = cluster.atlas();
    let named = spec
        .volumes
        .iter()
        .filter_map(move |mount| mount.pinning(slot));
    let heir = standby::heir(cluster, spec, slot);
    let named = named.filter_map(move |volume| {
        let (home, _) = atlas.home(&volume)?;
        let heir = heir.filter(|_| standby::is_lost(cluster, &volume));
        Some((volume, heir.unwrap_or(home)))
    });
    let unnamed = atlas.unnamed_of(slot).filter_map(move |volume| {
        let (home, held) = atlas.home(volume)?;
        let lives = match cluster.health(home) {
            NodeHealth::Alive | NodeHealth::Suspect => true,
            NodeHealth::Gone | NodeHealth::Left => false,
        };
        (held.used && lives).then(|| (volume.clone(), home))
    });
    named.chain(unnamed)
}

/// What stands against this slot on this node: data that it needs is on another one.
pub(crate) fn lacks(
    cluster: &Cluster,
    service: &ServiceKey,
    spec: &ServiceSpec,
    slot: Slot,
    node: NodeId,
) -> Vec<Elsewhere> {
    let id = slot_id(service, slot);
    let elsewhere = binding(cluster, spec, &id).filter(|(_, home)| *home != node);
    elsewhere
        .map(|(volume, home)| Elsewhere::of(cluster, volume, home))
        .map(|elsewhere| elsewhere.with_spare(cluster, service, spec))
        .chain(files::kept_elsewhere(cluster, spec, &id, node))
        .collect()
}

/// A volume of the slot whose data is on a lost node, and in whose place a copy of this node may be, with that node.
pub(crate) fn inherited(
    cluster: &Cluster,
    spec: &ServiceSpec,
    slot: &SlotId,
    node: NodeId,
) -> Option<(VolumeId, NodeId)> {
    standby::heir(cluster, spec, slot).filter(|heir| *heir == node)?;
    let mut named = spec.volumes.iter().filter_map(|mount| mount.pinning(slot));
    named.find_map(|volume| {
        let (home, _) = cluster.atlas().home(&volume)?;
        (home != node).then_some((volume, home))
    })
}

/// The slot's volumes whose data is on lost nodes, and its latest generation beside what this node has.
pub(crate) fn lost(cluster: &Cluster, spec: &ServiceSpec, slot: &SlotId) -> Vec<(VolumeId, u64)> {
    let pinning = spec.volumes.iter().filter_map(|mount| mount.pinning(slot));
    let lost = pinning.filter(|volume| standby::is_lost(cluster, volume));
    let latest = |volume: &VolumeId| cluster.atlas().generation_beside(volume, cluster.me());
    lost.map(|volume| (volume.clone(), latest(&volume)))
        .collect()
}

/// The nodes that this slot's data is on: it can run only where that is one. Empty when it may run
/// anywhere.
pub(crate) fn homes(
    cluster: &Cluster,
    service: &ServiceKey,
    spec: &ServiceSpec,
    slot: Slot,
) -> BTreeSet<NodeId> {
    if !may_bind(cluster, service, spec) {
        return BTreeSet::new();
    }
    let id = slot_id(service, slot);
    binding(cluster, spec, &id).map(|(_, home)| home).collect()
}

/// Whether volume data may determine which nodes run the service's slots.
pub(crate) fn may_bind(cluster: &Cluster, service: &ServiceKey, spec: &ServiceSpec) -> bool {
    !spec.volumes.is_empty() || cluster.atlas().has_unnamed(service)
}

/// The volume whose data keeps a slot on this node, if any; the first of several. One that nobody has yet
/// will be where the slot is.
pub(crate) fn keeps(
    cluster: &Cluster,
    service: &ServiceKey,
    spec: &ServiceSpec,
    slot: Slot,
    node: NodeId,
) -> Option<VolumeId> {
    let id = slot_id(service, slot);
    let mut binding = binding(cluster, spec, &id);
    pin(service, spec, slot).or_else(|| binding.find(|(_, home)| *home == node).map(|(v, _)| v))
}

/// Where the data of a volume is that counts, if another node than this one has written to it.
pub(crate) fn left_by(cluster: &Cluster, volume: &VolumeId, node: NodeId) -> Option<Elsewhere> {
    let (home, held) = cluster.atlas().home(volume)?;
    (home != node && held.used).then(|| Elsewhere::of(cluster, volume.clone(), home))
}

/// The volume that binds a slot to wherever its data is, if any; the first of several.
pub(crate) fn pin(service: &ServiceKey, spec: &ServiceSpec, slot: Slot) -> Option<VolumeId> {
    let id = slot_id(service, slot);
    spec.volumes.iter().find_map(|mount| mount.pinning(&id))
}

/// Whether replicas share a volume that nobody has yet: one of them makes it, and the others follow.
pub(crate) fn begins_shared(cluster: &Cluster, service: &ServiceKey, spec: &ServiceSpec) -> bool {
    let id = slot_id(service, Slot::Replica(0));
    let mut shared = spec.volumes.iter();
    shared.any(|mount| {
        let volume = mount.pinning(&id);
        let volume = volume.filter(|_| mount.scope == VolumeScope::Node);
        volume.is_some_and(|volume| cluster.atlas().home(&volume).is_none())
    })
}

fn slot_id(service: &ServiceKey, slot: Slot) -> SlotId {
    SlotId {
        service: service.clone(),
        slot,
    }
}
