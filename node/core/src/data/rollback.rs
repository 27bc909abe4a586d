//! Chooses the removed or replaced data that `rollback` brings back.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dunlin_state::model::{
    Cause, Choice, CopyKind, KeptData, Lineage, NodeId, VolumeId, VolumeKind, Wanted,
};

use super::history::{self, NodeCopy};
use super::switch::{Content, outranks};
use super::{VolumeError, create, remove, sets};
use crate::cluster::volumes::copies;
use crate::engine::Engine;

/// Data, and the node that keeps it. The kind [`CopyKind::Discarded`] asks that node to leave it unused.
pub type Kept = (NodeId, KeptData);

/// The data that a removed service needs back; `None` if the volume has data or never had any.
pub fn for_service(
    engine: &Engine,
    volume: &VolumeId,
    kept: &[Kept],
) -> Result<Option<Kept>, VolumeError> {
    let home = engine.cluster().atlas().home(volume);
    if history::active(engine, volume).is_some() && home.is_some_and(|(_, held)| held.used) {
        return Ok(None);
    }
    match for_volume(engine, volume, None, kept) {
        // The slot recreates an anonymous volume.
        Err(VolumeError::Deleted(_) | VolumeError::CopyAway(..))
            if volume.kind() == VolumeKind::Anonymous =>
        {
            Ok(None)
        }
        chosen => chosen,
    }
}

/// The same for a global service: each node without data gets back the last that it had.
pub fn for_each_node(
    engine: &Engine,
    volume: &VolumeId,
    kept: &[Kept],
) -> Result<Vec<Kept>, VolumeError> {
    let mut last =
        Vec::from_iter(kept.iter().filter(|(node, data)| {
            data.volume == *volume && remove::is_done(engine, volume, *node)
        }));
    last.sort_by_key(|(node, data)| (*node, Reverse(data.at)));
    last.dedup_by_key(|(node, _)| *node);
    last.into_iter()
        .map(
            |(node, data)| match copies::kept(engine.cluster(), *node, data) {
                _ if data.deleted => Err(VolumeError::Deleted(volume.clone())),
                known if !known.is_reachable => {
                    Err(VolumeError::CopyAway(volume.clone(), known.copy.place))
                }
                _ => Ok((
                    *node,
                    KeptData {
                        kind: CopyKind::Removed,
                        ..data.clone()
                    },
                )),
            },
        )
        .collect()
}

/// Undoes the last replacement of one node's own data, on that node.
pub fn for_one_node(
    engine: &Engine,
    volume: &VolumeId,
    id: Option<&str>,
    kept: &[Kept],
) -> Option<Kept> {
    let is_meant = |(node, data): &&Kept| {
        data.volume == *volume
            && !data.deleted
            && id.is_none_or(|id| {
                copies::kept(engine.cluster(), *node, data)
                    .copy
                    .id
                    .starts_with(id)
            })
    };
    let (node, data) = kept
        .iter()
        .filter(is_meant)
        .max_by_key(|(_, data)| data.at)?;
    Some((
        *node,
        KeptData {
            kind: CopyKind::Removed,
            ..data.clone()
        },
    ))
}

/// Undoes the last removal or replacement, and each further time the one before it. With none left, it undoes the last
/// rollback.
pub fn for_volume(
    engine: &Engine,
    volume: &VolumeId,
    id: Option<&str>,
    kept: &[Kept],
) -> Result<Option<Kept>, VolumeError> {
    let chosen = for_stopped_volume(engine, volume, id, kept)?;
    chosen
        .iter()
        .try_for_each(|data| check_free(engine, data))?;
    Ok(chosen)
}

/// Fails if a replica uses the data that this copy would replace.
pub fn check_free(engine: &Engine, (_, data): &Kept) -> Result<(), VolumeError> {
    if data.kind == CopyKind::Discarded {
        return Ok(());
    }
    create::check_unused(engine, &data.volume)
}

