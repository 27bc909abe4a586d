//! What copies of this node's volumes cost their writers.

use std::collections::{BTreeMap, VecDeque};

use dunlin_state::model::VolumeId;

use crate::cluster::Cluster;

/// Number of refreshes whose pauses count.
const SAMPLES: usize = 5;
/// Fewer pauses may be those of a first load.
const ENOUGH_SAMPLES: usize = 3;
/// A volume that grows by fewer bytes keeps its reported size.
const LEAST_GROWTH: u64 = 32 << 20;

/// Pauses are in milliseconds. One that has ended at its limit counts with the time that it would have needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Measured {
    Refresh(u64),
    /// The pause of a backup or an export.
    Snapshot(u64),
    /// An estimate for the next backup.
    Forecast {
        pause_ms: u64,
        has_room: bool,
    },
    /// The bytes on disk.
    Size(u64),
    /// Why changed blocks cannot be tracked.
    Untracked(String),
    /// An audit has found that tracked blocks had left a copy wrong.
    MissedWrite,
}

#[derive(Debug, Default)]
pub(crate) struct Cost {
    refreshes: VecDeque<u64>,
    snapshot_ms: u64,
    forecast_ms: u64,
    bytes: Option<u64>,
    pub(crate) lacks_room: bool,
    pub(crate) untracked: Option<String>,
    pub(crate) has_missed: bool,
}

impl Cost {
    /// The mean of the last pauses without the longest, which may be the fault of a busy host.
    fn refresh_ms(&self) -> Option<u64> {
        let (longest, sum) = (
            self.refreshes.iter().max()?,
            self.refreshes.iter().sum::<u64>(),
        );
        Some(
            (sum - longest)
                .checked_div(self.refreshes.len() as u64 - 1)
                .unwrap_or(sum),
        )
    }

    pub(crate) fn is_established(&self) -> bool {
        self.refreshes.len() >= ENOUGH_SAMPLES
    }

    pub(crate) fn backup_ms(&self) -> u64 {
        self.snapshot_ms.max(self.forecast_ms)
    }
}

/// It holds for one run of the daemon.
#[derive(Debug, Default)]
pub(crate) struct Costs(BTreeMap<VolumeId, Cost>);

impl Costs {
    pub(crate) fn of<'a>(
        &'a self,
        volumes: impl IntoIterator<Item = &'a VolumeId>,
    ) -> impl Iterator<Item = &'a Cost> {
        volumes.into_iter().filter_map(|volume| self.0.get(volume))
    }

    pub(crate) fn add(
        &mut self,
        volumes: &[VolumeId],
        measured: &Measured,
        is_held: impl Fn(&VolumeId) -> bool,
    ) {
        for volume in volumes {
            let cost = self.0.entry(volume.clone()).or_default();
            match measured {
                Measured::Refresh(pause) => {
                    cost.refreshes.truncate(SAMPLES - 1);
                    cost.refreshes.push_front(*pause);
                    cost.untracked = None;
                }
                Measured::Snapshot(pause) => cost.snapshot_ms = *pause,
                Measured::Forecast { pause_ms, has_room } => {
                    (cost.forecast_ms, cost.lacks_room) = (*pause_ms, !has_room)
                }
                Measured::Size(bytes) => cost.bytes = Some(*bytes),
                Measured::Untracked(why) => cost.untracked = Some(why.clone()),
                Measured::MissedWrite => cost.has_missed = true,
            }
        }
        self.0.retain(|volume, _| is_held(volume));
    }

    /// Like [`Self::report`], for the sizes.
    pub(crate) fn report_sizes(&self, reported: &mut BTreeMap<VolumeId, u64>) -> bool {
        let sizes = self.0.iter().filter_map(|(volume, cost)| {
            let bytes = cost.bytes?;
            let is_close = |old: &&u64| old.abs_diff(bytes) <= (**old / 32).max(LEAST_GROWTH);
            let close = reported.get(volume).filter(is_close);
            Some((volume.clone(), close.copied().unwrap_or(bytes)))
        });
        let now: BTreeMap<VolumeId, u64> = sizes.collect();
        std::mem::replace(reported, now) != *reported
    }

    /// Updates the pauses that this node reports, and returns whether they have changed. A change of less than a fifth
    /// is not worth gossiping, and would make a risk come and go.
    pub(crate) fn report(&self, reported: &mut BTreeMap<VolumeId, u64>) -> bool {
        let now = BTreeMap::from_iter(self.0.iter().filter_map(|(volume, cost)| {
            let pause = cost.refresh_ms()?;
            let close = reported
                .get(volume)
                .filter(|old| old.abs_diff(pause) <= *old / 5);
            Some((volume.clone(), close.map_or(pause, |old| *old)))
        }));
        std::mem::replace(reported, now) != *reported
    }
}

/// The usual pause of a refresh of these volumes, by the reports of their nodes.
pub(crate) fn pause_of<'a>(
    cluster: &Cluster,
    volumes: impl IntoIterator<Item = &'a VolumeId>,
) -> u64 {
    let pauses = volumes.into_iter().filter_map(|volume| {
        let (home, _) = cluster.atlas().home(volume)?;
        cluster.register(home)?.report.pauses.get(volume).copied()
    });
    pauses.max().unwrap_or(0)
}
