//! Finds the standby copies and backups that have writes which a node's own data lacks, as after a revert to a snapshot.
//!
//! Only these are evidence. A copy that is older, or whose node was never heard, stops nothing.

use dunlin_state::model::{Checkpoint, NodeId, StandbyCopy, VolumeId};

use super::copies;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::{Cluster, ClusterView};

/// The matching standby copies, except those of removed volumes. A lost node's copies still show what the cluster has seen.
fn known(
    cluster: &Cluster,
    matches: impl Fn(&StandbyCopy) -> bool,
) -> impl Iterator<Item = (NodeId, &StandbyCopy)> {
    let all = cluster.registers();
    let all = all.flat_map(|of| of.report.copies.iter().map(|copy| (of.node, copy)));
    all.filter(move |(node, copy)| {
        let line = copy.lineage.as_ref().filter(|line| !line.is_unknown());
        matches(copy)
            && cluster.health(*node) != NodeHealth::Left
            && line.is_some_and(|line| !cluster.atlas().has_ended(&copy.volume, line))
    })
}

/// The standby copies that are ahead of the active data on this node.
pub(crate) fn ahead(view: &ClusterView) -> impl Iterator<Item = (NodeId, &StandbyCopy)> {
    known(&view.cluster, |copy| {
        let home = view.cluster.atlas().home(&copy.volume);
        // A node that has lost its list does not know the rank of its data yet.
        let own = home.filter(|(node, _)| *node == view.me() && !view.recalling);
        own.is_some_and(|(node, held)| {
            held.used
                && held.given.is_none()
                && copy.is_ahead_of(node, &held.lineage_on(node), Some(&view.progress))
        })
    })
}

/// The backup that is ahead of a volume's active data on this node.
pub(crate) fn backup_ahead<'a>(view: &'a ClusterView, volume: &VolumeId) -> Option<&'a Checkpoint> {
    let (node, held) = view.cluster.atlas().home(volume)?;
    let is_active = node == view.me() && held.used && held.given.is_none() && !view.recalling;
    let checkpoint = held.checkpoint_on(node).filter(|_| is_active)?;
    (!view.progress.contains(checkpoint.position)).then_some(checkpoint)
}

/// The newest standby copy of a volume of which no node has the data itself. An empty start would replace it.
pub(crate) fn orphan<'a>(
    cluster: &'a Cluster,
    volume: &VolumeId,
) -> Option<(NodeId, &'a StandbyCopy)> {
    let home = cluster.atlas().home(volume);
    if home.is_some_and(|(_, held)| held.used || held.succeeds.is_some()) {
        return None;
    }
    let all = known(cluster, |copy| copy.volume == *volume);
    all.max_by_key(|(node, copy)| (copy.generation, copy.at, *node))
}

/// The standby copies that this node has sent, of volumes that it has forgotten with a revert to before their deploy.
pub(crate) fn forgotten(view: &ClusterView) -> impl Iterator<Item = &StandbyCopy> {
    let all = known(&view.cluster, |copy| {
        let is_ahead = |line| copy.is_ahead_of(view.me(), line, Some(&view.progress));
        copy.from == view.me()
            && !view.recalling
            && view.cluster.atlas().home(&copy.volume).is_none()
            && copy.lineage.as_ref().is_some_and(is_ahead)
    });
    let is_newest = |(node, copy): &(NodeId, &StandbyCopy)| {
        orphan(&view.cluster, &copy.volume).is_some_and(|(newest, _)| newest == *node)
    };
    all.filter(is_newest).map(|(_, copy)| copy)
}

/// The highest generation that a standby copy of the volume has; zero if there is none.
pub(crate) fn copied_generation(cluster: &Cluster, volume: &VolumeId) -> u64 {
    let all = cluster.registers();
    let all = all.filter_map(|of| copies::standby_on(cluster, of.node, volume));
    all.map(|copy| copy.generation).max().unwrap_or(0)
}

/// Why no replica may start on this node: its data is missing, or older than a standby copy or a backup.
pub(crate) fn obstacle(view: &ClusterView, volume: &VolumeId) -> Option<String> {
    if let Some((node, _)) = orphan(&view.cluster, volume) {
        let name = view.name(node);
        return Some(format!(
            "only a standby copy on {name} is left of volume {volume}"
        ));
    }
    let Some((node, _)) = ahead(view).find(|(_, copy)| copy.volume == *volume) else {
        let id = &backup_ahead(view, volume)?.id;
        return Some(format!(
            "the data of volume {volume} here is older than its backup {id}"
        ));
    };
    let name = view.name(node);
    Some(format!(
        "the data of volume {volume} here is older than its standby copy on {name}"
    ))
}
