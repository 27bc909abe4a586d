//! Finds the copies on this node that have outlived their purpose. A copy of unknown origin is never among them.

use dunlin_state::model::{CopyKind, KeptData, VolumeId, VolumeKind};

use super::{drivers, history, remove};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::copied::setting;
use crate::cluster::volumes::copies;
use crate::engine::Engine;

/// Milliseconds for which data is kept that was removed, replaced or moved, or whose copy is not refreshed any more.
pub const KEEP_MS: u64 = 24 * 3_600_000;
/// Milliseconds for which a removal is remembered, for nodes that were away and for rollbacks of services.
const REMEMBER_MS: u64 = 30 * KEEP_MS;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Leftovers {
    /// Standby copies to delete.
    pub standbys: Vec<VolumeId>,
    /// What moves have left of volumes that were removed since. It is removed as well.
    pub moved: Vec<VolumeId>,
    /// Records of volumes that services mount through a driver, of which the node stores nothing.
    /// A record stays if it has a folder.
    pub driven: Vec<VolumeId>,
    /// The removals of volumes that no node has any more. They also end incomplete copies, which no register lists.
    pub removals: Vec<KeptData>,
}

/// `wall` is the time in milliseconds since the Unix epoch.
pub fn find(engine: &Engine, wall: u64) -> Leftovers {
    let (me, cluster) = (engine.me().node, engine.cluster());
    let (Some(own), atlas) = (cluster.register(me), cluster.atlas()) else {
        return Leftovers::default();
    };
    let standbys = own.report.copies.iter().filter(|copy| {
        let (volume, line) = (&copy.volume, copies::line_of(cluster, copy));
        if line.is_unknown() {
            return false;
        }
        let home = atlas
            .home(volume)
            .filter(|(home, held)| copies::is_of(&held.lineage_on(*home), &line));
        let home = home.filter(|_| history::active(engine, volume).is_some());
        let Some((home, held)) = home.filter(|(_, held)| held.generation >= line.generation) else {
            return atlas.has_ended(volume, &line);
        };
        let has_enough = || {
            let wanted =
                setting(cluster, engine.desired(), volume).map_or(0, |(_, standby)| standby.copies);
            let newer = history::standbys(engine, volume)
                .into_iter()
                .filter(|other| other.is_reachable && other.copy.at > copy.at);
            newer.count() >= wanted as usize
        };
        copy.at.saturating_add(KEEP_MS) < wall
            && cluster.health(home) == NodeHealth::Alive
            && held.given.is_none()
            && has_enough()
    });
    let moved = own.report.volumes.iter().filter(|held| {
        held.given.is_some()
            && held.volume.kind() != VolumeKind::PlainBind
            && atlas.has_ended(&held.volume, &held.lineage_on(me))
    });
    let named = drivers::all(engine.desired());
    let driven = own
        .report
        .volumes
        .iter()
        .map(|held| &held.volume)
        .filter(|volume| {
            let mut names = named.keys();
            names.any(|one| (one.namespace(), one.name()) == (volume.namespace(), volume.name()))
                && drivers::check(engine.desired(), volume).is_err()
                && remove::users(engine, volume).is_empty()
                && engine.volume_users(volume).is_empty()
        });
    let removals = atlas.removed().map(|(_, kept)| kept);
    let removals = removals
        .filter(|kept| kept.kind == CopyKind::Removed && atlas.home(&kept.volume).is_none());
    Leftovers {
        removals: removals.cloned().collect(),
        driven: driven.cloned().collect(),
        standbys: standbys.map(|copy| copy.volume.clone()).collect(),
        moved: moved.map(|held| held.volume.clone()).collect(),
    }
}

/// This node's standby copies with writes that no other answering node has, now that other data has replaced that of a
/// lost node. The next refresh would overwrite them, so they are kept like any replaced data.
pub fn last_copies(engine: &Engine, wall: u64) -> Vec<KeptData> {
    let (cluster, atlas) = (engine.cluster(), engine.cluster().atlas());
    let answers = |node| cluster.health(node) == NodeHealth::Alive;
    let own = cluster
        .register(engine.me().node)
        .into_iter()
        .flat_map(|own| &own.report.copies);
    let last = own.filter_map(|copy| {
        let (volume, line) = (&copy.volume, copy.lineage.as_ref()?);
        let active = history::active(engine, volume)?;
        let is_replaced =
            active.generation > line.generation && active.distance(line, copy.at).is_none();
        // A volume began empty while this node was away. No person has chosen that, so the copy does not expire.
        let is_overlooked = active.generation <= line.generation
            && active.identity != line.identity
            && atlas.home(volume).is_some_and(|(_, held)| held.used);
        let is_elsewhere = || {
            let held = copies::held(cluster, volume, wall);
            held.iter()
                .any(|held| held.is_reachable && held.copy.lineage.line == line.line)
                // Another standby may have kept an earlier copy.
                || atlas.removed().any(|(node, kept)| {
                    node == copy.from && answers(node) && kept.volume == *volume && kept.lineage.line == line.line
                })
        };
        ((is_replaced || is_overlooked)
            && !line.is_unknown()
            && !atlas.has_ended(volume, line)
            && !is_elsewhere())
        .then(|| KeptData {
            volume: volume.clone(),
            generation: line.generation,
            at: wall,
            kind: match is_overlooked {
                true => CopyKind::Superseded,
                false => CopyKind::Replaced,
            },
            lineage: line.clone(),
            deleted: false,
        })
    });
    last.collect()
}

/// Whether the record of kept data is needed after the data is deleted.
pub fn is_remembered(engine: &Engine, kept: &KeptData, wall: u64) -> bool {
    let has_leftover = || {
        copies::held(engine.cluster(), &kept.volume, wall)
            .iter()
            .any(|held| kept.ends(&held.copy.lineage))
    };
    kept.kind == CopyKind::Removed
        && !kept.lineage.is_unknown()
        && (wall < kept.at.saturating_add(REMEMBER_MS) || has_leftover())
}
