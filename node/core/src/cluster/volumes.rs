//! Tracks which nodes have the data of which volumes, and derives placement restrictions from that.
//!
//! Nodes report their volumes in their registers. The [`Atlas`] indexes those reports, and keeps the reports of gone
//! nodes until it has to forget them. Among several copies one is authoritative, the same on every node
//! ([`HeldVolume::precedence`]); the others are shown, but never used by placement and never deleted. A slot runs on
//! the node with the authoritative copy: other nodes do not bid for it, claim it or start it.
//!
//! Anonymous volumes belong to their slot regardless of its specification, since often only the image declares them.
//! One that its node reports as written is [needed] like a named one. Any other is scratch space: it binds the slot only
//! while its node is alive.

mod atlas;
pub(crate) mod awaited;
pub(crate) mod continuity;
pub(crate) mod copied;
pub(crate) mod copies;
pub(crate) mod costs;
pub(crate) mod defaults;
pub(crate) mod fences;
pub(crate) mod files;
mod known;
mod migration;
pub(crate) mod names;
mod reminders;
pub(crate) mod stacks;
mod standby;
#[cfg(test)]
mod tests;
mod together;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dunlin_state::desired::Desired;
use dunlin_state::model::{
    BackupMark, Cause, DirectState, NodeId, ServiceKey, ServiceSpec, Slot, SlotId, VolumeId,
    VolumeKind, VolumeScope,
};
use dunlin_state::windows::in_words;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;
pub(crate) use atlas::Atlas;
pub use files::{path_of_files, path_of_volume};
pub(crate) use known::{KnownData, known_data, needs_confirmation, stamp, successor};
pub use standby::Spare;
pub(crate) use standby::{age, best_standby, lost_since, setting};
pub(crate) use together::project_sets;
pub use together::{Together, sets};

pub(crate) type Hosts = BTreeMap<NodeId, BTreeSet<VolumeId>>;

/// The location of volume data that a slot needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elsewhere {
    pub volume: VolumeId,
    pub node: NodeId,
    pub name: String,
    #[serde(rename = "keeper")]
    pub data_node: DataNode,
    /// The path on that host, if the data is a bind mount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The newest backup of the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupMark>,
    /// A standby copy that may replace the data, if the node does not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spare: Option<Spare>,
    /// The data that a move left on another node, if the node with the active copy does not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left: Option<Box<Spare>>,
    /// Whether the kernel of a silent node still answers on a private network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub host_answers: bool,
    /// Whether that node has further volumes of the project, and no other node has any. They are restored together.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_project: bool,
}

