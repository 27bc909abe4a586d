//! Schedules the refreshes of the standby copies of this node's volumes.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::membership::Distance;
use dunlin_state::model::{Lineage, NodeId, Progress, Standby, StandbyCopy, VolumeId, YieldStage};

use super::VolumeError;
use crate::engine::Engine;

/// Maximum concurrent refreshes of each kind, quick and slow. They share a disk with the services.
const MAX_OF_KIND: usize = 2;
/// Maximum concurrent refreshes, some of which have turned out slow.
const MAX_REFRESHES: usize = 8;
/// A refresh that takes longer is slow, and so is the next one of its copy.
const SLOW_MS: u64 = 10_000;
/// Least time between two refreshes over a metered link.
const METERED_EVERY_MS: u64 = 3_600_000;
const MAX_STAND_INS: usize = 2;
const MAX_BACKOFF_MS: u64 = 600_000;
/// Fewer failures in a row are not worth reporting.
const STALE_AFTER: u32 = 3;
/// Time between attempts to hand over the last writes.
const HANDOVER_EVERY_MS: u64 = 2_000;
/// Milliseconds after a daemon's start in which it refreshes no copies that an earlier run may have made. The clone of a
/// running host finds that out meanwhile, and must not have replaced the original's copies.
pub const AFTER_START_MS: u64 = 15_000;

/// A set of volumes, and the node that keeps copies of them.
pub type CopyId = (BTreeSet<VolumeId>, NodeId);

/// The copies to refresh at this hour: those behind a metered link wait for the night. A further node stands in for
/// each copy that is [failing](RefreshSchedule::failing).
pub fn wanted(
    engine: &Engine,
    failing: &BTreeSet<CopyId>,
    is_night: impl FnOnce() -> bool,
) -> BTreeMap<CopyId, Standby> {
    // The daemon reads its time zone from disk, which most clusters never need.
    let is_night = LazyCell::new(is_night);
    let mut wanted = BTreeMap::new();
    for copied in engine
        .copied()
        .into_iter()
        .filter(|copied| copied.hosts.keys().next() == Some(&engine.me().node))
    {
        let mut missing = copied.standby.copies;
        // If the fault is on this node, more attempts only pause the writers more often.
        for node in copied
            .nodes
            .into_iter()
            .take(missing as usize + MAX_STAND_INS)
        {
            if missing == 0 {
                break;
            }
            let id = (copied.volumes.clone(), node);
            missing -= u32::from(!failing.contains(&id));
            let mut standby = copied.standby;
            match engine.distance(node) {
                _ if is_handed_over(engine, &copied.volumes) => {
                    standby.every_ms = HANDOVER_EVERY_MS
                }
                Some(Distance::Metered) if !*is_night => continue,
                Some(Distance::Metered) => {
                    standby.every_ms = standby.every_ms.max(METERED_EVERY_MS)
                }
                _ => {}
            }
            wanted.insert(id, standby);
        }
    }
    wanted
}

/// Whether this node is about to yield these volumes. Nothing writes to them, so a refresh needs no pause and no room.
pub fn is_handed_over(engine: &Engine, volumes: &BTreeSet<VolumeId>) -> bool {
    volumes.iter().all(|volume| {
        let held = engine.cluster().atlas().held_by(volume, engine.me().node);
        held.is_some_and(|held| held.reached(YieldStage::HandsOver).is_some())
    })
}

/// The volumes of which the node `to` has standby copies. Their updates are staged on this node's disk.
pub fn copied_to(engine: &Engine, volumes: &BTreeSet<VolumeId>, to: NodeId) -> BTreeSet<VolumeId> {
    let has_copy = |volume: &&VolumeId| super::standby_on(engine, to, volume).is_some();
    volumes.iter().filter(has_copy).cloned().collect()
}

/// Checks, on the node with a standby copy, that the data of this line on the node `from` may overwrite the copy.
pub fn check_continues(
    engine: &Engine,
    copy: &StandbyCopy,
    (from, line): (NodeId, &Lineage),
    progress: Option<&Progress>,
) -> Result<(), VolumeError> {
    let (volume, atlas) = (&copy.volume, engine.cluster().atlas());
    let is_removed = copy
        .lineage
        .as_ref()
        .is_some_and(|own| atlas.has_ended(volume, own));
    if !is_removed && copy.is_ahead_of(from, line, progress) {
        return Err(VolumeError::Reverted(volume.clone()));
    }
    // Only the sender's report shows whether its new line has dropped writes, so that the copy must be kept.
    let known = atlas.held_by(volume, from);
    match known.is_some_and(|known| known.generation < line.generation) {
        true => Err(VolumeError::LineUnknown(volume.clone())),
        false => Ok(()),
    }
}

