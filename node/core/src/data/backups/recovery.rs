//! Decides which cluster a recovery brings back, which backups it takes, and which data lacks.

mod migration;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Cause, Choice, DataCopy, Lineage, VolumeId, VolumeKind, Wanted};
use thiserror::Error;

use super::{Catalog, Stored};
use crate::data::VolumeError;

/// A restored cluster counts as its original's successor once it has saved alone for this long. An original that still
/// ran would have made a nightly backup by then.
pub(super) const SUCCESSION_MS: u64 = 2 * 24 * 3_600_000;

/// What a recovery is asked for. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub struct Recovery<'a> {
    /// The cluster that recovers.
    pub own: &'a str,
    pub until: Option<u64>,
    pub now: u64,
}

/// What a saved state says about the lost cluster.
#[derive(Debug, Clone, Copy)]
pub struct Lost<'a> {
    pub state: &'a DataCopy,
    /// The active line of each named volume. `None` if the saved state has no lines.
    pub active: Option<&'a BTreeMap<VolumeId, Lineage>>,
    /// The volumes without which services must not start.
    pub needed: &'a BTreeSet<VolumeId>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan<'a> {
    /// Each is restored as a whole or not at all.
    pub sets: Vec<Vec<&'a Stored>>,
    pub lacks: BTreeMap<VolumeId, Lack>,
}

/// Why a volume does not come back, and what to do.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Lack {
    #[error(
        "volume {0} has no complete backup; add the target that has one and recover again, or `dunlin start` its service on an empty volume"
    )]
    NoBackup(VolumeId),
    #[error(
        "volume {0} began empty in this cluster; `dunlin backup restore {0} --at {1}` replaces it with its backup"
    )]
    OtherData(VolumeId, String),
    #[error("{0}; {hint}", hint = .0.hint().unwrap_or_default())]
    Choice(VolumeError),
}

/// All that one cluster has saved, the oldest first.
struct Trace<'a>(Vec<&'a DataCopy>);

impl<'a> Trace<'a> {
    fn last(&self) -> &'a DataCopy {
        self.0[self.0.len() - 1]
    }

    fn lines(&self) -> impl Iterator<Item = &Lineage> {
        self.0
            .iter()
            .map(|copy| &copy.lineage)
            .filter(|line| !line.is_unknown())
    }

    fn began(&self) -> u64 {
        self.lines()
            .map(|line| line.since)
            .fold(self.0[0].at, u64::min)
    }

    /// Whether this cluster has restored data of the other.
    fn stems_from(&self, other: &Self) -> bool {
        let theirs: BTreeSet<u32> = other.lines().map(|line| line.identity).collect();
        self.began() > other.began() && self.lines().any(|line| theirs.contains(&line.identity))
    }

    /// Whether this cluster has taken the other's place. A drill has not: the original went on beside it, or was lost
    /// before its next backup.
    fn follows(&self, other: &Self) -> bool {
        let had_ended = other.last().at < self.began();
        match other.last().cluster {
            Some(_) => {
                had_ended
                    && self.stems_from(other)
                    && self.last().at - self.began() >= SUCCESSION_MS
            }
            None => had_ended || migration::is_upgrade_of(self, other),
        }
    }
}