/// What [`for_volume`] will choose once the volume's services are stopped.
pub fn for_stopped_volume(
    engine: &Engine,
    volume: &VolumeId,
    id: Option<&str>,
    kept: &[Kept],
) -> Result<Option<Kept>, VolumeError> {
    let cluster = engine.cluster();
    let kept: Vec<_> = kept
        .iter()
        .filter(|(_, kept)| kept.volume == *volume)
        .collect();
    let mut all: Vec<_> = kept
        .iter()
        .map(|(node, kept)| copies::kept(cluster, *node, kept))
        .collect();
    let active = history::active(engine, volume);
    let unused = all
        .iter()
        .filter(|kept| kept.copy.kind != CopyKind::Superseded)
        .max_by_key(|kept| kept.copy.at)
        .filter(|NodeCopy { copy, .. }| {
            let is_last = active
                .as_ref()
                .is_some_and(|active| active.since < copy.at && outranks(active, &copy.lineage));
            is_last && id.is_none()
        });
    let unused = unused
        .filter(|kept| kept.copy.kind == CopyKind::Discarded || kept.copy.lineage.is_unknown())
        .cloned();
    all.extend(copies::held(cluster, volume, 0));
    all.extend(copies::standbys(cluster, volume));
    let chosen = match (id, &unused) {
        (Some(id), _) => history::find(&all, volume, id)?,
        (None, Some(unused)) => unused,
        (None, None) => match last(volume, &all)? {
            Some(last) => last,
            None => return Ok(None),
        },
    };
    let found = all.iter().zip(kept).find(|(known, _)| *known == chosen);
    let Some((_, (node, data))) = found else {
        return Err(VolumeError::OtherCommand(
            volume.clone(),
            Box::new(chosen.copy.clone()),
        ));
    };
    if data.deleted {
        return Err(VolumeError::Deleted(volume.clone()));
    }
    if !chosen.is_reachable {
        return Err(VolumeError::CopyAway(
            volume.clone(),
            chosen.copy.place.clone(),
        ));
    }
    let kind = unused
        .as_ref()
        .map_or(CopyKind::Removed, |_| CopyKind::Discarded);
    Ok(Some((
        *node,
        KeptData {
            kind,
            ..data.clone()
        },
    )))
}

/// The data that was replaced at this time, whatever has replaced the volume's data since.
pub fn for_replacement(
    engine: &Engine,
    volume: &VolumeId,
    at: u64,
    kept: &[Kept],
) -> Result<Option<Kept>, VolumeError> {
    let is_it = |data: &KeptData| {
        data.volume == *volume && data.at == at && data.kind == CopyKind::Replaced
    };
    let Some((node, data)) = kept.iter().find(|(_, data)| is_it(data)) else {
        return Ok(None);
    };
    let id = copies::kept(engine.cluster(), *node, data).copy.id;
    for_stopped_volume(engine, volume, Some(&id), kept)
}

fn last<'a>(volume: &VolumeId, all: &'a [NodeCopy]) -> Result<Option<&'a NodeCopy>, VolumeError> {
    let of = |kinds: &'static [CopyKind]| {
        all.iter()
            .map(|known| &known.copy)
            .filter(move |copy| kinds.contains(&copy.kind))
    };
    let choice = match Wanted::default().choose(of(&[CopyKind::Removed, CopyKind::Replaced])) {
        Choice::Nothing => Wanted::default().choose(of(&[CopyKind::RolledBack])),
        choice => choice,
    };
    let choices: Vec<_> = match choice {
        // Data that was replaced from another node stays in its directory, and may be what the user means.
        Choice::One(copy) => {
            let later = of(&[CopyKind::Superseded, CopyKind::Discarded]).filter(|other| {
                other.lineage.generation > copy.lineage.generation && other.at > copy.at
            });
            let later: Vec<_> = later.collect();
            if later.is_empty() {
                return Ok(all.iter().find(|known| known.copy == *copy));
            }
            [later, vec![copy]].concat()
        }
        Choice::Diverged(choices) => choices,
        Choice::Nothing => of(&[CopyKind::Superseded, CopyKind::Discarded]).collect(),
    };
    match choices.is_empty() {
        true => Ok(None),
        false => Err(VolumeError::diverged(volume, choices)),
    }
}

/// The newest data of a volume that was removed or replaced before this time, and that a rollback can still bring back.
pub fn kept_before<'a>(
    volume: &VolumeId,
    time: u64,
    kept: impl Iterator<Item = &'a KeptData>,
) -> Option<&'a KeptData> {
    let earlier = kept.filter(|data| {
        data.volume == *volume
            && data.at < time
            && !data.deleted
            && matches!(data.kind, CopyKind::Removed | CopyKind::Replaced)
    });
    earlier.max_by_key(|data| data.at)
}

