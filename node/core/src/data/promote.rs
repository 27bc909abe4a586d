//! Chooses the standby copies that replace data on a lost node.

use crate::cluster::volumes::copied::{copied_sets, setting};
use crate::cluster::volumes::{age, project_sets};
use dunlin_state::model::Failover;
use std::collections::BTreeSet;

use dunlin_state::model::{
    Cause, Choice, CopyKind, DataCopy, HeldVolume, NodeId, VolumeId, VolumeKind,
};

use super::switch::{Content, check_disks};
use super::{VolumeError, active_on, history, node_name, standby_on};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::{Together, continuity, copies};
use crate::engine::{Engine, VolumeCopy};

#[derive(Debug, PartialEq, Eq)]
pub struct Promotion {
    /// The volume, and all others on the lost node that its services need.
    pub volumes: BTreeSet<VolumeId>,
    pub to: NodeId,
    /// The time of the oldest copy's snapshot; unknown for data that existed earlier.
    pub at: Option<u64>,
}

/// Fails if a recovery has parked a site's volume on a hub, although `node` of that site still has the data.
pub fn check_not_survived(
    engine: &Engine,
    volume: &VolumeId,
    node: NodeId,
) -> Result<(), VolumeError> {
    let atlas = engine.cluster().atlas();
    let is_parked = atlas
        .home(volume)
        .is_some_and(|(home, _)| engine.desired().is_of_other_site(home, volume.namespace()));
    match atlas.held_by(volume, node) {
        Some(held) if is_parked && held.used => Err(VolumeError::Survived(
            volume.clone(),
            node_name(engine, node),
        )),
        _ => Ok(()),
    }
}

/// The active copy of a volume, if a promotion may supersede it.
pub fn lost_primary(
    engine: &Engine,
    volume: &VolumeId,
    force: bool,
) -> Result<VolumeCopy, VolumeError> {
    super::drivers::check(engine.desired(), volume)?;
    let mut copies = engine.volumes().into_iter();
    let primary = copies.find(|copy| copy.held.volume == *volume && copy.counts);
    let primary = primary.filter(|_| continuity::orphan(engine.cluster(), volume).is_none());
    let primary = primary.ok_or_else(|| VolumeError::NoData(volume.clone()))?;
    let error = match primary.health {
        _ if history::active(engine, volume).is_none() => return Ok(primary),
        _ if cannot_move(&primary.held) => return Ok(primary),
        NodeHealth::Alive if !force && primary.held.given.is_none() => VolumeError::PrimaryAlive,
        NodeHealth::Suspect if !force => VolumeError::PrimarySuspect,
        _ => return Ok(primary),
    };
    Err(error(primary.held.volume, primary.name))
}

/// Whether a promotion is the only way to go on elsewhere, although the node with this data answers.
pub fn cannot_move(held: &HeldVolume) -> bool {
    held.impediment.is_some_and(|it| it.cause.prevents_move())
}

/// The copy that a user has asked for.
#[derive(Debug, Clone, Copy)]
pub enum Pick<'a> {
    Newest,
    On(NodeId),
    Id(&'a str),
}

/// Plans to replace a [`lost_primary`].
pub fn plan(engine: &Engine, lost: &VolumeCopy, pick: Pick<'_>) -> Result<Promotion, VolumeError> {
    let (cluster, volume) = (engine.cluster(), &lost.held.volume);
    let volumes = set(engine, volume, lost.node);
    // Calls to a service that asks for standby copies pass the proxy, and so end with the daemon.
    if !super::asks_for_standby(engine, volume) {
        super::create::check_no_calls(engine, volume)?;
    }
    let to = match pick {
        Pick::On(node) => node,
        Pick::Newest => newest(engine, lost, &volumes)?,
        Pick::Id(id) => {
            let all = history::on_nodes(engine, volume, 0);
            let found = history::find(&all, volume, id)?;
            match found.copy.kind {
                CopyKind::Standby if has_older(engine, found.node, volume) => {
                    return Err(VolumeError::Occupied(
                        volume.clone(),
                        found.copy.place.clone(),
                    ));
                }
                CopyKind::Active | CopyKind::Standby | CopyKind::Moved | CopyKind::Superseded => {
                    found.node
                }
                _ => {
                    return Err(VolumeError::OtherCommand(
                        volume.clone(),
                        Box::new(found.copy.clone()),
                    ));
                }
            }
        }
    };
    if cluster.health(to) != NodeHealth::Alive {
        return Err(VolumeError::CopyAway(volume.clone(), node_name(engine, to)));
    }
    check_disks(engine, to, &volumes)?;
    check_set(engine, &volumes, to, matches!(pick, Pick::Id(_)))?;
    let copied = volumes
        .iter()
        .filter(|volume| !has_older(engine, to, volume));
    let at = copied
        .filter_map(|volume| Some(standby_on(engine, to, volume)?.at))
        .min();
    Ok(Promotion { volumes, to, at })
}

