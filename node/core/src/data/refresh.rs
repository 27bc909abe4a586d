//! Schedules the refreshes of the standby copies of this node's volumes.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::membership::Distance;
use dunlin_state::model::{Lineage, NodeId, Progress, Standby, StandbyCopy, VolumeId, YieldStage};

use super::VolumeError;
use crate::engine::Engine;

/// Maximum concurrent transfers. They share a disk with the services.
const MAX_TRANSFERS: usize = 2;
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

#[derive(Debug, Default)]
struct Entry {
    due: u64,
    /// Replaces `due` if the present transfer succeeds.
    regular: u64,
    failures: u32,
    is_busy: bool,
}

impl RefreshSchedule {
    pub fn failing(&self) -> BTreeSet<CopyId> {
        let failing = self
            .0
            .iter()
            .filter(|(_, entry)| entry.failures >= STALE_AFTER);
        failing.map(|(id, _)| id.clone()).collect()
    }

    /// The transfers to start now, each with its limit in bytes per second. Each must be [finished](Self::finish).
    pub fn start(&mut self, wanted: BTreeMap<CopyId, Standby>, now: u64) -> Vec<(CopyId, u64)> {
        self.0.retain(|id, e| e.is_busy || wanted.contains_key(id));
        let busy = self.0.values().filter(|entry| entry.is_busy).count();
        let mut transfers = Vec::new();
        for (id, standby) in wanted {
            let entry = self.0.entry(id.clone()).or_default();
            if !entry.is_busy && entry.due <= now && busy + transfers.len() < MAX_TRANSFERS {
                let backoff = standby.every_ms.saturating_mul(1 << entry.failures.min(10));
                // If a transfer takes longer than this, the next one starts at once.
                entry.due = now.saturating_add(backoff.min(MAX_BACKOFF_MS).max(standby.every_ms));
                entry.is_busy = true;
                entry.regular = now.saturating_add(standby.every_ms);
                transfers.push((id, standby.rate()));
            }
        }
        transfers
    }

    /// Returns whether users should hear of the result: the copy has become stale, or is fresh again.
    pub fn finish(&mut self, id: &CopyId, is_ok: bool) -> bool {
        let entry = self.0.entry(id.clone()).or_default();
        let before = entry.failures;
        entry.is_busy = false;
        match (is_ok, before) {
            (true, _) => entry.due = entry.regular,
            // One failure is mostly a replica that restarted during the pause.
            (false, 0) => entry.due = 0,
            (false, _) => {}
        }
        entry.failures = if is_ok { 0 } else { before.saturating_add(1) };
        (before >= STALE_AFTER) != (entry.failures >= STALE_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(node: u8) -> CopyId {
        (
            ["shop/data".parse().unwrap()].into(),
            NodeId::from_bytes([node; 32]),
        )
    }

    fn start(schedule: &mut RefreshSchedule, copies: u8, seconds: u64) -> Vec<CopyId> {
        let wanted = (0..copies).map(|node| (id(node), Standby::default()));
        let transfers = schedule.start(wanted.collect(), seconds * 1_000);
        transfers.into_iter().map(|(id, _)| id).collect()
    }

    #[test]
    fn two_transfers_run_at_once() {
        let mut schedule = RefreshSchedule::default();
        assert_eq!(start(&mut schedule, 3, 0), [id(0), id(1)]);
        assert!(start(&mut schedule, 3, 1).is_empty());
        schedule.finish(&id(0), true);
        assert_eq!(start(&mut schedule, 3, 2), [id(2)]);
    }

    #[test]
    fn failures_back_off_and_are_reported_once() {
        let mut schedule = RefreshSchedule::default();
        let (mut starts, mut reports) = (Vec::new(), Vec::new());
        for seconds in 0..1_570 {
            for id in start(&mut schedule, 1, seconds) {
                starts.push(seconds);
                reports.extend(schedule.finish(&id, seconds > 1_000).then_some(seconds));
            }
        }
        assert_eq!(starts, [0, 1, 61, 181, 421, 901, 1_501, 1_531, 1_561]);
        assert_eq!(reports, [61, 1_501]);
    }
}