/// The changes by which a node brings back the data that was `asked` for, and all that was replaced together with it.
pub fn locally(asked: &KeptData, own: &[KeptData]) -> Vec<(KeptData, Content)> {
    let is_asked = |kept: &KeptData| {
        (&kept.volume, kept.generation, kept.at) == (&asked.volume, asked.generation, asked.at)
    };
    let own = || own.iter().filter(|kept| !kept.deleted);
    let Some(found) = own().find(|kept| is_asked(kept)) else {
        return Vec::new();
    };
    if asked.kind == CopyKind::Discarded {
        let mut line = found.lineage.clone();
        line.generation = found.generation;
        return vec![(found.clone(), Content::Unused(line))];
    }
    let is_with = |kept: &KeptData| {
        kept.at == found.at
            && kept.kind != CopyKind::Removed
            && kept.volume.namespace() == found.volume.namespace()
    };
    let set = own().filter(|kept| is_asked(kept) || is_with(kept));
    set.map(|kept| {
        (
            kept.clone(),
            Content::Active(Cause::Rollback, Some((kept.lineage.clone(), None))),
        )
    })
    .collect()
}

/// The next step back of the namespace's other volumes, on any node, that a restore or a copy has brought to the same moment as this
/// one. They stay together through further rollbacks.
pub fn restored_with(
    engine: &Engine,
    volume: &VolumeId,
    kept: &[Kept],
) -> Result<Vec<Kept>, VolumeError> {
    let Some(own) = LastStep::of(engine, volume, kept) else {
        return Ok(Vec::new());
    };
    let others = BTreeSet::from_iter(kept.iter().map(|(_, data)| &data.volume));
    let others = others.into_iter().filter(|other| {
        *other != volume
            && other.namespace() == volume.namespace()
            && LastStep::of(engine, other, kept).is_some_and(|theirs| own.is_with(&theirs))
    });
    others
        .filter_map(|other| for_stopped_volume(engine, other, None, kept).transpose())
        .collect()
}

/// The restore or rollback that gave a volume its data.
struct LastStep {
    cause: Cause,
    /// The time of the copy that the present data stems from.
    to: Option<u64>,
    /// The same for the data that a rollback has replaced.
    from: Option<u64>,
}

impl LastStep {
    fn of(engine: &Engine, volume: &VolumeId, kept: &[Kept]) -> Option<Self> {
        let moment = |line: &Lineage| line.ancestors.iter().find_map(|fork| fork.at);
        let line = history::active(engine, volume)?;
        let (to, from) = match line.cause {
            Cause::Restore | Cause::Import => (line.ancestors.first()?.at, None),
            Cause::Rollback => {
                let all = kept.iter().map(|(_, data)| data);
                let undone =
                    all.filter(|data| data.volume == *volume && data.kind == CopyKind::RolledBack);
                let last = undone.max_by_key(|data| data.at);
                (moment(&line), last.and_then(|data| moment(&data.lineage)))
            }
            _ => return None,
        };
        let cause = line.cause;
        Some(Self { cause, to, from })
    }

    fn is_with(&self, other: &Self) -> bool {
        let agree = |ours: Option<u64>, theirs| ours.is_some() && ours == theirs;
        self.cause == other.cause && (agree(self.to, other.to) || agree(self.from, other.from))
    }
}

/// The other volumes of a service that were removed together with the chosen data, one after the other.
pub fn removed_with(engine: &Engine, (node, chosen): &Kept, kept: &[Kept]) -> Vec<Kept> {
    const TOGETHER_MS: u64 = 60_000;
    let near = kept.iter().filter(|(at, data)| {
        at == node
            && data.kind == CopyKind::Removed
            && !data.deleted
            && !data.lineage.is_unknown()
            && data.at.abs_diff(chosen.at) < TOGETHER_MS
    });
    let mut near: Vec<Kept> = near.cloned().collect();
    near.sort_by_key(|(_, data)| (data.volume.clone(), data.at.abs_diff(chosen.at)));
    near.dedup_by(|a, b| a.1.volume == b.1.volume);
    let was_removed = near.iter().any(|(_, data)| data == chosen);
    let all = sets(
        engine.desired(),
        &near.iter().map(|(_, data)| data.volume.clone()).collect(),
    );
    let set = all
        .into_iter()
        .find(|set| was_removed && set.contains(&chosen.volume))
        .unwrap_or_default();
    near.retain(|(_, data)| data.volume != chosen.volume && set.contains(&data.volume));
    near
}