/// The rest of a project: the volumes whose standby copies were made in the same pause as the promoted ones. Those of live
/// nodes come first, so that no promoted service writes to data that is about to be superseded.
///
/// Without `force`, a live node gives up no more than the copy's `max_age`.
pub fn companions(
    engine: &Engine,
    plan: &Promotion,
    force: bool,
    wall: u64,
) -> Result<Vec<(VolumeId, String)>, VolumeError> {
    let (cluster, desired) = (engine.cluster(), engine.desired());
    let (Some(at), mut found) = (plan.at, Vec::new()) else {
        return Ok(Vec::new());
    };
    for volume in copied_sets(cluster, desired, &plan.volumes)
        .into_iter()
        .flatten()
    {
        let Some(((home, _), (_, standby))) = cluster
            .atlas()
            .home(&volume)
            .zip(setting(cluster, desired, &volume))
        else {
            continue;
        };
        let fits = standby_on(engine, plan.to, &volume)
            .is_some_and(|copy| copy.at == at && copy.from == home)
            && !has_older(engine, plan.to, &volume)
            && check_set(engine, &set(engine, &volume, home), plan.to, false).is_ok();
        if plan.volumes.contains(&volume) || !fits || standby.failover == Failover::Never {
            continue;
        }
        let (is_alive, name) = (
            cluster.health(home) == NodeHealth::Alive,
            node_name(engine, home),
        );
        if is_alive && !force && wall.saturating_sub(at) > standby.max_age() {
            return Err(VolumeError::LiveCompanion(volume, age(wall - at)));
        }
        found.push((!is_alive, volume, name));
    }
    found.sort();
    Ok(found
        .into_iter()
        .map(|(_, volume, name)| (volume, name))
        .collect())
}

/// The volumes of the same project that keep the data of another moment than the promoted ones.
pub fn others(engine: &Engine, promoted: &BTreeSet<VolumeId>) -> Vec<VolumeId> {
    let all = engine
        .volumes()
        .into_iter()
        .filter(|copy| {
            copy.counts && copy.held.used && !super::is_dispensable(engine, &copy.held.volume)
        })
        .map(|copy| copy.held.volume)
        .collect();
    let sets = project_sets(engine.desired(), &all, |policy| {
        policy.standby.values().all(|standby| !standby.alone)
    });
    sets.iter()
        .filter(|set| !set.is_disjoint(promoted))
        .flat_map(|set| set - promoted)
        .collect()
}

/// The volume, and all others on its node that its services need.
fn set(engine: &Engine, volume: &VolumeId, home: NodeId) -> BTreeSet<VolumeId> {
    let mut there = active_on(engine, home);
    there.retain(|volume| volume.kind() != VolumeKind::PlainBind);
    let mut volumes = Together::find(engine.desired(), volume, &there).volumes;
    // The slot recreates its scratch space.
    volumes.retain(|other| !super::is_dispensable(engine, other) || other == volume);
    volumes
}

fn has_older(engine: &Engine, node: NodeId, volume: &VolumeId) -> bool {
    engine
        .cluster()
        .atlas()
        .held_by(volume, node)
        .is_some_and(|held| held.used)
}

/// Checks that a node has copies of all the volumes and, unless a user has named the copy, that they fit together.
fn check_set(
    engine: &Engine,
    volumes: &BTreeSet<VolumeId>,
    node: NodeId,
    is_named: bool,
) -> Result<(), VolumeError> {
    let cluster = engine.cluster();
    let (older, copied): (Vec<_>, Vec<_>) = volumes
        .iter()
        .partition(|volume| has_older(engine, node, volume));
    for volume in copied.iter().copied() {
        let active = history::active(engine, volume);
        let line = standby_on(engine, node, volume).map(|copy| copies::line_of(cluster, copy));
        if !line.is_some_and(|line| {
            is_named || active.is_some_and(|active| copies::is_of(&active, &line))
        }) {
            return Err(VolumeError::MissingCopy(
                volume.clone(),
                node_name(engine, node),
            ));
        }
    }
    let fit = older.is_empty() && copies::is_one_moment(cluster, node, copied.iter().copied());
    match copied.first() {
        Some(&volume) if !fit && !is_named => Err(VolumeError::MixedSet(
            volume.clone(),
            node_name(engine, node),
        )),
        Some(_) | None => Ok(()),
    }
}