/// The state of the node that has the data of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataNode {
    Answers,
    /// No data yet: in a plan, an earlier replica would create the volume on this node.
    Begins,
    Silent {
        /// When the node stopped responding, in milliseconds since the Unix epoch; `None` if it has not responded since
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

pub(crate) fn only_its_host_answers(cluster: &Cluster, node: NodeId) -> bool {
    let alive = (cluster.registers()).filter(|one| cluster.health(one.node) == NodeHealth::Alive);
    let mut paths = alive.filter_map(|one| one.report.private.as_ref()?.paths.get(&node));
    matches!(DataNode::of(cluster, node), DataNode::Silent { .. })
        && paths.any(|path| *path == DirectState::Works)
}

impl Elsewhere {
    fn of(cluster: &Cluster, volume: VolumeId, node: NodeId) -> Self {
        let name = cluster.register(node).map(|of| of.report.name.as_str());
        let name = cluster.atlas().name(node).or(name);
        Self {
            backup: cluster.atlas().newest_backup(&volume),
            name: name.map_or_else(|| node.short(), str::to_owned),
            data_node: DataNode::of(cluster, node),
            node,
            volume,
            path: None,
            spare: None,
            left: None,
            host_answers: only_its_host_answers(cluster, node),
            has_project: false,
        }
    }

    /// Adds the data's path, and the standby copy that may replace it, if there are any.
    fn of_service(mut self, cluster: &Cluster, service: &ServiceKey, spec: &ServiceSpec) -> Self {
        let whole = spec
            .host_volumes()
            .find(|one| one.name == self.volume.name());
        self.path = whole.map(|whole| whole.path.clone());
        if matches!(self.data_node, DataNode::Silent { .. } | DataNode::Left) {
            self.spare = standby::spare(cluster, &self.volume, (service, spec));
            self.left = standby::left(cluster, &self.volume).map(Box::new);
            // Commands take a namespace for the project.
            let namespace = self.volume.namespace();
            let project = spec.policy.project.as_deref();
            self.has_project = project
                .is_some_and(|name| ServiceKey::namespace_of(name) == namespace)
                && cluster.atlas().has_all_of(namespace, self.node);
        }
        self
    }

    /// What a restore should name.
    fn restored(&self) -> String {
        if self.has_project {
            self.volume.namespace().to_owned()
        } else {
            self.volume.to_string()
        }
    }

    /// Advice on how the user can fix the problem.
    pub(crate) fn fix(&self) -> String {
        if self.host_answers {
            let name = &self.name;
            return format!(
                "start the daemon on {name}: that host still answers on the private network, so its containers may \
                 still take calls and write"
            );
        }
        let usual = self.usual_fix();
        // A standby copy or a later backup has newer data.
        let is_newest = |left: &&Spare| {
            let times = [
                self.spare.as_ref().map(|s| s.at),
                self.backup.as_ref().map(|b| b.at),
            ];
            times.into_iter().flatten().all(|at| at < left.at)
        };
        match self.left.as_deref().filter(is_newest) {
            Some(Spare { name, at, .. }) => format!(
                "{name} still has the data as it was before its move at {}: \
                 `dunlin volume promote {} --node {name}` switches to it; or {usual}",
                in_words(*at),
                self.volume
            ),
            None => usual,
        }
    }

    fn usual_fix(&self) -> String {
        let Self { volume, name, .. } = self;
        if volume.kind() == VolumeKind::PlainBind {
            return files::fix(self);
        }
        let restored = self.restored();
        // A device that has left the site no longer gets new copies.
        let is_newest = |spare: &&Spare| {
            self.backup
                .as_ref()
                .is_none_or(|backup| backup.at <= spare.at)
        };
        if let Some(spare) = self.spare.as_ref().filter(is_newest) {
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
                "wait for {name}, or restore the backup of {} from {}: `dunlin backup restore {restored}`",
                in_words(backup.at),
                backup.target
            );
        }
        match self.data_node {
            DataNode::Answers => format!(
                "make room on {name}, or move the data with `dunlin volume move {volume} --node NODE`"
            ),
            DataNode::Begins => format!("make room on {name} for all that share the volume"),
            DataNode::Silent { .. } | DataNode::Left if self.path.is_some() => format!(
                "start {name}, restore a backup with `dunlin backup restore {restored}`, or go on with the files that \
                 another node has at that path: `dunlin volume create --force {volume} --node NODE`"
            ),
            DataNode::Silent { .. } => format!(
                "wait for {name}, restore a backup with `dunlin backup restore {restored}`, bring the data \
                 with `dunlin volume import --node`, or begin with an empty one: \
                 `dunlin volume create --force {volume}`"
            ),
            DataNode::Left => format!(
                "let {name} join again, restore a backup with `dunlin backup restore {restored}`, bring the \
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

/// The slot that owns an anonymous volume. On each node, the slot of a daemon service counts as the first.
pub(crate) fn owner(volume: &VolumeId) -> Option<SlotId> {
    let (service, slot) = volume
        .replica()
        .filter(|_| volume.kind() == VolumeKind::Anonymous)?;
    let service = ServiceKey::new(volume.namespace(), service).ok()?;
    Some(slot_id(&service, Slot::Replica(slot)))
}

/// Whether this is an anonymous volume of the slot.
pub(crate) fn is_unnamed_of(volume: &VolumeId, slot: &SlotId) -> bool {
    let index = match slot.slot {
        Slot::Replica(index) => index,
        Slot::Node(_) => 0,
    };
    volume.kind() == VolumeKind::Anonymous
        && volume.namespace() == slot.service.namespace()
        && volume.replica() == Some((slot.service.name(), index))
}

/// The anonymous volumes of a slot that hold data.
pub(crate) fn written<'a>(
    cluster: &'a Cluster,
    spec: &'a ServiceSpec,
    slot: &'a SlotId,
) -> impl Iterator<Item = &'a VolumeId> {
    let atlas = cluster.atlas();
    atlas.unnamed_of(slot).filter(move |volume| {
        atlas.home(volume).is_some_and(|(_, held)| held.is_written) && spec.keeps_anonymous(volume)
    })
}

/// The volumes without which a slot does not start, and that are copied and saved together.
///
/// An upgrade copies nothing by itself, so a service from before the defaults only waits for its anonymous data.
pub(crate) fn needed<'a>(
    cluster: &'a Cluster,
    spec: &'a ServiceSpec,
    slot: &'a SlotId,
) -> impl Iterator<Item = VolumeId> + 'a {
    let named = spec.volumes.iter().filter_map(|mount| mount.pinning(slot));
    let anonymous = written(cluster, spec, slot).filter(|_| spec.policy.protects.is_some());
    named.chain(anonymous.cloned())
}

