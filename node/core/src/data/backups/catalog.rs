//! Chooses among the backups that targets list.
//!
//! A *set* is the backups that one pause has made. Each names the other volumes, so an interrupted set is recognised.

use std::collections::BTreeSet;

use dunlin_state::model::{Choice, DataCopy, Progress, VolumeId, Wanted};

use crate::data::VolumeError;

/// A backup of one volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    pub volume: VolumeId,
    pub copy: DataCopy,
    /// The other volumes of its set.
    pub with: Vec<VolumeId>,
    /// The time for which this volume's own schedule asked for it.
    pub due: Option<u64>,
    /// The counts of its node's disk, the last of which it made for this backup.
    pub progress: Option<Progress>,
}

/// Backups, the oldest first.
#[derive(Debug, Clone, Default)]
pub struct Catalog(Vec<Stored>);

impl FromIterator<Stored> for Catalog {
    fn from_iter<I: IntoIterator<Item = Stored>>(backups: I) -> Self {
        let mut all = Vec::from_iter(backups);
        all.sort_by_key(|backup| backup.copy.at);
        Self(all)
    }
}

impl Catalog {
    pub fn all(&self) -> &[Stored] {
        &self.0
    }

    pub fn of(&self, volume: &VolumeId) -> impl DoubleEndedIterator<Item = &Stored> {
        self.0.iter().filter(move |backup| backup.volume == *volume)
    }

    /// The backup and as much of its set as exists.
    pub fn set<'a>(&'a self, backup: &'a Stored) -> Vec<&'a Stored> {
        let DataCopy {
            at, place, cluster, ..
        } = &backup.copy;
        let first = self.0.partition_point(|other| other.copy.at < *at);
        let mut wanted: BTreeSet<_> = backup
            .with
            .iter()
            .filter(|other| **other != backup.volume)
            .collect();
        let same = self.0[first..]
            .iter()
            .take_while(|other| other.copy.at == *at);
        let others = same.filter(|other| {
            other.copy.place == *place
                && other.copy.cluster == *cluster
                && wanted.remove(&other.volume)
        });
        std::iter::once(backup).chain(others).collect()
    }

    pub fn is_complete(&self, backup: &Stored) -> bool {
        self.set(backup).len() > backup.with.len()
    }

    /// The backup of a volume that `wanted` asks for, among complete sets.
    pub fn choose(
        &self,
        volume: &VolumeId,
        wanted: &Wanted<'_>,
    ) -> Result<Option<&Stored>, VolumeError> {
        let complete = self.of(volume).filter(|backup| self.is_complete(backup));
        match wanted.choose(complete.map(|backup| &backup.copy)) {
            Choice::Nothing => Ok(None),
            Choice::One(copy) => Ok(self.of(volume).find(|backup| backup.copy == *copy)),
            Choice::Diverged(choices) => Err(VolumeError::diverged(volume, choices)),
        }
    }

    /// The set that a restore of this volume takes, its own backup first; empty if there is none.
    pub fn choose_set<'w>(
        &self,
        volume: &VolumeId,
        wanted: impl Fn(&VolumeId) -> Wanted<'w>,
    ) -> Result<Vec<&Stored>, VolumeError> {
        let chosen = self.choose(volume, &wanted(volume))?;
        let mut set = chosen.map_or_else(Vec::new, |chosen| self.set(chosen));
        // A volume that was later saved without this one has left the set, and must not lose its newer data.
        set.retain(|member| {
            let own = self.choose(&member.volume, &wanted(&member.volume));
            !matches!(own, Ok(Some(own)) if own.copy.at > member.copy.at && !own.with.contains(volume))
        });
        Ok(set)
    }

    /// The backup that makes a scheduled one needless: this cluster made it for that time, before the data moved.
    pub fn already_made(
        &self,
        volume: &VolumeId,
        due: u64,
        wanted: &Wanted<'_>,
    ) -> Option<&Stored> {
        let active = wanted.active?;
        self.of(volume).rfind(|backup| {
            let DataCopy {
                cluster,
                lineage,
                at,
                ..
            } = &backup.copy;
            backup.due == Some(due)
                && cluster.as_deref() == wanted.cluster
                && active.distance(lineage, *at).is_some()
                && self.is_complete(backup)
        })
    }
}
