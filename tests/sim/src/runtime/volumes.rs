//! The volumes of a virtual host, and who has written to them.

use std::collections::BTreeMap;

use dunlin_state::model::{HeldVolume, ServiceSpec, SlotId, VolumeId};

use super::Runtime;

/// The true content of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Data {
    /// Time of the first write.
    pub since: u64,
    /// The time of the latest write that this copy contains, for each writer.
    pub writes: Writes,
}

/// A process, by its host and the time of its start. A reverted disk repeats epochs and attempts, but not that time.
pub type Writer = (usize, u64);

pub type Writes = BTreeMap<Writer, u64>;

impl Runtime {
    /// Since when this host has data of the volume. The data survives every fault.
    pub fn data_since(&self, volume: &VolumeId) -> Option<u64> {
        self.volumes.get(volume).map(|data| data.since)
    }

    pub fn data(&self, volume: &VolumeId) -> Option<&Data> {
        self.volumes.get(volume)
    }

    /// Stores data from another host.
    pub fn put_data(&mut self, volume: VolumeId, data: Data) {
        self.volumes.insert(volume, data);
    }

    /// Records the current writes and returns the volumes written to.
    pub fn write(&mut self, now: u64) -> Vec<VolumeId> {
        let mut written = Vec::new();
        for process in self.processes.values().filter(|_| !self.is_unwritable) {
            let ends = process.dies_at.is_some_and(|at| at <= now);
            if process.exited.is_some() || process.started_at > now || ends {
                continue;
            }
            for volume in &process.volumes {
                let data = self.volumes.entry(volume.clone()).or_default();
                data.writes.insert((self.host, process.started_at), now);
                written.push(volume.clone());
            }
        }
        written
    }

    /// Whether a replica that runs or is starting has the volume.
    pub fn uses(&self, volume: &VolumeId) -> bool {
        let mut alive = self.processes.values().filter(|p| p.exited.is_none());
        alive.any(|process| process.volumes.contains(volume))
    }

    /// The volumes on this host, as a daemon finds them after losing its list.
    pub fn found(&self) -> impl Iterator<Item = HeldVolume> {
        self.volumes.keys().map(|volume| HeldVolume {
            volume: volume.clone(),
            generation: 0,
            used: true,
            since: 0,
            backup: None,
            given: None,
            succeeds: None,
            lineage: None,
            impediment: None,
            is_written: false,
        })
    }

    pub(super) fn begin_volumes(&mut self, spec: &ServiceSpec, slot: &SlotId, now: u64) {
        for volume in spec.volumes.iter().filter_map(|mount| mount.volume(slot)) {
            let new = || Data {
                since: now,
                ..Data::default()
            };
            self.volumes.entry(volume).or_insert_with(new);
        }
    }
}

/// The volumes without which the slot does not start.
pub(super) fn pinning(spec: &ServiceSpec, slot: &SlotId) -> Vec<VolumeId> {
    let mounts = spec.volumes.iter();
    mounts.filter_map(|mount| mount.pinning(slot)).collect()
}
