//! Lists the copies of a volume on the nodes.

use dunlin_state::model::{KeptData, Lineage, NodeId, VolumeId};

use super::VolumeError;
use crate::cluster::volumes::copies;
pub use crate::cluster::volumes::copies::NodeCopy;
use crate::engine::Engine;

/// The line that replicas write to, even if its node is lost.
pub fn active(engine: &Engine, volume: &VolumeId) -> Option<Lineage> {
    copies::active(engine.cluster(), volume)
}

/// `wall` is the time in milliseconds since the Unix epoch.
pub fn on_nodes(engine: &Engine, volume: &VolumeId, wall: u64) -> Vec<NodeCopy> {
    let cluster = engine.cluster();
    let mut all = copies::held(cluster, volume, wall);
    all.extend(copies::standbys(cluster, volume));
    let kept = kept(engine).filter(|(_, kept)| kept.volume == *volume && !kept.deleted);
    all.extend(kept.map(|(node, kept)| copies::kept(cluster, node, kept)));
    all
}

/// The removed and replaced data that nodes have reported.
pub fn kept(engine: &Engine) -> impl Iterator<Item = (NodeId, &KeptData)> {
    engine.cluster().atlas().removed()
}

/// The standby copies of which the active data has every write; all of them if no data is active.
pub fn standbys(engine: &Engine, volume: &VolumeId) -> Vec<NodeCopy> {
    let mut all = copies::standbys(engine.cluster(), volume);
    if !all.is_empty()
        && let Some(active) = active(engine, volume)
    {
        all.retain(|NodeCopy { copy, .. }| {
            copies::is_of(&active, &copy.lineage)
                && active.distance(&copy.lineage, copy.at).is_some()
        });
    }
    all
}

/// The one copy whose id begins like this.
pub(super) fn find<'a>(
    all: &'a [NodeCopy],
    volume: &VolumeId,
    id: &str,
) -> Result<&'a NodeCopy, VolumeError> {
    let found: Vec<_> = all
        .iter()
        .filter(|known| known.copy.id.starts_with(id))
        .collect();
    match found[..] {
        [found] if !id.is_empty() => Ok(found),
        _ => Err(VolumeError::NoSuchCopy(
            volume.clone(),
            id.chars().take(64).collect(),
        )),
    }
}
