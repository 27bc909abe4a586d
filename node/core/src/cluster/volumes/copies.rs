//! Describes the copies of a volume on all nodes in one form, so that one function can choose among them.

use dunlin_state::model::{
    Choice, CopyKind, DataCopy, KeptData, Lineage, NodeId, StandbyCopy, VolumeId, Wanted,
};

use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;

/// The words by which the verdict knows that an older copy is the cause of a lapse.
pub(crate) const BLOCKED_BY_OLDER: &str = "while it has an older copy";

/// A copy on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeCopy {
    pub copy: DataCopy,
    pub node: NodeId,
    pub is_reachable: bool,
}

fn describe(
    cluster: &Cluster,
    (volume, node): (&VolumeId, NodeId),
    kind: CopyKind,
    lineage: Lineage,
    at: u64,
) -> NodeCopy {
    let name = cluster
        .register(node)
        .map(|register| register.report.name.as_str());
    let name = name.or_else(|| cluster.atlas().name(node));
    // A standby copy cannot be put in place on a disk that fails or hangs.
    let disk = cluster.disk_fault(node, volume);
    let is_stuck = kind == CopyKind::Standby && disk.is_some_and(|disk| disk.is_broken());
    NodeCopy {
        copy: DataCopy {
            id: lineage.copy_id(volume, node),
            kind,
            place: name.map_or_else(|| node.short(), str::to_owned),
            cluster: None,
            lineage,
            at,
        },
        node,
        is_reachable: cluster.health(node) == NodeHealth::Alive && !is_stuck,
    }
}

/// The line that replicas write to. The leftover of a removed volume has none.
pub(crate) fn active(cluster: &Cluster, volume: &VolumeId) -> Option<Lineage> {
    let (node, held) = cluster.atlas().home(volume)?;
    Some(held.lineage_on(node)).filter(|line| !cluster.atlas().has_ended(volume, line))
}

/// The data in the volume's directory on each node.
pub(crate) fn held(cluster: &Cluster, volume: &VolumeId, now: u64) -> Vec<NodeCopy> {
    let active = active(cluster, volume);
    let all = cluster.atlas().copies.get(volume).into_iter().flatten();
    let used = all.filter(|(_, held)| held.used).map(|(node, held)| {
        let lineage = held.lineage_on(*node);
        // No node records its last write, so the times of lost and superseded data are estimates.
        let (kind, at) = match (held.given, &active) {
            (Some(given), _) => (CopyKind::Moved, given.at),
            (None, Some(active)) if *active == lineage => {
                (CopyKind::Active, cluster.silent_since(*node).unwrap_or(now))
            }
            (None, Some(active)) => (CopyKind::Superseded, active.since.max(held.since)),
            (None, None) => (CopyKind::Superseded, held.since),
        };
        describe(cluster, (volume, *node), kind, lineage, at)
    });
    used.collect()
}

pub(crate) fn kept(cluster: &Cluster, node: NodeId, kept: &KeptData) -> NodeCopy {
    let mut lineage = kept.lineage.clone();
    if lineage.is_unknown() {
        (lineage.generation, lineage.since) = (kept.generation, kept.at);
    }
    describe(cluster, (&kept.volume, node), kept.kind, lineage, kept.at)
}

/// The older copies that members have set aside, the newest first. Each has the time at which that happened.
pub(crate) fn aside(cluster: &Cluster, volume: &VolumeId) -> Vec<NodeCopy> {
    let all = cluster.atlas().removed().filter(|(node, data)| {
        data.is_aside()
            && !data.deleted
            && data.volume == *volume
            && cluster.register(*node).is_some()
            && cluster.health(*node) != NodeHealth::Left
    });
    let mut all = Vec::from_iter(all.map(|(node, data)| kept(cluster, node, data)));
    all.sort_by_key(|known| std::cmp::Reverse(known.copy.at));
    all
}

pub(crate) fn standbys(cluster: &Cluster, volume: &VolumeId) -> Vec<NodeCopy> {
    let all = cluster.registers().filter_map(|register| {
        let copy = standby_on(cluster, register.node, volume)?;
        Some(describe(
            cluster,
            (volume, register.node),
            CopyKind::Standby,
            line_of(cluster, copy),
            copy.at,
        ))
    });
    all.collect()
}

pub(crate) fn standby_on<'a>(
    cluster: &'a Cluster,
    node: NodeId,
    volume: &VolumeId,
) -> Option<&'a StandbyCopy> {
    let copies = &cluster.register(node)?.report.copies;
    copies.iter().find(|copy| copy.volume == *volume)
}

/// The line that a standby copy belongs to; the default if that is unknown.
pub(crate) fn line_of(cluster: &Cluster, copy: &StandbyCopy) -> Lineage {
    let derived = || super::migration::line_of_sender(cluster, copy);
    copy.lineage.clone().or_else(derived).unwrap_or_default()
}

/// Chooses the standby copy that replaces an active line.
pub(crate) fn successor<'a>(active: &Lineage, standbys: &'a [NodeCopy]) -> Choice<'a> {
    let reachable = standbys
        .iter()
        .filter(|standby| standby.is_reachable)
        .map(|standby| &standby.copy);
    let wanted = Wanted {
        active: Some(active),
        ..Wanted::default()
    };
    wanted.choose(reachable.filter(|copy| is_of(active, &copy.lineage)))
}

/// Whether a copy is known to be of this volume, and not of an earlier one with its name.
pub(crate) fn is_of(active: &Lineage, line: &Lineage) -> bool {
    !line.is_unknown() && line.identity == active.identity
}

/// Whether a node's standby copies of these volumes come from one pause. Copies without a lineage had a
/// pause each, and do not count.
pub(crate) fn is_one_moment<'a>(
    cluster: &Cluster,
    node: NodeId,
    volumes: impl IntoIterator<Item = &'a VolumeId>,
) -> bool {
    let copies = volumes
        .into_iter()
        .filter_map(|volume| standby_on(cluster, node, volume));
    let mut times = copies
        .filter(|copy| copy.lineage.is_some())
        .map(|copy| copy.at);
    times.next().is_none_or(|first| times.all(|at| at == first))
}
