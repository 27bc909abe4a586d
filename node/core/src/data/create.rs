//! Decides whether and where an empty volume may be created.
//!
//! Dunlin never recreates a volume by itself while its data may come back. A user can, knowing which node has the data:
//! if that node has left or was removed, or with `force`. The empty volume has a later generation, so it permanently
//! supersedes the old data on all nodes, even if that node returns.

use dunlin_state::model::{NodeId, SlotId, VolumeId};
use dunlin_trust::PublicKey;

use super::{VolumeError, moves, node_name};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::{continuity, only_its_host_answers};
use crate::engine::Engine;

#[derive(Debug, PartialEq, Eq)]
pub enum Creation {
    /// The node of this name has the volume, so nothing is done.
    Exists(String),
    /// Node `on` creates an empty volume, which supersedes the copies on the nodes of these names.
    Empty { on: NodeId, superseded: Vec<String> },
}

/// Plans to create a volume on `node`, by default one that can run its services. Fails if that could silently lose data.
pub fn plan(
    engine: &Engine,
    volume: &VolumeId,
    node: Option<NodeId>,
    force: bool,
) -> Result<Creation, VolumeError> {
    super::drivers::check(engine.desired(), volume)?;
    let mut copies = engine.volumes();
    copies.retain(|copy| copy.held.volume == *volume);
    if let Some(home) = copies.iter().find(|copy| copy.counts)
        && node.is_none_or(|node| node == home.node)
        && home.health == NodeHealth::Alive
        && continuity::orphan(engine.cluster(), volume).is_none()
    {
        if force && volume.kind().is_host_volume() {
            // The volume begins anew with what its path has, as after the replacement of a disk.
            check_unused(engine, volume)?;
            return Ok(Creation::Empty {
                on: home.node,
                superseded: Vec::new(),
            });
        }
        return Ok(Creation::Exists(home.name.clone()));
    }
    check_no_calls(engine, volume)?;
    let removed = &engine.desired().trust.revoked;
    for copy in copies.iter().filter(|_| !force) {
        let error = match copy.health {
            NodeHealth::Alive => VolumeError::ExistingData,
            NodeHealth::Left => continue,
            _ if removed.contains_key(&PublicKey(*copy.node.as_bytes())) => continue,
            NodeHealth::Suspect | NodeHealth::Gone => VolumeError::UnreachableData,
        };
        return Err(error(volume.clone(), copy.name.clone()));
    }
    check_unused(engine, volume)?;
    let on = node.unwrap_or_else(|| moves::new_home(engine, volume));
    if node.is_none() {
        moves::check_new_home(engine, volume, on)?;
    }
    Ok(Creation::Empty {
        on,
        superseded: copies.into_iter().map(|copy| copy.name).collect(),
    })
}

/// Fails if a replica that others can reach mounts the volume or may soon do so.
pub fn check_unused(engine: &Engine, volume: &VolumeId) -> Result<(), VolumeError> {
    match mounting(engine, volume).next() {
        Some(slot) => Err(VolumeError::InUse(Box::new(slot.clone()), volume.clone())),
        None => check_no_calls(engine, volume),
    }
}

/// Fails while the host with the data takes calls without its daemon. A caller whose own daemon is down would not learn
/// of other data, and its writes would be lost.
pub(super) fn check_no_calls(engine: &Engine, volume: &VolumeId) -> Result<(), VolumeError> {
    match engine.cluster().atlas().home(volume) {
        Some((home, held)) if held.used && only_its_host_answers(engine.cluster(), home) => Err(
            VolumeError::HostAnswers(volume.clone(), node_name(engine, home)),
        ),
        _ => Ok(()),
    }
}

/// The slots on reachable nodes that mount the volume or may soon do so.
pub fn mounting<'a>(engine: &'a Engine, volume: &'a VolumeId) -> impl Iterator<Item = &'a SlotId> {
    let claims = engine.reachable().flat_map(|node| &node.report.claims);
    let users = claims
        .filter(|claim| claim.workload.is_some())
        .filter(|claim| {
            let service = engine.desired().services.get(&claim.slot.service);
            let spec = service.and_then(|service| service.spec_of(&claim.revision));
            let mut mounts = spec.iter().flat_map(|spec| &spec.volumes);
            mounts.any(|mount| mount.volume(&claim.slot).as_ref() == Some(volume))
        });
    users.map(|claim| &claim.slot)
}
