//! Plans the exchange of the data in volume directories on this node: for a promotion, restore, rollback, import,
//! creation or removal.

use dunlin_state::model::{
    Cause, CopyKind, DiskFault, KeptData, Lineage, MAX_VOLUMES, NodeId, VolumeId,
};

use super::{VolumeError, create, history, node_name};
use crate::cluster::volumes::continuity;
use crate::engine::Engine;

/// What a volume's directory is to have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    Nothing,
    /// Data that becomes active, with the line and [time](dunlin_state::model::Fork::at) that it is a copy of.
    Active(Cause, Option<(Lineage, Option<u64>)>),
    /// The data that it has, which becomes active again.
    Same,
    /// An older copy that stays unused.
    Unused(Lineage),
    /// Nothing, and the older copy that it has is kept until a person removes it.
    Aside,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Switch {
    pub volume: VolumeId,
    /// The record under which the present data is kept.
    pub keep: Option<KeptData>,
    pub line: Option<Lineage>,
}

/// `wall` is the time in milliseconds since the Unix epoch.
pub fn plan(
    engine: &Engine,
    changes: &[(VolumeId, Content)],
    wall: u64,
) -> Result<Vec<Switch>, VolumeError> {
    let (me, atlas) = (engine.me().node, engine.cluster().atlas());
    let held = engine
        .cluster()
        .register(me)
        .map_or(0, |own| own.report.volumes.len());
    let new = changes.iter().filter(|(volume, content)| {
        *content != Content::Nothing && atlas.held_by(volume, me).is_none()
    });
    if held + new.count() > MAX_VOLUMES {
        return Err(VolumeError::Full(node_name(engine, me)));
    }
    let is_foreign = |volume: &VolumeId| !engine.desired().trust.may_run(me, volume.namespace());
    if let Some((volume, _)) = changes
        .iter()
        .find(|(volume, content)| *content != Content::Nothing && is_foreign(volume))
    {
        return Err(VolumeError::Pool(volume.clone(), node_name(engine, me)));
    }
    check_disks(engine, me, changes.iter().map(|(volume, _)| volume))?;
    changes
        .iter()
        .map(|(volume, content)| one(engine, volume, content, wall))
        .collect()
}

/// A node would announce a switch that its broken disk cannot record, and the data would outrank the copies that work.
pub(super) fn check_disks<'a>(
    engine: &Engine,
    node: NodeId,
    volumes: impl IntoIterator<Item = &'a VolumeId>,
) -> Result<(), VolumeError> {
    let is_broken = |volume: &&VolumeId| {
        let fault = engine.cluster().disk_fault(node, volume);
        fault.is_some_and(DiskFault::is_broken)
    };
    match volumes.into_iter().find(is_broken) {
        Some(volume) => Err(VolumeError::BrokenDisk(
            volume.clone(),
            node_name(engine, node),
        )),
        None => Ok(()),
    }
}

/// Checks that no replica and no newer standby copy stands against the change. Returns the time of such a copy or
/// of a newer backup, if the change confirms the older data.
fn check_free(
    engine: &Engine,
    volume: &VolumeId,
    content: &Content,
) -> Result<Option<u64>, VolumeError> {
    let copies = engine.copies_ahead().filter(|copy| copy.volume == *volume);
    let copied = copies.map(|copy| copy.at).min();
    let saved = engine.backup_ahead(volume).map(|backup| backup.at);
    let ahead = copied.into_iter().chain(saved).min();
    // Replicas may run on while a person confirms their data.
    let is_confirmed = ahead.is_some() && *content == Content::Same;
    if let Some(slot) = engine.volume_users(volume).pop().filter(|_| !is_confirmed) {
        return Err(VolumeError::InUse(Box::new(slot), volume.clone()));
    }
    if copied.is_some() && matches!(content, Content::Active(..)) {
        // The kept data would pass for all that the standby copy has, which a refresh would then overwrite.
        return Err(VolumeError::Reverted(volume.clone()));
    }
    Ok(ahead)
}

