//! Chooses the standby copies that replace data on a lost node.

use std::collections::BTreeSet;

use dunlin_state::model::{NodeId, VolumeId};

use super::{VolumeError, active_on, node_name, standby_on};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::Together;
use crate::engine::{Engine, VolumeCopy};

#[derive(Debug, PartialEq, Eq)]
pub struct Promotion {
    /// The volume, and all others on the lost node that its services need.
    pub volumes: BTreeSet<VolumeId>,
    pub to: NodeId,
    /// The time of the oldest copy's snapshot; unknown for data that existed earlier.
    pub at: Option<u64>,
}

/// The active copy of a volume, if a promotion may supersede it.
pub fn lost_primary(
    engine: &Engine,
    volume: &VolumeId,
    force: bool,
) -> Result<VolumeCopy, VolumeError> {
    let mut copies = engine.volumes().into_iter();
    let primary = copies.find(|copy| copy.held.volume == *volume && copy.counts);
    let primary = primary.ok_or_else(|| VolumeError::NoData(volume.clone()))?;
    let error = match primary.health {
        NodeHealth::Alive if !force && primary.held.given.is_none() => VolumeError::PrimaryAlive,
        NodeHealth::Suspect if !force => VolumeError::PrimarySuspect,
        _ => return Ok(primary),
    };
    Err(error(primary.held.volume, primary.name))
}

/// Plans to replace a [`lost_primary`] with the copies on `node`, by default the node with the newest copy.
pub fn plan(
    engine: &Engine,
    lost: &VolumeCopy,
    node: Option<NodeId>,
) -> Result<Promotion, VolumeError> {
    let volume = &lost.held.volume;
    let mut there = active_on(engine, lost.node);
    there.retain(|volume| !volume.is_files());
    let mut volumes = Together::find(engine.desired(), volume, &there).volumes;
    // The slot recreates anonymous volumes.
    volumes.retain(|volume| !volume.is_anonymous());
    let to = node.or_else(|| newest(engine, volume));
    let to = to.ok_or_else(|| VolumeError::NoStandby(volume.clone(), lost.name.clone()))?;
    let mut older = engine.volumes();
    older.retain(|copy| copy.node == to);
    for volume in volumes.iter().cloned() {
        let has_older = older.iter().any(|copy| copy.held.volume == volume);
        if !has_older && standby_on(engine, to, &volume).is_none() {
            return Err(VolumeError::MissingCopy(volume, node_name(engine, to)));
        }
    }
    let copies = volumes.iter().filter_map(|v| standby_on(engine, to, v));
    let at = copies.map(|copy| copy.at).min();
    Ok(Promotion { volumes, to, at })
}

/// The reachable node with the newest copy.
fn newest(engine: &Engine, volume: &VolumeId) -> Option<NodeId> {
    let copies = engine.reachable().filter_map(|register| {
        let copy = standby_on(engine, register.node, volume)?;
        Some((copy.generation, copy.at, register.node))
    });
    copies.max().map(|(.., node)| node)
}

/// Whether this node promotes its older data in place of a standby copy, and the generation that either supersedes.
pub fn local_source(engine: &Engine, volume: &VolumeId) -> (bool, u64) {
    let (me, mut copies) = (engine.me().node, engine.volumes());
    copies.retain(|copy| copy.held.volume == *volume);
    let is_here = copies.iter().any(|copy| copy.node == me && copy.held.used);
    let generations = copies.iter().map(|copy| copy.held.generation);
    (is_here, generations.max().unwrap_or(0))
}