/// Whether a volume is anonymous, and no slot [needs](needed) it.
pub(crate) fn is_dispensable(cluster: &Cluster, desired: &Desired, volume: &VolumeId) -> bool {
    let Some(slot) = owner(volume) else {
        return false;
    };
    match desired.services.get(&slot.service) {
        Some(service) => needed(cluster, &service.spec, &slot).all(|other| other != *volume),
        None => (cluster.atlas().home(volume)).is_none_or(|(_, held)| held.is_scratch()),
    }
}

/// The existing volumes and the folders that bind a slot, each with the node that has its data or that takes over from that node.
fn binding<'a>(
    cluster: &'a Cluster,
    spec: &'a ServiceSpec,
    slot: &'a SlotId,
) -> impl Iterator<Item = (VolumeId, NodeId)> + 'a {
    let atlas = cluster.atlas();
    let heir = standby::heir(cluster, spec, slot);
    // Once a standby copy replaces a node's named volumes, its anonymous ones cannot hold the slot there.
    let is_left = move |node: NodeId, since: u64| {
        needed(cluster, spec, slot).any(|volume| {
            let home = atlas.home(&volume);
            let is_home = home.is_some_and(|(home, _)| home == node);
            // The node may have returned, and set its data aside, before the slot has started elsewhere.
            let is_replaced = || {
                let line = home.and_then(|(_, held)| held.lineage.as_ref());
                line.is_some_and(|line| {
                    matches!(line.cause, Cause::Failover | Cause::Promote) && line.since > since
                }) || copies::aside(cluster, &volume)
                    .iter()
                    .any(|older| older.node == node)
            };
            let is_kept = atlas.kept_on(&volume).any(|other| other == node);
            is_kept && heir.is_some() || !is_home && (is_kept || is_replaced())
        })
    };
    let named = needed(cluster, spec, slot).filter_map(move |volume| {
        let origin = || {
            let whole = spec.host_volumes().find(|one| one.name == volume.name());
            whole.map(|whole| whole.origin)
        };
        let home = atlas.home(&volume).map(|(home, _)| home).or_else(origin)?;
        let heir = heir.filter(|_| standby::is_lost(cluster, &volume));
        Some((volume, heir.unwrap_or(home)))
    });
    let unnamed = atlas.unnamed_of(slot).filter_map(move |volume| {
        let (home, held) = atlas.home(volume)?;
        let is_data = held.is_written && spec.keeps_anonymous(volume);
        let is_needed = is_data && spec.policy.protects.is_some();
        let holds = is_data || cluster.health(home).holds_claims();
        (held.used
            && holds
            && !is_needed
            && !is_left(home, held.since)
            && !volume.is_displaced_by(&spec.volumes))
        .then(|| (volume.clone(), home))
    });
    named.chain(unnamed)
}