impl Recovery<'_> {
    fn wanted(&self) -> Wanted<'static> {
        Wanted {
            until: self.until,
            now: Some(self.now),
            ..Wanted::default()
        }
    }

    /// The saved state to recover. If several clusters may be meant, the choices are the last backup of each.
    pub fn state<'c>(&self, states: &'c [DataCopy], catalog: &'c Catalog) -> Choice<'c> {
        let counts = |copy: &&DataCopy| self.wanted().choose([*copy]) != Choice::Nothing;
        let mut all: Vec<_> = catalog
            .all()
            .iter()
            .map(|backup| &backup.copy)
            .chain(states)
            .filter(counts)
            .collect();
        all.sort_by_key(|copy| copy.at);
        let mut traces = BTreeMap::new();
        for copy in all {
            traces
                .entry(copy.cluster.as_deref())
                .or_insert(Trace(Vec::new()))
                .0
                .push(copy);
        }
        traces.retain(|cluster, _| {
            states
                .iter()
                .any(|state| state.cluster.as_deref() == *cluster)
        });
        // The new host saves a state too, which counts only if no other cluster can be meant.
        let own = traces.remove(&Some(self.own));
        if let Some(own) = &own {
            let is_upgraded = own.lines().any(|line| line.cause == Cause::Unknown);
            traces.retain(|cluster, trace| {
                !trace.stems_from(own) && (cluster.is_some() || !is_upgraded)
            });
        }
        let last = traces
            .values()
            .filter(|trace| !traces.values().any(|other| other.follows(trace)));
        let mut last: Vec<_> = last.map(Trace::last).collect();
        last.sort_by_key(|copy| std::cmp::Reverse(copy.at));
        let cluster = match (&last[..], own) {
            ([], None) => return Choice::Nothing,
            ([], Some(own)) => &own.last().cluster,
            ([only], _) => &only.cluster,
            _ => return Choice::Diverged(last),
        };
        let states = || states.iter().filter(|state| state.cluster == *cluster);
        // The states of that time may have been removed.
        let nearest = || states().min_by_key(|state| state.at);
        states()
            .filter(counts)
            .max_by_key(|state| state.at)
            .or_else(nearest)
            .map_or(Choice::Nothing, Choice::One)
    }

    /// The backups to restore, given the active lines of the volumes that are `here` already.
    pub fn plan<'c>(
        &self,
        catalog: &'c Catalog,
        lost: &Lost<'_>,
        here: &BTreeMap<VolumeId, Lineage>,
    ) -> Plan<'c> {
        let existed = |backup: &&Stored| match lost.active {
            Some(active) if active.contains_key(&backup.volume) => true,
            Some(_)
                if backup.copy.at < lost.state.at
                    && backup.volume.kind() != VolumeKind::Anonymous =>
            {
                false
            }
            _ => backup.copy.cluster == lost.state.cluster,
        };
        let saved = catalog
            .all()
            .iter()
            .filter(existed)
            .map(|backup| &backup.volume);
        let (mut sets, mut lacks) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
        for volume in saved.chain(lost.needed).collect::<BTreeSet<_>>() {
            let lack = match (self.backup(catalog, lost, volume), here.get(volume)) {
                (Ok(Some(backup)), None) => {
                    sets.entry(backup.copy.at).or_default().push(backup);
                    continue;
                }
                (Ok(Some(backup)), Some(line))
                    if line.identity != backup.copy.lineage.identity
                        && line.cause == Cause::Create =>
                {
                    Lack::OtherData(volume.clone(), backup.copy.id.clone())
                }
                (Ok(None), None) if lost.needed.contains(volume) => Lack::NoBackup(volume.clone()),
                (Err(error), None) => Lack::Choice(error),
                _ => continue,
            };
            lacks.insert(volume.clone(), lack);
        }
        Plan {
            sets: sets.into_values().collect(),
            lacks,
        }
    }

    fn backup<'c>(
        &self,
        catalog: &'c Catalog,
        lost: &Lost<'_>,
        volume: &VolumeId,
    ) -> Result<Option<&'c Stored>, VolumeError> {
        let cluster = lost.state.cluster.as_deref();
        let is_before = |time: u64| time <= self.until.unwrap_or(u64::MAX);
        // The state may be older than the last move, or come from a node that was cut off.
        let is_current = |line: &&Lineage| {
            let mut own = catalog
                .of(volume)
                .map(|backup| &backup.copy)
                .filter(|copy| copy.cluster.as_deref() == cluster);
            is_before(line.since)
                && !own.any(|copy| {
                    is_before(copy.at)
                        && (copy.lineage.descends_from(line)
                            || copy.lineage.generation > line.generation
                                && copy.lineage.since > line.since
                            || copy.lineage.since > lost.state.at.max(line.since))
                })
        };
        let active = lost
            .active
            .and_then(|active| active.get(volume))
            .filter(is_current);
        // With an empty name, no cluster's backups pass for those that name no cluster.
        let wanted = Wanted {
            active,
            cluster: cluster.or(Some("")),
            ..self.wanted()
        };
        let chosen = catalog.choose(volume, &wanted)?;
        Ok(chosen.filter(|backup| match active {
            Some(active) => active.identity == backup.copy.lineage.identity,
            None => backup.copy.cluster.is_none() || backup.copy.cluster.as_deref() == cluster,
        }))
    }
}