fn one(
    engine: &Engine,
    volume: &VolumeId,
    content: &Content,
    wall: u64,
) -> Result<Switch, VolumeError> {
    let ahead = check_free(engine, volume, content)?;
    let (me, atlas) = (engine.me().node, engine.cluster().atlas());
    let own = atlas
        .held_by(volume, me)
        .filter(|held| held.used)
        .map(|held| held.lineage_on(me));
    let active = history::active(engine, volume);
    let begin = |cause, parent| next_line(engine, volume, cause, parent, wall);
    let line = match content {
        Content::Nothing => None,
        Content::Aside if own.is_some() && active.is_some() && own != active => None,
        Content::Aside => return Err(VolumeError::NotLocal(volume.clone())),
        Content::Same => {
            let own = own
                .clone()
                .ok_or_else(|| VolumeError::NotLocal(volume.clone()))?;
            // The standby keeps a copy that is later than the fork.
            let fork = ahead.map(|at| at.saturating_sub(1));
            Some(begin(Cause::Promote, Some((own, fork))))
        }
        // Each node of a global service takes over its own data, and none outranks another.
        Content::Active(Cause::Adopt, _) if active.is_some() => {
            let Some(first) = active
                .as_ref()
                .filter(|first| own.is_none() && first.cause == Cause::Adopt)
            else {
                return Err(VolumeError::Occupied(volume.clone(), node_name(engine, me)));
            };
            Some(Lineage::begin(
                volume,
                me,
                first.generation,
                wall,
                Cause::Adopt,
            ))
        }
        Content::Active(cause, parent) => {
            // Only a promotion is meant to stop replicas on other nodes.
            if *cause != Cause::Promote && !super::is_per_node(engine, volume) {
                create::check_unused(engine, volume)?;
            }
            Some(begin(*cause, parent.clone()))
        }
        Content::Unused(line)
            if own.is_none() && active.as_ref().is_some_and(|active| outranks(active, line)) =>
        {
            Some(line.clone())
        }
        Content::Unused(_) => {
            return Err(VolumeError::Occupied(volume.clone(), node_name(engine, me)));
        }
    };
    Ok(Switch {
        volume: volume.clone(),
        keep: own.and_then(|own| kept(volume, own, active.as_ref(), content, wall)),
        line,
    })
}

fn next_line(
    engine: &Engine,
    volume: &VolumeId,
    cause: Cause,
    parent: Option<(Lineage, Option<u64>)>,
    wall: u64,
) -> Lineage {
    let (me, atlas) = (engine.me().node, engine.cluster().atlas());
    // The destination of a move may have begun the next generation unseen.
    let given = atlas.said_of(volume).filter(|held| held.given.is_some());
    let earlier = given
        .map(|held| held.generation.saturating_add(1))
        .chain(parent.iter().map(|(line, _)| line.generation));
    let generation = earlier
        .chain([continuity::copied_generation(engine.cluster(), volume)])
        .fold(atlas.generation(volume), u64::max)
        .saturating_add(1);
    let line = Lineage::begin(volume, me, generation, wall, cause);
    match parent {
        Some((parent, at)) => line.after(&parent, at),
        None => line,
    }
}

/// What stays of the node's own copy when `content` takes its place.
fn kept(
    volume: &VolumeId,
    lineage: Lineage,
    active: Option<&Lineage>,
    content: &Content,
    wall: u64,
) -> Option<KeptData> {
    let kind = match content {
        Content::Same => return None,
        Content::Aside => CopyKind::Superseded,
        _ if Some(&lineage) != active => CopyKind::Discarded,
        Content::Nothing => CopyKind::Removed,
        Content::Active(Cause::Rollback, _) => CopyKind::RolledBack,
        _ => CopyKind::Replaced,
    };
    Some(KeptData {
        volume: volume.clone(),
        generation: lineage.generation,
        at: wall,
        kind,
        lineage,
        deleted: false,
    })
}

/// As [`HeldVolume::precedence`](dunlin_state::model::HeldVolume::precedence) ranks them.
pub(super) fn outranks(a: &Lineage, b: &Lineage) -> bool {
    (a.generation, b.since) > (b.generation, a.since)
}