#[derive(Debug, Default)]
pub struct RefreshSchedule(BTreeMap<CopyId, Entry>);

/// A refresh of copies that can share one scan and one pause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refresh {
    pub volumes: BTreeSet<VolumeId>,
    pub nodes: Vec<NodeId>,
    /// Bytes per second for each copy.
    pub limit: u64,
}

#[derive(Debug, Default, Clone, Copy)]
struct Entry {
    /// When its last refresh began.
    began: Option<u64>,
    failures: u32,
    /// Whether the last refresh that has ended has succeeded.
    is_well: bool,
    is_busy: bool,
    is_slow: bool,
}

impl RefreshSchedule {
    pub fn failing(&self) -> BTreeSet<CopyId> {
        let failing = self
            .0
            .iter()
            .filter(|(_, entry)| entry.failures >= STALE_AFTER);
        failing.map(|(id, _)| id.clone()).collect()
    }

    /// When a copy is due. The sound copies of a set are due together, so one that was busy at that time waits for the
    /// next. One failure is mostly a replica that restarted during the pause, so it is retried at once.
    fn due(&self, id: &CopyId, wanted: &BTreeMap<CopyId, Standby>) -> u64 {
        let (entry, every) = (self.0[id], wanted[id].every_ms);
        let (began, wait) = match entry.failures {
            0 => {
                let first = (id.0.clone(), NodeId::from_bytes([0; 32]));
                let set = wanted
                    .range(first..)
                    .take_while(|(other, _)| other.0 == id.0);
                let alike = set
                    .filter(|(other, standby)| standby.every_ms == every && self.0[*other].is_well);
                (
                    entry.began.and(
                        alike
                            .map(|(other, _)| self.0[other].began)
                            .max()
                            .flatten()
                            .or(entry.began),
                    ),
                    every,
                )
            }
            1 => (entry.began, 0),
            more => (
                entry.began,
                every
                    .saturating_mul(1 << (more - 1).min(10))
                    .min(MAX_BACKOFF_MS)
                    .max(every),
            ),
        };
        began.map_or(0, |began| began.saturating_add(wait))
    }

    /// The refreshes to start now, the most overdue first. Each of their copies must be [finished](Self::finish).
    pub fn start(&mut self, wanted: &BTreeMap<CopyId, Standby>, now: u64) -> Vec<Refresh> {
        self.0.retain(|id, e| e.is_busy || wanted.contains_key(id));
        for id in wanted.keys() {
            self.0.entry(id.clone()).or_default();
        }
        let (mut running, mut due) = (BTreeMap::new(), BTreeMap::<_, (Refresh, bool)>::new());
        for (id, entry) in self.0.iter_mut().filter(|(_, entry)| entry.is_busy) {
            entry.is_slow |= entry.began.is_some_and(|began| began + SLOW_MS < now);
            *running.entry((id.0.clone(), entry.began)).or_default() |= entry.is_slow;
        }
        for (id, standby) in wanted.iter().filter(|(id, _)| !self.0[*id].is_busy) {
            let (volumes, nodes, limit) = (id.0.clone(), Vec::new(), standby.rate());
            let (refresh, is_slow) = due.entry((self.due(id, wanted), &id.0)).or_insert((
                Refresh {
                    volumes,
                    nodes,
                    limit,
                },
                true,
            ));
            refresh.nodes.push(id.1);
            *is_slow &= self.0[id].is_slow;
        }
        let (mut kinds, mut started) = (Vec::from_iter(running.into_values()), Vec::new());
        for (_, (refresh, is_slow)) in due.into_iter().take_while(|((due, _), _)| *due <= now) {
            let alike = kinds
                .iter()
                .filter(|kind: &&bool| **kind == is_slow)
                .count();
            if alike < MAX_OF_KIND && kinds.len() < MAX_REFRESHES {
                for node in &refresh.nodes {
                    let entry = self.0.entry((refresh.volumes.clone(), *node)).or_default();
                    (entry.began, entry.is_busy) = (Some(now), true);
                }
                kinds.push(is_slow);
                started.push(refresh);
            }
        }
        started
    }

    /// Returns whether users should hear of the result: the copy has become stale, or is fresh again.
    pub fn finish(&mut self, id: &CopyId, is_ok: bool, now: u64) -> bool {
        let entry = self.0.entry(id.clone()).or_default();
        let before = entry.failures;
        (entry.is_busy, entry.is_well) = (false, is_ok);
        entry.is_slow = entry.began.is_some_and(|began| began + SLOW_MS < now);
        entry.failures = if is_ok { 0 } else { before.saturating_add(1) };
        (before >= STALE_AFTER) != (entry.failures >= STALE_AFTER)
    }
}

#[cfg(test)]
mod tests;