fn newest(
    engine: &Engine,
    lost: &VolumeCopy,
    volumes: &BTreeSet<VolumeId>,
) -> Result<NodeId, VolumeError> {
    let volume = &lost.held.volume;
    let mut all = copies::standbys(engine.cluster(), volume);
    all.retain(|standby| standby.is_reachable && !has_older(engine, standby.node, volume));
    // Without a whole set anywhere, the error names what the best node lacks.
    let is_whole =
        |standby: &history::NodeCopy| check_set(engine, volumes, standby.node, false).is_ok();
    if all.iter().any(is_whole) {
        all.retain(is_whole);
    }
    match copies::successor(&lost.held.lineage_on(lost.node), &all) {
        Choice::One(copy) => Ok(history::find(&all, volume, &copy.id)?.node),
        Choice::Diverged(choices) => Err(VolumeError::diverged(volume, choices)),
        Choice::Nothing => Err(VolumeError::NoStandby(volume.clone(), lost.name.clone())),
    }
}

/// The changes by which this node promotes its copy of a volume, with the rest of its set. None if it is active already.
pub fn locally(
    engine: &Engine,
    volume: &VolumeId,
) -> Result<Vec<(VolumeId, Content)>, VolumeError> {
    let (me, cluster) = (engine.me().node, engine.cluster());
    if is_done(engine, volume, me) {
        return Ok(Vec::new());
    }
    let volumes = set(
        engine,
        volume,
        cluster.atlas().home(volume).map_or(me, |(home, _)| home),
    );
    check_set(engine, &volumes, me, true)?;
    let changes = volumes.into_iter().map(|volume| {
        let copy = standby_on(engine, me, &volume).filter(|_| !has_older(engine, me, &volume));
        let parent = copy.map(|copy| (copies::line_of(cluster, copy), Some(copy.at)));
        (
            volume,
            parent.map_or(Content::Same, |parent| {
                Content::Active(Cause::Promote, Some(parent))
            }),
        )
    });
    Ok(changes.collect())
}

/// Whether a node's copy is active, and no other node is about to take its place.
pub fn is_done(engine: &Engine, volume: &VolumeId, node: NodeId) -> bool {
    let atlas = engine.cluster().atlas();
    let Some((_, held)) = atlas.home(volume).filter(|(home, _)| *home == node) else {
        return false;
    };
    let mut announced = atlas.said_of(volume).filter_map(|other| other.succeeds);
    held.used
        && !held.is_reverted()
        && held.given.is_none()
        && history::active(engine, volume).is_some()
        && announced.all(|lost| lost.generation.saturating_add(1) < held.generation)
}

/// Plans to bring a volume back of which only a standby copy is left.
pub fn orphan(
    engine: &Engine,
    volume: &VolumeId,
    pick: Pick<'_>,
) -> Result<Promotion, VolumeError> {
    let cluster = engine.cluster();
    let all = copies::standbys(cluster, volume);
    let newest = continuity::orphan(cluster, volume).map(|(node, _)| node);
    let on = |node| all.iter().find(|standby| standby.node == node);
    let found = match (pick, newest) {
        (Pick::Id(id), _) => Some(history::find(&all, volume, id)?),
        (Pick::On(node), Some(_)) | (Pick::Newest, Some(node)) => on(node),
        (_, None) => None,
    };
    let found = found.ok_or_else(|| VolumeError::NoData(volume.clone()))?;
    if !found.is_reachable {
        return Err(VolumeError::CopyAway(
            volume.clone(),
            found.copy.place.clone(),
        ));
    }
    Ok(Promotion {
        volumes: BTreeSet::from([volume.clone()]),
        to: found.node,
        at: Some(found.copy.at),
    })
}

/// Refuses to restore a backup by default while a lost node's data has a newer standby copy, which is then kept
/// for only a day.
pub fn check_no_newer_standby(
    engine: &Engine,
    volume: &VolumeId,
    backup: &DataCopy,
) -> Result<(), VolumeError> {
    let is_lost = engine
        .cluster()
        .atlas()
        .home(volume)
        .is_some_and(|(home, _)| engine.health(home) != NodeHealth::Alive);
    let mut standbys = history::standbys(engine, volume).into_iter();
    match standbys.any(|standby| is_lost && standby.is_reachable && standby.copy.at > backup.at) {
        true => Err(VolumeError::NewerStandby(volume.clone(), backup.id.clone())),
        false => Ok(()),
    }
}