/// The data that this slot needs, or that its [guests](stacks) need, and that is not on `node`.
pub(crate) fn lacks(
    cluster: &Cluster,
    service: &ServiceKey,
    spec: &ServiceSpec,
    slot: Slot,
    node: NodeId,
) -> Vec<Elsewhere> {
    let mut lacks = lacks_itself(cluster, service, spec, slot, node);
    lacks.extend(cluster.stacks.lacks(cluster, service, spec, node));
    lacks
}

pub(crate) fn lacks_itself(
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
        .map(|elsewhere| elsewhere.of_service(cluster, service, spec))
        .chain(files::kept_elsewhere(cluster, spec, &id, node))
        .collect()
}

/// Finds a volume of the slot that `node` may take over with its standby copy. Returns it with the lost node that has
/// the data.
pub(crate) fn inherited(
    cluster: &Cluster,
    spec: &ServiceSpec,
    slot: &SlotId,
    node: NodeId,
) -> Option<(VolumeId, NodeId)> {
    standby::heir(cluster, spec, slot).filter(|heir| *heir == node)?;
    needed(cluster, spec, slot).find_map(|volume| {
        let (home, _) = cluster.atlas().home(&volume)?;
        (home != node).then_some((volume, home))
    })
}

/// The slot's volumes that are on lost nodes, each with its latest generation on any node other than this one.
pub(crate) fn lost(cluster: &Cluster, spec: &ServiceSpec, slot: &SlotId) -> Vec<(VolumeId, u64)> {
    let lost = needed(cluster, spec, slot)
        .filter_map(|volume| Some((lost_generation(cluster, &volume)?, volume)));
    lost.map(|(generation, volume)| (volume, generation))
        .collect()
}

pub(crate) fn lost_generation(cluster: &Cluster, volume: &VolumeId) -> Option<u64> {
    let latest = || cluster.atlas().generation_beside(volume, cluster.me());
    standby::is_lost(cluster, volume).then(latest)
}

/// The nodes that have this slot's data. The slot can run only if that is a single node. Empty if it may run anywhere.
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
    let of_guests = cluster.stacks.anchors(cluster, service, spec);
    let homes = binding(cluster, spec, &id).map(|(_, home)| home);
    homes
        .chain(of_guests.first().map(|anchor| anchor.node))
        .collect()
}

/// Whether volume data may determine which nodes run the service's slots.
pub(crate) fn may_bind(cluster: &Cluster, service: &ServiceKey, spec: &ServiceSpec) -> bool {
    !spec.volumes.is_empty()
        || cluster.atlas().has_unnamed(service)
        || cluster.stacks.has_guests(service)
}

/// The first volume that keeps a slot on this node, if any. A volume that does not exist yet will be created on the
/// slot's node.
pub(crate) fn keeps(
    cluster: &Cluster,
    service: &ServiceKey,
    spec: &ServiceSpec,
    slot: Slot,
    node: NodeId,
) -> Option<VolumeId> {
    let id = slot_id(service, slot);
    let of_guests = cluster.stacks.anchors(cluster, service, spec).into_iter();
    let mut binding =
        binding(cluster, spec, &id).chain(of_guests.map(|anchor| (anchor.volume, anchor.node)));
    pin(service, spec, slot).or_else(|| binding.find(|(_, home)| *home == node).map(|(v, _)| v))
}

/// The location of a volume's authoritative copy, if it is on another node and has been written to.
pub(crate) fn left_by(cluster: &Cluster, volume: &VolumeId, node: NodeId) -> Option<Elsewhere> {
    let (home, held) = cluster.atlas().home(volume)?;
    (home != node && held.used).then(|| Elsewhere::of(cluster, volume.clone(), home))
}

/// The first volume that pins a slot to the node with its data, if any.
pub(crate) fn pin(service: &ServiceKey, spec: &ServiceSpec, slot: Slot) -> Option<VolumeId> {
    let id = slot_id(service, slot);
    spec.volumes.iter().find_map(|mount| mount.pinning(&id))
}

/// Whether the replicas share a volume that does not exist yet. One of them creates it, and the others follow.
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
