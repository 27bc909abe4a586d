//! Selects the copies that `volume rm` removes.

use dunlin_state::model::{NodeId, ServiceKey, VolumeId};

use super::{VolumeError, drivers, history, node_name, older};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::copies;
use crate::engine::Engine;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Removal {
    /// The nodes that have set older copies aside.
    pub aside: Vec<NodeId>,
    /// The nodes with data, the active copy last: an older copy must never be the active one in between.
    pub holders: Vec<NodeId>,
    /// The nodes with standby copies, which go after all data has. They are not kept for a rollback.
    pub standbys: Vec<NodeId>,
}

pub fn users(engine: &Engine, volume: &VolumeId) -> Vec<ServiceKey> {
    let services = engine.desired().services.iter();
    let users = services.filter(|(key, service)| {
        service.jobs.run.is_none()
            && volume.is_used_by(key, &service.spec.volumes)
            && !drivers::is_replaced(volume, key, &service.spec)
    });
    users.map(|(key, _)| key.clone()).collect()
}

pub fn plan(
    engine: &Engine,
    volume: &VolumeId,
    only: Option<NodeId>,
    for_good: bool,
) -> Result<Removal, VolumeError> {
    let cluster = engine.cluster();
    let is_meant = |node: &NodeId| only.is_none_or(|only| only == *node);
    let home = history::active(engine, volume)
        .and(cluster.atlas().home(volume))
        .map(|(home, _)| home);
    let mut holders: Vec<_> = cluster.atlas().copies_of(volume).filter(is_meant).collect();
    // A node that is away removes what a move has left there once it learns of the removal.
    holders.retain(|node| {
        let is_given = cluster
            .atlas()
            .held_by(volume, *node)
            .is_some_and(|held| held.given.is_some());
        !is_given
            || for_good
            || only.is_some()
            || Some(*node) == home
            || cluster.health(*node) == NodeHealth::Alive
    });
    holders.sort_by_key(|node| Some(*node) == home);
    if home.as_ref().is_some_and(is_meant)
        && let Some(user) = users(engine, volume).into_iter().next()
    {
        return Err(VolumeError::Mounted(volume.clone(), user));
    }
    let standbys = copies::standbys(cluster, volume)
        .into_iter()
        .filter(|standby| standby.is_reachable);
    let mut standbys: Vec<_> = standbys
        .map(|standby| standby.node)
        .filter(is_meant)
        .collect();
    let may_be_last =
        !for_good && home.is_none_or(|home| cluster.health(home) != NodeHealth::Alive);
    let aside = older::nodes_with_aside(engine, volume, only);
    if holders.is_empty() && !aside.is_empty() {
        // The user means the older copies, and not the standby copy for which they have made way.
        return Ok(Removal {
            aside,
            ..Removal::default()
        });
    }
    if holders.is_empty() && standbys.is_empty() {
        drivers::check(engine.desired(), volume)?;
    }
    match (holders.first(), standbys.first(), only) {
        (None, None, None) => return Err(VolumeError::NoData(volume.clone())),
        (None, None, Some(node)) => {
            return Err(VolumeError::NoDataOn(
                volume.clone(),
                node_name(engine, node),
            ));
        }
        (None, Some(node), _) if may_be_last => {
            return Err(VolumeError::LastCopy(
                volume.clone(),
                node_name(engine, *node),
            ));
        }
        _ => standbys.retain(|_| !may_be_last),
    }
    Ok(Removal {
        aside,
        holders,
        standbys,
    })
}

/// Whether a node's removal of its copy is known here. A waiting replica may have reserved the name again.
pub fn is_done(engine: &Engine, volume: &VolumeId, node: NodeId) -> bool {
    engine
        .cluster()
        .atlas()
        .held_by(volume, node)
        .is_none_or(|held| !held.used)
}
