//! Decides when a disk is probed, and what the results say about it.
//!
//! Time is counted in ticks of one second, not read from a clock: a host that was paused or starved must not take the
//! gap for a hung disk.

use std::collections::BTreeMap;

use dunlin_state::model::{DiskCause, VolumeId};

use crate::cluster::volumes::copied::asked_setting;
use crate::engine::Engine;

/// Ticks between probes.
const PROBE_EVERY: u32 = 5;
/// Ticks between synced writes to a healthy disk. Each costs an SD card about 16 KiB.
const WRITE_EVERY: u32 = 30;
/// Ticks after which a probe counts as hung, if the device has completed no write in them.
const HUNG: u32 = 25;
/// The same for a file system whose device is unknown, and which may only be slow.
const HUNG_UNSEEN: u32 = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// Asks the file system whether it would take a write.
    Ask,
    /// Writes a block and syncs it.
    Write,
}

#[derive(Debug, Default)]
pub struct DiskHealth {
    until_probe: u32,
    until_write: u32,
    /// While a probe runs: the ticks since the device last completed a write.
    stalled: Option<u32>,
    writes: Option<u64>,
    fault: Option<(DiskCause, u64)>,
}

impl DiskHealth {
    /// The cause of the present fault, and when it was noticed.
    pub fn fault(&self) -> Option<(DiskCause, u64)> {
        self.fault
    }

    /// Returns the probe to start, which must be [finished](Self::finish). `writes` reads the device's count of
    /// completed writes.
    pub fn tick(&mut self, writes: impl FnOnce() -> Option<u64>, wall: u64) -> Option<Probe> {
        self.until_probe = self.until_probe.saturating_sub(1);
        self.until_write = self.until_write.saturating_sub(1);
        if let Some(stalled) = self.stalled {
            let before = std::mem::replace(&mut self.writes, writes());
            let stalled = match before == self.writes {
                true => stalled.saturating_add(1),
                false => 0,
            };
            self.stalled = Some(stalled);
            if stalled >= self.writes.map_or(HUNG_UNSEEN, |_| HUNG) {
                self.set(Some(DiskCause::Hangs), wall);
            }
            return None;
        }
        if self.until_probe > 0 {
            return None;
        }
        (self.until_probe, self.stalled) = (PROBE_EVERY, Some(0));
        // Only a write can show that a fault is over.
        if self.until_write > 0 && self.fault.is_none() {
            return Some(Probe::Ask);
        }
        self.until_write = WRITE_EVERY;
        Some(Probe::Write)
    }

    pub fn finish(&mut self, found: Option<DiskCause>, wall: u64) {
        self.stalled = None;
        self.set(found, wall);
    }

    fn set(&mut self, found: Option<DiskCause>, wall: u64) {
        // A dying disk alternates between errors and hangs, which is one fault.
        let is_full = |cause| cause == DiskCause::Full;
        self.fault = found.map(|cause| match self.fault {
            Some((before, since)) if is_full(before) == is_full(cause) => (cause, since),
            _ => (cause, wall),
        });
    }
}

/// The volumes whose disks this node needs to write to, each with whether it has or is a standby copy. A disk that
/// services only read may be mounted read-only on purpose.
pub fn written_volumes(engine: &Engine) -> BTreeMap<VolumeId, bool> {
    let (report, desired) = (engine.report(), engine.desired());
    let is_written = |volume: &VolumeId| {
        desired.services.iter().any(|(key, service)| {
            let mut mounts = service.spec.volumes.iter();
            mounts.any(|mount| {
                !mount.read_only && volume.is_used_by(key, std::slice::from_ref(mount))
            })
        })
    };
    let held = report.volumes.into_iter();
    let held =
        held.filter(|held| held.given.is_none() && (held.is_written || is_written(&held.volume)));
    let held = held.map(|held| {
        let asked = asked_setting(engine.cluster(), desired, &held.volume);
        let is_copied = asked.is_some_and(|(_, set)| set.copies > 0);
        (held.volume, is_copied)
    });
    let copies = report.copies.into_iter().map(|copy| (copy.volume, true));
    held.chain(copies).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs probes that return at once.
    fn probes(disk: &mut DiskHealth, ticks: u64, found: Option<DiskCause>) -> Vec<Probe> {
        let all = (0..ticks).filter_map(|wall| {
            let probe = disk.tick(|| None, wall)?;
            disk.finish(found, wall);
            Some(probe)
        });
        all.collect()
    }

    #[test]
    fn a_healthy_disk_is_written_twice_a_minute() {
        let all = probes(&mut DiskHealth::default(), 60, None);
        let writes = all.iter().filter(|probe| **probe == Probe::Write);
        assert_eq!((all.len(), writes.count()), (12, 2));
    }

    #[test]
    fn a_fault_keeps_its_start_and_ends_only_with_a_write() {
        let mut disk = DiskHealth::default();
        let all = probes(&mut disk, 20, Some(DiskCause::Fails));
        assert_eq!(all, [Probe::Write; 4]);
        assert_eq!(disk.fault(), Some((DiskCause::Fails, 0)));
        assert_eq!(probes(&mut disk, 10, None), [Probe::Write, Probe::Ask]);
        assert_eq!(disk.fault(), None);
    }

    #[test]
    fn a_disk_hangs_only_if_its_device_completes_nothing() {
        let noticed = |writes: fn(u64) -> Option<u64>| {
            let mut disk = DiskHealth::default();
            let started = (0..300).filter_map(|wall| disk.tick(|| writes(wall), wall));
            assert_eq!(started.count(), 1, "a hung disk takes only one thread");
            disk.fault()
        };
        assert_eq!(noticed(|_| Some(7)), Some((DiskCause::Hangs, 26)));
        assert_eq!(noticed(|_| None), Some((DiskCause::Hangs, 50)));
        assert_eq!(noticed(|wall| Some(wall / 20)), None);
    }
}
