//! Older copies: data that was active until a copy on another node took over.
//!
//! One in the volume's directory keeps its node from taking a standby copy. Where that leaves the volume with too few,
//! the node sets it aside. Either way it may have the only copy of some writes, so only a person removes it.

use std::collections::BTreeSet;

use dunlin_state::model::{MAX_KEPT, NodeId, VolumeId, VolumeKind};

use super::history::{self, NodeCopy};
use super::promote::Pick;
use super::remove::Removal;
use super::{VolumeError, node_name};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::copied::{copied_sets, setting};
use crate::cluster::volumes::copies;
use crate::engine::Engine;
use crate::planning::standby::places_with;

/// All of them must fit into the node's register, beside the records of removals.
const MAX_ASIDE: usize = MAX_KEPT / 2;

/// The copies that were set aside, the newest first.
pub fn aside(engine: &Engine, volume: &VolumeId) -> Vec<NodeCopy> {
    copies::aside(engine.cluster(), volume)
}

/// The nodes that have an older copy in the volume's directory.
fn in_place(engine: &Engine, volume: &VolumeId) -> Vec<NodeId> {
    let atlas = engine.cluster().atlas();
    let home = history::active(engine, volume).and(atlas.home(volume));
    let mut nodes = Vec::from_iter(atlas.kept_on(volume));
    nodes.retain(|node| {
        home.is_none_or(|(home, _)| home != *node) && !super::is_per_node(engine, volume)
    });
    nodes
}

fn has_data(engine: &Engine, volume: &VolumeId, node: NodeId) -> bool {
    let held = engine.cluster().atlas().held_by(volume, node);
    held.is_some_and(|held| held.used)
}

/// This node's older copies that keep it from being a standby which their volumes need. Those of one set go aside
/// together, so that one rollback brings all of them back.
pub fn in_the_way(engine: &Engine) -> Vec<BTreeSet<VolumeId>> {
    let (me, cluster, desired) = (engine.me().node, engine.cluster(), engine.desired());
    let Some(own) = cluster.register(me).map(|own| &own.report) else {
        return Vec::new();
    };
    let older = own.volumes.iter().map(|held| &held.volume);
    let older = older.filter(|volume| {
        volume.kind() != VolumeKind::PlainBind
            && in_place(engine, volume).contains(&me)
            && setting(cluster, desired, volume).is_some()
    });
    let older = BTreeSet::from_iter(older.cloned());
    if older.is_empty() {
        return Vec::new();
    }
    let count = own.kept.iter().filter(|kept| kept.is_aside()).count();
    let sets = copied_sets(cluster, desired, &older).into_iter();
    let sets = sets.map(|set| &set & &older).filter(|set| {
        count + set.len() <= MAX_ASIDE
            && set.iter().all(|volume| sender(engine, volume).is_some())
            && set.iter().any(|volume| needs_me(engine, volume, set))
    });
    sets.collect()
}

/// The node that would send a standby copy. While there is none, a person may need the older copy in its place.
fn sender(engine: &Engine, volume: &VolumeId) -> Option<NodeId> {
    let (home, held) = engine.cluster().atlas().home(volume)?;
    let is_well = engine.health(home) == NodeHealth::Alive && held.used && held.given.is_none();
    (is_well && history::active(engine, volume).is_some()).then_some(home)
}

fn needs_me(engine: &Engine, volume: &VolumeId, set: &BTreeSet<VolumeId>) -> bool {
    let (me, cluster, desired) = (engine.me().node, engine.cluster(), engine.desired());
    let found = sender(engine, volume).zip(setting(cluster, desired, volume));
    found.is_some_and(|(home, (service, standby))| {
        let places = places_with(cluster, desired, (home, Some(me)), set, &service);
        places.contains(&me) && places.len() <= standby.copies as usize
    })
}

/// Plans to remove only the older copies, of all nodes or of one.
pub fn removal(
    engine: &Engine,
    volume: &VolumeId,
    only: Option<NodeId>,
) -> Result<Removal, VolumeError> {
    let mut holders = in_place(engine, volume);
    holders.retain(|node| only.is_none_or(|only| only == *node));
    let aside = nodes_with_aside(engine, volume, only);
    if holders.is_empty() && aside.is_empty() {
        return Err(VolumeError::NoOlderCopy(volume.clone()));
    }
    Ok(Removal {
        aside,
        holders,
        standbys: Vec::new(),
    })
}

pub(super) fn nodes_with_aside(
    engine: &Engine,
    volume: &VolumeId,
    only: Option<NodeId>,
) -> Vec<NodeId> {
    let all = aside(engine, volume).into_iter().map(|known| known.node);
    let meant = all.filter(|node| only.is_none_or(|only| only == *node));
    Vec::from_iter(BTreeSet::from_iter(meant))
}

/// The copies that are aside and that a user may mean. A node's name means the data in the volume's directory first.
fn meant(engine: &Engine, volume: &VolumeId, pick: Pick<'_>) -> Vec<NodeCopy> {
    let mut all = aside(engine, volume);
    all.retain(|known| match pick {
        Pick::Newest => false,
        Pick::On(node) => known.node == node && !has_data(engine, volume, node),
        Pick::Id(id) => !id.is_empty() && known.copy.id.starts_with(id),
    });
    all
}

/// Refuses a promotion that would take a standby copy although the user may mean an older one.
pub fn check_promotion(
    engine: &Engine,
    volume: &VolumeId,
    pick: Pick<'_>,
    force: bool,
) -> Result<(), VolumeError> {
    match meant(engine, volume, pick).into_iter().next() {
        Some(known) if force || matches!(pick, Pick::Id(_)) => {
            Err(VolumeError::Aside(volume.clone(), Box::new(known.copy)))
        }
        Some(_) | None => Ok(()),
    }
}

/// The copy that an export means, if it is one that was set aside.
pub fn exported(
    engine: &Engine,
    volume: &VolumeId,
    pick: Pick<'_>,
) -> Result<Option<NodeCopy>, VolumeError> {
    match (&meant(engine, volume, pick)[..], pick) {
        ([], Pick::Newest | Pick::On(_)) => Ok(None),
        ([one], _) if one.is_reachable => Ok(Some(one.clone())),
        ([one], _) => Err(VolumeError::CopyAway(
            volume.clone(),
            one.copy.place.clone(),
        )),
        (_, Pick::On(node)) => Err(VolumeError::SeveralAside(
            volume.clone(),
            node_name(engine, node),
        )),
        _ => Err(VolumeError::NotAside(volume.clone())),
    }
}
